"""The extents of one region in little memory, for regions with thousands of them.

An ``Extent`` and its numbers need about 180 bytes, here 20. A ``PackedExtents`` can be used like a tuple of extents.

After ``count_changes``, ``splice`` and ``cut`` also count by how much each chunk is used more. So two versions
with the same ``origin`` can be compared without reading them.
"""

import sys
from array import array
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Final, overload

from cloudverge_protocol.ids import REGION_BYTES, ChunkId
from cloudverge_protocol.inodes import Extent, Extents

MARK: Final = b"\xc1"  # the first byte of a packed list; msgpack never uses it
_TYPES: Final = ("I", "I", "I", "q")  # offset in the region, length, offset in the chunk, chunk
_ROW_BYTES: Final = sum(array(kind).itemsize for kind in _TYPES)

Row = tuple[int, int, int, int]


class PackedExtents:
    """The extents of the region that begins at ``base``; at least one."""

    __slots__ = ("_base", "_columns", "_mapped", "gained", "origin")

    def __init__(self, base: int, columns: Iterable[array[int]]) -> None:
        self._base = base
        self._columns = tuple(columns)
        self._mapped: int | None = None  # see ``mapped_bytes``
        self.origin: object = None
        self.gained = Counter[int]()  # used bytes of each chunk, compared to the origin

    @classmethod
    def of(cls, extents: Extents) -> PackedExtents:
        """The same extents."""
        base = extents[0].offset // REGION_BYTES * REGION_BYTES
        rows = [_row(base, extent) for extent in extents]
        return cls(base, map(array, _TYPES, zip(*rows, strict=True), strict=False))

    def count_changes(self) -> PackedExtents:
        """Become the origin of all lists that are made from this one."""
        self.origin = object()
        return self

    def splice(self, new: Extents) -> PackedExtents:
        """The extents with ``new`` over them. The cost depends on ``new``, apart from one copy of the memory."""
        columns = offsets, lengths, places, chunks = [column[:] for column in self._columns]
        changes: list[tuple[int, int]] = []
        for extent in new:
            row = start, length, place, chunk = _row(self._base, extent)
            low, high = _span(offsets, lengths, start, start + length)
            changes.append((chunk, length))
            if high == low + 1 and offsets[low] == start and lengths[low] == length:
                changes.append((chunks[low], -length))
                places[low], chunks[low] = place, chunk
                continue
            rows = [row]
            if low < high and offsets[low] < start:
                rows.insert(0, (offsets[low], start - offsets[low], places[low], chunks[low]))
            if low < high and (rest := offsets[high - 1] + lengths[high - 1] - start - length) > 0:
                skipped = lengths[high - 1] - rest
                rows.append((start + length, rest, places[high - 1] + skipped, chunks[high - 1]))
            changes += [(chunks[at], -lengths[at]) for at in range(low, high)]
            changes += [(kept[3], kept[1]) for kept in rows if kept is not row]
            if low:
                last = offsets[low - 1], lengths[low - 1], places[low - 1], chunks[low - 1]
                if _continues(last, rows[0]):
                    low, rows[0] = low - 1, (last[0], last[1] + rows[0][1], *last[2:])
            for column, kind, values in zip(columns, _TYPES, zip(*rows, strict=True), strict=True):
                column[low:high] = array(kind, values)
        return self._successor(columns, changes)

    def cut(self, low: int, high: int, kept: Extents) -> PackedExtents:
        """The extents with those from index ``low`` to ``high`` replaced by their ``kept`` parts. One must remain."""
        columns = _, lengths, _, chunks = [column[:] for column in self._columns]
        changes = [(chunks[at], -lengths[at]) for at in range(low, high)]
        changes += [(each.chunk, each.length) for each in kept]
        rows = [_row(self._base, each) for each in kept]
        for index, column in enumerate(columns):
            column[low:high] = array(column.typecode, [row[index] for row in rows])
        return self._successor(columns, changes)

    def _successor(self, columns: Iterable[array[int]], changes: list[tuple[int, int]]) -> PackedExtents:
        result = PackedExtents(self._base, columns)
        if self._mapped is not None:
            result._mapped = self._mapped + sum(map(itemgetter(1), changes))
        if self.origin is not None:
            result.origin, result.gained = self.origin, self.gained.copy()
            for chunk, change in changes:
                result.gained[chunk] += change
        return result

    def mapped_bytes(self) -> int:
        """The sum of all lengths. Lists that are made from this one afterwards only add their changes to it."""
        if self._mapped is None:
            self._mapped = sum(self._columns[1])
        return self._mapped

    def bytes_within(self, start: int, end: int) -> int:
        """The number of mapped bytes in the file range [start, end), which is not empty."""
        start, end = start - self._base, end - self._base
        offsets, lengths = self._columns[:2]
        low, high = _span(offsets, lengths, start, end)
        if low == high:
            return 0
        outside = max(0, start - offsets[low]) + max(0, offsets[high - 1] + lengths[high - 1] - end)
        return sum(lengths[low:high]) - outside

    def chunk_bytes(self) -> Iterator[tuple[ChunkId, int]]:
        """The chunk and the length of each extent."""
        return zip(self._columns[3], self._columns[1], strict=True)  # type: ignore[arg-type]

    def before(self, offset: int, low: int) -> int:
        """The index from ``low`` on after the last extent that begins before ``offset``."""
        return bisect_left(self._columns[0], offset - self._base, lo=low)

    def through(self, offset: int, low: int) -> int:
        """The index from ``low`` on after the last extent that begins at or before ``offset``."""
        return bisect_right(self._columns[0], offset - self._base, lo=low)

    # --- as a tuple --------------------------------------------------------------------------------------

    def __len__(self) -> int:
        return len(self._columns[0])

    @overload
    def __getitem__(self, index: int) -> Extent: ...
    @overload
    def __getitem__(self, index: slice) -> Extents: ...
    def __getitem__(self, index: int | slice) -> Extent | Extents:
        if isinstance(index, slice):
            return tuple(PackedExtents(self._base, (column[index] for column in self._columns)))
        offset, length, place, chunk = (column[index] for column in self._columns)
        return Extent(self._base + offset, length, ChunkId(chunk), place)

    def __iter__(self) -> Iterator[Extent]:
        for offset, length, place, chunk in zip(*self._columns, strict=True):
            yield Extent(self._base + offset, length, ChunkId(chunk), place)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PackedExtents | tuple) and tuple(self) == tuple(other)

    def __hash__(self) -> int:
        return hash(tuple(self))

    # --- as bytes ----------------------------------------------------------------------------------------

    def to_bytes(self) -> bytes:
        """All extents, with the lowest byte of each number first."""
        columns = map(_little_endian, self._columns)
        return b"".join((MARK, self._base.to_bytes(8, "little"), *map(bytes, columns)))

    @classmethod
    def from_bytes(cls, packed: bytes) -> PackedExtents:
        """The inverse of ``to_bytes``."""
        count, at, columns = (len(packed) - 9) // _ROW_BYTES, 9, []
        for kind in _TYPES:
            column = array(kind)
            end = at + count * column.itemsize
            column.frombytes(packed[at:end])
            columns.append(_little_endian(column))
            at = end
        return cls(int.from_bytes(packed[1:9], "little"), columns)


def _little_endian(column: array[int]) -> array[int]:
    if sys.byteorder == "big":
        column = column[:]
        column.byteswap()
    return column


def _row(base: int, extent: Extent) -> Row:
    return extent.offset - base, extent.length, extent.chunk_offset, extent.chunk


def _span(offsets: array[int], lengths: array[int], start: int, end: int) -> tuple[int, int]:
    """Indices [low, high) of the extents that overlap the range."""
    low = bisect_right(offsets, start)
    if low and offsets[low - 1] + lengths[low - 1] > start:
        low -= 1
    return low, bisect_left(offsets, end, lo=low)


def _continues(first: Row, second: Row) -> bool:
    """Whether two extents are contiguous in file and chunk."""
    return (first[0] + first[1], first[2] + first[1], first[3]) == (second[0], second[2], second[3])
