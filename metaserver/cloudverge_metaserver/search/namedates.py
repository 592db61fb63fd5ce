"""The date in the name of a photo or video. Pure.

Messengers remove the date from a picture, screenshots have none, and a copy often loses the time of the last change.
But the name still has it, as in ``IMG-20180203-WA0001.jpg`` or ``Screenshot 2018-02-03 at 1.02.03 PM.png``.
The year must come first, because 03-02-2018 is in February or in March, depending on the country.
"""

import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

_DAY_S: Final = 24 * 3600
# The digits in a UUID, in a hash, and in the names of Facebook's pictures can look like a date by chance.
_IDS: Final = re.compile(
    r"[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12} | [\da-f]{20,} | \d+_\d{10,}_\d+_[no]\b",
    re.VERBOSE | re.IGNORECASE,
)
_DATE: Final = re.compile(
    r"""
    (?<!\d) (?P<year>(?:19|20)\d\d) (?P<dash>[-_.]?) (?P<month>\d\d) (?P=dash) (?P<day>\d\d)
    (?:
        (?:[-_T ]? | \s\D{1,6}\s)  # a word such as "at" or "um"
        (?P<hour>[01]\d | 2[0-3] | \d(?=\D)) (?P<colon>[-_.:]?) (?P<minute>[0-5]\d) (?P=colon) (?P<second>[0-5]\d)
        (?:\d{3})? (?:\s?(?P<half>[AP])M\b)?
    )?
    (?!\d)
    """,
    re.VERBOSE,
)


def date_by_name(name: bytes, mtime_s: int, ctime_s: int) -> int:
    """The first date in a name, read as UTC like a camera's clock, or else ``mtime_s``."""
    for found in _DATE.finditer(_IDS.sub("/", name.decode(errors="replace"))):
        with suppress(ValueError):  # there is no such day
            year, month, day = map(int, found.group("year", "month", "day"))
            day_s = int(datetime(year, month, day, tzinfo=UTC).timestamp())
            # Skip 1970-01-01, which comes from a clock that was never set. Also skip a day that was still in the future
            # when the file got its name, because those digits cannot be a date.
            if day_s == 0 or day_s > ctime_s + _DAY_S:
                continue
            if found["hour"]:
                return day_s + _time_s(found)
            # The name has no time of day. Prefer an mtime of the same day, which orders the pictures of that day.
            return mtime_s if 0 <= mtime_s - day_s < _DAY_S else day_s
    return mtime_s


def _time_s(found: re.Match[str]) -> int:
    hour, minute, second = map(int, found.group("hour", "minute", "second"))
    if found["half"]:
        hour = hour % 12 + (12 if found["half"] == "P" else 0)
    return hour * 3600 + minute * 60 + second
