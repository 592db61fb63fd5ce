"""Each listed name and time means one state."""

import time

import pytest

from cloudverge_client.metadata.momentnames import distinct, moment_called, names_of
from cloudverge_client.words.units import show_state, show_when
from cloudverge_protocol.inodes import root_inode
from cloudverge_protocol.messages import Moment
from cloudverge_protocol.typed import parse_past

SUMMER = 1792888200  # 2026-10-25 02:30 in Berlin, for the first time
WINTER = SUMMER + 3600


@pytest.fixture(autouse=True)
def _berlin():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def test_moments_of_one_second_or_a_repeated_hour_have_names_of_their_own():
    times = (SUMMER + 0.25, SUMMER + 0.5, SUMMER + 1, WINTER)
    moments = [Moment(seq, at_s, root_inode(0)) for seq, at_s in enumerate(times)]
    moments.append(Moment(4, WINTER + 9, root_inode(0), b"2026-10-25_02-30-01"))
    names = names_of(moments, moments)
    assert {name: each.seq for name, each in names.items()} == {
        b"2026-10-25_02-30-00": 0,
        b"2026-10-25_02-30-00.500000": 1,
        b"2026-10-25_02-30-01.000000": 2,
        b"2026-10-25_02-30-00+0100": 3,
        b"2026-10-25_02-30-01": 4,
    }
    assert all(moment_called(name, moments) == each for name, each in names.items() if not each.snapshot)
    assert names_of(moments[1:], moments).items() < names.items()


@pytest.mark.parametrize(
    ("began_s", "lasted_s", "shown"),
    [
        (SUMMER - 7199.75, 60, "2026-10-25 00:30:01"),
        (SUMMER + 0.25, 60, "2026-10-25 02:30:01+0200"),
        (WINTER + 0.2504, 0.5, "2026-10-25 02:30:00.251+0100"),
        (WINTER + 0.2504, 0.0001, "2026-10-25 02:30:00.250400+0100"),
    ],
)
def test_a_state_existed_at_its_listed_time(began_s, lasted_s, shown):
    assert show_state(began_s, began_s + lasted_s) == shown
    assert began_s <= parse_past(shown, WINTER + 9) < began_s + lasted_s
    assert show_state(began_s, began_s + lasted_s, {shown}) != shown


def test_other_times_in_a_repeated_hour_are_read_as_they_were_shown():
    assert [parse_past(show_when(each), WINTER) for each in (SUMMER, WINTER)] == [SUMMER, WINTER]


def test_versions_have_different_times_although_the_clock_was_set_back():
    assert distinct([9.0, 4.0, 5.0, 5.0]) == [9.0, 5.000002, 5.000001, 5.0]


def test_the_minutes_of_a_folder_name_are_not_read_as_an_offset():
    assert parse_past("2026-10-20_14-15", WINTER) == parse_past("2026-10-20 14:15", WINTER)
