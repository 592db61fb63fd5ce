"""Arithmetic on extent lists: the contents of a file after writes, cuts and truncations.

Pure functions on ``Extents`` tuples (sorted by offset, without overlaps, positive lengths). They take and return such
tuples and never change one. If nothing changes, they return the same tuple. Their cost is at most linear, because
lists may come from attackers. Searches use bisection. The most frequent case, a new extent after all others, copies
the tuple and creates at most one object.

``PackedExtents`` may take the place of a tuple, see ``pack``.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Any, Final

from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import CHUNK_BYTES, FILE_BYTES_MAX, ID_MAX, REGION_BYTES, ChunkId
from cloudverge_protocol.inodes import Extent, Extents
from cloudverge_protocol.packedextents import PackedExtents

LONG: Final = 200  # extents
FEW: Final = 500  # more are not inserted one by one, because each can move all that follow
_by_offset: Final = attrgetter("offset")
_length: Final = attrgetter("length")


def pack(extents: Extents) -> Extents:
    """The same extents of one region, which need little memory if there are many."""
    packed: Any = PackedExtents.of(extents) if type(extents) is tuple and len(extents) > LONG else extents
    return packed  # type: ignore[no-any-return]


def find(extents: Extents, offset: int, low: int = 0) -> int:
    """Index of the first extent from ``low`` on that ends after ``offset`` (it contains ``offset`` or is after it)."""
    if isinstance(extents, PackedExtents):
        index = extents.through(offset, low)
    else:
        index = bisect_right(extents, offset, lo=low, key=_by_offset)
    if index > low and extents[index - 1].end > offset:
        return index - 1
    return index


def _before(extents: Extents, offset: int, low: int) -> int:
    """Index from ``low`` on after the last extent that begins before ``offset``."""
    if isinstance(extents, PackedExtents):
        return extents.before(offset, low)
    return bisect_left(extents, offset, lo=low, key=_by_offset)


def _part(extent: Extent, start: int, end: int) -> Extent:
    """The bytes [start, end) of the file from ``extent``, which contains them."""
    if start == extent.offset and end == extent.end:
        return extent
    return Extent(start, end - start, extent.chunk, extent.chunk_offset + start - extent.offset)


def cut(extents: Extents, start: int, end: int) -> Extents:
    """``extents`` with a hole at the file range [start, end)."""
    low = find(extents, start)
    high = _before(extents, end, low)
    if start >= end or low >= high:
        return extents
    first, last = extents[low], extents[high - 1]
    left = (_part(first, first.offset, start),) if first.offset < start else ()
    right = (_part(last, end, last.end),) if end < last.end else ()
    if isinstance(extents, PackedExtents) and len(extents) - (high - low) > LONG:
        return extents.cut(low, high, (*left, *right))
    return (*extents[:low], *left, *right, *extents[high:])


def meeting(extents: Extents, start: int, end: int) -> Extents:
    """The complete extents that overlap the file range [start, end)."""
    if len(extents) == 1 and start <= extents[0].offset < end:  # the read of a small file
        return (extents[0],)
    low = find(extents, start)
    return tuple(extents[low : _before(extents, end, low)]) if start < end else ()


def clip(extents: Extents, start: int, end: int) -> Extents:
    """The parts of the extents in the file range [start, end)."""
    low = find(extents, start)
    high = _before(extents, end, low)
    if start >= end or low >= high:
        return ()
    inside = list(extents[low:high])
    inside[0] = _part(inside[0], max(start, inside[0].offset), inside[0].end)
    inside[-1] = _part(inside[-1], inside[-1].offset, min(end, inside[-1].end))
    return tuple(inside)


def truncate(extents: Extents, size: int) -> Extents:
    """The parts of the extents below ``size``."""
    if not extents or extents[-1].end <= size:
        return extents
    if isinstance(extents, PackedExtents) and extents.before(size, 0) > len(extents) // 2:
        return cut(extents, size, extents[-1].end)  # it costs a step for what goes, and clip for what stays
    return clip(extents, 0, size)


def splice(extents: Extents, new: Extents) -> Extents:
    """``extents`` with ``new`` over them. Extents that continue each other in one chunk are merged.

    Each new extent costs two searches. What lies between them is copied as a whole, because the list of a file with
    random writes is long.
    """
    if not new:
        return extents
    if isinstance(extents, PackedExtents) and len(new) <= FEW:
        return extents.splice(new)
    if not extents and len(new) == 1:
        return (new[0],)
    extents = tuple(extents)
    if not extents or extents[-1].end <= new[0].offset:
        return extents[:-1] + _joined((*extents[-1:], *new))
    result: list[Extent] = []
    at = 0  # the next old extent
    rest: Extent | None = None  # the end of the old extent before it, from the end of the last new one
    for each in new:
        start, end = each.offset, each.end
        if rest is not None:
            if start > rest.offset:
                _append(result, _part(rest, rest.offset, min(start, rest.end)))
            rest = _part(rest, end, rest.end) if end < rest.end else None
        if rest is None:
            low = find(extents, start, at)
            _copy(result, extents, at, low)
            at = _before(extents, end, low)
            if low < at and extents[low].offset < start:
                _append(result, _part(extents[low], extents[low].offset, start))
            if low < at and extents[at - 1].end > end:
                rest = _part(extents[at - 1], end, extents[at - 1].end)
        _append(result, each)
    if rest is not None:
        _append(result, rest)
    _copy(result, extents, at, len(extents))
    return tuple(result)


def _copy(result: list[Extent], extents: Extents, start: int, end: int) -> None:
    if start < end:
        _append(result, extents[start])
        result += extents[start + 1 : end]


def _append(result: list[Extent], extent: Extent) -> None:
    """Add an extent, or extend the last one if they are contiguous in file and chunk."""
    last = result[-1] if result else None
    if (
        last is not None
        and last.chunk == extent.chunk
        and last.offset + last.length == extent.offset
        and last.chunk_offset + last.length == extent.chunk_offset
    ):
        result[-1] = Extent(last.offset, last.length + extent.length, last.chunk, last.chunk_offset)
    else:
        result.append(extent)


def _joined(extents: Iterable[Extent]) -> Extents:
    """The same bytes; extents that are contiguous in file and chunk are merged."""
    joined: list[Extent] = []
    for extent in extents:
        _append(joined, extent)
    return tuple(joined)


def shift(extents: Extents, distance: int) -> Extents:
    """The same extents, moved by ``distance`` in the file."""
    return tuple(Extent(e.offset + distance, e.length, e.chunk, e.chunk_offset) for e in extents)


def by_region(extents: Extents) -> dict[int, Extents]:
    """The extents of each region, cut at the boundaries."""
    if not extents:
        return {}
    first = extents[0].offset // REGION_BYTES
    if (extents[-1].end - 1) // REGION_BYTES == first:
        return {first: extents}
    regions: dict[int, list[Extent]] = {}
    for region, piece in _region_pieces(extents):
        regions.setdefault(region, []).append(piece)
    return {region: tuple(pieces) for region, pieces in regions.items()}


def _region_pieces(extents: Extents) -> Iterator[tuple[int, Extent]]:
    for extent in extents:
        start, end = extent.offset, extent.end
        while start < end:
            region = start // REGION_BYTES
            stop = min(end, (region + 1) * REGION_BYTES)
            yield region, _part(extent, start, stop)
            start = stop


def bytes_in(extents: Extents) -> int:
    """The number of mapped bytes, without holes."""
    if isinstance(extents, PackedExtents):
        return extents.mapped_bytes()
    return sum(map(_length, extents))


def chunk_bytes(extents: Extents) -> Iterator[tuple[ChunkId, int]]:
    """The chunk and the length of each extent."""
    if isinstance(extents, PackedExtents):
        return extents.chunk_bytes()
    return ((extent.chunk, extent.length) for extent in extents)


def chunk_changes(old: Extents, new: Extents) -> Iterator[tuple[ChunkId, int]]:
    """By how many bytes ``new`` uses each chunk more than ``old``. A chunk may come several times."""
    if (
        isinstance(old, PackedExtents)
        and isinstance(new, PackedExtents)
        and new.origin is old.origin is not None
    ):
        for chunk in old.gained.keys() | new.gained.keys():
            yield ChunkId(chunk), new.gained[chunk] - old.gained[chunk]
        return
    yield from chunk_bytes(new)
    yield from ((chunk, -length) for chunk, length in chunk_bytes(old))


def bytes_within(extents: Extents, start: int, end: int) -> int:
    """The number of mapped bytes in the file range [start, end)."""
    if isinstance(extents, PackedExtents) and start < end:
        return extents.bytes_within(start, end)
    return bytes_in(clip(extents, start, end))


def validate(extents: Extents, region: int | None = None) -> None:
    """Refuse (INVALID) an invalid extent list. With ``region``, all extents must be in this region."""
    low, high = 0, FILE_BYTES_MAX
    if region is not None:
        low, high = region * REGION_BYTES, min(FILE_BYTES_MAX, (region + 1) * REGION_BYTES)
    for extent in extents:
        offset, length, chunk_offset = extent.offset, extent.length, extent.chunk_offset
        if not (
            low <= offset
            and 0 < length <= CHUNK_BYTES
            and offset + length <= high
            and 0 < extent.chunk <= ID_MAX
            and 0 <= chunk_offset <= CHUNK_BYTES - length
        ):
            raise Refused(
                Code.INVALID,
                f"bad extent: {length} bytes at {offset} from chunk {extent.chunk} at {chunk_offset}"
                + (f" (expected between {low} and {high})" if offset < low else ""),
            )
        low = offset + length


def plan_read(extents: Extents, offset: int, length: int) -> list[tuple[int, int, Extent | None]]:
    """The reads for [offset, offset + length): pieces (file offset, length, extent) in order, None for holes."""
    plan: list[tuple[int, int, Extent | None]] = []
    position, end = offset, offset + length
    for extent in clip(extents, offset, end):
        if extent.offset > position:
            plan.append((position, extent.offset - position, None))
        plan.append((extent.offset, extent.length, extent))
        position = extent.end
    if position < end:
        plan.append((position, end - position, None))
    return plan
