"""Measures how much disk space the deletion of history, or the end of the holds of daily backups, would free.

Bytes do not count if a named snapshot or a manual backup keeps them anyway, if their chunk has no copy on a disk with
little room, or if they are too small a part of their chunk for ``cleaning``. The sizes are estimates: the database
counts the bytes of each chunk that the past refers to, and several states can refer to the same bytes.
"""

from collections.abc import Sequence
from typing import Final

from cloudverge_metaserver.chunks.digests import HAS_DIFFERING_COPY
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.keptstates import snapshots_by_chunk
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.upkeep.backups import keeps, needed_since
from cloudverge_metaserver.upkeep.cleaning import FULL
from cloudverge_metaserver.upkeep.roomplan import Freeable
from cloudverge_protocol.ids import ServerId, SpaceId

_LENGTH: Final = "coalesce(c.sealed_length, c.durable_length)"
_NOT_PRESENT: Final = f"({_LENGTH} - c.live_bytes + c.past_bytes)"
# A full bucket takes more contents from the disks when it has lost an object.
_COPIES: Final = """greatest(
    (select count(*) from meta.replicas r where r.chunk = c.chunk and r.state <> 6
        and r.server + 0 = any($1::bigint[])),
    exists (select from meta.objects o where o.chunk = c.chunk)::int
)"""
_HAS_HISTORY: Final = f"""c.past_bytes > 0 and {_NOT_PRESENT} * 8 > {_LENGTH}
    and not {needed_since("clock_timestamp()", "not b.automatic")}"""
_HISTORY: Final = f"""
    select space, size, array(select number from meta.snapshots n where n.space = s.space order by 1) as snapshots
    from (
        select c.space, sum(least(c.past_bytes, {_NOT_PRESENT}) * {_COPIES})::bigint as size from meta.chunks c
        where {_HAS_HISTORY} and {{}} group by c.space
    ) s
"""  # noqa: S608  # our own texts
_OF_ALL: Final = _HISTORY.format("true")
_OF_ONE: Final = _HISTORY.format("c.space = $2")
_WITHOUT_SNAPSHOTS: Final = f"""
    select coalesce(sum(greatest(0, least(c.past_bytes, {_NOT_PRESENT}) - coalesce(k.size, 0)) * {_COPIES}), 0)::bigint
    from meta.chunks c left join unnest($3::bigint[], $4::bigint[]) k(chunk, size) using (chunk)
    where c.space = $2 and {_HAS_HISTORY}
"""  # noqa: S608
# ``kept_bytes`` falls as soon as pages are found unused, so it counts only once they are freed.
# The row without a name has the sum, in which each chunk counts once.
_HELD: Final = f"""
    with unused as (
        select c.*, case when c.live_bytes = 0 then c.idle_since else coalesce(u.found_at, now()) end as unused_at,
            coalesce(case when u.found_at is null then c.kept_bytes end, c.sealed_length) - c.live_bytes as size
        from meta.chunks c
        left join (select chunk, min(found_at) as found_at from meta.unused_pages group by chunk) u using (chunk)
        where c.state in (2, 3) and c.pinned_by is null and c.live_bytes < c.sealed_length
    ), held as (
        select c.*, c.size * {_COPIES} as on_disks from unused c
        where (c.live_bytes = 0 or c.size * 8 > c.sealed_length)
            and {needed_since("c.unused_at", "b.automatic")} and not {needed_since("c.unused_at", "not b.automatic")}
    )
    select null as name, null as taken_at, coalesce(sum(on_disks), 0)::bigint as size from held
    union all
    select b.name, b.taken_at, sum(c.on_disks)::bigint from held c join meta.backups b on {keeps("c.unused_at")}
    group by b.name order by taken_at nulls first
"""  # noqa: S608
# Cleaning may fail on damaged replicas, and skips chunks that are in a bucket or have a differing copy.
_CLEANABLE_COPIES: Final = f"""(
    select count(*) from meta.replicas r where r.chunk = c.chunk and r.state = 2 and r.server + 0 = any($1::bigint[])
        and not exists (select from meta.objects o where o.chunk = c.chunk and o.state <> 1)
        and not {HAS_DIFFERING_COPY}
)"""  # noqa: S608
_UNSEARCHED: Final = "coalesce(c.kept_bytes + c.past_bytes, c.sealed_length) - c.live_bytes"
# The two steps of ``deadchunks`` (dead chunks, doomed replicas), and of ``cleaning`` (pages to find, pages to free).
_RELEASED: Final = f"""
    select coalesce(sum(size), 0)::bigint from (
        select c.sealed_length * {_COPIES} as size from meta.chunks c
        where c.state in (2, 3) and c.live_bytes = 0 and c.pinned_by is null and not {needed_since("c.idle_since")}
        union all
        select c.sealed_length from meta.replicas r join meta.chunks c on c.chunk = r.chunk
        where r.state = 6 and r.server + 0 = any($1::bigint[])
        union all
        select sum(({_UNSEARCHED}) * {_CLEANABLE_COPIES}) from meta.chunks c
        where c.state = 2 and c.pinned_by is null and c.live_bytes > 0
            and {_UNSEARCHED} > {FULL.share_of_chunk} * c.sealed_length and not {needed_since("now()")}
        group by c.space having sum({_UNSEARCHED}) > {FULL.unused_bytes}
        union all
        select {_NOT_PRESENT} * {_CLEANABLE_COPIES} from meta.chunks c
        where c.state = 2 and exists (
            select from meta.unused_pages u
            where u.chunk = c.chunk and u.waits_for is null and not {needed_since("u.found_at")}
        )
    ) released
"""  # noqa: S608

_Counted = tuple[int, list[int]]  # the size with snapshots, and their numbers


class Measuring:
    """``servers``: those on the disks with little room."""

    def __init__(self, database: Database) -> None:
        self._database = database
        # Leaving out snapshots reads all their extents, so the result is kept until the history of the space changes.
        self._known: dict[SpaceId, tuple[_Counted, int]] = {}

    async def everything(self, servers: Sequence[ServerId]) -> Freeable:
        """The holds of daily backups, the history of all spaces, and what is released already."""
        async with self._database.snapshot() as connection:
            released = await connection.fetchval(_RELEASED, servers)
            total, *holds = await connection.fetch(_HELD, servers)
            history = {
                space: await self._without_snapshots(connection, servers, space, (size, snapshots))
                for space, size, snapshots in await connection.fetch(_OF_ALL, servers)
            }
        self._known = {space: known for space, known in self._known.items() if space in history}
        return Freeable(total["size"], {row["name"]: row["size"] for row in holds}, history, released)

    async def with_snapshots(self, servers: Sequence[ServerId], space: SpaceId) -> int:
        """The history of one space, quickly. Thinning leaves snapshots alone, so this falls by what it has released."""
        async with self._database.connection() as connection:
            row = await connection.fetchrow(_OF_ONE, servers, space)
        return int(row["size"]) if row else 0

    async def _without_snapshots(
        self, connection: Connection, servers: Sequence[ServerId], space: SpaceId, counted: _Counted
    ) -> int:
        size, snapshots = counted
        if not snapshots:
            return size
        if space not in self._known or self._known[space][0] != counted:
            named = await snapshots_by_chunk(connection, space)
            size = await connection.fetchval(
                _WITHOUT_SNAPSHOTS, servers, space, list(named), list(named.values())
            )
            self._known[space] = counted, size
        return self._known[space][1]
