"""The two forms of a chunk's sidecar, as bytes: a log while the chunk is OPEN, a table once it is SEALED.

Both begin with a header of 64 bytes (little-endian) that names the chunk and carries its own CRC-32C::

    magic 8s | version u16 | form u16 | block bytes u32 | chunk u64 | space u64 | epoch u64 | limit u64 |
    length u64 (0 in a log) | number of unused ranges u32 (0 in a log) | CRC u32

A log goes on with records, appended one per append and never rewritten::

    kind u16 | count u16 | length u32 | durable u32 | tail u32 | count x u32 | CRC u32

``length`` is the chunk's length after the append, ``tail`` the CRC of the unfinished block up to that length,
the ``count`` numbers are the CRCs of the blocks finished since the record before. ``durable`` is a length that
was fsynced *before* this record was written: below it a mismatch is rot, above it may be a torn write. A
record's CRC carries on from the CRC of what stands before it, so a record is only ever valid behind the very
bytes it was written behind, and the log is read up to the first record that is not.

A FENCE record (its two numbers are an epoch) stops appends for good. A LOST record says that an fsync has failed: bytes
above its ``durable`` are not proven, even if they can still be read.

A table continues with one CRC per block, the unused ranges (start u32 | end u32), and a CRC over both that carries on
from the header's. Bytes in unused ranges count as zeroes, whatever is still on the disk.

The table of a partial copy has PARTIAL_LIMIT as its ``limit``, and LOST_CRC for each block that the copy lacks. The
data file has zeroes there, which never match LOST_CRC. So a program that knows nothing of partial copies sees damaged
blocks.

Pure: bytes in, values out.
"""

import enum
import struct
from array import array
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cloudverge_protocol.checksum import Buffer, crc32c
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES, ChunkId, Epoch, SpaceId

Crcs = array[int]

MAGIC: Final = b"CVCHUNK\x00"
VERSION: Final = 1
PARTIAL_LIMIT: Final = 0
LOST_CRC: Final = 0x54534F4C  # "LOST"; not the CRC of zeroes, for any length up to a block

_HEADER: Final = struct.Struct("<8sHHIQQQQQI")
_RECORD: Final = struct.Struct("<HHIII")
_CRC: Final = struct.Struct("<I")
HEADER_BYTES: Final = _HEADER.size + _CRC.size
LOG_BYTES_MAX: Final = 4 * 1024 * 1024  # a log grows no further: appends are refused as CHUNK_FULL


class Form(enum.IntEnum):
    """The kind of sidecar."""

    LOG = 1
    TABLE = 2


class Kind(enum.IntEnum):
    """The kinds of log records."""

    LENGTH = 1
    FENCE = 2
    LOST = 3


class SidecarDamaged(Exception):
    """The header or the table is damaged: nothing about the data of the chunk can be proven."""


@dataclass(frozen=True, slots=True)
class Header:
    """The identity of a chunk. It never changes on this server."""

    chunk: ChunkId
    space: SpaceId
    epoch: Epoch
    limit: int


class Record(NamedTuple):
    """One append in the log. The next record starts at ``end``."""

    length: int
    durable: int
    tail: int
    end: int
    crc: int


@dataclass(frozen=True, slots=True)
class Log:
    """A log as far as it verifies; ``crcs`` are those of all finished blocks, in order.

    ``end`` and ``crc`` are where the next record goes and what it carries on from. ``clean``: nothing but
    whole valid records was found. ``proven``: only so many bytes may be used, because an fsync has failed.
    """

    header: Header
    records: tuple[Record, ...]
    crcs: Crcs
    end: int
    crc: int
    clean: bool
    fence: Epoch  # 0: none
    proven: int = CHUNK_BYTES


Range = tuple[int, int]


@dataclass(frozen=True, slots=True)
class Table:
    """A sealed chunk: its header, its length, one CRC per block, and the ranges that no file uses.

    ``unused`` has the start and the end of each range in turn, sorted.
    """

    header: Header
    length: int
    crcs: Crcs
    unused: Crcs = field(default_factory=lambda: array("I"))

    def lost_blocks(self) -> list[int]:
        """The blocks that a partial copy lacks. In other copies, LOST_CRC is a checksum like any other."""
        if self.header.limit != PARTIAL_LIMIT:
            return []
        return [block for block, crc in enumerate(self.crcs) if crc == LOST_CRC]


def merged_ranges(ranges: Iterable[Range]) -> Crcs:
    """The union of these ranges, as in ``Table.unused``."""
    merged = array("I")
    for start, end in sorted(ranges):
        if merged and start <= merged[-1]:
            merged[-1] = max(merged[-1], end)
        else:
            merged.extend((start, end))
    return merged


