"""Decides which rows of a benchmark are clearly worse than those of another commit."""

import statistics
from collections.abc import Iterator, Mapping, Sequence

TOLERANCE = 0.2  # smaller differences are noise on a shared machine

Samples = Mapping[str, Sequence[float]]  # the values of all rounds, for each row


def regressions(ours: Samples, other: Samples, rows: Mapping[str, tuple[str, bool]]) -> Iterator[str]:
    """A sentence for each of ``rows`` ({name: (unit, bigger is better)}) that is worse, or that only ``other`` has."""
    for row, (unit, is_bigger_better) in rows.items():
        if not other.get(row):
            continue
        if not ours.get(row):
            yield f"{row} has no result in this checkout"
            continue
        now, before = statistics.median(ours[row]), statistics.median(other[row])
        if (before - now if is_bigger_better else now - before) > TOLERANCE * before:
            overlaps = min(ours[row]) <= max(other[row]) and min(other[row]) <= max(ours[row])
            doubt = "; the ranges overlap, so this may be noise" if overlaps else ""
            yield f"{row} is {now:.4g} {unit} in this checkout, and {before:.4g} in the other commit{doubt}"
