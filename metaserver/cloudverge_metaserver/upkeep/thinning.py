"""Removes old history: moments that the policy of a space does not keep any more, and the rows that only they needed.

First the moments are removed, and the gap between their kept neighbours is noted (``meta.past_gaps``). Then the rows
that were true only in this gap are deleted, a few thousand at a time. Deleted files are in the trash, and their last
rows stay until the time for it is over.

History is limited. If it takes more than half of a quota, the oldest part is removed earlier. Moments with a name stay,
and do not count. One file can take the whole quota, and replacing or restoring it must not destroy it. So the states of
the last day may take one quota more, and for a day after a restore, all states may take two more. ``makingroom``
selects what goes when the disks lack room. All that is removed early is recorded (``database.earlylosses``).
"""

import asyncio
import math
from typing import Final

import asyncpg
import structlog

from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.earlylosses import Loss, Reason, record_loss
from cloudverge_metaserver.database.keptstates import (
    IN_SNAPSHOT,
    by_chunk,
    cluster_time_s,
    follow_policy,
    moments_of,
    snapshots_size,
)
from cloudverge_metaserver.database.past import QUOTA_SHARE, size_and_limit
from cloudverge_metaserver.database.restoring import RunningRestores
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.upkeep.exclusive import ROWS_MAX, Selection
from cloudverge_metaserver.upkeep.makingroom import MakingRoom
from cloudverge_protocol.ids import InodeId, SpaceId
from cloudverge_protocol.retention import DAY_S, Moment, Retention, expired, gaps, retention_of

_log = structlog.get_logger("cloudverge.metaserver")

EVERY_S: Final = 600.0  # for each space
AT_ONCE: Final = 2_000  # rows in one transaction
PIECES_AT_ONCE: Final = 100_000  # extents in them
OLDEST_PART: Final = 1 / 8  # of the time that a history covers; it is removed at once if there is too much
TABLES: Final = ("dentries", "inodes", "extents", "xattrs")

_SPACES: Final = """
    select space, retention, extract(epoch from changed_at)::float8 as changed_s from meta.spaces s
    where space > $1 and (exists (select from meta.moments where space = s.space)
        or exists (select from meta.past_gaps where space = s.space)
        or exists (select from meta.past_dentries where space = s.space)
        or exists (select from meta.past_inodes where space = s.space)
        or exists (select from meta.past_extents where space = s.space)
        or exists (select from meta.past_xattrs where space = s.space))
    order by space limit 1000
"""
_STORE_ENDS: Final = """
    update meta.moments m set lasted = e.lasted from (
        select number, lead(at) over (order by seq) - at as lasted from meta.moments where space = $1
    ) e where m.space = $1 and m.number = e.number and m.lasted is null and e.lasted is not null
"""
_FORGET: Final = "delete from meta.moments where space = $1 and number = any($2::bigint[])"
_NOTE: Final = """
    insert into meta.past_gaps select $1, * from unnest($2::bigint[], $3::bigint[]) on conflict do nothing
"""
# Rows that the last moment needs must be kept when they are replaced, also if only snapshots are left.
# If the newest one is gone, nothing has the old files of the present, so the next change records a moment.
_LAST: Final = """
    update meta.spaces set moment_seq = coalesce(
        (select max(seq) from meta.moments where space = $1), case when moment_due < 'infinity' then 0 else -1 end
    ), moment_due = case
        when moment_due = 'infinity' or exists (select from meta.moments m where m.space = $1 and m.seq = moment_seq)
        then moment_due else least(moment_due, clock_timestamp())
    end where space = $1 returning seq
"""
_SWITCHED: Final = """
    select space from meta.spaces where (moment_due < 'infinity') <> (coalesce(retention, $1) <> 'none')
"""
_WAS_RESTORED: Final = "select copied_back_at > now() - interval '1 day' from meta.spaces where space = $1"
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
_NEEDED: Final = (
    "exists (select from meta.moments m where m.space = $1 and m.seq >= p.version and m.seq < p.until)"
)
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
# Contents in the trash that count for the quota
_COUNTED: Final = f"meta.past_extents p where space + 0 = $1 and deleted and not {IN_SNAPSHOT}"
_OLDEST: Final = f"select extract(epoch from ended_at)::float8 from {_COUNTED} order by ended_at limit 1"  # noqa: S608
_COUNTED_FILES: Final = f"""
    select ino from {_COUNTED} and ended_at >= to_timestamp($2::float8) and ended_at < to_timestamp($3::float8)
    order by ended_at limit {ROWS_MAX}
"""  # noqa: S608
_NAMES: Final = "space + 0 = $1 and ino + 0 = any($2::bigint[]) and deleted"
_NAMES_OF_FILES: Final = f"select count(*) from meta.past_dentries where {_NAMES}"  # noqa: S608
# The rows of the files $2 in the trash. Their names in deleted folders stay, so that a restore can say what is missing.
_OF_FILES: Final = dict.fromkeys(TABLES, "space = $1 and ino = any($2::bigint[]) and deleted") | {
    "dentries": f"""{_NAMES} and not exists (
        select from meta.past_inodes f where f.space = $1 and f.ino = p.parent and f.deleted offset 0
    )"""
}


