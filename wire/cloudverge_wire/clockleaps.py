"""Tells a leap of the date from time that has passed, and decides which dates to believe afterwards. Pure.

All times are seconds on the cluster clock (``clusterclock``). A *shift* is the date minus the cluster time.
"""

from collections.abc import Sequence
from itertools import accumulate
from typing import Final, NamedTuple

RENEW_AFTER_S: Final = 20.0
WINDOW_S: Final = 30.0
TOLERATED_S: Final = 5.0
# A stop of unknown length counts as this time. It is enough for leases to end, and for the next automatic snapshot to
# be due.
STOPPED_S: Final = 60.0
# A stop that was shorter than it was counted lowers the shift, by up to this time.
MISCOUNTED_S: Final = WINDOW_S + STOPPED_S
# In ``believed``, a date that returns to an earlier shift confirms it as much as if it had lasted this long.
CONFIRMED_S: Final = 30 * 24 * 3600.0


class Period(NamedTuple):
    """The time between two leaps."""

    since_s: float
    shift_s: float


def true_time(from_s: float, until_s: float, by_date_s: float, elapsed_s: float | None) -> float | None:
    """The cluster time if the date has leapt; None if ``by_date_s`` is right.

    The clock's window was ``from_s`` to ``until_s``. ``elapsed_s``: since its start, if a monotonic clock has seen it.
    """
    if from_s <= by_date_s <= until_s:
        return None
    if elapsed_s is None:
        return None if from_s <= by_date_s <= until_s + STOPPED_S else until_s + STOPPED_S
    return None if abs(by_date_s - from_s - elapsed_s) <= TOLERATED_S else from_s + elapsed_s


def snapped(shift_s: float, periods: Sequence[Period]) -> float:
    """The shift of an earlier period if the date has returned to it, otherwise ``shift_s``."""
    near = (each.shift_s for each in periods if abs(each.shift_s - shift_s) <= TOLERATED_S)
    return min(near, key=lambda other: abs(other - shift_s), default=shift_s)


def believed(periods: Sequence[Period]) -> list[float]:
    """The shift with which the times of each period are shown as dates. ``periods`` begin with the oldest.

    True shifts hardly fall, because a stop adds to them. So of two periods with a falling shift, one had a wrong
    date. The present one is believed, and with it the rising series that has lasted longest. Each other period gets
    the shift of the next one that is believed. For example, a year's leap and its correction (0, 365 d, 0) give
    0, 0, 0. So dates keep the true order, and none lies in the future.
    """
    best: list[
        tuple[float, int]
    ] = []  # of the series that ends here: its weight, and the period before (-1: none)
    for index, period in enumerate(periods):
        series = (
            (best[before][0] + CONFIRMED_S * (earlier.shift_s >= period.shift_s), before)
            for before, earlier in enumerate(periods[:index])
            if earlier.shift_s <= period.shift_s + MISCOUNTED_S
        )
        weight, before = max(series, default=(0.0, -1))
        ended_s = periods[min(index + 1, len(periods) - 1)].since_s
        best.append((weight + ended_s - period.since_s, before))
    shifts: list[float] = []
    index = len(periods) - 1
    while index >= 0:
        before = best[index][1]
        shifts += [periods[index].shift_s] * (index - before)
        index = before
    return list(accumulate(shifts, min))[::-1]
