"""Reads what people type and save: times, durations, sizes, names, addresses and small text files.

Pure, except that it uses the local time zone. For a text that cannot be read, a function raises Refused(INVALID) with
examples of valid forms. If a text has two meanings, the error names both. Units of sizes are powers of 1024.
"""

import re
import time
import unicodedata
from datetime import UTC, datetime, timedelta
from typing import Final
lazy import json

lazy from dateutil import parser

from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import ID_MAX

NONE: Final = 0  # on the wire: no quota
EXPECTED: Final = "30m, 12h, 7 days, yesterday, 2027-01-01 or 2027-01-01 18:00"
_EXPECTED_COMING: Final = "30m, 12h, 7 days, today, next friday, Dec 24 or tomorrow 18:00"
# The part after the @ must have a dot. The web server names the folders of devices USER@HEX, and no user name may equal
# such a name.
USER_NAME: Final = r"[a-z0-9._-]{1,64}|[a-z0-9._+-]{1,64}@[a-z0-9-]{1,63}(?:\.[a-z0-9-]{1,63}){1,6}"
USER_NAME_CHARS: Final = 64
USER_NAME_RULE: Final = (
    "must have 1 to 64 characters, of a-z, 0-9, dot, hyphen and underscore, or be an e-mail address"
)


class Ambiguous(Refused):
    """A value has several meanings, which the message names."""


def _refused(message: str) -> Refused:
    return Refused(Code.INVALID, message)


def _ambiguous(text: str, *readings: str) -> Refused:
    return Ambiguous(Code.INVALID, f"{text!r} can mean {' or '.join(readings)}: write one of these")


# --- names ---------------------------------------------------------------------------------------------------

_WITH_STROKE: Final = str.maketrans(
    {"ø": "o", "ł": "l", "đ": "d", "ð": "d", "ı": "i", "æ": "ae", "œ": "oe", "þ": "th"}
)
# Only these combining characters are dropped. Others must stay, because in scripts such as Devanagari they are vowels.
_ACCENTS: Final = re.compile("[\u0300-\u036f]")


def folded(text: str) -> str:
    """A text without case and accents, in one Unicode form: for searching and sorting."""
    if text.isascii():
        return text.lower()
    apart = unicodedata.normalize("NFKD", unicodedata.normalize("NFKD", text).casefold())
    return unicodedata.normalize("NFC", _ACCENTS.sub("", apart)).translate(_WITH_STROKE)


def words_of(text: str) -> list[str]:
    """The folded words of a search. A name matches if it contains each of them."""
    return list(dict.fromkeys(re.findall(r'[^\s*"\0]+', folded(text))))


def user_of(text: str) -> str:
    """The stored form of a user's name: "José " is jose. Stored names are ASCII, so no two look alike."""
    return folded(text.strip())


def one_user_of(text: str) -> str:
    """Like ``user_of``, but raises Refused if the text is a list of names."""
    if re.search("[,;]", text):
        raise _refused(f"{text!r} is a list: name one user, and repeat the command for each of the others")
    return user_of(text)


def is_user(name: str) -> bool:
    """Whether this is the stored form of a name."""
    return len(name) <= USER_NAME_CHARS and re.fullmatch(USER_NAME, name) is not None


def address_of(text: str) -> str:
    """The URL of a server, in the form to store and to compare. Without a scheme, it is HTTPS."""
    text = text.strip()
    scheme, separator, rest = (text if "://" in text or not text else f"https://{text}").partition("://")
    host, slash, path = rest.partition("/")
    # Drop the path of a web page, in case the address was copied from the browser's address bar.
    path = re.sub(r"^(files/[a-z]?[0-9]+([/?].*)?|sign-(in|up)(\?.*)?)$", "", path)
    return f"{scheme.lower()}{separator}{host.lower()}{slash}{path}".rstrip("/")


def invitation_in(text: str) -> str:
    """The invitation in a link of the page; "" if the text is no such link."""
    found = re.search(r"/sign-up\?(?:[^#\s]{0,2000}&)?invite=([\w-]+)", text)
    return found[1] if found else ""


def fingerprint_of(text: str) -> str:
    """The hex digits of a fingerprint, without separators and the labels of openssl and browsers."""
    return re.sub(r"^\s*(sha-?256)?\s*(fingerprint)?|[^0-9a-f]", "", text.lower())


