"""Quotas and times as users read them. Pure. ``cloudverge_protocol.typed`` parses what users type.

Times are local unless they name an offset. Servers send a time as Unix seconds or as ISO text.
"""

from collections.abc import Collection
from datetime import UTC, datetime

from cloudverge_client.metadata.momentnames import exact_time, is_repeated, micros, roundings
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_protocol.translation import ngettext, pgettext


def quota_in_words(size_bytes: int, count: int) -> str:
    """A quota of bytes and of files, for people."""
    told = [size_in_words(size_bytes)] if size_bytes else []
    told += [ngettext("%(num)s file", "%(num)s files", count)] if count else []
    return ", ".join(told) or pgettext("quota", "none")


def seconds_of(told: float | str | None) -> float | None:
    """Convert a time that a server has sent to Unix seconds. Returns None if it is missing or invalid."""
    if not isinstance(told, str):
        return told
    try:
        moment = datetime.fromisoformat(told)
    except ValueError:
        return None
    return (moment if moment.tzinfo else moment.astimezone()).timestamp()


def show_when(told: float | str | None, never: str = "") -> str:
    """A time that a server has sent, as local time for people. Returns ``never`` if there is none."""
    seconds = seconds_of(told)
    if seconds is None:
        return never if told is None else str(told)
    try:
        moment = datetime.fromtimestamp(seconds).astimezone()
    except ValueError, OverflowError, OSError:
        return str(told)
    offset = f"{moment:%z}" if is_repeated(seconds) else ""
    return (f"{moment:%Y-%m-%d %H:%M}" if not moment.second else f"{moment:%Y-%m-%d %H:%M:%S}") + offset


def show_state(began_s: float, ended_s: float, taken: Collection[str] = ()) -> str:
    """A short time text that selects a file's version or a snapshot which was current from ``began_s`` to ``ended_s``.

    It is ``began_s``, rounded up to a second. If that is not before ``ended_s``, it would select the next version, so
    milliseconds or microseconds are shown. The texts in ``taken``, the names of snapshots, are avoided.
    """
    for at_us in roundings(began_s):
        moment = datetime.fromtimestamp(at_us / 1e6, UTC).astimezone()
        fraction = f"{moment:.%f}".removesuffix("000") if moment.microsecond else ""
        text = f"{moment:%Y-%m-%d %H:%M:%S}{fraction}" + (f"{moment:%z}" if is_repeated(at_us / 1e6) else "")
        if (at_us < micros(ended_s) or at_us == micros(began_s)) and text not in taken:
            return text
    return exact_time(began_s)
