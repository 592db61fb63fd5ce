"""Measures how much disk space could be freed by deleting history, or by ending the backup holds of daily backups.

``roomplan`` must know this before it deletes anything: history must not be lost if that would not help. Contents that
could be freed are still on the disks for one of three reasons, which are measured separately:
- *history*: the trash or an automatic snapshot has them;
- *held*: they have left the history, but a daily backup still refers to them (a backup hold);
- *released*: nothing needs them, but ``deadchunks`` or ``cleaning`` has not freed them yet.

For example, Ann deletes video.mp4, which has 1 GiB and two copies. It counts as 2 GiB of history. When she empties the
trash, it counts as held, because last night's backup has it. When that hold ends, it counts as released, until the
chunkservers have deleted it.

Bytes do not count if a present file, a named snapshot or a manual backup keeps them anyway, or if their chunk is
pinned. Nor do they count if their chunk is neither in a bucket nor on a disk that is low on space.
History is measured by the pages that nothing else uses (``exclusive``), and holds by the unused pages that ``cleaning``
has found. The other sizes are estimated from the byte counters in ``meta.chunks``, such as ``live_bytes``, and can be
far too high.
"""

import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from cloudverge_metaserver.chunks.digests import HAS_DIFFERING_COPY
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import ObjectState
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.upkeep.backups import keeps, needed_since
from cloudverge_metaserver.upkeep.cleaning import FULL
from cloudverge_metaserver.upkeep.history.exclusive import (
    COPIES,
    MAY_BE_FREED,
    UNSEARCHED,
    end_of_pause,
    find_exclusive,
)
from cloudverge_metaserver.upkeep.history.roomplan import Freeable
from cloudverge_protocol.ids import ServerId, SpaceId

_LENGTH: Final = "coalesce(c.sealed_length, c.durable_length)"
_NOT_PRESENT: Final = f"({_LENGTH} - c.live_bytes + c.past_bytes)"
# Some cheap sums about each space's history. While they stay the same, the history needs no new measurement.
_HISTORIES: Final = f"""
    select c.space, sum(c.past_bytes * {COPIES}), sum(c.live_bytes), sum(c.kept_bytes), sum(c.found_bytes),
        array(select number from meta.snapshots n where n.space = c.space order by 1)
    from meta.chunks c where {MAY_BE_FREED} group by c.space
"""  # noqa: S608  # our own texts
# The bytes that only daily backups hold: one row for each backup, and a first row without a name for the total, in
# which each chunk counts once. ``counted`` is the part of the total that is known exactly.
# The size is estimated from the counters until ``cleaning`` has found the unused pages of a chunk, and for chunks that
# an earlier release has cleaned. ``kept_bytes`` falls as soon as pages are found unused, although they are still on the
# disk. So it is used only when no found pages wait to be freed.
_HELD: Final = f"""
    with unused as (
        select c.*, case when c.live_bytes = 0 then c.idle_since else coalesce(u.found_at, now()) end as unused_at,
            case when c.live_bytes = 0 then c.idle_since else u.last_found_at end as counted_at,
            coalesce(
                case when c.live_bytes = 0 then c.sealed_length when u.found_at is not null then c.found_bytes end
                    - c.freed_bytes,
                case when c.live_bytes > 0 and u.found_at is not null then c.found_bytes end,
                coalesce(case when u.found_at is null then c.kept_bytes end, c.sealed_length) - c.live_bytes
            ) as size
        from meta.chunks c cross join lateral (
            select min(found_at) as found_at, max(found_at) as last_found_at
            from meta.unused_pages p where p.chunk = c.chunk
        ) u
        where c.state in ({ChunkState.SEALED}, {ChunkState.DAMAGED}) and c.pinned_by is null
            and (c.live_bytes < c.sealed_length or u.found_at is not null)
    ), held as (
        select c.*, c.size * {COPIES} as on_disks from unused c
        where c.size > 0 and (c.counted_at is not null or c.size * 8 > c.sealed_length)
            and {needed_since("c.unused_at", "b.automatic")} and not {needed_since("c.unused_at", "not b.automatic")}
    )
    select null as name, null as taken_at, coalesce(sum(on_disks), 0)::bigint as size, coalesce(sum(on_disks) filter (
        where c.counted_at is not null and not {needed_since("c.counted_at", "not b.automatic")}
    ), 0)::bigint as counted from held c
    union all
    select b.name, b.taken_at, sum(c.on_disks)::bigint, 0 from held c join meta.backups b on {keeps("c.unused_at")}
    group by b.name order by taken_at nulls first
"""  # noqa: S608
# The copies of the chunk ``c`` on the servers $1 that ``cleaning`` can be expected to free. It may fail on damaged
# replicas, and skips chunks that are in a bucket or have a copy with different contents.
_CLEANABLE_COPIES: Final = f"""(
    select count(*) from meta.replicas r
        where r.chunk = c.chunk and r.state = {ReplicaState.GOOD} and r.server + 0 = any($1::bigint[])
        and not exists (select from meta.objects o where o.chunk = c.chunk and o.state <> {ObjectState.SENDING})
        and not {HAS_DIFFERING_COPY}
)"""  # noqa: S608
# The released bytes, in four parts: chunks that ``deadchunks`` will delete, replicas that it has yet to remove, unused
# pages that ``cleaning`` has yet to find, and pages that it has found and has yet to free.
_RELEASED: Final = f"""
    select coalesce(sum(size), 0)::bigint from (
        select c.sealed_length * {COPIES} as size from meta.chunks c
        where c.state in ({ChunkState.SEALED}, {ChunkState.DAMAGED}) and c.live_bytes = 0 and c.pinned_by is null
            and not {needed_since("c.idle_since")}
        union all
        select c.sealed_length from meta.replicas r join meta.chunks c on c.chunk = r.chunk
        where r.state = {ReplicaState.DOOMED} and r.server + 0 = any($1::bigint[])
        union all
        select sum(({UNSEARCHED}) * {_CLEANABLE_COPIES}) from meta.chunks c
        where c.state = {ChunkState.SEALED} and c.pinned_by is null and c.live_bytes > 0
            and {UNSEARCHED} > {FULL.share_of_chunk} * c.sealed_length and not {needed_since("now()")}
        group by c.space having sum({UNSEARCHED}) > {FULL.unused_bytes}
        union all
        select {_NOT_PRESENT} * {_CLEANABLE_COPIES} from meta.chunks c
        where c.state = {ChunkState.SEALED} and exists (
            select from meta.unused_pages u
            where u.chunk = c.chunk and u.waits_for is null and not {needed_since("u.found_at")}
        )
    ) released
"""  # noqa: S608


