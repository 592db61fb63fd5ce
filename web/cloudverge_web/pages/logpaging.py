"""Cuts one page out of several logs, so that the next page neither repeats nor skips an entry. Pure.

Each log has a key. A cursor says for each key before which entry the page begins.
"""

import heapq
import re
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from cloudverge_client.account.answers import Log, LogEntry
from cloudverge_client.words.filesteps import SAVE_S
from cloudverge_client.words.units import seconds_of

ENTRIES: Final = 500
END: Final = 1  # no entry is before this one
_PART: Final = re.compile(r"([a-z]{1,2}[0-9]{1,18})-([0-9]{1,18})")


def cursor_in(text: str) -> dict[str, int]:
    """The cursor in an address."""
    return {key: int(before) for key, before in _PART.findall(text)}


def text_of(cursor: Mapping[str, int]) -> str:
    """A cursor for an address; empty if all logs have ended."""
    has_more = any(before != END for before in cursor.values())
    return ".".join(f"{key}-{before}" for key, before in cursor.items()) if has_more else ""


def page_of(logs: Mapping[str, Log]) -> tuple[dict[str, list[LogEntry]], dict[str, int]]:
    """The entries of each log that are on the page, and the cursor of the next page."""
    keyed = [[(seconds_of(each.at) or 0.0, key, each) for each in log.entries] for key, log in logs.items()]
    taken, is_cut = list[tuple[float, str, LogEntry]](), False
    for at_s, key, entry in heapq.merge(*keyed, key=lambda each: -each[0]):
        taken.append((at_s, key, entry))
        # What this log has not sent yet can be newer than the rest of the others.
        if len(taken) == ENTRIES or (logs[key].next is not None and entry is logs[key].entries[-1]):
            # Ending at a pause keeps the lines of one save together.
            late = range(len(taken) // 2 + 1, len(taken))
            pauses = [at for at in late if taken[at - 1][0] - taken[at][0] > SAVE_S]
            taken, is_cut = taken[: max(pauses, default=len(taken))], not pauses
            break
    shown: dict[str, list[LogEntry]] = {key: [] for key in logs}
    for _, key, entry in taken:
        shown[key].append(replace(entry, is_cut=True) if is_cut and entry is taken[-1][2] else entry)
    left = {key: log.entries[len(shown[key]) :] for key, log in logs.items()}
    return shown, {key: left[key][0].seq + 1 if left[key] else log.next or END for key, log in logs.items()}
