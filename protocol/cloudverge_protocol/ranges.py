"""Sets of bytes in a chunk, as sorted lists of (start, end) that neither overlap nor touch. Pure."""

from collections.abc import Iterable, Iterator, Sequence

from cloudverge_protocol.ids import PAGE_BYTES

Range = tuple[int, int]
Ranges = Sequence[Range]


def merged(ranges: Iterable[Range]) -> list[Range]:
    """The union of any ranges."""
    found: list[Range] = []
    for start, end in sorted(ranges):
        if found and start <= found[-1][1]:
            found[-1] = found[-1][0], max(found[-1][1], end)
        elif start < end:
            found.append((start, end))
    return found


def common(one: Ranges, other: Ranges) -> list[Range]:
    """The bytes that are in both."""
    found, i, j = [], 0, 0
    while i < len(one) and j < len(other):
        start, end = max(one[i][0], other[j][0]), min(one[i][1], other[j][1])
        if start < end:
            found.append((start, end))
        if one[i][1] == end:
            i += 1
        else:
            j += 1
    return found


def without(one: Ranges, other: Ranges) -> list[Range]:
    """The bytes of ``one`` that ``other`` lacks."""
    if not one:
        return []
    edges = [0, *(edge for each in other for edge in each), max(one[-1][1], other[-1][1] if other else 0)]
    return common(one, list(zip(edges[::2], edges[1::2], strict=True)))


def size_of(ranges: Ranges) -> int:
    """The number of bytes."""
    return sum(end - start for start, end in ranges)


def whole_pages(ranges: Ranges) -> list[Range]:
    """The pages around these bytes, but nothing after the last of them: an open chunk may end there."""
    last = ranges[-1][1] if ranges else 0
    return merged((start - start % PAGE_BYTES, min(last, end + -end % PAGE_BYTES)) for start, end in ranges)


def windows(ranges: Ranges, width: int) -> Iterator[list[Range]]:
    """The ranges, cut and grouped at the multiples of ``width``."""
    group: list[Range] = []
    for start, end in ranges:
        while start < end:
            if group and group[0][0] // width != start // width:
                yield group
                group = []
            stop = min(end, start - start % width + width)
            group.append((start, stop))
            start = stop
    if group:
        yield group


def portions(ranges: Ranges, most_bytes: int) -> Iterator[list[Range]]:
    """The ranges in groups of at most this size, cut between pages."""
    group, size = list[Range](), 0
    for part in windows(ranges, most_bytes // 8 // PAGE_BYTES * PAGE_BYTES):
        if size + size_of(part) > most_bytes:
            yield merged(group)
            group, size = [], 0
        group += part
        size += size_of(part)
    if group:
        yield merged(group)