# --- text files ----------------------------------------------------------------------------------------------


def pem_of(data: bytes) -> bytes:
    """A certificate or a key as OpenSSL takes it, whatever editor has saved it."""
    text = data.decode(json.detect_encoding(data), errors="replace")
    return "".join(f"{line.strip()}\n" for line in text.splitlines()).encode("ascii", "ignore")


def text_of(data: bytes) -> str:
    """The text of a file in UTF-8 or UTF-16, as editors and shells of any system save it. Raises ValueError."""
    return data.decode(json.detect_encoding(data)).replace("\r\n", "\n").replace("\r", "\n")


# --- sizes and counts ----------------------------------------------------------------------------------------

_NO_LIMIT: Final = ("none", "unlimited", "no limit")
_SIZE: Final = re.compile(r"([0-9][0-9., _']*?)\s*(?:([kmgtp])(?:i|ilo|ega|iga|era|eta)?)?(b|bytes?)?")
_POWER: Final = {None: 0, "k": 1, "m": 2, "g": 3, "t": 4, "p": 5}
_GROUPED: Final = re.compile(r"[1-9][0-9]{0,2}(?P<mark>[., _'])[0-9]{3}(?:(?P=mark)[0-9]{3})*")
_DECIMAL: Final = re.compile(r"[0-9]{1,30}(?:[.,][0-9]{1,30})?")


def _plain(text: str) -> str:
    """The text in lower case, with one ordinary space between words."""
    return " ".join(unicodedata.normalize("NFKC", text).lower().split())


def parse_size(text: str, *, needs_unit: bool = False) -> int:
    """The bytes in a text such as "10G", or ``NONE`` for no limit.

    ``needs_unit`` refuses a bare number, for options where that is more likely a mistake than a number of bytes.
    """
    if _plain(text) in _NO_LIMIT:
        return NONE
    match, size = _SIZE.fullmatch(_plain(text)), 0
    if match is not None:
        number, unit = match[1], match[2]
        if needs_unit and not (unit or match[3]):
            raise _refused(f"{text!r} has no unit: write {number} MB, {number} GB or none")
        if unit and re.fullmatch(r"[1-9][0-9]{0,2}(,[0-9]{3}|\.000)", number):
            small = number.replace(",", ".").rstrip("0").rstrip(".")
            raise _ambiguous(text, f"{small}{unit.upper()}", f"{_digits(number)}{unit.upper()}")
        if _GROUPED.fullmatch(number) and not (unit and _DECIMAL.fullmatch(number)):
            number = _digits(number)
        if _DECIMAL.fullmatch(number):
            size = int(float(number.replace(",", ".")) * 1024 ** _POWER[unit])
    if not 0 < size <= ID_MAX:
        raise _refused(f"{text!r} is not a size: write 500M, 10G, 2T or none")
    return size


def parse_count(text: str) -> int:
    """A number of files; ``NONE`` for no limit."""
    number = _plain(text)
    if number in _NO_LIMIT:
        return NONE
    number = _digits(number) if _GROUPED.fullmatch(number) else number
    if not number.isdecimal() or len(number) > 30 or not 0 < int(number) <= ID_MAX:
        raise _refused(f"{text!r} is not a number of files: write 100000 or none")
    return int(number)


def parse_percent(text: str) -> float:
    """The percentage in a text such as "1%", from 0 to 100."""
    plain = {"none": "0", "all": "100"}.get(_plain(text), _plain(text)).replace(",", ".")
    found = re.fullmatch(r"([0-9]{1,3}(?:\.[0-9]{1,3})?) ?%?", plain)
    if found is None or float(found[1]) > 100:
        raise _refused(f"{text!r} is not a percentage: write 1%, 100% or none")
    return float(found[1])


def _digits(number: str) -> str:
    return re.sub("[^0-9]", "", number)


# --- durations -----------------------------------------------------------------------------------------------

DAY_S: Final = 86_400
_UNITS_S: Final = {
    word: seconds
    for words, seconds in (
        ("s sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h hr hrs hour hours", 3600),
        ("d day days", DAY_S),
        ("w wk wks week weeks", 7 * DAY_S),
        ("mo month months", 30 * DAY_S),
        ("y yr yrs year years", 365 * DAY_S),
    )
    for word in words.split()
}
_PART: Final = re.compile(r"([0-9]{1,6}(?:[.,][0-9]{1,2})?|an?(?= )) ?([a-z]+)(?:,? (?:and )?)?")


