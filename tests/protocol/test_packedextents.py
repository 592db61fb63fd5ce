"""Packed extents have the same meaning as tuples of extents."""

from collections import Counter
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from cloudverge_protocol import extents as arithmetic
from cloudverge_protocol.ids import REGION_BYTES, ChunkId
from cloudverge_protocol.inodes import Extent, Extents
from cloudverge_protocol.packedextents import PackedExtents

BASE = 3 * REGION_BYTES
PAGES = 40


@st.composite
def lists(draw: st.DrawFn) -> Extents:
    """Some extents of one region, with holes."""
    bounds = sorted(draw(st.sets(st.integers(0, PAGES), min_size=2, max_size=16)))
    found = [
        Extent(
            BASE + start, end - start, ChunkId(draw(st.integers(1, 3))), draw(st.integers(0, 3)) * 8 + start
        )
        for start, end in pairwise(bounds)
        if draw(st.booleans())
    ]
    return tuple(found) or (Extent(BASE, 1, ChunkId(1), 0),)


def bytes_of(extents: Extents) -> dict[int, tuple[int, int]]:
    """Where each byte of the file is."""
    return {
        each.offset + n: (each.chunk, each.chunk_offset + n) for each in extents for n in range(each.length)
    }


@given(lists(), lists())
def test_new_extents_replace_old_ones(old: Extents, new: Extents) -> None:
    packed = PackedExtents.of(old).count_changes()
    after = arithmetic.splice(packed, new)  # type: ignore[arg-type]
    assert isinstance(after, PackedExtents)
    assert bytes_of(after) == bytes_of(arithmetic.splice(old, new))  # type: ignore[arg-type]
    arithmetic.validate(after, 3)  # type: ignore[arg-type]
    assert packed == old
    changes, expected = Counter[int](), Counter[int]()
    for chunk, change in arithmetic.chunk_changes(packed, after):  # type: ignore[arg-type]
        changes[chunk] += change
    for chunk, change in arithmetic.chunk_changes(old, arithmetic.splice(old, new)):
        expected[chunk] += change
    assert changes == expected


@given(lists(), st.integers(0, PAGES), st.integers(0, PAGES))
def test_all_questions_have_the_same_answer(extents: Extents, start: int, end: int) -> None:
    packed: Extents = PackedExtents.of(extents)  # type: ignore[assignment]
    start, end = BASE + start, BASE + end
    for ask in (arithmetic.cut, arithmetic.meeting, arithmetic.clip, arithmetic.bytes_within):
        assert ask(packed, start, end) == ask(extents, start, end)
    assert arithmetic.truncate(packed, end) == arithmetic.truncate(extents, end)
    assert packed[-1] == extents[-1]
    assert len(packed) == len(extents)


@given(lists())
def test_packed_extents_are_the_same_after_a_restart(extents: Extents) -> None:
    assert PackedExtents.from_bytes(PackedExtents.of(extents).to_bytes()) == extents


def test_many_new_extents_are_not_inserted_one_by_one(monkeypatch) -> None:
    monkeypatch.delattr(PackedExtents, "splice")  # it moves the whole list for each new extent
    old = tuple(Extent(BASE + 4 * n, 2, ChunkId(1), n) for n in range(10_000))
    new = tuple(Extent(BASE + 4 * n + 1, 2, ChunkId(2), n) for n in range(10_000))
    after = arithmetic.splice(PackedExtents.of(old), new)  # type: ignore[arg-type]
    assert after == arithmetic.splice(old, new)


def test_only_long_lists_are_packed() -> None:
    few = (Extent(BASE, 1, ChunkId(1), 0),)
    many = tuple(Extent(BASE + 2 * n, 1, ChunkId(1), 0) for n in range(arithmetic.LONG + 1))
    assert arithmetic.pack(few) is few
    assert isinstance(arithmetic.pack(many), PackedExtents)
    assert arithmetic.pack(many) == many


@given(lists(), st.integers(0, PAGES), st.integers(0, PAGES))
def test_a_hole_in_a_long_list_leaves_it_packed_and_counts_the_freed_bytes(few, start, end) -> None:
    old = (*few, *(Extent(BASE + PAGES + 2 * n, 1, ChunkId(4), 0) for n in range(arithmetic.LONG + 1)))
    packed = PackedExtents.of(old).count_changes()
    after, expected = (arithmetic.cut(each, BASE + start, BASE + end) for each in (packed, old))
    assert isinstance(after, PackedExtents)
    assert (after, packed) == (expected, old)
    gained = Counter(chunk for chunk, _ in bytes_of(expected).values())
    gained.subtract(chunk for chunk, _ in bytes_of(old).values())
    assert after.gained == gained


@given(lists(), lists(), st.integers(0, PAGES))
def test_a_long_list_knows_its_bytes_after_writes_and_truncations(few, new, size) -> None:
    front = tuple(Extent(BASE + 2 * n, 1, ChunkId(4), 0) for n in range(arithmetic.LONG + 1))
    distance = 2 * len(front)
    old, new = (*front, *arithmetic.shift(few, distance)), arithmetic.shift(new, distance)
    packed = PackedExtents.of(old)
    assert arithmetic.bytes_in(packed) == len(bytes_of(old))
    after, expected = (
        arithmetic.truncate(arithmetic.splice(each, new), BASE + distance + size) for each in (packed, old)
    )
    assert isinstance(after, PackedExtents)
    assert bytes_of(after) == bytes_of(expected)
    assert arithmetic.bytes_in(after) == len(bytes_of(expected))
