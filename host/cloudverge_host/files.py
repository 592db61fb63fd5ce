"""Replaces small files atomically, and makes files and folders durable. All functions raise OSError."""

import contextlib
import errno
import os
import stat
import threading
from pathlib import Path
from typing import Final

import msgspec

from cloudverge_host import strictpath

SCRATCH_SUFFIX: Final = ".tmp"
_NAME_CHARACTERS: Final = 50  # the name of a scratch file must fit into 255 bytes


def write_atomically(
    path: Path,
    content: bytes | bytearray | memoryview,
    mode: int = 0o600,
    owner: tuple[int, int] | None = None,
    *,
    is_durable: bool = True,
) -> None:
    """Replace ``path``. Readers see the old or the new file, and a link in its place is not followed.

    Without ``is_durable``, the call does not wait for the disk, and a power cut may leave the file empty.
    """
    # Backups skip hidden files. The id of a thread is unique among all processes, so writers need no lock.
    scratch = path.with_name(f".{path.name[:_NAME_CHARACTERS]}.{threading.get_native_id()}{SCRATCH_SUFFIX}")
    scratch.unlink(missing_ok=True)  # left by a crash, or planted by the owner of the folder
    descriptor = os.open(scratch, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    try:
        with open(
            descriptor, "wb"
        ) as file:  # unlike ``os.write``, it raises if a full disk takes only a part
            file.write(content)
            file.flush()
            if mode & ~os.fstat(descriptor).st_mode:  # only against the umask: some file systems refuse it
                os.fchmod(descriptor, mode)
            if owner:
                os.fchown(descriptor, *owner)
            if is_durable:
                os.fsync(descriptor)
        scratch.replace(path)
    except BaseException:
        with contextlib.suppress(OSError):
            scratch.unlink()
        raise
    if is_durable:
        sync_path(path.parent)


def write_json(path: Path, value: object) -> None:
    """Write a value atomically as indented JSON."""
    write_atomically(path, msgspec.json.format(msgspec.json.encode(value), indent=2) + b"\n")


def make_folder(path: Path) -> None:
    """Create a private folder durably, unless it exists."""
    missing = [each for each in (path, *path.parents) if not strictpath.exists(each)]
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    for each in missing:
        with contextlib.suppress(PermissionError):  # a folder can be writable, but not readable
            sync_path(each.parent)


def sync_path(path: Path | str, *, is_strict: bool = False) -> None:
    """Make a file durable, or the names in a folder.

    Some network file systems cannot sync folders. That is an error only with ``is_strict``.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    except OSError as error:
        if is_strict or error.errno != errno.EINVAL or not stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise
    finally:
        os.close(descriptor)


def sync_tree(top: Path) -> None:
    """Make a folder durable, with all in it."""
    for folder, _, names in os.walk(top, topdown=False):
        for path in (*(Path(folder, name) for name in names), Path(folder)):
            if not strictpath.is_symlink(path):
                sync_path(path)
    sync_path(top.parent)


def open_foreign(path: Path | str, folder: int | None = None) -> int | None:
    """Open a file for reading that a server may have replaced by a link or a pipe; None unless it is a plain file."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=folder)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ELOOP, errno.ENXIO):
            return None
        raise
    if stat.S_ISREG(os.fstat(descriptor).st_mode):
        return descriptor
    os.close(descriptor)
    return None


def read_foreign(path: Path | str, limit_bytes: int = -1, folder: int | None = None) -> bytes | None:
    """The contents of a file that ``open_foreign`` accepts, or None."""
    if (descriptor := open_foreign(path, folder)) is None:
        return None
    with open(descriptor, "rb") as file:
        return file.read(limit_bytes)


def read_optional(path: Path) -> bytes | None:
    """The contents of ``path``, or None if the file does not exist."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None