def duration_of(text: str) -> float | None:
    """The seconds in a text such as "1h30m" or "2 weeks"; None if it is no duration."""
    if capital := re.fullmatch(r"\s*([0-9]+)\s*M\s*", text):
        raise _ambiguous(text, f"{capital[1]} minutes", f"{capital[1]} months")
    rest, seconds = _plain(text), 0.0
    while (part := _PART.match(rest)) and part[2] in _UNITS_S:
        seconds += (1 if part[1].isalpha() else float(part[1].replace(",", "."))) * _UNITS_S[part[2]]
        if not (rest := rest[part.end() :]):
            return seconds
    return None


# --- times ---------------------------------------------------------------------------------------------------

TIME_CHARS: Final = 300
_UNIX: Final = re.compile(r"[0-9]{9,10}(\.[0-9]+)?")  # as in the output of --json
_DAYS: Final = {"yesterday": -1, "today": 0, "tomorrow": 1}
# Times such as 2027-01-01_18-30 (the names in .snapshots) and 18.30. They are rewritten with colons, because the ISO
# 8601 parser would take the dash for a time zone's offset, and the dot for a fraction.
_DASHED_CLOCK: Final = re.compile(r"(?<=^[0-9-]{10})_([0-9]{2})-([0-9]{2})(?:-([0-9]{2}))?(?![0-9])")
_DOTTED_CLOCK: Final = re.compile(
    r"(^|[ t_])([01]?[0-9]|2[0-3])\.([0-5][0-9])(?:(?<=[ t_].....)\.([0-5][0-9]))?(?![0-9.])"
)
_NUMERIC_DAY: Final = re.compile(
    r"(?<![0-9:.+/-])([0-9]{1,2})([./-])([0-9]{1,2})(?:\2([0-9]{4}|[0-9]{2})|\.)?(?![0-9:./-])"
)
_WEEKDAYS: Final = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_WEEKDAY: Final = re.compile(rf"\b({'|'.join(_WEEKDAYS)})")
_OTHER_WEEKDAY: Final = re.compile(rf"\b(next|last) {_WEEKDAY.pattern}(?:(?:s|nes|rs|ur)?day)?\b")


def parse_when(text: str, now_s: float) -> int:
    """The coming time that ``text`` means, in Unix seconds.

    A date means the beginning of that day, but "today" means its end.
    """
    moment = _moment(text, now_s, 1)
    today = datetime.fromtimestamp(now_s).replace(hour=0, minute=0, second=0, microsecond=0, fold=0)
    if _plain(text) == "today":
        moment = (today + timedelta(1)).timestamp()
    if moment <= now_s:
        meant = datetime.fromtimestamp(max(moment, DAY_S))
        raise _refused(f"{text!r} has already passed: it means {meant:%Y-%m-%d %H:%M}")
    return int(moment)


def parse_past(text: str, now_s: float, skew_s: float = 0.0) -> float:
    """The past time that ``text`` means, in Unix seconds: a duration (ago) or a time."""
    moment = _moment(text, now_s, -1)
    if moment > now_s + skew_s:
        raise _refused(f"{text!r} is in the future")
    return moment


def _moment(text: str, now_s: float, direction: int) -> float:
    """The time that ``text`` means, in Unix seconds.

    ``direction`` says whether an incomplete time such as "friday" is the next one (1) or the last one (-1).
    """
    expected = _EXPECTED_COMING if direction > 0 else EXPECTED
    if len(text) > TIME_CHARS:
        raise _refused(f"a time has at most {TIME_CHARS} characters: write {expected}")
    plain = _plain(text)
    way = -1 if plain.endswith(" ago") else 1 if plain.startswith("in ") else direction
    try:
        if plain == "now":
            return now_s
        if (seconds := duration_of(re.sub(r"(?i)^\s*in | ago\s*$", "", text))) is not None:
            return datetime.fromtimestamp(now_s + way * seconds, UTC).timestamp()
        if _UNIX.fullmatch(plain):
            return datetime.fromtimestamp(float(plain), UTC).timestamp()
        return _calendar(text, plain, datetime.fromtimestamp(now_s), direction).timestamp()
    except ValueError, ArithmeticError, OSError, StopIteration:
        raise _refused(f"{text!r} is not a time: write {expected}") from None


