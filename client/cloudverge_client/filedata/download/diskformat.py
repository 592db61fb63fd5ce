"""The files of the disk cache: records, one after the other.

A record is a header (magic, chunk, offset, length, a CRC per block, the header's own CRC) and up to ``RECORD_BYTES`` of
verified bytes, whole blocks from a block's start. A file is read only up to the first record that is incomplete or has
an invalid header. A crash during a write can leave such a record.

If a chunkserver has freed some pages of these blocks, a second header precedes the normal one. In place of the CRCs, it
has a bit for each freed page. These pages read as zeroes, which must not be taken for the contents of a file.

A *part* begins inside a block, and ends in the same block. It has its own magic, at which earlier releases stop reading
the file.
"""

import struct
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from cloudverge_client.filedata.download.memorycache import key_of
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.ids import BLOCK_BYTES, PAGE_BYTES

RECORD_BYTES: Final = 1024 * 1024
MAGIC: Final = 0x43564244
UNUSED_MAGIC: Final = MAGIC + 1
PART_MAGIC: Final = MAGIC + 2
BLOCK_PAGES: Final = BLOCK_BYTES // PAGE_BYTES
RECORD_BLOCKS: Final = RECORD_BYTES // BLOCK_BYTES
_HEADER: Final = struct.Struct(f"<IQII{RECORD_BLOCKS}I")
_CRC: Final = struct.Struct("<I")
HEADER_BYTES: Final = _HEADER.size + _CRC.size


class Block(NamedTuple):
    """The position of one cached block, or of a part of a block, in a segment file."""

    segment: int
    position: int
    length: int
    crc: int
    unused: int = 0  # a bit for each page that the chunkserver had freed
    low: int = 0  # the offset of a part in its block

    @property
    def high(self) -> int:
        """The offset in the block at which the bytes end."""
        return self.low + self.length

    def unused_from(self, start: int) -> Iterator[tuple[int, int]]:
        """The ranges of the freed pages in the chunk, if the block begins at ``start`` of the chunk."""
        for page in range(BLOCK_PAGES if self.unused else 0):
            if self.unused >> page & 1:
                yield start + page * PAGE_BYTES, start + (page + 1) * PAGE_BYTES


class Record(NamedTuple):
    """One record: ``length`` bytes from ``start`` of ``chunk``, stored at ``position`` of the file ``segment``."""

    segment: int
    position: int
    chunk: int
    start: int
    length: int
    crcs: tuple[int, ...]
    unused: tuple[int, ...] = ()  # ``Block.unused`` of each block; empty if no page was freed

    def blocks(self) -> Iterator[tuple[int, Block]]:
        """The blocks of this record, each with its key in the index."""
        first, low = key_of(self.chunk, self.start), self.start % BLOCK_BYTES
        for index, crc in enumerate(self.crcs):
            at = index * BLOCK_BYTES
            length = min(BLOCK_BYTES, self.length - at)
            unused = self.unused[index] if self.unused else 0
            yield first + index, Block(self.segment, self.position + at, length, crc, unused, low)


def unused_pages(ranges: Iterable[tuple[int, int]], start: int, length: int) -> tuple[int, ...]:
    """Compute ``Record.unused`` for [start, start + length) from the ``ranges`` of the chunk that were freed."""
    masks = [0] * -(-length // BLOCK_BYTES)
    for first, end in ranges:
        for at in range(max(first - first % PAGE_BYTES, start), min(end, start + length), PAGE_BYTES):
            block, offset = divmod(at - start, BLOCK_BYTES)
            masks[block] |= 1 << offset // PAGE_BYTES
    return tuple(masks) if any(masks) else ()


def header_of(record: Record) -> bytes:
    """The bytes that precede the record's data: its header, and before that the header of freed pages, if any."""
    unused = _header(UNUSED_MAGIC, record, record.unused) if record.unused else b""
    return unused + _header(PART_MAGIC if record.start % BLOCK_BYTES else MAGIC, record, record.crcs)


def _header(magic: int, record: Record, numbers: tuple[int, ...]) -> bytes:
    padded = (*numbers, *[0] * (RECORD_BLOCKS - len(numbers)))
    fields = _HEADER.pack(magic, record.chunk, record.start, record.length, *padded)
    return fields + _CRC.pack(crc32c(fields))


def records_in(path: Path, segment: int) -> Iterator[Record]:
    """The records of one file, up to the first header that is not whole and right."""
    with path.open("rb") as file:
        position, size = 0, path.stat().st_size
        unused: tuple[int, ...] = ()
        while position + HEADER_BYTES <= size:
            file.seek(position)
            header = file.read(HEADER_BYTES)
            magic, chunk, start, length, *numbers = _HEADER.unpack_from(header)
            if _CRC.unpack_from(header, _HEADER.size)[0] != crc32c(header[: _HEADER.size]):
                return
            position += HEADER_BYTES
            blocks = -(-length // BLOCK_BYTES)
            if magic == UNUSED_MAGIC:
                unused = tuple(numbers[:blocks])
                continue
            position += length
            if magic not in (MAGIC, PART_MAGIC) or length > RECORD_BYTES or position > size:
                return
            yield Record(segment, position - length, chunk, start, length, tuple(numbers[:blocks]), unused)
            unused = ()
