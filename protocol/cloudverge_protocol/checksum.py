"""CRC-32C, the checksum of blocks, frames and journal records.

A block is 64 KiB of a chunk, counted from the start of the chunk. The last one may be shorter. The checksum of a
growing block can be continued: ``crc32c(more, crc32c(first)) == crc32c(first + more)``.
"""

from collections.abc import Iterator
from typing import Final

from crc32c import crc32c as _crc32c

from cloudverge_protocol.ids import BLOCK_BYTES

Buffer = bytes | bytearray | memoryview

# A block takes microseconds. Passing the GIL to another thread and back takes far longer.
_KEEP_GIL: Final = 0


def crc32c(data: Buffer, crc: int = 0) -> int:
    """CRC-32C (Castagnoli, RFC 3720) of ``data``, continued from ``crc``."""
    return _crc32c(data, crc, _KEEP_GIL)


def split_at_blocks(offset: int, length: int) -> Iterator[tuple[int, int]]:
    """Pieces (start, end), relative to ``offset``, of [offset, offset + length) cut at block boundaries."""
    start = 0
    while start < length:
        end = min(length, start + BLOCK_BYTES - (offset + start) % BLOCK_BYTES)
        yield start, end
        start = end


def piece_crcs(data: Buffer, offset: int) -> list[int]:
    """One CRC per piece of ``data``, which starts at ``offset`` of a chunk and is cut at block boundaries."""
    view = memoryview(data)
    return [_crc32c(view[start:end], 0, _KEEP_GIL) for start, end in split_at_blocks(offset, len(view))]


def pieces_match(data: Buffer, offset: int, crcs: list[int]) -> bool:
    """Whether ``crcs`` equals ``piece_crcs`` for this data at this offset."""
    return piece_crcs(data, offset) == crcs