def _calendar(text: str, plain: str, now: datetime, direction: int) -> datetime:
    if (both := re.fullmatch(r"(0?[1-9]|1[0-9]|2[0-3])\.(0[1-9]|1[0-2])", plain)) is not None:
        raise _ambiguous(text, f"{both[1]}:{both[2]}", f"{both[1]} {datetime(2000, int(both[2]), 1):%b}")
    plain = _DASHED_CLOCK.sub(lambda found: f" {found[1]}:{found[2]}:{found[3] or '00'}", plain)
    plain = _DOTTED_CLOCK.sub(lambda found: f"{found[1]}{found[2]}:{found[3]}:{found[4] or '00'}", plain)
    for word, days in _DAYS.items():
        plain = re.sub(rf"\b{word}\b", f"{now + timedelta(days):%Y-%m-%d}", plain)
    plain = _OTHER_WEEKDAY.sub(lambda found: _other_weekday(found, now), plain)
    try:
        return datetime.fromisoformat(plain.upper())
    except ValueError:
        return _completed(_NUMERIC_DAY.sub(lambda found: _day(text, found), plain), now, direction)


def _other_weekday(found: re.Match[str], now: datetime) -> str:
    """The date of "next friday" or "last friday": the nearest such day that is not today."""
    way = 1 if found[1] == "next" else -1
    days = way * (_WEEKDAYS.index(found[2]) - now.weekday()) % 7 or 7
    return f"{now + timedelta(way * days):%Y-%m-%d}"


def _day(text: str, found: re.Match[str]) -> str:
    """Rewrite a numeric date such as 24.12. as "24 Dec". With dots, the day always comes first."""
    first, second, year = int(found[1]), int(found[3]), found[4] or ""
    if (len(year) == 2 and found[2] == "-") or re.fullmatch(r"[0-9]+\.[0-9]", found[0]):
        # In 01-02-03, the year could be first or last. And 1.2 is more likely a version number than a date.
        raise ValueError
    orders = [(first, second)] if found[2] == "." else dict.fromkeys([(first, second), (second, first)])
    year = f" 20{year}" if len(year) == 2 else year and f" {year}"
    readings = [f"{day} {datetime(2000, month, 1):%b}{year}" for day, month in orders if 1 <= month <= 12]
    if len(readings) > 1:
        raise _ambiguous(text, *readings)
    if not readings:
        raise ValueError
    return readings[0]


def _completed(plain: str, now: datetime, direction: int) -> datetime:
    """A time in words. What it leaves out is filled in from the present. Raises ValueError."""
    # dateutil gives "UTC+2" the sign of POSIX, which is the opposite of what people mean.
    plain = re.sub(r"\b(?:utc|gmt)(?=[+-])", "", plain)
    weekday = _WEEKDAY.search(plain)

    def read(default: datetime) -> datetime:
        return parser.parse(plain.upper(), default=default, tzinfos=_zone)

    # Parse twice with different defaults: a field that is equal in both results comes from the text. Both defaults are
    # in leap years and in months of 31 days, so that every day is valid.
    one, other = read(datetime(2000, 1, 1, 0)), read(datetime(2004, 3, 20, 1))
    has_year, has_month, has_clock = one.year == other.year, one.month == other.month, one.hour == other.hour
    if one.day == other.day and has_month:
        if has_year:
            return one
        days = [(year, one.month, one.day) for year in (now.year, now.year + direction)]
    elif has_year or has_month or one.day == other.day or not (has_clock or weekday):
        raise ValueError  # such as "may" or "5"
    else:
        near = (now + timedelta(direction * count) for count in range(8))
        days = [each.timetuple()[:3] for each in near if not weekday or each.weekday() == one.weekday()]
    times = (one.replace(*day) for day in days)
    return next(each for each in times if (each.timestamp() - now.timestamp()) * direction > 0)


def _zone(name: str | None, offset: int | None) -> int | None:
    """The offset of a time zone for dateutil. Raises ValueError for an unknown zone, which dateutil would ignore."""
    if name is None or offset is not None:
        return offset
    if name not in time.tzname:
        raise ValueError(name)
    return -time.timezone if name == time.tzname[0] else -time.altzone
