"""The files of the disk cache: records, one after the other.

A record is a header (magic, chunk, offset, length, a CRC per block, the header's own CRC) and up to ``RECORD_BYTES`` of
verified bytes, whole blocks from a block's start. A file is read only up to the first record that is incomplete or has
an invalid header. A crash during a write can leave such a record.

If a chunkserver has freed some bytes of these blocks, they read as zeroes, which must not be taken for the contents of
a file. So another record comes first, whose data is the list of the freed ranges. The list is exact, because a purge
frees bytes within a page, and the other files of that page must stay readable offline. Earlier releases wrote only a
header, with a bit for each freed page in place of the CRCs.

A *part* begins inside a block, and ends in the same block. It has its own magic, at which earlier releases stop reading
the file.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from cloudverge_client.filedata.download.memorycache import key_of
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.ids import BLOCK_BYTES, PAGE_BYTES
from cloudverge_protocol.ranges import Range, common, merged

RECORD_BYTES: Final = 1024 * 1024
MAGIC: Final = 0x43564244
UNUSED_PAGES_MAGIC: Final = MAGIC + 1
PART_MAGIC: Final = MAGIC + 2
UNUSED_MAGIC: Final = MAGIC + 3
BLOCK_PAGES: Final = BLOCK_BYTES // PAGE_BYTES
RECORD_BLOCKS: Final = RECORD_BYTES // BLOCK_BYTES
_HEADER: Final = struct.Struct(f"<IQII{RECORD_BLOCKS}I")
_CRC: Final = struct.Struct("<I")
_RANGE: Final = struct.Struct("<II")
HEADER_BYTES: Final = _HEADER.size + _CRC.size


class Block(NamedTuple):
    """The position of one cached block, or of a part of a block, in a segment file."""

    segment: int
    position: int
    length: int
    crc: int
    unused: bytes = b""  # ``unused_ranges``, packed to save memory
    low: int = 0  # the offset of a part in its block

    @property
    def high(self) -> int:
        """The offset in the block at which the bytes end."""
        return self.low + self.length

    @property
    def unused_ranges(self) -> list[Range]:
        """The ranges of the chunk that the chunkserver had freed in this block."""
        return list(_RANGE.iter_unpack(self.unused))


class Record(NamedTuple):
    """One record: ``length`` bytes from ``start`` of ``chunk``, stored at ``position`` of the file ``segment``."""

    segment: int
    position: int
    chunk: int
    start: int
    length: int
    crcs: tuple[int, ...]
    unused: Sequence[Range] = ()  # the ranges of the chunk that the chunkserver had freed, sorted

    def blocks(self) -> Iterator[tuple[int, Block]]:
        """The blocks of this record, each with its key in the index."""
        first, low = key_of(self.chunk, self.start), self.start % BLOCK_BYTES
        for index, crc in enumerate(self.crcs):
            at = index * BLOCK_BYTES
            length = min(BLOCK_BYTES, self.length - at)
            start = self.start + at
            unused = _packed(common(self.unused, [(start, start + length)])) if self.unused else b""
            yield first + index, Block(self.segment, self.position + at, length, crc, unused, low)


def header_of(record: Record) -> bytes:
    """The bytes that precede the record's data: its header, and before that the list of freed ranges, if any."""
    header = _header(PART_MAGIC if record.start % BLOCK_BYTES else MAGIC, record, record.length, record.crcs)
    if not record.unused:
        return header
    ranges = _packed(record.unused)
    return _header(UNUSED_MAGIC, record, len(ranges), (crc32c(ranges),)) + ranges + header


def _header(magic: int, record: Record, length: int, numbers: tuple[int, ...]) -> bytes:
    padded = (*numbers, *[0] * (RECORD_BLOCKS - len(numbers)))
    fields = _HEADER.pack(magic, record.chunk, record.start, length, *padded)
    return fields + _CRC.pack(crc32c(fields))


def _packed(ranges: Iterable[Range]) -> bytes:
    return b"".join(_RANGE.pack(*each) for each in ranges)


def _pages_in(masks: Iterable[int], start: int) -> list[Range]:
    """The ranges of the pages whose bits are set, with one mask for each block from ``start`` on."""
    pages = (
        start + index * BLOCK_BYTES + page * PAGE_BYTES
        for index, mask in enumerate(masks)
        for page in range(BLOCK_PAGES)
        if mask >> page & 1
    )
    return merged((at, at + PAGE_BYTES) for at in pages)


def records_in(path: Path, segment: int) -> Iterator[Record]:
    """The records of one file, up to the first header that is not whole and right."""
    with path.open("rb") as file:
        position, size = 0, path.stat().st_size
        unused: Sequence[Range] = ()
        while position + HEADER_BYTES <= size:
            file.seek(position)
            header = file.read(HEADER_BYTES)
            magic, chunk, start, length, *numbers = _HEADER.unpack_from(header)
            if _CRC.unpack_from(header, _HEADER.size)[0] != crc32c(header[: _HEADER.size]):
                return
            position += HEADER_BYTES
            if magic == UNUSED_PAGES_MAGIC:
                unused = _pages_in(numbers, start)
                continue
            position += length
            if magic == UNUSED_MAGIC and crc32c(ranges := file.read(length)) == numbers[0]:
                unused = list(_RANGE.iter_unpack(ranges))
                continue
            if magic not in (MAGIC, PART_MAGIC) or length > RECORD_BYTES or position > size:
                return
            crcs = tuple(numbers[: -(-length // BLOCK_BYTES)])
            yield Record(segment, position - length, chunk, start, length, crcs, unused)
            unused = ()
