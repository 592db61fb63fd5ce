"""The background job that writes the audit log from the oplog, so that commits do not have to.

The job handles a space when nothing was committed to it for ``QUIET_S``, so that related changes are merged. It
handles a busy space every minute, or when many operations wait, and any space at once when a user reads its log. Each
pass is one transaction under the lock of the space's row in meta.audited. So every operation is logged exactly once,
even if several processes run the job. The oplog is never pruned beyond the last logged operation (see
``oplogpruning``).

Lines older than the configured age are deleted. Each line contains the hash of the one before it, so the row in
meta.audited stores the number of the first remaining line, and the hash that precedes it.
"""

import asyncio
import time
from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from cloudverge_host.caps import cap
from cloudverge_metaserver.audit import folderindex
from cloudverge_metaserver.audit.lines import COLUMNS, Gathering, Line, Who, row_of
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection, unpack_operation
from cloudverge_protocol.ids import SessionId, SpaceId

QUIET_S: Final = 2.0
WAITING_S: Final = 60.0  # the longest delay of the log, however busy the space is
BACKLOG_MAX: Final = 20_000
PASS_MAX: Final = 20_000  # operations of one pass
PASSES_AT_ONCE: Final = 10  # the most passes for which a reader of the log waits
PAGE: Final = cap(1_000, tiny=7)  # operations or lines handled before other tasks may run
KEEP_DAYS: Final = 730
FORGET_EVERY_S: Final = 3600.0
FORGET_AT_ONCE: Final = 5_000

_DUE: Final = """
    select s.space, due.is_untold from meta.spaces s
    left join lateral (select * from meta.audited where space = s.space offset 0) a on true
    cross join lateral (select coalesce(a.seq, 0) as seq) told
    left join lateral (select at from meta.oplog where space = s.space and seq = s.seq offset 0) newest on true
    left join lateral (
        select at from meta.oplog where space = s.space and seq > told.seq order by seq limit 1
    ) oldest on true
    cross join lateral (select s.seq > told.seq and (
        s.seq - told.seq > $1 or newest.at is null
        or newest.at < clock_timestamp() - $2::float8 * interval '1 s'
        or oldest.at < clock_timestamp() - $3::float8 * interval '1 s'
    ) as is_untold) due
    where due.is_untold or a.n - a.indexed_n >= $4
"""
_BEGIN: Final = "insert into meta.audited (space) values ($1) on conflict do nothing"
_HEAD: Final = "select seq, n, hash from meta.audited where space = $1 for update"
_SEQ: Final = "select seq from meta.spaces where space = $1"
_NEXT: Final = """
    select seq, session, at, op, incarnation from meta.oplog
    where space = $1 and seq > $2 and seq <= $3 order by seq limit $4
"""
_WHO: Final = """
    select ss.session, ss.user_id, ss.user_name, ss.device, ss.device_name from unnest($1::bigint[]) k(session)
    cross join lateral (select * from meta.sessions where session = k.session offset 0) ss
"""
# The device that each incarnation had at its time, if its session has since been opened under another device or device
# name.
_FORMER: Final = """
    select i.session, i.incarnation, i.former_device, i.former_name from unnest($1::bigint[]) k(incarnation)
    cross join lateral (select * from meta.incarnations where incarnation = k.incarnation offset 0) i
    where i.former_name is not null
"""
_TOLD: Final = "update meta.audited set seq = $2, n = $3, hash = $4 where space = $1"
_KNOWN: Final = "select space from meta.audited where n >= first_n"
_OLD: Final = """
    select n, hash from (select n, hash, at from meta.audit where space = $1 order by n limit $3) o
    where at < clock_timestamp() - $2::float8 * interval '1 day' order by n desc limit 1
"""
_FORGET: Final = "delete from meta.audit where space = $1 and n <= $2"
_FORGOTTEN: Final = "update meta.audited set first_n = $2, first_prev = $3 where space = $1"


