"""Selects the blocks for a range, and verifies them. Pure.

Whole blocks around the range are read, and each of them is verified before a byte is sent (I5).
"""

from bisect import bisect_right
from collections.abc import Callable
from typing import Final, NamedTuple

from cloudverge_chunkserver.chunks import View
from cloudverge_protocol.checksum import Buffer, crc32c
from cloudverge_protocol.errors import ChunkFault, Code, ProtocolFault
from cloudverge_protocol.ids import BLOCK_BYTES, MAX_READ_BYTES

# Stands for bytes that the disk did not give, and fails the checksum. Zeroes would pass for the zeroes of a file.
_UNREAD: Final = b"\xd7"


class Span(NamedTuple):
    """Whole blocks: bytes [start, start + size) of a chunk."""

    start: int
    size: int


def plan_read(view: View, offset: int, length: int) -> Span:
    """The blocks that contain [offset, offset + length), as far as the chunk reaches."""
    if offset < 0 or not 0 <= length <= MAX_READ_BYTES:
        raise ProtocolFault(Code.BAD_REQUEST, f"a read of {length} bytes at {offset}")
    start = offset // BLOCK_BYTES * BLOCK_BYTES
    end = min(view.length, -(-(offset + length) // BLOCK_BYTES) * BLOCK_BYTES)
    if length == 0 or start >= end:
        return Span(min(start, view.length // BLOCK_BYTES * BLOCK_BYTES), 0)
    return Span(start, end - start)


def read_blocks(read: Callable[[int, int], memoryview], span: Span) -> memoryview:
    """The bytes of ``span``, not yet verified. ``read`` takes an offset and a size, and may return fewer bytes.

    One bad sector ends or fails a whole read. Each block is then read by itself, so that only one counts as damaged.
    """
    data = read(span.start, span.size)
    if len(data) == span.size:
        return data
    blocks, end = bytearray(data[: len(data) // BLOCK_BYTES * BLOCK_BYTES]), span.start + span.size
    for start in range(span.start + len(blocks), end, BLOCK_BYTES):
        size = min(BLOCK_BYTES, end - start)
        blocks += bytes(data if size == span.size else read(start, size)).ljust(size, _UNREAD)
    return memoryview(blocks)


def crcs_of(view: View, span: Span) -> tuple[int, ...]:
    """The correct CRCs of the blocks in ``span``."""
    first, finished = span.start // BLOCK_BYTES, view.length // BLOCK_BYTES
    last = -(-(span.start + span.size) // BLOCK_BYTES)
    crcs = tuple(view.crcs[first : min(last, finished)])
    return (*crcs, view.tail) if last > finished else crcs


def unused_in(view: View, span: Span) -> tuple[tuple[int, int], ...]:
    """The parts of ``span`` that no file uses."""
    unused, end = view.unused, span.start + span.size
    found = []
    for at in range(bisect_right(unused, span.start) // 2 * 2, len(unused), 2):
        if unused[at] >= end:
            break
        found.append((max(span.start, unused[at]), min(end, unused[at + 1])))
    return tuple(found)


def without_unused(view: View, span: Span, data: memoryview) -> memoryview:
    """``data`` of ``span`` with zeroes in its unused parts. Their old bytes may still be on the disk."""
    unused = unused_in(view, Span(span.start, len(data)))
    if not unused:
        return data
    blanked = bytearray(data)
    for start, end in unused:
        blanked[start - span.start : end - span.start] = bytes(end - start)
    return memoryview(blanked)


def bad_blocks(view: View, start: int, data: Buffer) -> list[int]:
    """The damaged blocks in ``data``, which starts at ``start`` and consists of whole blocks.

    If the data ends early, its last block counts as damaged. The caller checks for blocks that are missing
    completely.
    """
    whole = memoryview(data)
    bad = []
    for position in range(0, len(whole), BLOCK_BYTES):
        block = (start + position) // BLOCK_BYTES
        piece = whole[position : position + BLOCK_BYTES]
        if crc32c(piece) != view.crc_of(block) or len(piece) != view.bytes_of(block):
            bad.append(block)
    return bad


def bad_in_span(view: View, span: Span, data: Buffer) -> list[int]:
    """Like ``bad_blocks``, but blocks of ``span`` that are missing in ``data`` count as damaged, too."""
    bad = bad_blocks(view, span.start, data)
    first_missing = -(-(span.start + len(data)) // BLOCK_BYTES)
    return bad + list(range(first_missing, -(-(span.start + span.size) // BLOCK_BYTES)))


def damaged(chunk: int, bad: list[int]) -> ChunkFault:
    """The error that names the blocks of which this server has no good copy."""
    names = ", ".join(str(block) for block in bad[:8])
    return ChunkFault(Code.DAMAGED, f"chunk {chunk}: block {names} fails its checksum on this chunkserver")
