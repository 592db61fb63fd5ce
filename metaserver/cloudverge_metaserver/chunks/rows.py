"""Reads chunks and replicas from the database, for transactions on a space and for readers of bytes.

Replicas for readers are sorted: the one that will most probably answer correctly comes first. Replicas that will be
deleted are left out. STALE ones, such as those that missed the seal, are listed only for a DAMAGED chunk, which has no
better one. Gateways come after the servers with disks, and are listed only if the chunk relies on its object in a
bucket.
"""

from collections.abc import Collection, Iterable
from typing import Final

import asyncpg

from cloudverge_metaserver.chunks.durability import ChunkFacts, ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import GATEWAYS, NEEDS_NO_REPLICAS
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.database.statement import Statement
from cloudverge_protocol.ids import ID_MAX, ChunkId, ServerId, SpaceId
from cloudverge_protocol.messages import ChunkPlaces, Place, Receipt

_FACTS: Final = f"""
    select c.chunk, c.state, c.epoch, c.session, c.incarnation, c.limit_bytes, c.durable_length,
        c.committed_end, c.sealed_length, c.pinned_by, c.kept_bytes is not null as cleaned, c.sealing,
        r.servers, r.receipted, r.keys
    from unnest($2::bigint[]) k(chunk)
    join meta.chunks c on c.chunk = k.chunk and c.space = $1
    cross join lateral (
        select array_agg(r.server order by r.position) as servers,
            array_agg(r.receipted order by r.position) as receipted,
            array_agg(s.receipt_key order by r.position) as keys
        from meta.replicas r join meta.servers s on s.server = r.server
        where r.chunk = c.chunk and r.state not in ({ReplicaState.STALE:d}, {ReplicaState.DOOMED:d})
    ) r
"""  # noqa: S608  # our own numbers
_REPLICAS: Final = """update meta.replicas r set receipted = greatest(r.receipted, k.length)
    from unnest({0}::bigint[], {1}::bigint[], {2}::bigint[]) k(chunk, server, length)
    where r.chunk = k.chunk and r.server = k.server and $1::bigint is not null"""
_PLACES: Final = f"""
    select c.chunk, c.state, coalesce(c.sealed_length, c.durable_length) as length, p.server, p.host, p.frame_port
    from unnest($2::bigint[]) k(chunk)
    join meta.chunks c on c.chunk = k.chunk and c.space = $1 and c.state <> {ChunkState.DELETED:d}
    cross join lateral (
        select s.server, s.host, s.frame_port, s.last_seen, r.state = {ReplicaState.BAD:d} as is_bad, r.position
        from meta.replicas r join meta.servers s on s.server = r.server and s.removed_at is null
        where r.chunk = c.chunk and r.state <> {ReplicaState.DOOMED:d}
            and (r.state <> {ReplicaState.STALE:d} or c.state = {ChunkState.DAMAGED:d})
            and (r.state <> {ReplicaState.BAD:d} or not {NEEDS_NO_REPLICAS})
        union all
        select g.server, g.host, g.frame_port, g.last_seen, g.bucket_trouble <> '', 32767 from {GATEWAYS}
        where o.chunk = c.chunk
    ) p
    order by c.chunk, p.is_bad, p.last_seen < (select now()) - interval '10 s', p.position
"""  # noqa: S608  # our own numbers


async def load_chunks(
    connection: Connection, space: SpaceId, chunks: Iterable[ChunkId]
) -> dict[ChunkId, ChunkFacts]:
    """Read the facts of these chunks. Chunks of other spaces are left out."""
    wanted = [chunk for chunk in set(chunks) if 0 < chunk <= ID_MAX]
    if not wanted:
        return {}
    return {ChunkId(r["chunk"]): facts_of(r) for r in await connection.fetch(_FACTS, space, wanted)}


def facts_of(record: asyncpg.Record) -> ChunkFacts:
    """One chunk from a record of the query ``_FACTS``."""
    servers = record["servers"] or ()
    return ChunkFacts(
        chunk=record["chunk"],
        state=ChunkState(record["state"]),
        epoch=record["epoch"],
        session=record["session"],
        incarnation=record["incarnation"],
        limit=record["limit_bytes"],
        durable=record["durable_length"],
        committed_end=record["committed_end"],
        sealed=record["sealed_length"],
        pinned_by=record["pinned_by"],
        is_cleaned=record["cleaned"],
        is_sealing=record["sealing"],
        receipted=dict(zip(servers, record["receipted"] or (), strict=True)),
        keys=dict(zip(servers, record["keys"] or (), strict=True)),
    )


def write_receipts(statement: Statement, receipts: Iterable[Receipt]) -> None:
    """Add to ``statement`` an update that raises each replica's stored length to that of its receipt."""
    statement.add_rows(_REPLICAS, [(r.chunk, r.server, r.length) for r in receipts])


async def chunk_places(
    connection: Connection, space: SpaceId, chunks: Collection[ChunkId]
) -> dict[ChunkId, ChunkPlaces]:
    """The addresses of the servers that have each of these chunks. Chunks of other spaces are left out."""
    if not chunks:
        return {}
    found: dict[ChunkId, tuple[bool, int, list[Place]]] = {}
    for chunk, state, length, server, host, port in await connection.fetch(_PLACES, space, list(chunks)):
        sealed = state == ChunkState.SEALED
        places = found.setdefault(ChunkId(chunk), (sealed, length, []))[2]
        places.append(Place(ServerId(server), host, port))
    return {
        chunk: ChunkPlaces(chunk, sealed, length, tuple(places))
        for chunk, (sealed, length, places) in found.items()
    }
