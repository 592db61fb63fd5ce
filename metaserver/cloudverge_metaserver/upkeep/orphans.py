"""Deletes the orphans of sessions that have ended, and unpins the chunks of devices that do not return.

A mount deletes its own orphans when programs close them, and unpins its chunks when their writes are committed. If the
device disappears, this job does it, and writes the deletions into the oplog. For example, Ann's laptop is stolen:
1. After 7 days of silence, the job fences its session. That happens sooner if another device needs one of its leases.
2. 7 days after the fencing, its incarnation is *released*: its orphans are deleted, and its empty chunks unpinned.
3. A year after the fencing, its other chunks are unpinned, unless the operator has done so (``cv backups --release``).
   They stay so long because they may have the only copy of bytes to which the laptop's journal refers.

If the device returns later, its entries are still accepted, as far as their chunks exist.
"""

import time
from typing import Final

import structlog

from cloudverge_metaserver.access.admission import LastMoment
from cloudverge_metaserver.access.idlerows import EXPIRY
from cloudverge_metaserver.access.leases import fence, release_incarnation
from cloudverge_metaserver.commit.apply import Applied
from cloudverge_metaserver.commit.history import replaced
from cloudverge_metaserver.commit.load import load_batch
from cloudverge_metaserver.commit.removedregions import remove_regions
from cloudverge_metaserver.commit.workingset import BatchSet, usage_of
from cloudverge_metaserver.commit.write import write_chunks, write_log, write_rows, write_space
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.database.statement import Statement
from cloudverge_protocol import rules
from cloudverge_protocol.errors import ProtocolFault, Refused
from cloudverge_protocol.ids import EntryNumber, Incarnation, InodeId, Seq, SessionId, SpaceId
from cloudverge_protocol.operations import Entry, Reap

_log = structlog.get_logger("cloudverge.metaserver")

OFFLINE_WINDOW_S: Final = 7 * 24 * 3600.0
UPLOADS_WAIT_S: Final = 365 * 24 * 3600.0
# The job fences nobody for this time after a start, so that all running devices can renew their leases first.
RENEWED_WITHIN_S: Final = 600.0
AT_ONCE: Final = 500
NOBODY: Final = SessionId(0)

_AWAY: Final = f"""
    select space, session from meta.leases l where {EXPIRY} < clock_timestamp() - $1::float8 * interval '1 s' limit $2
"""  # noqa: S608  # our own text
_STILL_AWAY: Final = f"""
    select session from meta.leases l
    where space = $2 and session = $3 and {EXPIRY} < clock_timestamp() - $1::float8 * interval '1 s' for update
"""  # noqa: S608  # our own text
_EXPIRED: Final = """
    select space, session, incarnation from meta.incarnations
    where released_at is null and fenced_at < clock_timestamp() - $1::float8 * interval '1 s' limit $2
"""
_RELEASE: Final = """
    with unpinned as (
        update meta.chunks set pinned_by = null, idle_since = clock_timestamp()
        where pinned_by = $1 and coalesce(sealed_length, durable_length) = 0
    ) update meta.incarnations set released_at = coalesce(released_at, clock_timestamp()) where incarnation = $1
"""
_GIVEN_UP: Final = """
    select distinct i.space, i.session, i.incarnation from meta.chunks c
    join meta.incarnations i on i.incarnation = c.pinned_by
    where c.pinned_by is not null and i.fenced_at < clock_timestamp() - $1::float8 * interval '1 s' limit $2
"""
_FORGET_RANGES: Final = """
    delete from meta.id_ranges g using meta.incarnations i
    where i.incarnation = g.incarnation and i.closed_at < clock_timestamp() - $1::float8 * interval '1 s'
"""
_LEFT: Final = """
    select distinct o.space, o.incarnation, o.session from meta.orphans o
    join meta.incarnations i on i.incarnation = o.incarnation and i.released_at is not null limit $1
"""
_ORPHANS: Final = """
    select ino from meta.orphans where space = $1 and incarnation = $2 and ino = coalesce($4, ino) limit $3
"""
_COUNTERS: Final = "select seq, used_inodes, moment_seq, moment_every_s from meta.spaces where space = $1"


