"""The fsspec filesystem for ``cloudverge://SPACE/PATH``, on the blocking API.

It caches nothing: the client below it does, and learns when other devices change something. Where fsspec's defaults
take any error for "there is no such file", this one raises it, so that a job never works on a part of its data.
"""

import errno
import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from functools import lru_cache, partial
from typing import IO, Any, Final, cast

from fsspec import AbstractFileSystem
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.spec import AbstractBufferedFile
from fsspec.utils import other_paths, stringify_path

from cloudverge_client.api.asyncspace import MISSING, Stat
from cloudverge_client.api.blocking import BlockingSpace, list_spaces
from cloudverge_client.api.blockingfiles import CompressedFile, binary_mode, wrap
from cloudverge_client.api.moves import Location, Move, move_all
from cloudverge_client.api.opening import Options, check_options

SPACES_MAX: Final = 256  # the most spaces whose addresses are remembered
# Options that fsspec, pandas and zarr give to any filesystem.
IGNORED: Final = (
    "use_listings_cache",
    "listings_expiry_time",
    "max_paths",
    "skip_instance_cache",
    "anon",
    "asynchronous",
)

Info = dict[str, Any]


def _raise_unless_missing(error: OSError) -> None:
    if error.errno not in MISSING:
        raise error


def _unless_missing[T](look: Callable[[], T]) -> T | None:
    try:
        return look()
    except OSError as error:
        _raise_unless_missing(error)
        return None


def _refuse_home(path: str) -> None:
    """Refuse a path that begins with ~ or with the user's home folder, by which pyarrow replaces ~.

    The first name of that folder, such as "home", could be the name of another space.
    """
    home = os.path.expanduser("~").rstrip("/")
    if path.lstrip("/").partition("/")[0] == "~" or (home and f"{path}/".startswith(f"{home}/")):
        raise OSError(
            errno.EINVAL, "begin with the name of a space, which ls('') lists, and not with ~ or /", path
        )


def _as_text(paths: str | os.PathLike[str] | Iterable[str]) -> str | list[str]:
    if isinstance(paths, str | os.PathLike):
        return str(stringify_path(paths))
    return [stringify_path(each) for each in paths]


def _info(name: str, found: Stat) -> Info:
    kind = (
        "directory" if found.is_dir else "file" if found.is_file else "link" if found.is_symlink else "other"
    )
    times = {"mtime": found.mtime_ns / 1e9, "ctime": found.ctime_ns / 1e9}
    return {"name": name, "size": found.size, "type": kind, "mode": found.mode, "ino": found.ino, **times}


def _top(name: str) -> Info:
    return {"name": name, "size": 0, "type": "directory"}


class _CachedFile(AbstractBufferedFile):  # type: ignore[misc]
    """A file for reading, of the class that fsspec's ``blockcache::`` needs in order to attach its cache."""

    def __init__(self, fs: AbstractFileSystem, path: str, file: IO[bytes], block_size: int | None) -> None:
        self._file = file
        super().__init__(fs, path, "rb", block_size, cache_type="none", size=file.seek(0, os.SEEK_END))

    def _fetch_range(self, start: int, end: int) -> bytes:
        self._file.seek(start)
        return self._file.read(end - start)

    def close(self) -> None:
        self._file.close()
        super().close()


