"""Which numbers in a name are a date."""

from datetime import datetime

import pytest
from hypothesis import given, strategies

from cloudverge_metaserver.search.namedates import date_by_name


def seconds(written):
    return int(datetime.fromisoformat(f"{written}+00:00").timestamp())


COPIED_S = seconds("2024-05-06 07:08:09")


@pytest.mark.parametrize(
    ("name", "time"),
    [
        ("IMG-20180203-WA0001.jpg", "00:00:00"),
        ("2018.02.03 Zoo 12.jpg", "00:00:00"),
        ("20180203_0001.jpg", "00:00:00"),
        ("20181399 2018-02-03 to 2018-02-10.jpg", "00:00:00"),
        ("Screenshot_20180203-130405.png", "13:04:05"),
        ("Screenshot_2018-02-03-13-04-05-123_0f1e2d3c4b5a69788796a5b4c3d2e1f0.jpg", "13:04:05"),
        ("Screenshot from 2018-02-03 13-04-05.png", "13:04:05"),
        ("Screenshot 2018-02-03 at 1.04.05\u202fPM.png", "13:04:05"),
        ("Screen Shot 2018-02-03 at 12.04.05 AM.png", "00:04:05"),
        ("Capture d\u2019écran 2018-02-03 à 13.04.05.png", "13:04:05"),
        ("Foto 2018-02-03 13.04.05 am See.jpg", "13:04:05"),
        ("PXL_20180203_130405123.MP.jpg", "13:04:05"),
        ("VID20180203130405.mp4", "13:04:05"),
        ("DJI_20180203130405_0001_D.JPG", "13:04:05"),
        ("signal-2018-02-03-130405.jpeg", "13:04:05"),
    ],
)
def test_the_names_of_phones_messengers_and_screenshots_give_their_date(name, time):
    assert date_by_name(name.encode(), COPIED_S, COPIED_S) == seconds(f"2018-02-03 {time}")


@pytest.mark.parametrize(
    "name",
    [
        "DSC_2018.jpg", "P1010203.JPG", "1920x1080.png", "03-02-2018.jpg", "2018-0203.jpg", "20180230.jpg",
        "120180203.jpg", "201802031.jpg", "2018020399999.jpg", "20450203.jpg", "IMG_19700101_000012.jpg",
        "20180203-1A2B-4C3D-8E4F-5A6B7C8D9E0F.jpg", "d41d8cd98f20180203e9800998ecf842.png",
        "20031105_10154823456789012_1234567890123456789_n.jpg",
    ],
)  # fmt: skip
def test_other_numbers_are_no_dates(name):
    assert date_by_name(name.encode(), 17, COPIED_S) == 17


def test_a_last_change_on_the_day_of_the_name_gives_the_time():
    assert date_by_name(b"IMG-20240506-WA0001.jpg", COPIED_S, COPIED_S) == COPIED_S


@given(strategies.binary(max_size=9), strategies.text("0129-_ .:PM\u0662\u00b2", max_size=30))
def test_any_name_gives_a_time_from_1900_on_that_is_not_in_the_future(start, rest):
    at_s = date_by_name(start + b"20" + rest.encode(), COPIED_S, COPIED_S)
    assert seconds("1900-01-01 00:00") <= at_s < seconds("2024-05-08 00:00")
