"""Ends the backup holds of daily backups while the disks lack free space. ``thinning`` runs it.

A daily backup keeps the contents that have left the history since it was taken (``backups``). For example, Ann empties
the trash to free a full disk, but last night's backup still refers to her video.mp4. Its hold would keep the disk full
for a week (I23). So the hold ends, and a restore of that backup then cannot read video.mp4.

No file, version or trash entry is lost by this. The oldest holds end first, and only as many as are needed. Manual
backups keep their holds.
"""

import math
import time
from collections.abc import Callable
from typing import Final

import structlog

from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.chunks.shortage import Shortage
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.upkeep.backups import keeps, needed_since

_log = structlog.get_logger("cloudverge.metaserver")

# After holds have ended, the next ones wait this long, so that the servers can free the space and report it.
PAUSE_S: Final = 20.0

# How many copies of the chunk ``c`` are on the servers $1. A chunk in a bucket counts as at least one copy, because
# deleting it from a full bucket lets another chunk move there from the disks.
_COPIES: Final = f"""greatest(
    (select count(*) from meta.replicas r where r.chunk = c.chunk and r.state <> {ReplicaState.DOOMED}
        and r.server + 0 = any($1::bigint[])),
    exists (select from meta.objects o where o.chunk = c.chunk)::int
)"""  # noqa: S608  # our own texts
# The bytes that only daily backups hold: a first row without a name for the total, in which each chunk counts once, and
# then one row for each backup, the oldest first.
# The size is estimated from the counters until ``cleaning`` has found the unused pages of a chunk, and for chunks that
# an earlier release has cleaned. ``kept_bytes`` falls as soon as pages are found unused, although they are still on the
# disk. So it is used only when no found pages wait to be freed.
_HELD: Final = f"""
    with unused as (
        select c.*, case when c.live_bytes = 0 then c.idle_since else coalesce(u.found_at, now()) end as unused_at,
            c.live_bytes = 0 or u.found_at is not null as is_counted,
            coalesce(
                case when c.live_bytes = 0 then c.sealed_length when u.found_at is not null then c.found_bytes end
                    - c.freed_bytes,
                case when c.live_bytes > 0 and u.found_at is not null then c.found_bytes end,
                coalesce(case when u.found_at is null then c.kept_bytes end, c.sealed_length) - c.live_bytes
            ) as size
        from meta.chunks c cross join lateral (
            select min(found_at) as found_at from meta.unused_pages p where p.chunk = c.chunk
        ) u
        where c.state in ({ChunkState.SEALED}, {ChunkState.DAMAGED}) and c.pinned_by is null
            and (c.live_bytes < c.sealed_length or u.found_at is not null)
    ), held as (
        select c.*, c.size * {_COPIES} as on_disks from unused c
        where c.size > 0 and (c.is_counted or c.size * 8 > c.sealed_length)
            and {needed_since("c.unused_at", "b.automatic")} and not {needed_since("c.unused_at", "not b.automatic")}
    )
    select null as name, null as taken_at, coalesce(sum(on_disks), 0)::bigint as size from held c
    union all
    select b.name, b.taken_at, sum(c.on_disks)::bigint from held c join meta.backups b on {keeps("c.unused_at")}
    group by b.name order by taken_at nulls first
"""  # noqa: S608
_END: Final = "update meta.backups set keeps_until = clock_timestamp() where name = $1 and automatic"


class BackupHolds:
    """The job that ends backup holds."""

    def __init__(
        self, database: Database, servers: Servers, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._database, self._servers, self._clock = database, servers, clock
        self._pause_until_s = -math.inf

    async def run(self) -> bool:
        """End holds until they release the space that is lacking; returns whether any has ended."""
        if self._clock() < self._pause_until_s:
            return False
        shortage = await self._servers.shortage()
        if shortage is None or not shortage.lacking_bytes:
            return False
        async with self._database.connection() as connection:
            has_ended = await _end_oldest(connection, shortage)
        if has_ended:
            self._pause_until_s = self._clock() + PAUSE_S
        return has_ended


async def _end_oldest(connection: Connection, shortage: Shortage) -> bool:
    total, *holds = await connection.fetch(_HELD, shortage.servers)
    enough_bytes, has_ended = total["size"] - shortage.lacking_bytes, False
    # Several backups can hold the same contents, so the total is measured again after each one.
    while holds and total["size"] > enough_bytes and total["size"] >= shortage.noticeable_bytes:
        least_bytes = min(shortage.noticeable_bytes, max(each["size"] for each in holds))
        name = next(each["name"] for each in holds if each["size"] >= least_bytes)
        await connection.execute(_END, name)
        _log.warning("a backup keeps no deleted contents any more, because the disks are full", backup=name)
        has_ended = True
        total, *holds = await connection.fetch(_HELD, shortage.servers)
        holds = [each for each in holds if each["name"] != name]
    return has_ended
