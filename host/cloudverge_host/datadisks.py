"""Tells whether the disk of a chunkserver is missing, so that the server never starts on the disk below instead.

A disk of ``cv add-disk`` is behind a link, which leads nowhere without it. A disk that is mounted directly at
``chunkserver-N`` leaves a folder behind, which may even have an old copy of its contents. So the cluster's folder has
the file ``mounted-disks/chunkserver-N`` from the first start with that disk on.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

from cloudverge_host import strictpath
from cloudverge_host.files import make_folder, write_atomically
from cloudverge_host.mounts import mounted_at

MOUNTED_DISKS: Final = "mounted-disks"
# On the disk. It shows that a plain folder is a copy of the disk, as after a move of the whole cluster with rsync.
ON_DISK: Final = "mounted-disk"


def lacks_disk(home: Path) -> bool:
    """Whether a data folder belongs on a disk that is away, or that has become read-only after errors."""
    if os.path.islink(home):
        return not os.access(home, os.W_OK)
    if not os.path.exists(_record_of(home)):
        return False
    return not (os.access(home, os.W_OK) and (os.path.lexists(home / ON_DISK) or _is_mountpoint(home)))


def note_disk(home: Path) -> None:
    """Before a chunkserver starts, record whether its folder is a mountpoint. On a full disk, a later start does it."""
    if not home.name.startswith("chunkserver-") or lacks_disk(home):
        return
    with contextlib.suppress(OSError):
        if not strictpath.is_symlink(home) and _is_mountpoint(home):
            make_folder(_record_of(home).parent)
            for path in (_record_of(home), home / ON_DISK):
                if not os.path.lexists(path):
                    write_atomically(path, b"")
        else:
            forget_disk(home)
            (home / ON_DISK).unlink(missing_ok=True)


def forget_disk(home: Path) -> None:
    """Expect no disk at this data folder any more. Raises OSError."""
    _record_of(home).unlink(missing_ok=True)


def place_of(home: Path) -> Path:
    """Where the contents of a data folder belong."""
    return Path(os.path.normpath(home.parent / home.readlink())) if strictpath.is_symlink(home) else home


def missing_in_words(home: Path) -> str:
    """The message for a data folder that lacks its disk."""
    return (
        f"{home.name} does not run, because its disk is missing or cannot be written: {place_of(home)}. Mount the "
        f"disk, and it starts. If it is lost: cv remove-node {home.name} --dead"
    )


def _record_of(home: Path) -> Path:
    return home.parent / MOUNTED_DISKS / home.name


def _is_mountpoint(home: Path) -> bool:
    """Unlike ``Path.is_mount``, this also finds a bind mount from the same file system."""
    return mounted_at(home.resolve()) is not None
