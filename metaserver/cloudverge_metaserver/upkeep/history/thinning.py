"""Removes old history: automatic snapshots (*moments*) whose retention has ended, and the rows that only they needed.

A row of the history is valid for a range of seqs, and may belong to many moments. So first the expired moments are
removed, and the *gap* between their remaining neighbours is noted (``meta.past_gaps``). Then the rows that were valid
only within this gap are deleted, a few thousand at a time. After a crash, the noted gaps show what is left to do.

For example, Ann's space has moments at the seqs 10, 20 and 30, and the one at 20 expires. The version of report.odt
from seq 15 to 25 is deleted. The version from seq 25 to 35 stays, because the moment at 30 has it.

The last rows of deleted files are the trash. They stay until the retention of the trash has ended, even in a gap.

Nothing goes before its time, however full the disks or a quota are (I33), except what ``shortlived`` limits.
"""

import asyncio
from functools import partial
from typing import Final, NamedTuple

import asyncpg

from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.clusterpolicy import cluster_policy, follow_policies
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.keptstates import (
    IN_MOMENT,
    by_chunk,
    cluster_time_s,
    moments_of,
)
from cloudverge_metaserver.database.restoring import RunningRestores
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.upkeep.backupholds import BackupHolds
from cloudverge_metaserver.upkeep.history.shortlived import NEWEST, ShortLived
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.retention import Moment, Retention, expired, gaps, retention_of

EVERY_S: Final = 600.0  # between two thinnings of one space
AT_ONCE: Final = 2_000  # rows in one transaction
PIECES_AT_ONCE: Final = 100_000  # extents in one transaction
TABLES: Final = ("dentries", "inodes", "extents", "xattrs")

_SPACES: Final = f"""
    select space, retention, (select count(*) from meta.snapshots where space = s.space) as snapshots,
        {NEWEST.format("s.space")} as short_lived
    from meta.spaces s
    where space > $1 and (exists (select from meta.moments where space = s.space)
        or exists (select from meta.past_gaps where space = s.space)
        or exists (select from meta.past_dentries where space = s.space)
        or exists (select from meta.past_inodes where space = s.space)
        or exists (select from meta.past_extents where space = s.space)
        or exists (select from meta.past_xattrs where space = s.space))
    order by space limit 1000
"""  # noqa: S608  # our own text
_STORE_ENDS: Final = """
    update meta.moments m set lasted = e.lasted from (
        select number, lead(at) over (order by seq) - at as lasted from meta.moments where space = $1
    ) e where m.space = $1 and m.number = e.number and m.lasted is null and e.lasted is not null
"""
_FORGET: Final = "delete from meta.moments where space = $1 and number = any($2::bigint[])"
_NOTE: Final = """
    insert into meta.past_gaps select $1, * from unnest($2::bigint[], $3::bigint[]) on conflict do nothing
"""
# Updates the space after moments were removed. ``moment_seq`` becomes the seq of the newest remaining moment, even if
# that is a named snapshot, so that commits keep the rows that it needs. If the newest moment was removed, the next
# change records one at once, because the present state of some files may be in no remaining moment.
_LAST: Final = """
    update meta.spaces set moment_seq = coalesce(
        (select max(seq) from meta.moments where space = $1), case when moment_due < 'infinity' then 0 else -1 end
    ), moment_due = case
        when moment_due = 'infinity' or exists (select from meta.moments m where m.space = $1 and m.seq = moment_seq)
        then moment_due else least(moment_due, clock_timestamp())
    end where space = $1 returning seq
"""
_GAPS: Final = "select low, high from meta.past_gaps where space = $1 order by low"
_CLOSED: Final = "delete from meta.past_gaps where space = $1 and low = $2 and high = $3"
_WINDOW: Final = """
    select until from meta.past_{0} where space + 0 = $1 and until > $2 and until <= $3 order by until offset $4 limit 1
"""
_REMOVE: Final = """
    delete from meta.past_{table} where ctid = any(array(
        select id from (
            select id, sum(size) over (order by id) - size as before from (
                select ctid as id, {size} as size from meta.past_{table} p where {which} limit {most}
            ) found
        ) counted where before < {pieces}
    )) returning {packed}
"""
_IN_GAP: Final = "space + 0 = $1 and until > $2 and until <= $3 and version > $4 and not deleted"
_OLD: Final = "space + 0 = $1 and deleted and ended_at < to_timestamp($2::float8)"
_OUT: Final = """
    update meta.past_{table} set deleted = false where ctid = any(array(
        select ctid from meta.past_{table} p where deleted and {which} limit {most}
    ))
"""
_FREE: Final = """
    update meta.chunks c set live_bytes = c.live_bytes - k.freed, past_bytes = c.past_bytes - k.freed,
        kept_bytes = c.kept_bytes + k.freed,
        idle_since = clock_timestamp()
    from unnest($2::bigint[], $3::bigint[]) k(chunk, freed) where c.space = $1 and c.chunk = k.chunk
"""
_OLD_ROWS: Final = " union all ".join(f"select 1 from meta.past_{each} where {_OLD}" for each in TABLES)  # noqa: S608
_HAS_ROWS_TO_REMOVE: Final = f"select exists ({_GAPS}) or exists ({_OLD_ROWS})"


