"""Which changes of the date are leaps, and which dates are shown afterwards."""

from itertools import accumulate

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cloudverge_protocol.clocks import DOUBTED_FOR_S, SteadyDate
from cloudverge_wire.clockleaps import STOPPED_S, Period, believed, snapped, true_time

HOUR_S, DAY_S, YEAR_S = 3600, 86_400, 365 * 86_400


def periods(*lasting: tuple[float, float]) -> list[Period]:
    """From pairs of a shift and the time for which it lasted."""
    starts = accumulate((lasted_s for _, lasted_s in lasting), initial=0.0)
    return [Period(since_s, shift_s) for since_s, (shift_s, _) in zip(starts, lasting, strict=False)]


@pytest.mark.parametrize("leap_s", [YEAR_S, -YEAR_S, 100, -100])
def test_after_a_leap_only_the_time_that_a_monotonic_clock_has_seen_counts(leap_s):
    assert true_time(1000, 1030, 1010 + leap_s, 10) == 1010
    assert true_time(1000, 1030, 1010 + leap_s, None) == 1030 + STOPPED_S


def test_months_that_both_clocks_have_seen_are_no_leap():
    assert true_time(1000, 1030, 1000 + 90 * DAY_S, 90 * DAY_S + 0.2) is None


def test_a_corrected_date_gets_exactly_its_former_shift():
    earlier = periods((HOUR_S, 60), (YEAR_S, 60))
    assert (snapped(HOUR_S + 0.3, earlier), snapped(DAY_S, earlier)) == (HOUR_S, DAY_S)


@pytest.mark.parametrize(
    ("lasting", "shown"),
    [
        ([(0, DAY_S), (HOUR_S, DAY_S), (DAY_S, 0)], [0, HOUR_S, DAY_S]),  # two stops
        ([(0, 60), (YEAR_S, DAY_S), (0, 0)], [0, 0, 0]),
        ([(0, 60), (-YEAR_S, DAY_S), (0, 0)], [0, 0, 0]),
        ([(0, DAY_S), (-YEAR_S, 0)], [-YEAR_S, -YEAR_S]),  # the first date may have been the wrong one
        ([(0, DAY_S), (-YEAR_S, 60), (HOUR_S, 0)], [0, HOUR_S, HOUR_S]),  # a boot with a wrong date
        ([(0, 100 * DAY_S), (-YEAR_S, 120), (-40, 0)], [-40, -40, -40]),  # the same after a short stop
        ([(0, 60), (DAY_S, HOUR_S), (0, 60), (2 * DAY_S, 0)], [0, 0, 0, 2 * DAY_S]),
    ],
)
def test_the_dates_of_a_time_with_a_wrong_clock_are_corrected(lasting, shown):
    assert believed(periods(*lasting)) == shown


@given(
    st.lists(
        st.tuples(st.integers(-3, 3).map(lambda minutes: 60 * minutes), st.integers(1, YEAR_S)),
        min_size=1,
        max_size=12,
    )
)
def test_dates_keep_their_order_and_end_at_the_present_one(lasting):
    shown = believed(periods(*lasting))
    assert (len(shown), shown[-1]) == (len(lasting), lasting[-1][0])
    assert shown == sorted(shown)


def test_the_dates_of_files_are_doubted_after_a_start_and_after_a_leap():
    date, later_s = SteadyDate(), DOUBTED_FOR_S
    looks = [(1e9, 0), (1e9 + later_s, later_s), (2e9, later_s), (2e9 + later_s, 2 * later_s)]
    assert [date.holds(*look) for look in looks] == [False, True, False, True]
