"""Decides which backups stay. Pure.

``last=3`` keeps the three newest. ``daily=7`` keeps the newest of each of the last seven days that have one, and so
on. Time without backups does not count, so a cluster that was off for a year loses none.
"""

import re
import time
from collections.abc import Mapping, Sequence
from typing import Final

from cloudverge_offsite.formats import Head
from cloudverge_protocol.errors import Code, Refused

DEFAULT: Final = {"last": 3, "daily": 7, "weekly": 4, "monthly": 12, "yearly": 0}
_PERIODS: Final = {"daily": "%F", "weekly": "%G-%V", "monthly": "%Y-%m", "yearly": "%Y"}
_RULE: Final = re.compile(rf"({'|'.join(DEFAULT)})\s*=\s*([0-9]{{1,5}})")


def changed(rules: Mapping[str, int], text: str) -> dict[str, int]:
    """The rules with those in a text. Rules that it does not name stay. Raises Refused."""
    found = [_RULE.fullmatch(part.strip().lower()) for part in text.split(",") if part.strip()]
    named = {rule[1]: int(rule[2]) for rule in found if rule}
    if len(named) != len(found):
        raise Refused(
            Code.INVALID, f"{text!r} are no rules for backups: write {in_words(DEFAULT)}, each rule once"
        )
    return {**rules, **named}


def in_words(rules: Mapping[str, int]) -> str:
    """As ``changed`` takes them."""
    return ",".join(f"{name}={count}" for name, count in rules.items() if count) or "last=1"


def expired(heads: Sequence[Head], rules: Mapping[str, int]) -> list[Head]:
    """The backups to delete. An incomplete one never takes the place of a complete one."""
    newest_first = sorted(heads, key=lambda head: -head.taken_at_s)
    kept = set[str]()
    for candidates in (newest_first, [head for head in newest_first if head.is_complete]):
        kept.update(head.name for head in candidates[:1])
        for rule, count in rules.items():
            periods: dict[str, str] = {}
            for head in candidates:
                periods.setdefault(_period_of(head, rule), head.name)
            kept.update(list(periods.values())[:count])
    return [head for head in heads if head.name not in kept]


def _period_of(head: Head, rule: str) -> str:
    """For ``last``, each backup counts, also two of one second."""
    return head.name if rule == "last" else time.strftime(_PERIODS[rule], time.localtime(head.taken_at_s))