class _Pass(NamedTuple):
    """When a space was thinned, on the cluster clock, with its retention and its number of named snapshots then."""

    at_s: float
    kept: Retention
    snapshots: int


class Thinning:
    """The job that thins the history of all spaces. ``policy`` replaces the cluster's stored retention, for tests."""

    def __init__(self, database: Database, servers: Servers, policy: str = "") -> None:
        self._database, self._servers, self._policy = database, servers, policy
        self._short_lived = ShortLived(database, partial(end_trash, database))
        self._holds, self._restores = BackupHolds(database, servers), RunningRestores()
        self._done: dict[SpaceId, _Pass] = {}

    async def run(self) -> bool:
        """Remove what is due; returns whether there may be more soon."""
        async with self._database.connection() as connection:
            policy = await cluster_policy(connection, self._policy)
        await follow_policies(self._database, policy)
        last = 0
        while rows := await self._spaces(last):
            are_full = any(row["short_lived"] for row in rows) and await self._servers.is_full()
            for row in rows:
                await self._thin(row["space"], retention_of(row["retention"] or policy), row["snapshots"])
                await self._short_lived.limit(row["space"], row["short_lived"], disks_are_full=are_full)
            last = rows[-1]["space"]
        return await self._holds.run()

    async def _thin(self, space: SpaceId, kept: Retention, snapshots: int) -> None:
        now_s, last = await self._now_s(), self._done.get(space)
        # A user who shortens the retention or deletes a snapshot may be waiting for the space, so that counts at once.
        if last and now_s < last.at_s + EVERY_S and kept == last.kept and snapshots == last.snapshots:
            return
        self._short_lived.review(space)
        if await self.forget(space, kept, now_s):
            self._done[space] = _Pass(now_s, kept, snapshots)

    async def _now_s(self) -> float:
        async with self._database.connection() as connection:
            return await cluster_time_s(connection)

    async def _spaces(self, last: int) -> list[asyncpg.Record]:
        async with self._database.connection() as connection:
            return await connection.fetch(_SPACES, last)

    async def forget(self, space: SpaceId, kept: Retention, now_s: float) -> bool:
        """Remove what has expired under the retention ``kept``. Returns False if the work must wait for a restore."""
        if not await self._is_due(space, kept, now_s):
            self._restores.stop_waiting(space)
            return True
        async with self._database.on_space(space) as connection:
            if await self._restores.hold(connection, space, is_urgent=False):
                return False
            moments = await moments_of(connection, space)
            await _forget_moments(connection, space, moments, expired(moments, now_s, kept))
        await self.empty_trash(space, max(now_s - kept.trash_s, 0.0))
        await self._close_gaps(space)
        return True

    async def _close_gaps(self, space: SpaceId) -> None:
        async with self._database.connection() as connection:
            found = await connection.fetch(_GAPS, space)
        for low_seq, high_seq in found:
            await self._close(space, low_seq, high_seq)

    async def _is_due(self, space: SpaceId, kept: Retention, now_s: float) -> bool:
        """Whether anything has expired. This takes no lock of the space, because locking is a write to the database."""
        async with self._database.connection() as connection:
            return bool(
                expired(await moments_of(connection, space), now_s, kept)
                or await connection.fetchval(_HAS_ROWS_TO_REMOVE, space, max(now_s - kept.trash_s, 0.0))
            )

    async def _close(self, space: SpaceId, low: int, high: int) -> None:
        """Delete the rows that were valid only within the gap between the seqs ``low`` and ``high``."""
        for table in TABLES:
            at = low
            # Go through the gap in windows, or each deletion would read all the rows that stay again.
            while at < high:
                async with self._database.connection() as connection:
                    end = await connection.fetchval(_WINDOW.format(table), space, at, high, AT_ONCE) or high
                await remove(self._database, table, _IN_GAP, space, at, end, low)
                at = end
        async with self._database.on_space(space) as connection:
            await connection.execute(_CLOSED, space, low, high)

    async def empty_trash(self, space: SpaceId, before_s: float) -> None:
        """Remove what was deleted before this time, except rows that a moment needs."""
        for table in TABLES:
            await end_trash(self._database, table, _OLD, space, before_s)


