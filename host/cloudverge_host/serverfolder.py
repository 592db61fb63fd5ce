"""The files of a server that other programs use, too: some names in its data folder, and a bucket's file."""

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cloudverge_host.locks import is_locked, take_lock
from cloudverge_protocol.bucketfile import BucketFile, parse_bucket_file
from cloudverge_protocol.errors import Code, Refused, Unavailable, file_error
from cloudverge_protocol.ids import LIST_PARTS

LOCK: Final = "lock"  # held while the server runs, with the pid that stops it
MEMBERSHIP: Final = "membership.json"  # a chunkserver's id and cluster
REJOIN: Final = (
    "rejoin"  # left by ``cv add-disk``: the operator wants this server back, even if it was removed
)

_BUCKET_FILE_BYTES_MAX: Final = 64 * 1024
_MEMBERSHIP_BYTES_MAX: Final = 64 * 1024


def chunk_file(folder: Path, chunk: int, suffix: str) -> str:
    """The path of a file of a chunk, in the data folder of a chunkserver."""
    return f"{folder}/chunks/{chunk % LIST_PARTS:02x}/{chunk:016x}.{suffix}"


@contextmanager
def opened_in(folder: Path, path: str) -> Iterator[tuple[int, int]]:
    """A descriptor for reading a file of the server with this data folder, and the size of the file. Raises OSError.

    A server can have fewer rights than the reader. So a link, a pipe and a file of another owner are refused.
    """
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        found = os.fstat(fd)
        if not stat.S_ISREG(found.st_mode) or found.st_uid != os.stat(folder).st_uid:
            raise PermissionError(errno.EPERM, "the server has not written this file", path)
        yield fd, found.st_size
    finally:
        os.close(fd)


def read_membership(folder: Path) -> bytes:
    """The JSON of ``MEMBERSHIP``. Raises OSError."""
    with opened_in(folder, f"{folder}/{MEMBERSHIP}") as (fd, _):
        return os.read(fd, _MEMBERSHIP_BYTES_MAX)


def lock_folder(folder: Path) -> int:
    """Create a data folder, and lock it until the returned descriptor is closed. Raises Unavailable(BUSY)."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if (descriptor := take_lock(folder / LOCK, notes_pid=True)) is None:
        raise _in_use(folder)
    return descriptor


def check_unused(folder: Path) -> None:
    """Raise Unavailable(BUSY) if a server uses this data folder."""
    if is_locked(folder / LOCK):
        raise _in_use(folder)


def _in_use(folder: Path) -> Unavailable:
    return Unavailable(Code.BUSY, f"{folder} is in use by another chunkserver")


def read_bucket_file(path: Path, *, is_private: bool = True) -> BucketFile:
    """Raises Refused or Denied if the file is unusable, or if other users can read a private one."""
    try:
        with path.open("rb") as file:
            mode, content = os.fstat(file.fileno()).st_mode, file.read(_BUCKET_FILE_BYTES_MAX)
    except OSError as error:
        raise file_error(error, f"cannot read the bucket's file {path}") from None
    if is_private and mode & 0o077:
        raise Refused(Code.INVALID, f"other users can read the bucket's file {path}: run chmod 600 on it")
    return parse_bucket_file(content, path)
