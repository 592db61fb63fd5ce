"""Counts chunks by state, for operators. Counting reads all rows, in steps that leave time for other work."""

import time
from collections import Counter
from typing import Final, NamedTuple

import asyncpg

from cloudverge_host.caps import cap
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import HAS_ALL_COPIES, has_all_copies_now
from cloudverge_metaserver.chunks.partial import IS_HOLDER
from cloudverge_metaserver.chunks.servers import SILENT_AFTER_S
from cloudverge_metaserver.database.database import Database

STEP: Final = cap(20_000, tiny=5)  # chunks in one statement
SILENT_S: Final = SILENT_AFTER_S
SEALED_WITHIN_S: Final = (
    # A chunk is DAMAGED if its seal has found no replica that is long enough. For this time after the metaserver's
    # start, its replicas still count as copies, because the chunk may only be waiting for its servers to answer, and
    # for the next attempt to seal it.
    20.0
)

_RUNS: Final = "($3 or s.last_seen > (select clock_timestamp()) - $4::float8 * interval '1 s')"
_STEP: Final = f"""
    select max(chunk) as last, state, count(*) as chunks, sum(live_bytes)::bigint as live_bytes,
        count(*) filter (where is_unavailable) as unavailable,
        array_agg(distinct space) filter (where is_unavailable and live_bytes > past_bytes) as spaces,
        count(*) filter (where copies < wanted_replicas or is_unavailable) as incomplete,
        coalesce(
            sum(coalesce(sealed_length, durable_length) * (wanted_replicas - copies))
                filter (where copies < wanted_replicas and not {HAS_ALL_COPIES}), 0
        )::bigint as missing_bytes,
        lack.holders, lack.mendable, lack.wanted, lack.is_in_bucket,
        min(coalesce(sealed_length, durable_length)) as smallest_bytes
    from (select * from meta.chunks where chunk > $1 order by chunk limit $2) c
    left join lateral (
        select readable + in_bucket as readable, greatest(copies, in_bucket * c.wanted_replicas) as copies,
            whole + in_bucket = 0 and (readable = 0 or exists (
                select from meta.partial_chunks p where p.chunk = c.chunk and p.files is distinct from '{{}}' offset 0
            )) as is_unavailable
        from (
            select count(*) as readable, count(*) filter (where r.state <> {ReplicaState.BAD}) as whole,
                coalesce(nullif(count(*) filter (where not s.draining and r.state <> {ReplicaState.BAD}), 0),
                    count(*) filter (where not s.draining)) as copies
            from meta.replicas r join meta.servers s on s.server = r.server
            where r.chunk = c.chunk and (r.state in ({ReplicaState.OPEN}, {ReplicaState.GOOD}, {ReplicaState.UNTOLD})
                or {IS_HOLDER}) and s.removed_at is null
                and {_RUNS} and (c.state <> {ChunkState.DAMAGED} or $5)
        ) on_disks, (select {has_all_copies_now(_RUNS)}::integer as in_bucket offset 0) stored
    ) found on c.state <> {ChunkState.DELETED} and c.live_bytes > 0
    left join lateral (
        select
            array(
                select server from meta.replicas r
                where chunk = c.chunk
                    and (state in ({ReplicaState.OPEN}, {ReplicaState.GOOD}, {ReplicaState.UNTOLD})
                    or {IS_HOLDER}) order by 1
            ) as holders,
            array(
                select server from meta.replicas r
                where chunk = c.chunk and state in ({ReplicaState.BAD}, {ReplicaState.STALE}) and not {IS_HOLDER}
                    order by 1
            ) as mendable,
            c.wanted_replicas as wanted, {HAS_ALL_COPIES} as is_in_bucket
        where readable > 0 and copies < c.wanted_replicas offset 0
    ) lack on true
    group by state, lack.holders, lack.mendable, lack.wanted, lack.is_in_bucket
"""  # noqa: S608  # our own text
_UNHEARD: Final = """
    select exists (
        select from meta.servers where removed_at is null and last_seen < now() - $1::float8 * interval '1 s'
    )
"""


class Lack(NamedTuple):
    """A group of readable chunks with too few copies.

    ``holders`` are the servers with good replicas of them, and ``mendable`` those with damaged or stale ones.
    """

    holders: tuple[int, ...]
    mendable: tuple[int, ...]
    wanted: int
    is_sealed: bool
    is_in_bucket: bool
    chunks: int
    missing_bytes: int
    smallest_bytes: int


class ChunkCounts(NamedTuple):
    """The number of chunks, and of their bytes in use, for each name of a ``ChunkState``.

    Of the chunks with data, ``unavailable`` have no copy on a running chunkserver, or only partial copies that lack a
    block of a present file. ``incomplete`` are these, and those with fewer copies than they should have; copies on
    servers that are being emptied do not count. ``missing_bytes``: the size of the
    missing copies. ``unreadable_spaces`` have files in unavailable chunks. ``is_known`` is false just after a start or
    a database outage, while some servers count as running although no heartbeat has arrived from them since.
    """

    chunks: dict[str, int]
    live_bytes: dict[str, int]
    unavailable: int
    incomplete: int
    missing_bytes: int
    unreadable_spaces: frozenset[int] = frozenset()
    is_known: bool = True
    lacks: tuple[Lack, ...] = ()


async def count_chunks(database: Database) -> ChunkCounts:
    """Count all chunks."""
    chunks, live_bytes = Counter[str](), Counter[str]()
    others = [0, 0, 0]
    last = 0
    spaces, lacks = set[int](), dict[object, Lack]()
    async with database.connection() as connection:
        steady_s = time.monotonic() - database.steady_since_s
        # The metaserver or its database has just been away, and could store no heartbeats. So all servers count as
        # running.
        was_away = steady_s < SILENT_S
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
            if row["wanted"]:
                _add_lack(lacks, row)
        if sum(row["chunks"] for row in rows) < STEP:
            counts = ChunkCounts(
                chunks, live_bytes, others[0], others[1], others[2], frozenset(spaces), is_known
            )
            return counts._replace(lacks=tuple(lacks.values()))


def _add_lack(lacks: dict[object, Lack], row: asyncpg.Record) -> None:
    is_sealed = row["state"] == ChunkState.SEALED
    kind = tuple(row["holders"]), tuple(row["mendable"]), row["wanted"], is_sealed, row["is_in_bucket"]
    known = lacks.get(kind) or Lack(*kind, 0, 0, row["smallest_bytes"])
    lacks[kind] = known._replace(
        chunks=known.chunks + row["incomplete"],
        missing_bytes=known.missing_bytes + row["missing_bytes"],
        smallest_bytes=min(known.smallest_bytes, row["smallest_bytes"]),
    )
