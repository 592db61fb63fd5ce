"""Keeps a folder usable for the kernel after reconciling has given it another inode.

That happens if two devices have made the same folder, or if one exists again after others have deleted it. Programs
can have the old inode as their working directory. So the kernel goes on to use the old number for the new folder, for
as long as it is mounted. Until there is such a folder, the kernel room calls the file system directly.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, cast

from msgspec.structs import replace

from cloudverge_mount.operations.filesystem import FileSystem
from cloudverge_mount.operations.recalls import KernelCaches
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode

FOLDERS_MAX: Final = 100_000
_FIRST: Final = (
    "lookup", "getattr", "setattr", "mknod", "mkdir", "symlink", "unlink", "rmdir", "create", "tmpfile", "opendir",
    "listdir", "getxattr", "setxattr", "listxattr", "removexattr", "access",
)  # fmt: skip
# The calls that take or return folders, with the positions of these arguments.
_CALLS: Final[dict[str, tuple[int, ...]]] = {
    **dict.fromkeys(_FIRST, (0,)), "link": (1,), "rename": (0, 2), "rename_with_whiteout": (0, 2), "readdir": (),
}  # fmt: skip

Names = list[tuple[int, bytes]]


class Successors:
    """Translates between the numbers of the kernel and those of the space."""

    def __init__(self, files: FileSystem) -> None:
        self._files = files
        self._calls: SimpleNamespace | None = None
        self._new: dict[int, int] = {}
        self._old: dict[int, int] = {}
        self.on_first: Callable[[], None] = lambda: None

    def for_kernel(self) -> FileSystem:
        """The file system to mount."""
        names = (name for name in vars(FileSystem) if not name.startswith("_"))
        self._calls = SimpleNamespace(**{name: getattr(self._files, name) for name in names})
        return cast("FileSystem", self._calls)

    def add(self, folders: Mapping[int, int]) -> None:
        """These folders have new inodes."""
        if self._calls is None or not folders or len(self._new) > FOLDERS_MAX:
            return
        if not self._new:
            for name, positions in _CALLS.items():
                setattr(self._calls, name, partial(self._call, getattr(self._files, name), positions))
            self._calls.forget = self._forget
            self.on_first()
        self._new = {old: folders.get(new, new) for old, new in self._new.items()} | dict(folders)
        self._old = {new: old for old, new in reversed(self._new.items())}

    def real(self, ino: int) -> int:
        """The number in the space for one of the kernel."""
        return self._new.get(ino, ino)

    def known(self, ino: int) -> int:
        """The number that the kernel uses."""
        return self._old.get(ino, ino)

    def with_known(self, inos: Collection[int]) -> list[int]:
        """These numbers, and all that the kernel may have for them."""
        wanted = self._old.keys() & inos if self._old else ()
        return [*inos, *(old for old, new in self._new.items() if new in wanted)] if wanted else list(inos)

    def shown(self, inode: Inode) -> Inode:
        """The inode with the number that the kernel uses."""
        return replace(inode, ino=InodeId(self._old[inode.ino])) if inode.ino in self._old else inode

    async def _call(
        self,
        call: Callable[..., Awaitable[object]],
        positions: Sequence[int],
        *arguments: Any,  # noqa: ANN401
    ) -> object:
        found = await call(
            *(self.real(each) if at in positions else each for at, each in enumerate(arguments))
        )
        if isinstance(found, list) and found and isinstance(found[0], tuple):
            return [(name, self.shown(inode), cookie) for name, inode, cookie in found]
        return self.shown(found) if isinstance(found, Inode) else found

    async def _forget(self, pairs: Sequence[tuple[int, int]]) -> None:
        await self._files.forget([(self.real(ino), count) for ino, count in pairs])


class TranslatedCaches:
    """``KernelCaches`` for the numbers of the space."""

    def __init__(self, kernel: KernelCaches, successors: Successors) -> None:
        self._kernel, self._successors = kernel, successors
        self.shorten, self.lengthen = kernel.shorten, kernel.lengthen

    def drop(self, inodes: list[int], names: Names, done: Callable[[], None] = lambda: None) -> None:
        """See ``KernelCache``."""
        known = [(self._successors.known(folder), name) for folder, name in names]
        self._kernel.drop(self._successors.with_known(inodes), known, done)

    def watch(self, foreign: Collection[int]) -> None:
        """See ``KernelCache``."""
        self._kernel.watch(foreign)
        self._successors.on_first = lambda: self._kernel.watch(_Foreign(foreign, self._successors))

    async def forget(self, units: Collection[int]) -> None:
        """See ``KernelCache``."""
        await self._kernel.forget(set(self._successors.with_known(units)))


class _Foreign(Collection[int]):
    def __init__(self, units: Collection[int], successors: Successors) -> None:
        self._units, self._successors = units, successors

    def __contains__(self, ino: object) -> bool:
        return isinstance(ino, int) and self._successors.real(ino) in self._units

    def __iter__(self) -> Iterator[int]:
        return map(self._successors.known, self._units)

    def __len__(self) -> int:
        return len(self._units)
