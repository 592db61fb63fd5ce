"""The cache of a mount of one folder: runs of bytes at any offset, within a limited size."""

from cloudverge_client.filedata.download.subtreecache import RUN_WEIGHT, ExactCache


def view(text):
    return memoryview(text)


def test_only_ranges_inside_a_cached_run_are_returned():
    cache = ExactCache(10_000)
    cache.put(1, 100, view(b"0123456789"))
    assert cache.get(1, 100, 110) == b"0123456789"
    assert cache.get(1, 103, 105) == b"34"
    for chunk, start, end in ((1, 99, 105), (1, 105, 111), (2, 100, 105), (1, 110, 111)):
        assert cache.get(chunk, start, end) is None


def test_the_longest_of_runs_with_the_same_start_is_kept():
    cache = ExactCache(10_000)
    cache.put(1, 0, view(b"ab"))
    cache.put(1, 0, view(b"abcd"))
    cache.put(1, 0, view(b"abc"))
    assert cache.get(1, 0, 4) == b"abcd"
    assert cache.held_bytes == 4 + RUN_WEIGHT


def test_the_least_recently_used_runs_are_removed_to_stay_within_the_limit():
    cache = ExactCache(4 * (RUN_WEIGHT + 100))
    for number in range(4):
        cache.put(number, 0, view(bytes(100)))
    assert cache.get(0, 0, 100) is not None
    cache.put(9, 0, view(bytes(100)))
    assert cache.get(1, 0, 100) is None
    assert cache.get(0, 0, 100) is not None
    assert cache.held_bytes == 4 * (RUN_WEIGHT + 100)
    cache.resize(2 * (RUN_WEIGHT + 100))
    assert cache.held_bytes == 2 * (RUN_WEIGHT + 100)
    for number in range(10_000):
        cache.put(5, number, view(b"x"))
    assert cache.held_bytes <= 4 * (RUN_WEIGHT + 100)
