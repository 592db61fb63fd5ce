"""The redo file of an OPEN chunk makes a small append durable with one flush of the disk.

The data file and the log both grow, so syncing them takes three flushes on ext4. The redo file has a fixed size and
is overwritten in place. It has copies of the writes to both files since their last sync, each after this header::

    CRC u32 | generation 8s | file u8 (0: data, 1: log) | offset u32 | size u32

After a sync of both files, a new generation of records begins at the start. Its id is random, so that no user's bytes
of an older generation can pass for a record. Written bytes never change (I4), so repeating a write does no harm.
"""

import errno
import os
import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import structlog

from cloudverge_chunkserver.disk import UNREADABLE, Disk, Part
from cloudverge_protocol.checksum import Buffer, crc32c
from cloudverge_protocol.ids import PAGE_BYTES, ChunkId

log = structlog.get_logger("cloudverge.chunkserver")

FILE_BYTES: Final = 512 * 1024
SMALL_BYTES: Final = 96 * 1024  # larger writes skip the redo file, which they would soon fill
# The redo file is created only after this many small syncs. For fewer, it costs more than it saves.
FIRST_SYNCS: Final = 4

_CRC: Final = struct.Struct("<I")
_FIELDS: Final = struct.Struct("<8sBII")
_HEADER_BYTES: Final = _CRC.size + _FIELDS.size
_PARTS: Final = (Part.DATA, Part.LOG)


class Written(NamedTuple):
    """One write to the data file or the log."""

    part: Part
    offset: int
    data: bytes


def encode(generation: bytes, writes: Iterable[Written]) -> bytes:
    """The records of these writes."""
    records = (
        _FIELDS.pack(generation, _PARTS.index(part), offset, len(data)) + data
        for part, offset, data in writes
    )
    return b"".join(_CRC.pack(crc32c(record)) + record for record in records)


def parse(file: Buffer) -> Iterator[Written]:
    """The writes in a redo file, up to the first record that is torn or of another generation."""
    rest, first = memoryview(file), b""
    while len(rest) >= _HEADER_BYTES:
        generation, part, offset, size = _FIELDS.unpack_from(rest, _CRC.size)
        first, end = first or generation, _HEADER_BYTES + size
        if generation != first or part >= len(_PARTS) or end > len(rest):
            return
        if crc32c(rest[_CRC.size : end]) != _CRC.unpack_from(rest)[0]:
            return
        yield Written(_PARTS[part], offset, bytes(rest[_HEADER_BYTES:end]))
        rest = rest[end:]


def overlay(writes: Iterable[Written], part: Part, offset: int, size: int, stored: Buffer) -> memoryview:
    """What a read that has returned ``stored`` would return after ``replay``, for disks that must not be changed."""
    result = bytearray(stored)
    for each in writes:
        start, end = max(offset, each.offset), min(offset + size, each.offset + len(each.data))
        if each.part is part and start < end:
            result.extend(bytes(max(0, end - offset - len(result))))
            result[start - offset : end - offset] = each.data[start - each.offset : end - each.offset]
    return memoryview(result)


def readable_part(disk: Disk, chunk: ChunkId) -> tuple[bytes, bool]:
    """The redo file up to its first bad sector, and whether that is all of it. Raises OSError for other faults."""
    pages = []
    for offset in range(0, FILE_BYTES, PAGE_BYTES):
        try:
            pages.append(disk.read(chunk, Part.REDO, offset, PAGE_BYTES))
        except OSError as error:
            if error.errno not in UNREADABLE:
                raise
            return b"".join(pages), False
    return b"".join(pages), True


def replay(disk: Disk, chunk: ChunkId, file: Buffer) -> None:
    """Repeat the writes in the redo file, and sync them. Then the file is not needed. Raises OSError."""
    for part, offset, data in parse(file):
        try:
            disk.write(chunk, part, offset, data)
        except OSError as error:  # a full copy-on-write file system refuses to overwrite, too
            if error.errno != errno.ENOSPC or disk.read(chunk, part, offset, len(data)) != data:
                raise
    disk.sync(chunk, *_PARTS)


class Unsynced:
    """The writes to a chunk since its last sync began, if they are small. Only the event loop uses it."""

    def __init__(self) -> None:
        self._writes: list[Written] = []
        self._size_bytes = 0

    def add(self, part: Part, offset: int, data: Buffer) -> None:
        """Remember a write."""
        self._size_bytes += _HEADER_BYTES + len(data)
        if self._size_bytes > SMALL_BYTES:
            self._writes.clear()
        else:
            self._writes.append(Written(part, offset, bytes(data)))

    def take(self) -> list[Written]:
        """All writes, or none if they were too large."""
        taken, self._writes, self._size_bytes = self._writes, [], 0
        return taken


class RedoFile:
    """The state of one chunk's redo file. Only the running sync of that chunk changes it."""

    def __init__(self) -> None:
        self.used_bytes = 0  # 0: the data file and the log have all durable bytes
        self._generation = b""
        self._syncs = 0
        self._exists = self._has_failed = False

    def store(self, disk: Disk, chunk: ChunkId, writes: Sequence[Written]) -> bool:
        """Make these writes durable. False: the caller must sync the data file and the log, and call ``reset``."""
        self._syncs += bool(writes)
        if not writes or self._has_failed or self._syncs <= FIRST_SYNCS:
            return False
        if not self.used_bytes:
            self._generation = os.urandom(8)
        records = encode(self._generation, writes)
        if self.used_bytes + len(records) > FILE_BYTES:
            return False
        try:
            if self._exists:
                disk.write(chunk, Part.REDO, self.used_bytes, records)
                disk.sync(chunk, Part.REDO)
            else:
                disk.publish(chunk, Part.REDO, records.ljust(FILE_BYTES, b"\0"))
        except OSError as error:
            log.warning("a redo file cannot be written", chunk=chunk, reason=str(error))
            self._has_failed = True
            return False
        self._exists = True
        self.used_bytes += len(records)
        return True

    def reset(self) -> None:
        """Begin a new generation of records. Call this after the data file and the log were synced."""
        self.used_bytes = 0
