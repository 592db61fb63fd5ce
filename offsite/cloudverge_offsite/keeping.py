"""Decides which backups stay. Pure.

``last=3`` keeps the three newest. ``daily=7`` keeps the newest of each of the last seven days that have one, and so
on. Time without backups does not count, so a cluster that was off for a year loses none.

If the machine's date leaps, the next backup seems to begin a new day, week and month, and would push out the oldest
backups. So each backup also has a *counted time*: its date, corrected for such leaps by the cluster clock. The rules
are applied to both times, and a backup stays if either result keeps it.
"""

import re
import time
from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from typing import Final

from cloudverge_offsite.formats import Head, in_order
from cloudverge_protocol.errors import Code, Refused

DEFAULT: Final = {"last": 3, "daily": 7, "weekly": 4, "monthly": 12, "yearly": 0}
_PERIODS: Final = {"daily": "%F", "weekly": "%G-%V", "monthly": "%Y-%m", "yearly": "%Y"}
DAY_S: Final = 24 * 3600.0
# If the date has advanced by this much more than the cluster's clock, that counts as a leap of the date, and not as
# time during which the cluster was off.
OFF_AT_MOST_S: Final = 3 * DAY_S
_RULE: Final = re.compile(rf"({'|'.join(DEFAULT)})\s*=\s*([0-9]{{1,5}})")


def changed(rules: Mapping[str, int], text: str) -> dict[str, int]:
    """Apply a text such as ``daily=7,weekly=4`` to ``rules``. Rules that it does not name stay. Raises Refused."""
    found = [_RULE.fullmatch(part.strip().lower()) for part in text.split(",") if part.strip()]
    named = {rule[1]: int(rule[2]) for rule in found if rule}
    if len(named) != len(found):
        raise Refused(
            Code.INVALID, f"{text!r} are no rules for backups: write {in_words(DEFAULT)}, each rule once"
        )
    return {**rules, **named}


def in_words(rules: Mapping[str, int]) -> str:
    """The rules as a text that ``changed`` can parse."""
    return ",".join(f"{name}={count}" for name, count in rules.items() if count) or "last=1"


def counted_time(last: Head | None, taken_at_s: float, clock_s: float) -> float:
    """The counted time of the backup after ``last``. ``clock_s``: the cluster's clock, which never leaps."""
    if last is None or not last.clock_s:
        return taken_at_s
    by_date_s, elapsed_s = taken_at_s - last.taken_at_s, max(0.0, clock_s - last.clock_s)
    counted_s = last.counted_s + (by_date_s if 0 <= by_date_s <= elapsed_s + OFF_AT_MOST_S else elapsed_s)
    return taken_at_s if abs(counted_s - taken_at_s) < DAY_S else counted_s


def expired(heads: Sequence[Head], rules: Mapping[str, int]) -> list[Head]:
    """The backups to delete. An incomplete one never takes the place of a complete one."""
    newest_first = in_order(heads)[::-1]
    # An object is *disputed* if the cluster had other bytes, and nothing tells which are right. It may be the only
    # right copy, so the newest backup with it stays.
    kept = {*{each: head.name for head in reversed(newest_first) for each in head.disputed_objects}.values()}
    complete = [head for head in newest_first if head.is_complete]
    kept.update(_with_whole_versions(complete))
    for candidates in (newest_first, complete):
        kept.update(head.name for head in candidates[:1])
        for (rule, count), is_counted in product(rules.items(), (False, True)):
            periods: dict[str, str] = {}
            for head in candidates:
                periods.setdefault(_period_of(head, rule, is_counted=is_counted), head.name)
            kept.update(list(periods.values())[:count])
    return [head for head in heads if head.name not in kept]


def _with_whole_versions(newest_first: Sequence[Head]) -> Iterator[str]:
    """The names of the backups to keep because the newest backup has some files only in part.

    A device was still uploading these files. For each of them, the last backup from before that upload is kept. A head
    lists only a limited number of partial files, so if its list is full, any other file may be partial, too. Therefore
    a backup with a full list is kept, and the search goes on. If the newest backup has a full list, all are kept.
    """
    lacking = set(newest_first[0].partial_files if newest_first else ())
    for head in newest_first[1:]:
        if not lacking:
            return
        if newest_first[0].is_partial_list_cut or head.is_partial_list_cut:
            yield head.name
        elif not lacking.issubset(head.partial_files):
            yield head.name
            lacking.intersection_update(head.partial_files)


def _period_of(head: Head, rule: str, *, is_counted: bool) -> str:
    """The day, week, month or year of a backup. For the rule ``last``, each backup is a period of its own."""
    at_s = head.counted_s if is_counted and head.clock_s else head.taken_at_s
    return head.name if rule == "last" else time.strftime(_PERIODS[rule], time.localtime(at_s))
