"""Counts chunks by state, for operators. Counting reads all rows, in steps that leave time for other work."""

import time
from collections import Counter
from typing import Final, NamedTuple

from cloudverge_metaserver.chunks.durability import ChunkState
from cloudverge_metaserver.chunks.objects import HAS_ALL_COPIES, has_all_copies_now
from cloudverge_metaserver.chunks.servers import SILENT_AFTER_S
from cloudverge_metaserver.database.database import Database

STEP: Final = 20_000  # chunks in one statement
SILENT_S: Final = SILENT_AFTER_S
SEALED_WITHIN_S: Final = (
    20.0  # after a start, a chunk is DAMAGED until its servers answer and it is tried again
)

_RUNS: Final = "($3 or s.last_seen > (select clock_timestamp()) - $4::float8 * interval '1 s')"
_STEP: Final = f"""
    select max(chunk) as last, state, count(*) as chunks, sum(live_bytes)::bigint as live_bytes,
        count(*) filter (where readable = 0) as unavailable,
        array_agg(distinct space) filter (where readable = 0 and live_bytes > past_bytes) as spaces,
        count(*) filter (where copies < wanted_replicas) as incomplete,
        coalesce(
            sum(coalesce(sealed_length, durable_length) * (wanted_replicas - copies))
                filter (where copies < wanted_replicas and not {HAS_ALL_COPIES}), 0
        )::bigint as missing_bytes
    from (select * from meta.chunks where chunk > $1 order by chunk limit $2) c
    left join lateral (
        select readable + in_bucket as readable, greatest(copies, in_bucket * c.wanted_replicas) as copies from (
            select count(*) as readable, count(*) filter (where not s.draining) as copies
            from meta.replicas r join meta.servers s on s.server = r.server
            where r.chunk = c.chunk and r.state in (1, 2, 3) and s.removed_at is null
                and {_RUNS} and (c.state <> 3 or $5)
        ) on_disks, (select {has_all_copies_now(_RUNS)}::integer as in_bucket offset 0) stored
    ) found on c.state <> 4 and c.live_bytes > 0
    group by state
"""  # noqa: S608  # our own text
_UNHEARD: Final = """
    select exists (
        select from meta.servers where removed_at is null and last_seen < now() - $1::float8 * interval '1 s'
    )
"""


class ChunkCounts(NamedTuple):
    """Chunks and their live bytes by the name of the state.

    Of the chunks with data, ``unavailable`` have no copy on a running chunkserver. ``incomplete`` have fewer
    copies than they should; copies on servers that are being emptied do not count. ``missing_bytes``: the size of the
    missing copies. ``unreadable_spaces`` have files in unavailable chunks. ``is_known`` is false while servers count
    as running that have not been heard yet.
    """

    chunks: dict[str, int]
    live_bytes: dict[str, int]
    unavailable: int
    incomplete: int
    missing_bytes: int
    unreadable_spaces: frozenset[int] = frozenset()
    is_known: bool = True


async def count_chunks(database: Database) -> ChunkCounts:
    """Count all chunks."""
    chunks, live_bytes = Counter[str](), Counter[str]()
    others = [0, 0, 0]
    last = 0
    spaces = set[int]()
    async with database.connection() as connection:
        steady_s = time.monotonic() - database.steady_since_s
        was_away = steady_s < SILENT_S  # and heard of no chunkserver meanwhile
        is_known = not (was_away and await connection.fetchval(_UNHEARD, steady_s))
    while True:
        async with database.connection() as connection:
            rows = await connection.fetch(_STEP, last, STEP, was_away, SILENT_S, steady_s < SEALED_WITHIN_S)
        for row in rows:
            state = ChunkState(row["state"]).name
            chunks[state] += row["chunks"]
            live_bytes[state] += row["live_bytes"]
            for index, name in enumerate(("unavailable", "incomplete", "missing_bytes")):
                others[index] += row[name]
            spaces.update(row["spaces"] or ())
            last = max(last, row["last"])
        if sum(row["chunks"] for row in rows) < STEP:
            return ChunkCounts(
                chunks, live_bytes, others[0], others[1], others[2], frozenset(spaces), is_known
            )
