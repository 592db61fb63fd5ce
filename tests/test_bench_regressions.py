"""The comparison with another commit names the rows that are more than a fifth worse, and p99 needs 300 calls."""

import pytest

from bench.measure import p99
from bench.regressions import regressions

ROWS = {"write": ("MB/s", True), "fsync": ("ms", False)}
OTHER = {"write": [95, 100, 105], "fsync": [9, 10, 11]}


@pytest.mark.parametrize(
    ("write", "fsync", "named"),
    [(81, 11.9, []), (300, 1, []), (79, 10, ["write"]), (100, 12.1, ["fsync"]), (1, 99, ["write", "fsync"])],
)
def test_a_row_is_named_if_it_is_more_than_a_fifth_worse(write, fsync, named):
    found = regressions({"write": [write], "fsync": [fsync]}, OTHER, ROWS)
    assert [sentence.split()[0] for sentence in found] == named


def test_the_median_decides_and_overlapping_ranges_are_mentioned():
    (found,) = regressions({"write": [1, 100, 100], "fsync": [10, 13, 14]}, OTHER, ROWS)
    assert found.startswith("fsync is 13 ms in this checkout, and 10 in the other commit; the ranges overlap")


def test_a_row_without_a_result_does_not_pass():
    assert list(regressions({"write": [100]}, OTHER, ROWS)) == ["fsync has no result in this checkout"]


def test_a_p99_needs_300_calls_and_is_not_the_maximum():
    assert p99(range(299)) is None
    assert p99(range(300)) == 297
