"""The cluster clock: a time in the database that advances only as far as a monotonic clock has seen time pass.

Retention, backup holds, device holds and schedules count by it, so a wrong date deletes nothing and stops nothing
(docs/decisions/0034-cluster-clock.md). The schemas ``auth`` and ``meta`` each have one, because they may be in two
databases.

PostgreSQL has no monotonic clock. So SQL computes the cluster time as the date minus a stored *shift*, but keeps it
within a window of half a minute, which servers move on. For example, the date leaps ahead by a year. The cluster time
stops at the end of the window, so Ann's trash does not expire. A server then sees that only seconds have passed, and
adds the year to the shift.

While nothing else commits, the clock *rests*: the window moves only in PostgreSQL's memory (the sequence
``clock_unsaved``), so that the disk can sleep. A power failure or a failover can lose that *unsaved time*. Retention is
longer then, and schedules are late.
"""

import asyncio
import math
import time
from typing import Final

import asyncpg
import structlog
from asyncpg.pool import PoolConnectionProxy

from cloudverge_host.processes import boot_id
from cloudverge_wire.clockleaps import (
    RENEW_AFTER_S,
    TOLERATED_S,
    WINDOW_S,
    Period,
    believed,
    snapped,
    true_time,
)

_log = structlog.get_logger("cloudverge.wire")

CHECK_EVERY_S: Final = 1.0
ANSWER_WITHIN_S: Final = 1.0  # a later answer does not tell when the database has read its date
TRIES: Final = 3
UNSAVED_MAX_S: Final = 2 * 3600.0
PERIODS_MAX: Final = 1000  # ``believed`` judges only so many of the newest periods

_READ: Final = """
    select extract(epoch from pg_catalog.clock_timestamp())::float8 as date_s, h.history, c.*,
        extract(epoch from c.valid_from)::float8 as from_s, extract(epoch from c.valid_until)::float8 as until_s,
        extract(epoch from c.shift)::float8 as shift_s,
        {schema}.unsaved_s() as unsaved_s, pg_current_snapshot()::text as commits
    from public.cluster h left join {schema}.clock c on true
"""
_PERIODS: Final = """
    select extract(epoch from since)::float8, extract(epoch from seen_shift)::float8 from {schema}.clock_periods
    order by since desc limit $1
"""
_SLIDE: Final = """
    select setval('{schema}.clock_unsaved', greatest(last_value, $2)) from {schema}.clock_unsaved, {schema}.clock
    where one and revision = $1
"""
# A promotion or a power failure soon after an unlogged sequence was created can leave it without its row.
# Then it can be neither set nor dumped.
_RECREATE: Final = """
    do $$ begin
        lock table {schema}.clock in share row exclusive mode;
        if {schema}.unsaved_s() is null then
            drop sequence {schema}.clock_unsaved;
            create unlogged sequence {schema}.clock_unsaved;
        end if;
    end $$
"""
# One statement, so that a server that freezes holds no lock. Of two servers that have read one row, the first wins.
_WRITE: Final = """
    with moved as (
        insert into {schema}.clock as c (valid_from, valid_until, shift, boot, uptime_s)
        values (to_timestamp($2), to_timestamp($3), make_interval(secs => $4), $5, $6)
        on conflict (one) do update set valid_from = excluded.valid_from, valid_until = excluded.valid_until,
            shift = excluded.shift, boot = $5, uptime_s = $6, revision = c.revision + 1
        where c.revision = $1 returning revision
    ), periods as (
        insert into {schema}.clock_periods as p (since, seen_shift, shift)
        select to_timestamp(k.since), make_interval(secs => k.seen), make_interval(secs => k.shift)
        from moved, unnest($7::float8[], $8::float8[], $9::float8[]) k(since, seen, shift)
        on conflict (since) do update set seen_shift = excluded.seen_shift, shift = excluded.shift
        where (p.seen_shift, p.shift) <> (excluded.seen_shift, excluded.shift)
    )
    select revision from moved
"""