class Auditor:
    """Writes the audit log, and deletes lines that are older than ``keep_days``.

    With 0, all lines stay. With None, lines stay for ``KEEP_DAYS``, or for ever in clusters that were in use before
    this limit was introduced (``meta.whole_log``).
    """

    def __init__(self, database: Database, keep_days: float | None = 0) -> None:
        self._database, self._keep_days = database, keep_days
        self._forgot_at_s = float("-inf")

    async def run(self) -> bool:
        """Log what is due; returns whether there may be more."""
        async with self._database.connection() as connection:
            if self._keep_days is None:
                self._keep_days = (
                    0 if await connection.fetchval("select one from meta.whole_log") else KEEP_DAYS
                )
            due = await connection.fetch(_DUE, BACKLOG_MAX, QUIET_S, WAITING_S, folderindex.STEP)
        more = False
        for space, is_untold in due:
            if is_untold:
                more |= await self.tell(space)
            more |= await self._index(space)
        if self._keep_days and time.monotonic() - self._forgot_at_s > FORGET_EVERY_S:
            more |= await self._forget()
        return more

    async def catch_up(self, space: SpaceId) -> None:
        """Log everything that is committed now, because a user wants to read it."""
        for _ in range(PASSES_AT_ONCE):
            if not await self.tell(space):
                return

    async def tell(self, space: SpaceId) -> bool:
        """One pass over one space; returns whether there is more."""
        async with self._database.transaction() as connection:
            await connection.execute(_BEGIN, space)
            head = await connection.fetchrow(_HEAD, space)
            last = await connection.fetchval(_SEQ, space)
            if head is None or last is None:
                return False
            upto = min(last, head["seq"] + PASS_MAX)
            gathered, born = await _gather(connection, space, head["seq"], upto)
            authors = await _authors(connection, gathered.lines, born)
            records = await _chain(space, gathered.lines, authors, head["n"], head["hash"])
            if records:
                await connection.copy_records_to_table(
                    "audit", schema_name="meta", columns=COLUMNS, records=records
                )
            end = records[-1][-1] if records else head["hash"]
            await connection.execute(_TOLD, space, upto, head["n"] + len(records), end)
            if moved := {each.ino for each in gathered.lines if each.new_parent not in (None, each.parent)}:
                await folderindex.follow_moves(connection, space, list(moved))
        return bool(upto < last)

    async def _index(self, space: SpaceId) -> bool:
        for _ in range(0, PASS_MAX, folderindex.STEP):
            async with self._database.transaction() as connection:
                if not await folderindex.extend(connection, space):
                    return False
        return True

    async def _forget(self) -> bool:
        async with self._database.connection() as connection:
            spaces = [SpaceId(row[0]) for row in await connection.fetch(_KNOWN)]
        more = False
        for space in spaces:
            more |= await self._forget_in(space)
        if not more:
            self._forgot_at_s = time.monotonic()
        return more

    async def _forget_in(self, space: SpaceId) -> bool:
        async with self._database.transaction() as connection:
            if await connection.fetchrow(_OLD, space, self._keep_days, FORGET_AT_ONCE) is None:
                return False  # checked before taking the lock, because locking a row is a write
            await connection.fetchrow(_HEAD, space)
            last = await connection.fetchrow(_OLD, space, self._keep_days, FORGET_AT_ONCE)
            if last is None:
                return False
            await connection.execute(_FORGET, space, last["n"])
            await folderindex.forget(connection, space, last["n"])
            await connection.execute(_FORGOTTEN, space, last["n"] + 1, last["hash"])
        return True


async def _gather(
    connection: Connection, space: SpaceId, after: int, upto: int
) -> tuple[Gathering, dict[int, int]]:
    """Convert the operations in a range of seqs to lines. Also returns the incarnation that made each operation."""
    gathering, born = Gathering(), dict[int, int]()
    while after < upto:
        rows = await connection.fetch(_NEXT, space, after, upto, PAGE)
        if not rows:  # these operations were pruned from the oplog before the audit log was introduced
            break
        for seq, session, at, op, incarnation in rows:
            born[seq] = incarnation
            gathering.add(seq, SessionId(session), at, unpack_operation(op))
        after = rows[-1]["seq"]
    return gathering, born


async def _authors(connection: Connection, lines: list[Line], born: Mapping[int, int]) -> list[Who]:
    sessions = list({line.session for line in lines})
    known = {row[0]: Who(row[1], row[2], row[3], row[4]) for row in await connection.fetch(_WHO, sessions)}
    ourselves = Who(user_name="", device_name="the metaserver")
    former = {
        (session, incarnation): replace(known[session], device=device, device_name=name)
        for session, incarnation, device, name in await connection.fetch(_FORMER, list(set(born.values())))
        if session in known
    }
    return [
        former.get((line.session, born[line.seq_first])) or known.get(line.session, ourselves)
        for line in lines
    ]


async def _chain(
    space: SpaceId, lines: list[Line], authors: list[Who], n: int, prev: bytes
) -> list[tuple[Any, ...]]:
    records = []
    for index, line in enumerate(lines):
        if index % PAGE == PAGE - 1:
            await asyncio.sleep(0)
        row = row_of(space, n + index + 1, line, authors[index], prev)
        prev = row[-1]
        records.append(row)
    return records