async def released_bytes(connection: Connection, servers: Sequence[ServerId]) -> int:
    """The contents on these servers that nothing keeps any more, and that the background jobs have yet to free."""
    return int(await connection.fetchval(_RELEASED, servers))


async def held_bytes(connection: Connection, servers: Sequence[ServerId]) -> int:
    """The deleted contents on these servers that only daily backups still keep."""
    return int((await connection.fetch(_HELD, servers))[0]["size"])


class _Measured(NamedTuple):
    counters: list[object]
    size_bytes: int
    counted_bytes: int
    rest_bytes: int
    pause_until_s: float


class Measuring:
    """Measures ``Freeable``, and caches the result for the history of each space."""

    def __init__(self, database: Database) -> None:
        self._database = database
        # This is cached because measuring a space reads all its extents.
        self._known: dict[SpaceId, _Measured] = {}

    async def everything(self, servers: Sequence[ServerId], *, with_history: bool) -> Freeable:
        """Measure the backup holds and the released bytes on these servers, and with ``with_history`` all history."""
        async with self._database.snapshot() as connection:
            released = await released_bytes(connection, servers)
            total, *holds = await connection.fetch(_HELD, servers)
            spaces = await connection.fetch(_HISTORIES, servers) if with_history else []
            history = {
                space: await self._history(connection, servers, space, counters)
                for space, *counters in spaces
            }
        self._known = {space: known for space, known in self._known.items() if space in history}
        return Freeable(
            total["size"],
            {row["name"]: row["size"] for row in holds},
            {space: each.size_bytes for space, each in history.items()},
            released,
            total["counted"] + sum(each.counted_bytes for each in history.values()),
            sum(each.rest_bytes for each in history.values()),
        )

    def forget(self, space: SpaceId) -> None:
        """Drop the cached result for this space, so that the next call of ``everything`` measures it again."""
        self._known.pop(space, None)

    async def _history(
        self, connection: Connection, servers: Sequence[ServerId], space: SpaceId, counters: list[object]
    ) -> _Measured:
        known, began_s = self._known.get(space), time.monotonic()
        if known is None or (known.counters != counters and began_s >= known.pause_until_s):
            found = await find_exclusive(connection, servers, space)
            pause_until_s = end_of_pause(began_s, time.monotonic())
            known = _Measured(
                counters, found.size_bytes, found.counted_bytes, found.rest_bytes, pause_until_s
            )
            self._known[space] = known
        return known