class Reaper:
    """The job that fences and releases lost devices, and deletes their orphans."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def run(self) -> bool:
        """Release incarnations and delete orphans; returns whether that worked, because then there may be more."""
        if time.monotonic() > self._database.steady_since_s + RENEWED_WITHIN_S:
            await self._fence_lost()
        await self._release_expired()
        async with self._database.connection() as connection:
            left = await connection.fetch(_LEFT, AT_ONCE)
        reaped = [
            await self.reap(SpaceId(space), Incarnation(incarnation), SessionId(session))
            for space, incarnation, session in left
        ]
        return any(reaped)

    async def _fence_lost(self) -> None:
        async with self._database.connection() as connection:
            rows = await connection.fetch(_AWAY, OFFLINE_WINDOW_S, AT_ONCE)
        for space, session in rows:
            async with self._database.on_space(SpaceId(space)) as connection:
                if await connection.fetchval(_STILL_AWAY, OFFLINE_WINDOW_S, space, session):
                    await fence(connection, SpaceId(space), [SessionId(session)])

    async def _release_expired(self) -> None:
        async with self._database.connection() as connection:
            rows = await connection.fetch(_EXPIRED, OFFLINE_WINDOW_S, AT_ONCE)
            await connection.execute(_FORGET_RANGES, OFFLINE_WINDOW_S)
            given_up = await connection.fetch(_GIVEN_UP, UPLOADS_WAIT_S, AT_ONCE)
        for space, _, incarnation in rows:
            async with self._database.on_space(SpaceId(space)) as connection:
                await connection.execute(_RELEASE, incarnation)
        for space, session, incarnation in given_up:
            async with self._database.on_space(SpaceId(space)) as connection:
                await release_incarnation(connection, SessionId(session), Incarnation(incarnation))

    async def reap(self, space: SpaceId, incarnation: Incarnation, session: SessionId) -> bool:
        """Delete some orphans of an incarnation, so that the space is not locked for long; returns whether it could."""
        if await self._reap(space, incarnation, session):
            return True
        # The orphans are too large for one transaction, together or singly. Try them one by one.
        async with self._database.connection() as connection:
            rows = await connection.fetch(_ORPHANS, space, incarnation, AT_ONCE, None)
        return any([await self._reap(space, incarnation, session, row["ino"]) for row in rows])

    async def _reap(
        self, space: SpaceId, incarnation: Incarnation, session: SessionId, only: int | None = None
    ) -> bool:
        try:
            async with self._database.on_space(space) as connection:
                rows = await connection.fetch(_ORPHANS, space, incarnation, AT_ONCE, only)
                await _reap(connection, space, session, [InodeId(row["ino"]) for row in rows])
        except ProtocolFault as error:
            _log.info("orphans not reaped", space=space, count=len(rows), reason=error.message)
            return False
        return True


async def _reap(connection: Connection, space: SpaceId, session: SessionId, inos: list[InodeId]) -> None:
    counters = await connection.fetchrow(_COUNTERS, space)
    if counters is None or not inos:
        return
    ws = BatchSet()
    ops = [Reap(ino) for ino in inos]
    await load_batch(connection, space, session, ops, ws)
    applied = Applied(Seq(counters["seq"]), counters["used_inodes"])
    for op in ops:
        ws.mark(Seq(applied.seq + 1), Incarnation(0))
        try:
            rules.apply(op, ws)
        except Refused as error:  # the inode has a name again
            _log.warning("orphan not reaped", space=space, ino=op.ino, reason=error.message)
            ws.undo()
            ws.drop_orphan(op.ino)
            continue
        applied.used_inodes += ws.inodes_grown()
        applied.seq = Seq(applied.seq + 1)
        applied.entries.append(Entry(Incarnation(0), EntryNumber(0), op))
    last = LastMoment(counters["moment_seq"], False, counters["moment_every_s"])
    past = replaced(ws, last, time.time_ns(), session)
    usage = usage_of(ws, past.regions)
    await remove_regions(connection, space, ws, past)
    statement = Statement(space)
    write_chunks(statement, applied, usage, {})
    write_rows(statement, ws, session, past)
    write_log(statement, applied, NOBODY)
    write_space(statement, applied, usage.used_bytes)
    await statement.run(connection)
