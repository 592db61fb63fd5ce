"""The spill file: uncommitted bytes of closed files, in append-only segment files in the cache folder.

With it, a kill of the mount loses no bytes of closed files. A power cut loses them, unless ``localdisk`` has synced the
files for an fsync while the servers were away. ``Spilled`` records in the journal contain the position of each range.

Invariants:

- The bytes of a record stay from ``adopt`` until ``free`` reports the commit of the entry that replaces it.
- A segment is deleted when it has no records left, but not before a replay has read all records (``sweep``). Its
  number is not reused while a record may refer to it.
- Bytes that are read back have passed their checksum.
- All files together stay within ``limit_bytes``, and leave ``SPARE_BYTES`` of the disk free. The journal and the local
  database need them: without a Write in the journal, no bytes can ever be freed here.
"""

import os
import shutil
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from cloudverge_mount.filedata.buffers import after
from cloudverge_mount.filedata.interface import Spilled
from cloudverge_mount.localdisk import disk_fault
from cloudverge_protocol.checksum import Buffer, crc32c
from cloudverge_protocol.errors import ChunkFault, Code, NoRoom
from cloudverge_protocol.ids import InodeId

SEGMENT_BYTES = 64 * 1024 * 1024
EMPTY_BYTES = 4 * 1024 * 1024  # a current segment of this size is closed when it has no live records
SPARE_BYTES = 32 * 1024 * 1024
FREE_KNOWN_S = 0.02  # asking for each small file would cost more than writing it
IOV_MAX = 1000


class Spill:
    """The segment files under ``folder``. Records get numbers from ``first_number`` on."""

    def __init__(self, folder: Path, limit_bytes: int, first_number: int) -> None:
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._folder = folder
        self._limit = limit_bytes
        self._number = first_number
        self._lives: Counter[int] = Counter()  # segment -> number of live records
        self._sizes = {_number_of(path): path.stat().st_size for path in folder.glob("*.spill")}
        self._current = max(self._sizes, default=0)  # no segment is open: the next write opens a new one
        self._fd = -1
        self._read_fds: dict[int, int] = {}
        self._position = 0
        self._free_bytes = 0  # on the disk, at the time ``_free_at_s``
        self._free_at_s = float("-inf")
        self._old = max(self._sizes, default=0)  # a replay may still find records of segments up to this one

    @property
    def size_bytes(self) -> int:
        """The size of all segment files."""
        return sum(self._sizes.values())

    def files(self) -> list[Path]:
        """The segment files, oldest first."""
        return [self._path(segment) for segment in sorted(self._sizes)]

    def has_room(self, length: int) -> bool:
        """Whether ``length`` more bytes may be spilled."""
        return self.size_bytes + length <= self._limit

    def next_number(self) -> int:
        """A new record number."""
        self._number += 1
        return self._number

    def append(self, ino: InodeId, offset: int, buffers: Sequence[Buffer]) -> Spilled:
        """Write bytes of ``ino`` at ``offset``. Raises NoRoom if the cache disk is full, Unavailable if broken."""
        length, crc = 0, 0
        for buffer in buffers:
            length += len(buffer)
            crc = crc32c(buffer, crc)
        self._check_disk(length)
        self._open_segment(length)
        position = self._position
        self._write(buffers, length)
        return Spilled(ino, self._current, position, offset, length, crc, self.next_number())

    def adopt(self, record: Spilled) -> None:
        """Keep the bytes of this record, which is in the journal."""
        self._number = max(self._number, record.number)
        if not record.forgets:
            self._lives[record.segment] += 1

    def read(self, record: Spilled) -> bytes:
        """The bytes of ``record``. Raises ChunkFault(DAMAGED) if they are missing or fail their checksum."""
        try:
            data = os.pread(self._reading(record.segment), record.length, record.position)
        except OSError as error:
            raise _lost(record, str(error)) from error
        if len(data) != record.length or crc32c(data) != record.crc:
            raise _lost(record, "the bytes fail their checksum")
        return data

    def free(self, record: Spilled) -> None:
        """Drop the bytes of a record, because it will never be replayed."""
        self._lives[record.segment] -= 1
        self._remove_if_dead(record.segment)

    def sweep(self) -> None:
        """After recovery: delete the segments without records."""
        self._old = 0
        for segment in list(self._sizes):
            self._remove_if_dead(segment)

    def close(self) -> None:
        """Close the files, without deleting them."""
        for fd in [self._fd, *self._read_fds.values()]:
            if fd >= 0:
                os.close(fd)
        self._fd = -1
        self._read_fds.clear()

    # --- inside ---------------------------------------------------------------------------------------

    def _path(self, segment: int) -> Path:
        return self._folder / f"{segment:08d}.spill"

    def _check_disk(self, length: int) -> None:
        now_s = time.monotonic()
        if now_s > self._free_at_s + FREE_KNOWN_S:
            try:
                self._free_bytes, self._free_at_s = shutil.disk_usage(self._folder).free, now_s
            except OSError as error:
                raise disk_fault(error, f"cannot write to {self._folder}") from error
        if self._free_bytes < length + SPARE_BYTES:
            raise NoRoom(Code.NO_SPACE, f"cannot write to {self._folder}: the disk is full")
        self._free_bytes -= length

    def _open_segment(self, length: int) -> None:
        if self._fd >= 0 and self._position + length <= SEGMENT_BYTES:
            return
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
            self._remove_if_dead(self._current)
        self._current += 1
        try:
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC
            self._fd = os.open(self._path(self._current), flags, 0o600)
        except OSError as error:
            raise disk_fault(error, f"cannot make a file in {self._folder}") from error
        self._position = self._sizes[self._current] = 0

    def _write(self, buffers: Sequence[Buffer], length: int) -> None:
        written = 0
        rest = [buffer for buffer in buffers if len(buffer)]
        try:
            while rest:
                count = os.writev(self._fd, rest[:IOV_MAX])
                written += count
                rest = list(after(rest, count))
        except OSError as error:
            os.ftruncate(self._fd, self._position)
            raise disk_fault(error, f"cannot write to {self._folder}") from error
        self._position += length
        self._sizes[self._current] = self._position

    def _reading(self, segment: int) -> int:
        fd = self._read_fds.get(segment)
        if fd is None:
            while len(self._read_fds) >= 64:
                os.close(self._read_fds.pop(next(iter(self._read_fds))))
            fd = self._read_fds[segment] = os.open(self._path(segment), os.O_RDONLY | os.O_CLOEXEC)
        return fd

    def _remove_if_dead(self, segment: int) -> None:
        if self._lives[segment] or segment not in self._sizes or segment <= self._old:
            return
        if segment == self._current and self._fd >= 0:
            if self._position < EMPTY_BYTES:
                return
            os.close(self._fd)
            self._fd = -1
        fd = self._read_fds.pop(segment, None)
        if fd is not None:
            os.close(fd)
        self._lives.pop(segment, None)
        del self._sizes[segment]
        self._path(segment).unlink(missing_ok=True)


def _number_of(path: Path) -> int:
    return int(path.stem) if path.stem.isdigit() else 0


def _lost(record: Spilled, why: str) -> ChunkFault:
    return ChunkFault(
        Code.DAMAGED,
        f"bytes {record.offset}..{record.end} of inode {record.ino} are lost from spill segment "
        f"{record.segment}: {why}",
    )