class Thinning:
    """Runs one pass at a time. ``policy``: for spaces without one of their own."""

    def __init__(self, database: Database, servers: Servers, policy: str) -> None:
        self._database, self._policy = database, policy
        self._room = MakingRoom(database, servers, self._give_way)
        self._restores = RunningRestores()
        self._done_at_s: dict[SpaceId, float] = {}  # on the cluster clock, like all times here
        self._snapshots_bytes: dict[SpaceId, int] = {}  # counted at most EVERY_S ago

    async def run(self) -> bool:
        """Remove what is due; returns whether there may be more soon."""
        async with self._database.connection() as connection:
            switched = await connection.fetch(_SWITCHED, self._policy)
        for (space,) in switched:
            async with self._database.on_space(space) as connection:
                await follow_policy(connection, space, self._policy)
        last = 0
        while rows := await self._spaces(last):
            for row in rows:
                space, now_s = SpaceId(row["space"]), await self._now_s()
                before_s = await self._cutoff(space, now_s, await self._may_remove_until(row, now_s))
                if before_s or now_s >= self._done_at_s.get(space, 0.0) + EVERY_S:
                    kept = retention_of(row["retention"] or self._policy)
                    if not await self.forget(space, kept, now_s, before_s):
                        continue
                    self._done_at_s[space] = 0.0 if before_s else now_s  # it may still be too large
            last = rows[-1]["space"]
        return await self._room.run()

    async def _now_s(self) -> float:
        async with self._database.connection() as connection:
            return await cluster_time_s(connection)

    async def _spaces(self, last: int) -> list[asyncpg.Record]:
        async with self._database.connection() as connection:
            return await connection.fetch(_SPACES, last)

    async def _give_way(self, space: SpaceId, chosen: Selection) -> bool:
        """Remove these moments and trash entries, and nothing else. Returns False if that must wait for a restore."""
        files = sorted(chosen.files)
        async with self._database.on_space(space) as connection:
            if await self._restores.hold(connection, space, is_urgent=True):
                return False
            moments = await moments_of(connection, space)
            gone = {each.number for each in moments if each.number in chosen.moments and not each.is_named}
            trash = await connection.fetchval(_NAMES_OF_FILES, space, files)
            await _report(connection, space, Reason.DISKS, Loss(len(gone), trash, until_s=chosen.until_s))
            await _forget_moments(connection, space, moments, gone)
        await self._end_files(space, files)
        await self._close_gaps(space)
        return True

    async def _end_files(self, space: SpaceId, files: list[InodeId]) -> None:
        for start in range(0, len(files), AT_ONCE):
            for table in TABLES:
                await self._end_trash(table, _OF_FILES[table], space, files[start : start + AT_ONCE])

    async def _cutoff(self, space: SpaceId, now_s: float, latest_s: float) -> float:
        """The time at which the oldest part of the history ends, at most ``latest_s``; 0: there is no such part."""
        if not latest_s:
            return 0.0
        async with self._database.connection() as connection:
            ends = [each.ended_s for each in await moments_of(connection, space) if not each.is_named]
            ends.append(await connection.fetchval(_OLDEST, space))
        oldest_s = min((end for end in ends if end is not None), default=math.inf)
        if oldest_s >= latest_s:
            return 0.0
        return min(latest_s, oldest_s + OLDEST_PART * max(0.0, now_s - oldest_s) + 1.0)

    async def _may_remove_until(self, row: asyncpg.Record, now_s: float) -> float:
        """The time up to which history gives way to the quota; 0: it is small enough."""
        space = SpaceId(row["space"])
        done_s = self._done_at_s.get(space, 0.0)
        if now_s >= done_s + EVERY_S:
            self._snapshots_bytes.pop(space, None)
        elif row["changed_s"] < done_s:
            return 0.0
        async with self._database.snapshot() as connection:
            size, limit = await size_and_limit(connection, space)
            quota = limit / QUOTA_SHARE
            most = limit + 2 * quota if await connection.fetchval(_WAS_RESTORED, space) else limit
            if size - self._snapshots_bytes.get(space, 0) <= most:
                return 0.0
            self._snapshots_bytes[space] = await snapshots_size(connection, space)
        size -= self._snapshots_bytes[space]
        if size <= most:
            return 0.0
        return math.inf if size > limit + quota else now_s - DAY_S

    async def forget(self, space: SpaceId, kept: Retention, now_s: float, before_s: float = 0.0) -> bool:
        """Remove what ``kept`` does not keep, and, for the quota, the moments and the trash from before ``before_s``.

        The quota spares moments with a name, and items of the trash that have no contents or only those of such
        moments. Returns False if the work must wait for a restore.
        """
        if not before_s and not await self._is_due(space, kept, now_s):
            self._restores.stop_waiting(space)
            return True
        files, expired_s = list[InodeId](), max(now_s - kept.trash_s, 0.0)
        async with self._database.on_space(space) as connection:
            if await self._restores.hold(connection, space, is_urgent=before_s > 0):
                return False
            moments = await moments_of(connection, space)
            gone = expired(moments, now_s, kept)
            if before_s:
                early = {
                    each.number for each in moments if (each.ended_s or 0.0) < before_s and not each.is_named
                } - gone
                rows = await connection.fetch(_COUNTED_FILES, space, expired_s, before_s)
                files = sorted({row["ino"] for row in rows})
                trash = await connection.fetchval(_NAMES_OF_FILES, space, files)
                await _report(connection, space, Reason.QUOTA, Loss(len(early), trash, until_s=before_s))
                gone |= early
            await _forget_moments(connection, space, moments, gone)
        await self._end_files(space, files)
        await self.empty_trash(space, expired_s)
        await self._close_gaps(space)
        return True

    async def _close_gaps(self, space: SpaceId) -> None:
        async with self._database.connection() as connection:
            found = await connection.fetch(_GAPS, space)
        for low_seq, high_seq in found:
            await self._close(space, low_seq, high_seq)

    async def _is_due(self, space: SpaceId, kept: Retention, now_s: float) -> bool:
        """Looks without the lock of the space, because taking that is a write."""
        async with self._database.connection() as connection:
            return bool(
                expired(await moments_of(connection, space), now_s, kept)
                or await connection.fetchval(_HAS_ROWS_TO_REMOVE, space, max(now_s - kept.trash_s, 0.0))
            )

    async def _close(self, space: SpaceId, low: int, high: int) -> None:
        """Delete the rows that were true only between these two moments."""
        for table in TABLES:
            at = low
            while at < high:  # otherwise, each step would read all rows that stay
                async with self._database.connection() as connection:
                    end = await connection.fetchval(_WINDOW.format(table), space, at, high, AT_ONCE) or high
                await remove(self._database, table, _IN_GAP, space, at, end, low)
                at = end
        async with self._database.on_space(space) as connection:
            await connection.execute(_CLOSED, space, low, high)

    async def empty_trash(self, space: SpaceId, before_s: float) -> None:
        """Remove what was deleted before this time, except rows that a moment needs."""
        for table in TABLES:
            await self._end_trash(table, _OLD, space, before_s)

    async def _end_trash(self, table: str, which: str, space: SpaceId, argument: object) -> None:
        await take_out(self._database, table, f"{which} and {_NEEDED}", space, argument)
        await remove(self._database, table, f"{which} and not {_NEEDED}", space, argument)


async def _report(connection: Connection, space: SpaceId, reason: Reason, loss: Loss) -> None:
    await record_loss(connection, space, reason, loss)
    _log.warning("history is deleted early", space=space, reason=reason, states=loss.states, trash=loss.trash)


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


async def take_out(database: Database, table: str, which: str, space: SpaceId, *arguments: object) -> None:
    """Take these rows out of the trash. They stay in their moments. ``which``: as in ``remove``."""
    query, done = _OUT.format(table=table, which=which, most=AT_ONCE), ""
    while done != "UPDATE 0":
        async with database.on_space(space) as connection:
            done = await connection.execute(query, space, *arguments)


async def remove(database: Database, table: str, which: str, space: SpaceId, *arguments: object) -> None:
    """Delete these rows of the past, and free the bytes that only they needed. ``which``: SQL, with ``space`` as $1."""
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