def uptime_s() -> float:
    """The monotonic clock of this machine. It also runs while the machine sleeps."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class ClockKeeper:
    """Moves the clock of ``schema`` on. Any number of servers may do so, after their ``enter_history``."""

    def __init__(self, schema: str) -> None:
        assert schema.isidentifier()
        self._read, self._periods, self._slide, self._recreate, self._write = (
            text.format(schema=schema) for text in (_READ, _PERIODS, _SLIDE, _RECREATE, _WRITE)
        )
        self._checking = asyncio.Lock()
        self.history = ""  # the id of the database history at the last check
        self._commits = ""  # changes with each transaction that has written something
        self._is_resting = False  # the clock's row is out of date, and the time is unsaved
        self._checked_s = self._booted_s = -math.inf
        # The last revision of the clock's row that we have seen, and our uptime when we first saw it.
        self._seen: tuple[int, float] | None = None

    def doubt(self) -> None:
        """Make the next ``check`` read the database, which may have crashed and lost the unsaved time."""
        self._checked_s = -math.inf

    def _is_due(self, may_rest: bool) -> bool:
        now_s = uptime_s()
        has_leapt = abs(time.time() - now_s - self._booted_s) > CHECK_EVERY_S
        return has_leapt or now_s >= self._checked_s + CHECK_EVERY_S or (self._is_resting and not may_rest)

    async def check(
        self, connection: asyncpg.Connection | PoolConnectionProxy, *, may_rest: bool = False
    ) -> None:
        """Bring the clock up to date. It reads once a second, and writes three times a minute.

        ``may_rest``: the caller expects to store no time, so the clock is saved only after other commits.
        """
        if not self._is_due(may_rest):
            return
        async with self._checking:
            if not self._is_due(may_rest):
                return
            for tries_left in reversed(range(TRIES)):
                asked_s = uptime_s()
                booted_s = time.time() - asked_s
                (row,) = await connection.fetch(self._read)
                if row["unsaved_s"] is None:
                    await connection.execute(self._recreate)
                    continue
                self.history = row["history"]
                if uptime_s() <= asked_s + ANSWER_WITHIN_S or not tries_left:
                    is_unused = may_rest and row["commits"] == self._commits
                    self._is_resting = await self._move(connection, row, asked_s, may_rest=is_unused)
                    self._commits = row["commits"]
                    self._checked_s, self._booted_s = asked_s, booted_s
                    return

    def _elapsed_s(self, row: asyncpg.Record, boot: str, now_s: float) -> float | None:
        """The seconds since the clock's row was written; None: unknown, as after a boot or a restore."""
        seen = self._seen
        if seen is None or seen[0] != row["revision"]:
            self._seen = row["revision"], now_s
        if boot and row["boot"] == boot and now_s >= row["uptime_s"]:
            return float(now_s - row["uptime_s"])
        if seen is None:
            return None
        return now_s - seen[1] if seen[0] == row["revision"] else 0.0

    async def _move(
        self,
        connection: asyncpg.Connection | PoolConnectionProxy,
        row: asyncpg.Record,
        now_s: float,
        *,
        may_rest: bool,
    ) -> bool:
        """Move the window on if due, and record any leap of the date; returns whether the time is left unsaved."""
        # The id of the database history is part of ``boot``, so that a restore looks like a reboot. The time between a
        # backup and its restore then does not count.
        boot = boot_id() and f"{boot_id()} {row['history']}"
        date_s, periods = row["date_s"], list[Period]()
        if row["revision"] is None:
            from_s, shift_s, periods = date_s, 0.0, [Period(date_s, 0.0)]
        else:
            shift_s, elapsed_s = row["shift_s"], self._elapsed_s(row, boot, now_s)
            from_s = _after_leap(row, elapsed_s)
            if from_s is None:
                from_s = date_s - shift_s
                if from_s < min(row["from_s"] + RENEW_AFTER_S, row["until_s"]):
                    return False
                if may_rest and _may_stay_unsaved(from_s - row["from_s"], elapsed_s):
                    if from_s >= row["unsaved_s"] + RENEW_AFTER_S:
                        await connection.execute(self._slide, row["revision"], int(from_s))
                    return True
            else:
                found = await connection.fetch(self._periods, PERIODS_MAX)
                periods = [Period(*each) for each in reversed(found) if each[0] < from_s]
                shift_s = snapped(date_s - from_s, periods)
                periods.append(Period(from_s, shift_s))
                _log.info(
                    "the date has leapt, or the cluster was stopped", by_s=round(shift_s - row["shift_s"])
                )
        revision = await connection.fetchval(
            self._write, row["revision"], from_s, from_s + WINDOW_S, shift_s, boot, now_s,
            [each.since_s for each in periods], [each.shift_s for each in periods], believed(periods),
        )  # fmt: skip
        if revision is not None:
            self._seen = revision, now_s
        return False


def _after_leap(row: asyncpg.Record, elapsed_s: float | None) -> float | None:
    """``true_time`` for the present window. ``elapsed_s``: since the row was written."""
    from_s, until_s = max(row["from_s"], row["unsaved_s"]), max(row["until_s"], row["unsaved_s"] + WINDOW_S)
    if elapsed_s is not None:
        elapsed_s = max(0.0, elapsed_s - (from_s - row["from_s"]))
    return true_time(from_s, until_s, row["date_s"] - row["shift_s"], elapsed_s)


def _may_stay_unsaved(by_date_s: float, elapsed_s: float | None) -> bool:
    """Whether the clock may go on resting. The arguments are the age of its row by the date, and by a monotonic clock.

    They must agree, or small steps of the date would add up to an unnoticed leap.
    """
    return (
        elapsed_s is not None and abs(by_date_s - elapsed_s) < TOLERATED_S / 2 and elapsed_s < UNSAVED_MAX_S
    )