def blocks_in(length: int) -> int:
    """The number of blocks of ``length`` bytes, including an incomplete last one."""
    return -(-length // BLOCK_BYTES)


def _encode_header(header: Header, form: Form, length: int, ranges: int) -> tuple[bytes, int]:
    identity = (header.chunk, header.space, header.epoch, header.limit)
    fields = _HEADER.pack(MAGIC, VERSION, form, BLOCK_BYTES, *identity, length, ranges)
    crc = crc32c(fields)
    return fields + _CRC.pack(crc), crc


def _parse_header(data: Buffer, form: Form) -> tuple[Header, int, int, int]:
    if len(data) < HEADER_BYTES:
        raise SidecarDamaged("the sidecar is shorter than its header")
    view = memoryview(data)
    crc = _CRC.unpack_from(view, _HEADER.size)[0]
    if crc != crc32c(view[: _HEADER.size]):
        raise SidecarDamaged("the sidecar's header fails its checksum")
    magic, version, found, block, chunk, space, epoch, limit, length, ranges = _HEADER.unpack_from(view)
    if magic != MAGIC or version != VERSION or found != form or block != BLOCK_BYTES:
        raise SidecarDamaged(f"the sidecar is of another kind (version {version}, form {found})")
    return Header(ChunkId(chunk), SpaceId(space), Epoch(epoch), limit), length, ranges, crc


def begin_log(header: Header) -> tuple[bytes, int]:
    """The first bytes of a log, and the CRC its first record carries on from."""
    return _encode_header(header, Form.LOG, 0, 0)


def encode_record(crc: int, length: int, durable: int, tail: int, crcs: Sequence[int]) -> tuple[bytes, int]:
    """A record to follow what ends with ``crc``; returns it and its own CRC."""
    return _encode(Kind.LENGTH, crc, length, durable, tail, crcs)


def encode_fence(crc: int, length: int, durable: int, tail: int, epoch: Epoch) -> tuple[bytes, int]:
    """A record that stops appends and raises the chunk's epoch."""
    return _encode(Kind.FENCE, crc, length, durable, tail, (epoch & 0xFFFFFFFF, epoch >> 32))


def encode_lost(crc: int, length: int, durable: int, tail: int) -> tuple[bytes, int]:
    """A record that says that bytes above ``durable`` may be lost."""
    return _encode(Kind.LOST, crc, length, durable, tail, ())


def _encode(
    kind: Kind, crc: int, length: int, durable: int, tail: int, numbers: Sequence[int]
) -> tuple[bytes, int]:
    fields = _RECORD.pack(kind, len(numbers), length, durable, tail)
    if numbers:
        fields += struct.pack(f"<{len(numbers)}I", *numbers)
    own = crc32c(fields, crc)
    return fields + _CRC.pack(own), own


class _Scan:
    """Reads records one after another; stops at the first that does not verify."""

    def __init__(self, data: Buffer, crc: int) -> None:
        self.view = memoryview(data)
        self.end = HEADER_BYTES
        self.crc = crc
        self.records: list[Record] = []
        self.crcs: Crcs = array("I")
        self.fence = 0
        self.proven = CHUNK_BYTES

    def step(self) -> bool:
        view, start = self.view, self.end
        if len(view) - start < _RECORD.size + _CRC.size:
            return False
        kind, count, length, durable, tail = _RECORD.unpack_from(view, start)
        stop = start + _RECORD.size + 4 * count
        if len(view) - stop < _CRC.size:
            return False
        crc = crc32c(view[start:stop], self.crc)
        if crc != _CRC.unpack_from(view, stop)[0]:
            return False
        numbers = struct.unpack_from(f"<{count}I", view, start + _RECORD.size)
        return self._take(kind, numbers, Record(length, durable, tail, stop + _CRC.size, crc))

    def _take(self, kind: int, numbers: tuple[int, ...], record: Record) -> bool:
        blocks = len(self.crcs) + (len(numbers) if kind == Kind.LENGTH else 0)
        if record.length // BLOCK_BYTES != blocks or not record.durable <= record.length <= CHUNK_BYTES:
            return False
        if kind == Kind.LENGTH:
            self.crcs.extend(numbers)
        elif kind == Kind.FENCE and len(numbers) == 2:
            self.fence = numbers[0] | numbers[1] << 32
        elif kind == Kind.LOST:
            self.proven = min(self.proven, record.durable)
        else:
            return False
        self.records.append(record)
        self.end, self.crc = record.end, record.crc
        return True


def parse_log(data: Buffer) -> Log:
    """The log in a sidecar's bytes, as far as it verifies; raises SidecarDamaged for a bad header."""
    header, _, _, crc = _parse_header(data, Form.LOG)
    scan = _Scan(data, crc)
    while scan.step():
        pass
    clean = scan.end == len(scan.view)
    return Log(
        header, tuple(scan.records), scan.crcs, scan.end, scan.crc, clean, Epoch(scan.fence), scan.proven
    )


def encode_table(table: Table) -> bytes:
    """A sealed chunk's whole sidecar."""
    if len(table.crcs) != blocks_in(table.length):
        raise ValueError(f"{len(table.crcs)} CRCs for {table.length} bytes")
    head, crc = _encode_header(table.header, Form.TABLE, table.length, len(table.unused) // 2)
    body = struct.pack(f"<{len(table.crcs) + len(table.unused)}I", *table.crcs, *table.unused)
    return b"".join((head, body, _CRC.pack(crc32c(body, crc))))


def parse_table(data: Buffer) -> Table:
    """The table in a sidecar's bytes; raises SidecarDamaged unless every byte of it verifies."""
    header, length, ranges, crc = _parse_header(data, Form.TABLE)
    blocks = blocks_in(length)
    count = blocks + 2 * ranges
    stop = HEADER_BYTES + 4 * count
    if length > CHUNK_BYTES or len(data) != stop + _CRC.size:
        raise SidecarDamaged("the sidecar's table has another size than its header says")
    view = memoryview(data)
    body = view[HEADER_BYTES:stop]
    if crc32c(body, crc) != _CRC.unpack_from(view, stop)[0]:
        raise SidecarDamaged("the sidecar's table fails its checksum")
    numbers = array("I", struct.unpack(f"<{count}I", body))
    return Table(header, length, numbers[:blocks], numbers[blocks:])