class CloudVergeFileSystem(AbstractFileSystem):  # type: ignore[misc]
    """The options are those of ``connect``. The first name of a path is that of a space or a shared folder."""

    protocol = "cloudverge"

    def __init__(self, **options: object) -> None:
        super().__init__()
        self._options = cast("Options", {key: value for key, value in options.items() if key not in IGNORED})
        check_options(self._options)
        self._space = lru_cache(SPACES_MAX)(partial(BlockingSpace, **self._options))

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:  # noqa: ANN401  one path or a list
        stripped = super()._strip_protocol(path)
        if not isinstance(stripped, str):
            return stripped
        _refuse_home(stripped)
        return stripped.lstrip("/")

    def _split(self, path: str) -> tuple[BlockingSpace, str]:
        name, _, rest = self._strip_protocol(path).partition("/")
        if not name:
            raise OSError(
                errno.EINVAL, "a path begins with the name of a space: cloudverge://SPACE/PATH", path
            )
        return self._space(name), rest

    def _in_folder[T](self, path: str, make: Callable[[], T]) -> T:
        """Make a file, and its folders if they are missing, as libraries expect of a remote filesystem."""
        try:
            return make()
        except FileNotFoundError:
            self.makedirs(self._parent(path), exist_ok=True)
        return make()

    # --- looking -----------------------------------------------------------------------------------------

    def info(self, path: str, **_: object) -> Info:
        path = self._strip_protocol(path)
        if not path:
            return _top("")
        space, inside = self._split(path)
        return _info(path, space.stat(inside))

    def ls(self, path: str, detail: bool = True, **_: object) -> list[Any]:
        path = self._strip_protocol(path)
        infos = self._children(path) if path else [_top(name) for name in list_spaces(**self._options)]
        return infos if detail else [each["name"] for each in infos]

    def _children(self, path: str) -> list[Info]:
        space, inside = self._split(path)
        try:
            children = space.scandir(inside)
        except NotADirectoryError:
            return [self.info(path)]
        for name, found in children.items():
            # A symlink to a folder stays a link, so that no walk is endless.
            if found.is_symlink:
                target = _unless_missing(partial(space.stat, f"{inside}/{name}"))
                children[name] = target if target is not None and target.is_file else found
        return [_info(f"{path}/{name}", found) for name, found in children.items()]

    def walk(
        self, path: str, maxdepth: int | None = None, topdown: bool = True, **more: object
    ) -> Iterator[Any]:
        more.setdefault("on_error", _raise_unless_missing)
        yield from super().walk(path, maxdepth, topdown, **more)

    def _type(self, path: str) -> str | None:
        return _unless_missing(lambda: str(self.info(path)["type"]))

    def _lstat(self, path: str) -> Stat | None:
        space, inside = self._split(path)
        return _unless_missing(partial(space.stat, inside, follow_symlinks=False))

    def exists(self, path: str, **_: object) -> bool:
        return self._type(path) is not None

    def isdir(self, path: str) -> bool:
        return self._type(path) == "directory"

    def isfile(self, path: str) -> bool:
        return self._type(path) == "file"

    def modified(self, path: str) -> datetime:
        space, inside = self._split(path)
        return datetime.fromtimestamp(space.stat(inside).mtime_ns / 1e9, UTC)

    # --- contents ----------------------------------------------------------------------------------------

    def open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: object = None,
        compression: str | None = None,
        **more: Any,  # noqa: ANN401
    ) -> IO[Any]:
        if "r" not in mode and not more.get("autocommit", not self._intrans):
            raise NotImplementedError("CloudVerge has no transactions: each file is stored when it is closed")
        space, inside = self._split(path)
        begin = partial(space.open, inside, binary_mode(mode))
        compress = compr[get_compression(path, compression)]
        file: Any = begin() if "r" in mode else self._in_folder(path, begin)
        if (compressor := compress(file, mode=mode[0])) is not file:
            file = compressor if "r" in mode else CompressedFile(file, compressor)
        text = {key: more[key] for key in ("encoding", "errors", "newline") if key in more}
        return cast("IO[Any]", file if "b" in mode else wrap(file, **text))

    def _open(self, path: str, mode: str = "rb", **more: Any) -> IO[Any]:  # noqa: ANN401
        """Open a file for fsspec's caching filesystems, which call this method instead of ``open``."""
        if mode == "rb" and "cache_type" in more:
            return cast("IO[Any]", _CachedFile(self, path, self.open(path), more.get("block_size")))
        return self.open(path, mode, autocommit=more.get("autocommit", True))

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **_: object) -> bytes:
        space, inside = self._split(path)
        if start is None and end is None:
            return space.read_bytes(inside)
        with space.open(inside, "rb") as file:
            start, end, _step = slice(start, end).indices(file.seek(0, os.SEEK_END))
            file.seek(start)
            return cast("bytes", file.read(max(0, end - start)))

    def pipe_file(self, path: str, value: bytes, mode: str = "overwrite", **_: object) -> None:
        with self.open(path, "xb" if mode == "create" else "wb") as file:
            file.write(value)

    def cp_file(self, path1: str, path2: str, **_: object) -> None:
        (space, source), (other, target) = self._split(path1), self._split(path2)
        found = space.stat(source)
        if found.is_dir:
            self.makedirs(path2, exist_ok=True)
        elif space is other:
            self._in_folder(path2, partial(space.copy, source, target))
        elif self._lstat(path2) == found:
            # Both paths lead to the same file, because they name its space in two ways. After such a copy, ``mv`` would
            # delete the source, which is the only file.
            raise OSError(errno.EINVAL, "a file cannot be copied onto itself", path1)
        else:
            with self.open(path1) as old, self.open(path2, "wb") as new:
                shutil.copyfileobj(old, new, self.blocksize)

    # --- names -------------------------------------------------------------------------------------------

    def mkdir(self, path: str, create_parents: bool = True, **_: object) -> None:
        space, inside = self._split(path)
        space.mkdir(inside, parents=create_parents)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        space, inside = self._split(path)
        space.mkdir(inside, parents=True, exist_ok=exist_ok)

    def rmdir(self, path: str) -> None:
        space, inside = self._split(path)
        space.rmdir(inside)

    def rm_file(self, path: str) -> None:
        space, inside = self._split(path)
        try:
            space.remove(inside)
        except IsADirectoryError:
            space.rmdir(inside)

    def rm(self, path: str | list[str], recursive: bool = False, maxdepth: int | None = None) -> None:
        """Remove files or folders. A name that exists is never treated as a pattern, whatever its characters."""
        matches: set[str] = set()
        for each in self._strip_protocol(path if isinstance(path, list) else [path]):
            matches.update([each] if self._lstat(each) else self.expand_path(each, maxdepth=maxdepth))
        for each in sorted(matches, reverse=True):
            space, inside = self._split(each)
            if not recursive or not space.stat(inside, follow_symlinks=False).is_dir:
                self.rm_file(each)
            elif maxdepth is None:
                space.rmtree(inside)
            else:
                for below in reversed(self.find(each, maxdepth, withdirs=True)):
                    self.rm_file(below)

    def mv(
        self,
        path1: str | list[str],
        path2: str | list[str],
        recursive: bool = False,
        maxdepth: int | None = None,
        **_: object,
    ) -> None:
        """Move files or folders.

        A single file or folder that stays in its space is renamed in one step, unless ``path1`` ends with a slash or
        ``maxdepth`` is set. Otherwise, as for lists and patterns, each name is moved separately, to where fsspec's
        ``copy`` would put it.
        """
        path1, path2 = _as_text(path1), _as_text(path2)
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        if isinstance(path1, str) and isinstance(path2, str) and not path1.endswith("/") and maxdepth is None:
            (space, source), (other, target) = self._split(path1), self._split(path2)
            if space is other and self._lstat(path1):
                if source != target and (path2.endswith("/") or self.isdir(path2)):
                    name = source.rpartition("/")[2]
                    path2, target = f"{path2.rstrip('/')}/{name}", f"{target}/{name}"
                return self._in_folder(path2, partial(space.rename, source, target))
        if path1 != path2:
            pairs = self._pairs(path1, path2, recursive, maxdepth)
            moves = [self._move(source, target) for source, target in pairs]
            move_all(moves, self.cp_file, is_partial=maxdepth is not None)

    def _move(self, path1: str, path2: str) -> Move:
        source, target = (Location(*self._split(each), self._strip_protocol(each)) for each in (path1, path2))
        return Move(source, target, source.space.stat(source.inside, follow_symlinks=False))

    def _pairs(
        self, path1: str | list[str], path2: str | list[str], recursive: bool, maxdepth: int | None
    ) -> list[tuple[str, str]]:
        """Each name that moves, with its target, by the rules of fsspec's ``copy``.

        Unlike there, an existing name such as ``a[1].txt`` is never treated as a glob pattern.
        """
        if isinstance(path1, list) and isinstance(path2, list):
            named = list(zip(self._strip_protocol(path1), self._strip_protocol(path2), strict=True))
            listed = {source for source, _ in named}
            below = {  # the nearest listed folder decides
                each: target + each.removeprefix(source)
                for source, target in sorted(named)
                for each in self._tree(source, recursive, maxdepth)
                if each not in listed
            }
            return list(dict.fromkeys([*named, *below.items()]))
        if isinstance(path1, list):
            found = sorted({each for path in path1 for each in self._matches(path, recursive, maxdepth)})
            return list(zip(found, other_paths(found, path2, flatten=True), strict=True))
        is_pattern, found = not self._lstat(path1), self._matches(path1, recursive, maxdepth)
        if not recursive or maxdepth is not None:
            found = [each for each in found if not self._is_folder(each)]
        if not found and not (is_pattern or recursive):
            raise OSError(errno.EISDIR, "this is a folder: add recursive=True", path1)
        is_into = isinstance(path2, str) and (path2.endswith("/") or self.isdir(path2))
        keeps_name = len(found) == 1 if is_pattern else is_into and not path1.endswith("/")
        return list(zip(found, other_paths(found, path2, exists=keeps_name), strict=True)) if found else []

    def _matches(self, path: str, recursive: bool, maxdepth: int | None) -> list[str]:
        """Like ``expand_path``, but a name that exists is no pattern, and no symlink is followed."""
        path = self._strip_protocol(path)
        if self._lstat(path):
            return self._tree(path, recursive, maxdepth)
        matches = self.glob(path, maxdepth=maxdepth)
        if not matches:
            raise FileNotFoundError(errno.ENOENT, "there is no such file or folder", path)
        depth = None if maxdepth is None else maxdepth - 1
        return sorted({each for top in matches for each in self._tree(top, recursive and depth != 0, depth)})

    def _tree(self, path: str, recursive: bool, maxdepth: int | None) -> list[str]:
        if recursive and self._is_folder(path):
            return sorted({path, *self.find(path, maxdepth, withdirs=True)})
        return [path]

    def _is_folder(self, path: str) -> bool:
        """Like ``isdir``, but false for a symlink to a folder."""
        found = self._lstat(path)
        return found is not None and found.is_dir
