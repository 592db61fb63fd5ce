"""Readahead for different patterns of access, and the RAM cache."""

import itertools

import pytest

from cloudverge_client.filedata.download.memorycache import LEAST_WEIGHT, BlockCache, Run
from cloudverge_client.filedata.download.readahead import (
    FIRST_TRAIL,
    HEADER_BYTES,
    LARGEST_TRAIL,
    LARGEST_WINDOW,
    Readahead,
    Trails,
)
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES

KIB = 1024
MIB = 1024 * KIB


def run(start, length, chunk=1):
    return Run(chunk, start, memoryview(bytes(length)))


def test_the_readahead_of_a_stream_grows_and_requests_nothing_twice():
    patterns, asked, at = Readahead(), [], 0
    while at < 64 * MIB:
        advice = patterns.note(1, at, 128 * KIB)
        assert advice.pattern == ("header" if at < HEADER_BYTES else "stream")
        if advice.ahead_end:
            asked.append((advice.ahead_start, advice.ahead_end))
        at += 128 * KIB
    assert all(end == start for (_, end), (start, _) in itertools.pairwise(asked))
    assert asked[-1][1] - at <= LARGEST_WINDOW
    assert len(asked) < 40


@pytest.mark.parametrize("fitted", [0, 100 * KIB, 3 * MIB])
def test_read_ahead_that_was_cut_short_continues_without_a_gap(fitted):
    patterns, reached = Readahead(), 0
    for at in range(0, 64 * MIB, 128 * KIB):
        advice = patterns.note(1, at, 128 * KIB)
        if advice.ahead_end:
            assert advice.ahead_start == max(reached, at + 128 * KIB)
            reached = min(advice.ahead_end, advice.ahead_start + fitted)
            patterns.cut_short(1, reached)
    assert reached >= 64 * MIB


def test_the_window_shrinks_to_the_read_ahead_that_has_fitted():
    patterns = Readahead()
    for at in range(0, 32 * MIB, MIB):
        patterns.note(1, at, MIB)
    patterns.cut_short(1, 34 * MIB)
    assert not patterns.note(1, 32 * MIB, MIB).ahead_end
    assert patterns.note(1, 33 * MIB, MIB) == ("stream", 34 * MIB, 36 * MIB)


def test_slightly_reordered_reads_are_still_a_stream():
    patterns = Readahead()
    offsets = [0, 128, 384, 256, 640, 512, 768]
    kinds = [patterns.note(1, offset * KIB, 128 * KIB).pattern for offset in offsets]
    assert kinds == ["header"] * 4 + ["stream"] * 3


def test_a_seek_of_a_long_stream_reads_ahead_at_once_and_a_further_jump_does_not():
    patterns = Readahead()
    for at in range(0, 4 * MIB, 128 * KIB):
        patterns.note(1, at, 128 * KIB)
    assert patterns.note(1, 50 * MIB, MIB) == ("random", 51 * MIB, 52 * MIB)
    assert patterns.note(1, 90 * MIB, MIB) == ("random", 0, 0)


def test_scattered_reads_cause_no_readahead():
    patterns = Readahead()
    for offset in (500, 10, 900, 300, 700):
        advice = patterns.note(1, offset * MIB, 4096)
        assert advice.pattern == "random"
        assert not advice.ahead_end


def test_a_first_short_read_at_offset_0_is_classified_as_start():
    patterns = Readahead()
    assert patterns.note(1, 0, 3000).pattern == "start"
    assert patterns.note(2, 0, 3000).pattern == "start"


def test_many_streams_share_the_readahead_limit():
    patterns = Readahead()
    for step in range(40):
        for ino in range(20):
            advice = patterns.note(ino, step * 128 * KIB, 128 * KIB)
    assert advice.ahead_end - advice.ahead_start <= MIB or not advice.ahead_end


def test_small_files_stored_one_after_another_are_prefetched():
    trails, reached, at = Trails(), 0, 0
    for _ in range(2000):
        piece = trails.note(1, at)
        if piece is not None:
            assert piece.start <= max(reached, at)
            assert piece.end - piece.start <= LARGEST_TRAIL
            reached = piece.end
        assert reached > at
        at += 8000
    assert trails.note(1, 0) == (0, FIRST_TRAIL)


def test_a_prefetch_of_small_files_ends_with_its_chunk():
    trails = Trails()
    piece = trails.note(1, CHUNK_BYTES - 1000)
    assert piece is not None
    assert piece.end == CHUNK_BYTES


def test_the_cache_finds_bytes_by_block_and_stays_within_its_budget():
    cache = BlockCache(MIB)
    for number in range(64):
        cache.put(run(number * 64 * KIB, 64 * KIB))
    assert cache.held_bytes == MIB
    assert cache.get(1, 0) is None
    found = cache.get(1, 63 * 64 * KIB + 5)
    assert found is not None
    assert found.start == 63 * 64 * KIB
    cache.resize(100 * KIB)
    assert cache.held_bytes == 64 * KIB


def test_a_stream_leaves_few_bytes_behind_and_displaces_no_others():
    cache = BlockCache(24 * MIB)
    cache.put(run(0, KIB))
    for number in range(1, 64):
        cache.put(passed := run(number * MIB, MIB))
        cache.passed(passed)
        cache.passed(passed)
    assert [number for number in range(64) if cache.has(1, number * MIB)] == [0, *range(56, 64)]
    cache.resize(0)
    cache.passed(passed)
    assert cache.held_bytes == 0


def test_a_short_last_block_is_replaced_by_a_longer_one():
    cache = BlockCache(MIB)
    cache.put(run(0, 100))
    assert cache.get(1, 99) is not None
    assert cache.get(1, 100) is None
    cache.put(run(0, 64 * KIB))
    assert cache.get(1, 100) is not None


def test_runs_in_one_block_are_found_only_by_their_own_bytes():
    cache = BlockCache(MIB)
    cache.put(run(10, 2))
    cache.put(run(20, 1))
    assert [at for at in range(30) if cache.get(1, at)] == [10, 11, 20]
    assert not cache.has(2, 10)


def test_the_number_of_tiny_runs_is_limited():
    cache = BlockCache(4 * LEAST_WEIGHT)
    for at in range(100):
        cache.put(run(at, 1))
    assert [at for at in range(100) if cache.has(1, at)] == [96, 97, 98, 99]


def test_short_reads_with_gaps_become_a_stream_later_than_consecutive_ones():
    for step, randoms in ((4 * KIB, 1), (100 * KIB, 4)):
        patterns = Readahead()
        kinds = [patterns.note(1, MIB + n * step, 4 * KIB, is_nearby=True).pattern for n in range(6)]
        assert kinds == ["random"] * randoms + ["stream"] * (6 - randoms)


def test_recently_used_blocks_stay_longer():
    cache = BlockCache(2 * MIB)
    cache.put(run(0, MIB))
    cache.put(run(MIB, MIB))
    cache.get(1, 0)
    cache.put(run(2 * MIB, MIB))
    assert cache.has(1, 0)
    assert not cache.has(1, MIB)


def test_a_full_memory_cache_drops_passed_bytes_before_read_ahead():
    cache = BlockCache(2 * BLOCK_BYTES)
    ahead, passed, new = (Run(chunk, 0, memoryview(bytes(BLOCK_BYTES))) for chunk in (1, 2, 3))
    cache.put(ahead)
    cache.put(passed)
    cache.passed(passed)
    cache.put(new)
    assert [cache.has(chunk, 0) for chunk in (1, 2, 3)] == [True, False, True]
