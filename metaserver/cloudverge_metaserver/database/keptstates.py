"""Queries about the history of a space: its moments, and what a new policy would delete."""

from collections import Counter
from collections.abc import Iterable
from itertools import chain
from typing import Final, NamedTuple

from cloudverge_metaserver.database.rows import Connection, unpack_extents
from cloudverge_protocol.extents import chunk_bytes
from cloudverge_protocol.ids import ChunkId, SpaceId
from cloudverge_protocol.retention import Moment, expired, retention_of

# SQL about a row ``p`` of the past in the space $1
IN_MOMENT: Final = (
    "exists (select from meta.moments m where m.space = $1 and m.seq >= p.version and m.seq < p.until)"
)
IN_SNAPSHOT: Final = """exists (
    select from unnest(array(
        select m.seq from meta.snapshots n join meta.moments m using (space, number) where space = $1
    )) named(seq) where named.seq >= p.version and named.seq < p.until
)"""
_MOMENTS: Final = """
    select m.number, m.seq, extract(epoch from m.at)::float8,
        m.number in (select number from meta.snapshots where space = $1),
        extract(epoch from coalesce(
            m.at + m.lasted, lead(m.at) over (order by m.seq), case when s.seq > m.seq then s.changed_at else now() end
        ))::float8
    from meta.moments m join meta.spaces s using (space) where space = $1 order by m.seq
"""
_TRASH: Final = """
    select count(*) from meta.past_inodes where space + 0 = $1 and deleted
        and ended_at >= to_timestamp($2::float8) and ended_at < to_timestamp($3::float8)
"""
_WITHOUT_POLICY: Final = "select space from meta.spaces where retention is null"
_SWITCH: Final = """
    update meta.spaces set moment_due = case when moment_due < 'infinity' then 'infinity' else clock_timestamp() end,
        moment_seq = coalesce(
            (select max(seq) from meta.moments where space = $1), case when moment_due < 'infinity' then -1 else 0 end
        )
    where space = $1 and (moment_due < 'infinity') <> (coalesce(retention, $2) <> 'none')
"""


class Losses(NamedTuple):
    """How many moments, and how many deleted files and folders, a change of the policy deletes."""

    states: int = 0
    trash: int = 0


async def cluster_time_s(connection: Connection) -> float:
    """The time on the cluster clock, with which stored times are compared. It is not the date."""
    return float(await connection.fetchval("select extract(epoch from now())"))


async def moments_of(connection: Connection, space: SpaceId) -> list[Moment]:
    """All moments, the oldest first."""
    return [Moment(*row) for row in await connection.fetch(_MOMENTS, space)]


async def follow_policy(connection: Connection, space: SpaceId, default: str) -> None:
    """Start or stop recording moments, as the policy says. The caller has the lock of the space."""
    await connection.execute(_SWITCH, space, default)


async def losses(connection: Connection, space: SpaceId, old: str, new: str, now_s: float) -> Losses:
    """What the policy ``old`` keeps now, and ``new`` does not."""
    before, after, moments = retention_of(old), retention_of(new), await moments_of(connection, space)
    states = expired(moments, now_s, after) - expired(moments, now_s, before)
    times = (max(0.0, now_s - kept.trash_s) for kept in (before, after))
    return Losses(len(states), await connection.fetchval(_TRASH, space, *times))


async def cluster_losses(connection: Connection, old: str, new: str, now_s: float) -> Losses:
    """The sum of ``losses`` for all spaces that follow the policy of the cluster."""
    spaces = await connection.fetch(_WITHOUT_POLICY)
    found = [await losses(connection, space, old, new, now_s) for (space,) in spaces]
    return Losses(sum(each.states for each in found), sum(each.trash for each in found))


def by_chunk(packed: Iterable[bytes]) -> Counter[ChunkId]:
    """How many bytes of each chunk these lists of extents refer to."""
    sizes = Counter[ChunkId]()
    for chunk, length in chain.from_iterable(chunk_bytes(unpack_extents(each)) for each in packed):
        sizes[chunk] += length
    return sizes
