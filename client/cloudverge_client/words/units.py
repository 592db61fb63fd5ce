"""Sizes, counts and times as users write and read them: "10G", "none", "12h", "2027-01-01". Pure.

Units of sizes are powers of 1024. Times are local unless they name an offset. Servers send a time as Unix seconds or as
ISO text.
"""

import re
from collections.abc import Collection
from datetime import UTC, datetime
from typing import Final

from cloudverge_client.metadata.momentnames import exact_time, is_repeated, micros, roundings
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import ID_MAX

NONE: Final = 0  # on the wire: no quota
_SIZE: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*([kmgtp]?)(?:i?b)?", re.IGNORECASE)
_POWER: Final = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4, "p": 5}
_DURATION: Final = re.compile(r"([0-9]{1,6})([smhdw])")
_UNIX: Final = re.compile(r"[0-9]{9,10}(\.[0-9]+)?")  # as in the output of --json
_FOLDER_NAME: Final = re.compile(r"[0-9-]{10}_[0-9]{2}-")
_UNIT_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 7 * 86_400}
EXPECTED: Final = "30m, 12h, 7d, 2027-01-01 or 2027-01-01T18:00"


def parse_size(text: str) -> int:
    """Bytes; raises Refused."""
    if text.strip().lower() == "none":
        return NONE
    match = _SIZE.fullmatch(text.strip())
    size = int(float(match[1]) * 1024 ** _POWER[match[2].lower()]) if match else 0
    if not 0 < size <= ID_MAX:
        raise Refused(Code.INVALID, f"{text!r} is not a size: write 500M, 10G, 2T or none")
    return size


def parse_count(text: str) -> int:
    """A number of files; raises Refused."""
    if text.strip().lower() == "none":
        return NONE
    if not text.isdecimal() or not 0 < int(text) <= ID_MAX:
        raise Refused(Code.INVALID, f"{text!r} is not a number of files: write 100000 or none")
    return int(text)


def quota_in_words(size_bytes: int, count: int) -> str:
    """A quota of bytes and of files, for people."""
    told = [size_in_words(size_bytes)] if size_bytes else []
    told += [f"{count} files"] if count else []
    return ", ".join(told) or "none"


def parse_when(text: str, now_s: float) -> int:
    """The moment that ``text`` means, in Unix seconds; a date is its first instant. Raises Refused."""
    moment = _moment(text, now_s, 1)
    if moment <= now_s:
        raise Refused(Code.INVALID, f"{text!r} has already passed")
    return int(moment)


def parse_past(text: str, now_s: float, skew_s: float = 0.0) -> float:
    """The past time that ``text`` means, in Unix seconds: a duration (ago) or a time. Raises Refused."""
    moment = _moment(text, now_s, -1)
    if moment > now_s + skew_s:
        raise Refused(Code.INVALID, f"{text!r} is in the future")
    return moment


def _moment(text: str, now_s: float, direction: int) -> float:
    """``direction``: 1 if a duration is from now on, -1 if it is until now."""
    duration = _DURATION.fullmatch(text.strip())
    try:
        if duration is not None:
            return now_s + direction * int(duration[1]) * _UNIT_S[duration[2]]
        if _UNIX.fullmatch(text.strip()):
            return datetime.fromtimestamp(float(text), UTC).timestamp()
        if _FOLDER_NAME.match(text.strip()):
            raise ValueError  # its minutes would be read as an offset
        return datetime.fromisoformat(text.strip()).timestamp()
    except (ValueError, OverflowError, OSError):
        raise Refused(Code.INVALID, f"{text!r} is not a time: write {EXPECTED}") from None


def seconds_of(told: float | str | None) -> float | None:
    """A moment that a server told, in Unix seconds."""
    if not isinstance(told, str):
        return told
    try:
        moment = datetime.fromisoformat(told)
    except ValueError:
        return None
    return (moment if moment.tzinfo else moment.astimezone()).timestamp()


def show_when(told: float | str | None, never: str = "") -> str:
    """A moment that a server told, for people, in local time."""
    seconds = seconds_of(told)
    if seconds is None:
        return never if told is None else str(told)
    try:
        moment = datetime.fromtimestamp(seconds).astimezone()
    except (ValueError, OverflowError, OSError):
        return str(told)
    offset = f"{moment:%z}" if is_repeated(seconds) else ""
    return (f"{moment:%Y-%m-%d %H:%M}" if not moment.second else f"{moment:%Y-%m-%d %H:%M:%S}") + offset


def show_state(began_s: float, ended_s: float, taken: Collection[str] = ()) -> str:
    """The shortest time that means a state: its beginning, rounded up. ``taken``: names that mean something else."""
    for at_us in roundings(began_s):
        moment = datetime.fromtimestamp(at_us / 1e6, UTC).astimezone()
        fraction = f"{moment:.%f}".removesuffix("000") if moment.microsecond else ""
        text = f"{moment:%Y-%m-%d %H:%M:%S}{fraction}" + (f"{moment:%z}" if is_repeated(at_us / 1e6) else "")
        if (at_us < micros(ended_s) or at_us == micros(began_s)) and text not in taken:
            return text
    return exact_time(began_s)
