"""The age of a state counts from its end, and a change of a policy leaves the rules that it does not name."""

from itertools import accumulate

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cloudverge_protocol.errors import Refused
from cloudverge_protocol.retention import DAY_S, POLICY, Moment, expired, merged, retention_of

pauses = st.one_of(st.integers(61, 600), st.integers(600, 2 * DAY_S), st.integers(DAY_S, 200 * DAY_S))
PROMISED = [(1, DAY_S), (3600, 7 * DAY_S), (DAY_S, 31 * DAY_S), (7 * DAY_S, 365 * DAY_S)]


@given(st.lists(pauses, min_size=3, max_size=40), st.floats(0, 1))
def test_a_state_stays_for_a_day_after_its_end_and_each_period_keeps_its_last_state(lengths, part):
    times = list(accumulate(lengths))
    made, kept = [], []
    for number, (began, ended, later) in enumerate(zip(times, times[1:], times[2:], strict=False)):
        made.append(Moment(number, number, began, ended_s=ended))
        kept.append(made[-1])
        for now in (ended, ended + part * (later - ended), later):
            gone = expired(kept, now, retention_of(POLICY))
            kept = [each for each in kept if each.number not in gone]
            for each in made[:-1]:
                last_ends = [
                    each.ended_s - each.ended_s % every for every, age in PROMISED if now < each.ended_s + age
                ]
                assert (each in kept) == any(end > each.at_s for end in last_ends)


def test_the_state_of_a_weekend_stays_and_the_draft_before_it_goes():
    moments = [
        Moment(1, 1, 100),
        Moment(2, 2, 200),
        Moment(3, 3, 3 * DAY_S + 10),
        Moment(4, 4, 3 * DAY_S + 99),
    ]
    assert expired(moments, 3 * DAY_S + 600, retention_of(POLICY)) == {1}
    assert expired(moments, 20 * DAY_S, retention_of(POLICY)) == {1, 3}


def test_the_last_state_of_a_month_stays_although_it_ends_no_week():
    moments = [Moment(1, 1, 30 * DAY_S - 60), Moment(2, 2, 30 * DAY_S + 60)]
    assert expired(moments, 40 * DAY_S, retention_of("weekly=30d,monthly=1y")) == set()


@pytest.mark.parametrize(
    ("policy", "change", "expected"),
    [
        (POLICY, "trash=60d", "all=1d,hourly=7d,daily=31d,weekly=365d,trash=60d"),
        (POLICY, "monthly=5y, daily=0d", "all=1d,hourly=7d,daily=0d,weekly=365d,monthly=5y,trash=30d"),
        (POLICY, " none\n", "none"),
        ("none", "trash=1d", "trash=1d"),
    ],
)
def test_rules_that_are_not_named_stay(policy, change, expected):
    assert merged(policy, change) == expected


def test_two_values_for_one_rule_are_refused():
    with pytest.raises(Refused, match="contradict"):
        merged(POLICY, "trash=30d,trash=1d")
