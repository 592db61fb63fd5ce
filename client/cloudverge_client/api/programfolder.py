"""The cache folder of one space in one program. Nothing in it must outlast the program, as closing a file stores it.

The folder is ``$XDG_CACHE_HOME/cloudverge/programs/NAME.N``. If that cannot be written, it is
``$TMPDIR/cloudverge-programs-UID/NAME.N``.

A program takes the first folder that is not locked. If a killed program has left that folder, its session is continued,
so that the metaserver frees its leases and half-written files. Its journal is dropped: no call has reported those
changes as done, and they must not be applied days later. So there are never more folders and open sessions than
programs that ran at the same time.
"""

import os
import shutil
import stat
import tempfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import platformdirs

from cloudverge_client.space.cachefolder import CacheFolder, Home, folder_names
from cloudverge_client.space.copiedfolder import CLOSED
from cloudverge_host import strictpath
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Unavailable, file_error

FOLDERS_MAX: Final = 1000
SESSION: Final = ("cache-id", "incarnation")

_taken: Final[set[CacheFolder]] = set()


def _leave_to_parent() -> None:
    """Close a forked child's copies of the locks, which would keep the folders locked after the parent has ended."""
    while _taken:
        _taken.pop().unlock()


os.register_at_fork(after_in_child=_leave_to_parent)


@contextmanager
def program_folder(home: Home, cache_dir: Path | None) -> Iterator[CacheFolder]:
    """Lock and empty a cache folder. ``cache_dir`` replaces the user's cache directory, if the program names one."""
    name = folder_names(home, owned=False)[0]
    if cache_dir is not None:
        folder = _take(cache_dir / "programs", name)
    else:
        try:
            folder = _take(platformdirs.user_cache_path("cloudverge") / "programs", name)
        except CloudVergeError, RuntimeError:  # RuntimeError means that the user has no home
            folder = _take(_temporary_root(), name)
    _taken.add(folder)
    try:
        _empty(folder.path, SESSION)
        yield folder
    finally:
        folder.unlock()
        if folder in _taken:
            _taken.remove(folder)
            _leave(folder)


def _take(root: Path, name: str) -> CacheFolder:
    if not root.is_absolute():  # "~" could not be expanded
        raise Denied(Code.FORBIDDEN, "this user has no home folder")
    for number in range(FOLDERS_MAX):
        folder = CacheFolder(root / f"{name}.{number}")
        if folder.lock():
            return folder
    raise Unavailable(Code.BUSY, f"{FOLDERS_MAX} programs use this space already, with folders in {root}")


def _temporary_root() -> Path:
    try:
        root = Path(tempfile.gettempdir()) / f"cloudverge-programs-{os.geteuid()}"
        root.mkdir(mode=0o700, exist_ok=True)
        found = root.lstat()
    except OSError as error:
        raise file_error(error, "there is no folder for the cache, so give one with cache_dir") from None
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o077:
        raise Denied(Code.FORBIDDEN, f"other users can change {root}: give another folder with cache_dir")
    return root


def _leave(folder: CacheFolder) -> None:
    """Empty the folder after the space was closed, which has unlocked it.

    If another program has locked the folder since, that program has emptied it.
    """
    with suppress(CloudVergeError, OSError):
        if folder.lock():
            try:
                note = folder.path / "incarnation"
                # Keep the files that identify the session only if it is still open, so that the next program can
                # continue it. The id of a closed session could get into a container image, and many containers would
                # start with the same session.
                is_open = strictpath.exists(note) and not note.read_bytes().startswith(CLOSED)
                _empty(folder.path, SESSION if is_open else ())
            finally:
                folder.unlock()


def _empty(path: Path, kept: Collection[str]) -> None:
    for each in path.iterdir():
        if strictpath.is_dir(each):
            shutil.rmtree(each)
        elif each.name not in ("lock", *kept):
            each.unlink()