async def _forget_moments(
    connection: Connection, space: SpaceId, moments: list[Moment], gone: set[int]
) -> None:
    """Remove the moments ``gone``, and note the gaps. The caller has the lock of the space."""
    if gone:
        await connection.execute(_STORE_ENDS, space)
        await connection.execute(_FORGET, space, list(gone))
        seq = await connection.fetchval(_LAST, space)
        low, high = zip(*gaps(moments, gone, seq), strict=True)
        await connection.execute(_NOTE, space, low, high)


async def end_trash(
    database: Database, table: str, which: str, space: SpaceId, argument: object, staying: str = IN_MOMENT
) -> None:
    """Take the rows that match ``which`` out of the trash, and delete those that do not match ``staying``."""
    await take_out(database, table, f"{which} and {staying}", space, argument)
    await remove(database, table, f"{which} and not {staying}", space, argument)


async def take_out(database: Database, table: str, which: str, space: SpaceId, *arguments: object) -> None:
    """Take the rows that match ``which`` (as in ``remove``) out of the trash.

    The rows are not deleted, so snapshots still show them.
    """
    query, done = _OUT.format(table=table, which=which, most=AT_ONCE), ""
    while done != "UPDATE 0":
        async with database.on_space(space) as connection:
            done = await connection.execute(query, space, *arguments)


async def remove(database: Database, table: str, which: str, space: SpaceId, *arguments: object) -> None:
    """Delete the rows of the history that match ``which``, and subtract their bytes from each chunk's bytes in use.

    ``which`` is an SQL condition about the row ``p``, with ``space`` as $1 and ``arguments`` from $2 on.
    """
    size, packed = ("pieces", "packed") if table == "extents" else ("0", "1")
    query = _REMOVE.format(
        table=table, which=which, size=size, packed=packed, most=AT_ONCE, pieces=PIECES_AT_ONCE
    )
    is_done = False
    while not is_done:
        async with database.on_space(space) as connection:
            rows = await connection.fetch(query, space, *arguments)
            if rows and table == "extents":
                freed = await asyncio.to_thread(by_chunk, [row["packed"] for row in rows])
                await connection.execute(_FREE, space, list(freed), list(freed.values()))
        is_done = not rows
