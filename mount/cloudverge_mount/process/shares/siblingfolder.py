"""The folder beside a mount that has the mountpoints of its shares. ``cv sync`` imports this: it must stay quick."""

import contextlib
import os
import stat
from pathlib import Path
from typing import Final

from cloudverge_host.mounts import mounted_below
from cloudverge_mount.kernel.mounttable import unmount_if_dead
from cloudverge_protocol.errors import Code, Refused, file_error
lazy from cloudverge_mount.kernel.emptymountpoint import WRITABLE
lazy from cloudverge_protocol.moments import VIRTUAL_START

SHARED: Final = "Shared"  # the folder of links in the mount


def sibling_of(mountpoint: Path) -> Path:
    """The folder for the shares of the mount at this path."""
    return Path(f"{mountpoint}.shared")


def is_virtual(path: Path) -> bool:
    """Whether a mount makes this file or folder by itself. Not for the process of that mount."""
    try:
        return path.lstat().st_ino >= VIRTUAL_START
    except OSError:
        return False


def make(folder: Path) -> None:
    """Create the folder if necessary. Raises CloudVergeError."""
    try:
        with contextlib.suppress(FileExistsError):
            folder.mkdir(mode=0o700)
        if not _is_own(folder):
            raise Refused(Code.NOT_DIR, f"{folder} is not a folder of yours")
    except OSError as error:
        raise file_error(error, f"cannot create {folder}") from None


def _is_own(folder: Path) -> bool:
    """Another user, or a link of theirs, could lead our files elsewhere."""
    found = folder.lstat()
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid()


def clear(folder: Path) -> bool:
    """Remove what a killed process or a power cut has left here. Returns whether that included a mount."""
    had_mounts = False
    with contextlib.suppress(OSError):
        if _is_own(folder):
            below = {Path(path) for path in mounted_below(folder)}
            dead = {path for path in below if path.parent == folder and unmount_if_dead(path)}
            had_mounts = bool(dead)
            for path in set(folder.iterdir()) - (below - dead):
                if not path.lstat().st_mode & WRITABLE:  # see ``emptymountpoint``
                    remove_if_empty(path)
            remove_if_empty(folder)
    return had_mounts


def remove_if_empty(folder: Path) -> None:
    """An unmounted share must not look like one without files."""
    with contextlib.suppress(OSError):
        folder.rmdir()
