"""Removes the regions that a batch has loaded only as their sizes, because they have too many extents for the memory.

SQL deletes their rows, or moves them to the history, a few regions for each statement, in the transaction of the batch.
Only the number of bytes for each chunk stays in memory, so the number of extents has no limit. The sums are made here,
because SQL cannot read the encodings of extents.
"""

import asyncio
from collections import Counter
from itertools import batched
from typing import Final

from cloudverge_metaserver.commit.history import Past
from cloudverge_metaserver.commit.workingset import BatchSet
from cloudverge_metaserver.database.keptstates import by_chunk
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import ChunkId, SpaceId

REGIONS_AT_ONCE: Final = 8  # at most 20 MiB of extents
CHUNKS_AT_ONCE: Final = 20_000

# ``until`` is null for a region that does not stay as history.
_MOVE: Final = """
    with wanted as (
        select * from unnest($2::bigint[], $3::bigint[], $4::bigint[], $5::boolean[]) k(ino, region, until, deleted)
    ), gone as (
        delete from meta.extents where ctid = any(array(
            select t.ctid from wanted k cross join lateral (
                select ctid from meta.extents where space = $1 and ino = k.ino and region = k.region offset 0) t
        )) returning *
    ), kept as (
        insert into meta.past_extents select g.*, k.until, k.deleted, (select now())
        from gone g join wanted k using (ino, region) where k.until is not null
    )
    select g.packed, k.until is not null as is_kept from gone g join wanted k using (ino, region)
"""
# ``live_bytes`` counts the bytes of a chunk that present files or the history refer to. So it does not fall when a
# region moves to the history.
_COUNT: Final = """
    update meta.chunks c set live_bytes = c.live_bytes - k.freed, past_bytes = c.past_bytes + k.kept,
        idle_since = case when k.freed > 0 then clock_timestamp() else c.idle_since end
    from unnest($2::bigint[], $3::bigint[], $4::bigint[]) k(chunk, freed, kept)
    where c.space = $1 and c.chunk = k.chunk
"""


async def remove_regions(connection: Connection, space: SpaceId, ws: BatchSet, past: Past) -> None:
    """Delete the rows of removed regions, or move them to the history, and update the byte counts of their chunks.

    This handles only the regions in ``ws.sized``, which were loaded without their extents. ``write_rows`` and
    ``usage_of`` handle all other regions of the batch.
    """
    rows = [
        (*key, *past.regions.get(key, (None, False))) for key in sorted(ws.sized) if key in ws.changed_regions
    ]
    freed, kept = Counter[ChunkId](), Counter[ChunkId]()
    for part in batched(rows, REGIONS_AT_ONCE):
        gone = await connection.fetch(_MOVE, space, *zip(*part, strict=True))
        for sums, is_kept in ((freed, False), (kept, True)):
            packed = [row["packed"] for row in gone if row["is_kept"] == is_kept]
            sums.update(await asyncio.to_thread(by_chunk, packed))
    changes = [(chunk, freed[chunk], kept[chunk]) for chunk in sorted({*freed, *kept})]
    for part in batched(changes, CHUNKS_AT_ONCE):
        await connection.execute(_COUNT, space, *zip(*part, strict=True))
