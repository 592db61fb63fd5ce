"""How much disk space the history takes: the trash, earlier versions and named snapshots.

The *estimate* comes from the counters in ``meta.chunks``, so no extent is read. ``past_bytes`` counts a range once for
each version that has it. So it is limited to the part of the chunk that no present file uses and that ``cleaning`` has
not found unused. That is still far too much if versions share most of their bytes, and their chunks have unused ones.

So the limit under a quota goes by a *measurement* of the extents (``upkeep/history/measuring.py``). All that has left
the history since is subtracted, so a purge ends a refusal at once. What was added counts from the next measurement.
"""

from typing import Final

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import SpaceId, UserId

# The estimate and the sum of ``past_bytes``. A condition for the chunks can be appended.
COUNTED: Final = """
    select coalesce(sum(least(past_bytes, greatest(
        0, coalesce(sealed_length, durable_length) - coalesce(found_bytes, 0) - live_bytes + past_bytes
    ))), 0)::bigint as estimate, coalesce(sum(past_bytes), 0)::bigint as past from meta.chunks where past_bytes > 0
"""
_MEASURED: Final = f"""
    select m.space, greatest(0, least(c.estimate, m.size_bytes - greatest(0, m.past_bytes - c.past))) as size
    from meta.history_sizes m, lateral ({COUNTED} and space = m.space) c
"""  # noqa: S608
_OF_SPACE: Final = f"select size from ({_MEASURED}) measured where space = $1"  # noqa: S608
_OF_OWNER: Final = f"""
    select sum(size) from ({_MEASURED}) measured
    where space = any(array(select space from meta.spaces where owner = $1))
"""  # noqa: S608
_FULLEST: Final = f"""
    select space, greatest(0, size::float8 / nullif(quota_bytes, 0),
        (sum(size) over (partition by owner))::float8 / nullif(owner_quota_bytes, 0)
    ) as quotas from meta.spaces left join ({_MEASURED}) measured using (space) order by quotas desc, space limit $1
"""  # noqa: S608


async def estimated_bytes(connection: Connection, space: SpaceId | None = None) -> int:
    """The estimate for one copy of the history of a space, or of all spaces."""
    if space is None:
        return int(await connection.fetchval(COUNTED))
    return int(await connection.fetchval(f"{COUNTED} and space = $1", space))


async def history_bytes(connection: Connection, space: SpaceId) -> int:
    """The measured size of the history of a space. It is 0 while the estimate exceeds no quota."""
    return int(await connection.fetchval(_OF_SPACE, space) or 0)


async def owners_history_bytes(connection: Connection, owner: UserId) -> int:
    """The same for all spaces that count for this user's quota."""
    return int(await connection.fetchval(_OF_OWNER, owner) or 0)


async def fullest_histories(connection: Connection, count: int) -> list[tuple[SpaceId, float]]:
    """The spaces whose measured history is the largest multiple of their quota or their owner's, with that multiple."""
    return [(space, quotas) for space, quotas in await connection.fetch(_FULLEST, count)]
