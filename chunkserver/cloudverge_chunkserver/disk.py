"""The interface of the store to a disk: a few named files per chunk, and when their bytes are durable.

There are two implementations: ``posixdisk`` (files in folders) and ``memdisk`` (in memory, can simulate a power
loss). The same tests run on both, so neither may promise more than this page:

* ``write`` and ``read`` see each other at once. Only ``sync`` and ``publish`` make bytes survive a power loss.
* ``publish`` replaces a whole file atomically. After a crash at any time, the file has all of its old bytes or all of
  its new ones. When it returns, the new ones are durable. ``rename`` is the same for names.
* All methods may be called from any thread. They know nothing about the meaning of the bytes.

Errors are OSError (FileNotFoundError for a missing file). ``fault_of`` converts them to errors of the protocol.
"""

import enum
import errno
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple, Protocol

from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, NoRoom, Unavailable
from cloudverge_protocol.ids import ChunkId


class Part(enum.StrEnum):
    """The files of a chunk. The value is the extension of the file's name."""

    DATA = "data"
    LOG = "log"  # sidecar of an OPEN chunk
    TABLE = "crc"  # sidecar of a SEALED chunk; if both exist, this one counts
    REDO = "redo"  # recent small writes to DATA and LOG, which these may lack after a power loss
    FETCHED = "part"  # data of an incomplete copy


class Stored(NamedTuple):
    """One file found at start."""

    chunk: ChunkId
    part: Part
    size_bytes: int
    used_bytes: int  # on the disk, which is less after ``free``


class Room(NamedTuple):
    """The size of the file system under the disk."""

    total_bytes: int
    free_bytes: int
    # Equal for all servers on one file system. The part before "/" is equal for all on the same drives. "": unknown.
    disk: str = ""


class Disk(Protocol):
    """The files of all chunks."""

    in_memory: bool  # syncing and reading never wait for a device

    def stored(self) -> Iterator[Stored]:
        """All files, sorted so that those of one chunk follow each other."""

    def chunks_in(self, part: int) -> set[ChunkId]:
        """The chunks with any file here whose id leaves this remainder when divided by LIST_PARTS."""

    def remove_leftovers(self) -> None:
        """Remove files of interrupted ``publish`` calls. Only at start."""

    def write(self, chunk: ChunkId, part: Part, offset: int, data: Buffer) -> None:
        """Write all of ``data`` at ``offset``. Creates the file if necessary."""

    def read(self, chunk: ChunkId, part: Part, offset: int, size: int) -> memoryview:
        """The bytes at [offset, offset + size), fewer where the file ends."""

    def read_at_once(self, chunk: ChunkId, part: Part, offset: int, size: int) -> memoryview | None:
        """Like ``read``, but returns None if it would have to wait for the device."""

    def size(self, chunk: ChunkId, part: Part) -> int:
        """The file's length in bytes."""

    def truncate(self, chunk: ChunkId, part: Part, size: int) -> None:
        """Cut the file to ``size`` bytes."""

    def free(self, chunk: ChunkId, part: Part, ranges: Iterable[tuple[int, int]]) -> bool:
        """Give back the disk space of these ranges (start, end). They then read as zeroes.

        Some disks cannot do this. Then the old bytes stay, and the result is False.
        """

    def used(self, chunk: ChunkId, part: Part) -> int:
        """The bytes that the file uses on the disk."""

    def preallocated(self, chunk: ChunkId, part: Part) -> int:
        """The bytes that the file system has set aside behind the end of the file, as XFS does; 0 on errors."""

    def mark(self, chunk: ChunkId, part: Part, at_s: float) -> None:
        """Remember a time for this file, in seconds since the epoch. The file may be missing."""

    def marked_at_s(self, chunk: ChunkId, part: Part) -> float:
        """The time of the last ``mark`` or change."""

    def sync(self, chunk: ChunkId, *parts: Part) -> None:
        """Make the bytes of these files durable. Missing files are skipped."""

    def sync_names(self, chunk: ChunkId) -> None:
        """Make the names of this chunk's files durable."""

    def publish(self, chunk: ChunkId, part: Part, data: Buffer) -> None:
        """Replace the whole file by ``data``, atomically and durably."""

    def rename(self, chunk: ChunkId, part: Part, to: Part) -> None:
        """Change the extension of a file, atomically and durably. Replaces an existing file."""

    def remove(self, chunk: ChunkId, part: Part) -> None:
        """Remove the file. It may be missing."""

    def set_aside(self, chunk: ChunkId, part: Part) -> None:
        """Move an unexpected file to a place where ``forget_aside`` finds it."""

    def forget_aside(self, older_than_s: float) -> int:
        """Delete files that were set aside longer ago than this; returns how many."""

    def room(self) -> Room:
        """Size and free bytes of the file system."""

    def close(self) -> None:
        """Close all descriptors."""


UNREADABLE: Final = (errno.EIO, errno.EUCLEAN, errno.EBADMSG)  # these bytes of the disk are damaged


def fault_of(error: OSError, chunk: ChunkId) -> CloudVergeError:
    """The error of the protocol for a failed disk call about ``chunk``."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
        return NoRoom(Code.NO_SPACE, "this chunkserver's disk is full; use another server")
    if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
        return Unavailable(Code.UNAVAILABLE, "this chunkserver is out of descriptors or memory; try again")
    reason = errno.errorcode.get(error.errno or 0, "error")
    return ChunkFault(Code.DAMAGED, f"chunk {chunk}: the disk of this chunkserver failed ({reason})")
