"""Finds copies that a restored database does not list.

Repair or an operator may have moved copies since the backup. If no running server has a good listed copy of a chunk,
all chunkservers are asked for others. A chunk that was open at the time of the backup may be found sealed. The buckets
are asked, too, because chunks may have moved there. An object that is found counts as the chunk's copies at once. But
the replicas that the database lists are removed only after the object is verified.
"""

import time
from collections.abc import Collection, Sequence
from itertools import batched
from typing import Final

import asyncpg

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.digests import Digests
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import VERIFY_AGAIN, ObjectState
from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_metaserver.chunks.seal import confirms
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol import messages
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import OBJECTS_AT_ONCE, REPLICAS_AT_ONCE, ChunkId, ServerId
from cloudverge_protocol.messages import (
    FrameType,
    ReplicaStat,
    ReplicaStates,
)

AGAIN_AFTER_S: Final = 3600.0
FAILED_AGAIN_AFTER_S: Final = 30.0
KNOWN_MAX: Final = 500_000

_SOUGHT: Final = f"""
    select chunk, space, coalesce(sealed_length, greatest(durable_length, committed_end)) as length,
        (select bucket from meta.objects o
            where o.chunk = c.chunk and o.state in ({ObjectState.STORED}, {ObjectState.BAD},
            {ObjectState.RETURNING})) as bucket
    from meta.chunks c where chunk = any($1::bigint[]) and state <> {ChunkState.DELETED}
"""  # noqa: S608
_FOUND_OBJECT: Final = f"""
    with whole as (
        update meta.chunks set state = {ChunkState.SEALED}, sealing = false, epoch = greatest(epoch, $4),
            sealed_length = coalesce(sealed_length, $3), durable_length = coalesce(sealed_length, $3),
            sealed_at = coalesce(sealed_at, clock_timestamp()),
            kept_bytes = case when $6 then coalesce(kept_bytes, sealed_length, $3) else kept_bytes end,
            has_all_pages = has_all_pages and not $6
        where chunk = $1 and state <> {ChunkState.DELETED}
            and coalesce(sealed_length, greatest(durable_length, committed_end)) <= $3
        returning chunk
    ), unsealed as (
        update meta.replicas set state = {ReplicaState.STALE}, changed_at = clock_timestamp()
        where chunk in (select chunk from whole) and state = {ReplicaState.OPEN}
    )
    insert into meta.objects as o (chunk, bucket, state, size_bytes, due_at)
    select chunk, b.bucket, {ObjectState.STORED}, $5, clock_timestamp() + b.settle_s * interval '1 s'
    from whole, meta.buckets b where b.bucket = $2
    on conflict (chunk) do update set bucket = $2, state = {ObjectState.STORED}, size_bytes = $5,
        changed_at = clock_timestamp(),
        due_at = excluded.due_at
"""  # noqa: S608
# Lists a copy that was found. For a chunk that is not sealed, it becomes an OPEN replica, so that the next attempt to
# seal the chunk asks its server, too.
_FOUND: Final = f"""
    insert into meta.replicas as r (chunk, server, state, position)
    select chunk, $2, case when state = {ChunkState.SEALED} then {ReplicaState.GOOD} else {ReplicaState.OPEN} end,
        100 from meta.chunks
    where chunk = $1 and state <> {ChunkState.DELETED}
        and coalesce(sealed_length, greatest(durable_length, committed_end)) <= $3
    on conflict (chunk, server) do update set state = excluded.state, changed_at = clock_timestamp()
        where r.state in ({ReplicaState.BAD}, {ReplicaState.STALE})
"""  # noqa: S608
# Lists a damaged copy as BAD, so that repair reads it. Its good blocks may exist nowhere else.
_FOUND_DAMAGED: Final = f"""
    insert into meta.replicas (chunk, server, state, position)
    select chunk, $2, {ReplicaState.BAD}, 100 from meta.chunks
        where chunk = $1 and state <> {ChunkState.DELETED} on conflict do nothing
"""  # noqa: S608


async def _held(
    links: Links, desk: TicketDesk, server: ServerState, chunks: Sequence[ChunkId]
) -> ReplicaStates | None:
    """What a server has of these chunks; None: it does not answer."""
    request = ReplicaStat(desk.control(server.server, time.time()), tuple(chunks))
    try:
        return await links.call(server.place, FrameType.REPLICA_STAT, request, ReplicaStates)
    except CloudVergeError:
        return None


class MovedCopies:
    """Finds complete copies on servers that the database does not list, and lists them.

    It remembers which server it has asked for which chunk. Remembering only the chunk would not do: after a restore,
    the server with the copy may register late, and must then be asked at once.
    """

    def __init__(self, database: Database, servers: Servers, links: Links, desk: TicketDesk) -> None:
        self._database, self._servers, self._links, self._desk = database, servers, links, desk
        self._digests = Digests(database, links, desk)
        self._due_s: dict[tuple[ServerId, ChunkId], float] = {}

    async def find(self, chunks: Collection[ChunkId]) -> set[ChunkId]:
        """Those of the chunks for which a copy was found. Asks a server for each chunk once an hour at most."""
        found = set[ChunkId]()
        if not chunks:
            return found
        if len(self._due_s) > KNOWN_MAX:
            self._due_s.clear()
        async with self._database.connection() as connection:
            rows = [row for row in await connection.fetch(_SOUGHT, list(chunks)) if row["length"]]
        for server in [row for row in await self._servers.with_gateways() if not row.state.silent]:
            now_s, at_once = time.monotonic(), OBJECTS_AT_ONCE if server.bucket else REPLICAS_AT_ONCE
            due = [
                row
                for row in rows
                if self._due_s.get((server.state.server, row["chunk"]), now_s) <= now_s
                and row["bucket"] != server.bucket
            ]
            for part in batched(due, at_once):
                if not await self._ask(server.state, server.bucket, part, found):
                    break
        return found

    async def _note(
        self, server: ServerState, bucket: str, row: asyncpg.Record, state: messages.ReplicaState
    ) -> bool:
        """Record a copy in the database; returns whether it was not listed there before."""
        try:
            if not await self._digests.is_same(server.place, row["chunk"], is_object=bool(bucket)):
                return False
        except CloudVergeError:
            return False
        async with self._database.on_space(row["space"]) as connection:
            if bucket:
                facts = state.length, state.epoch, state.object_bytes, state.is_cleaned
                return await connection.execute(_FOUND_OBJECT, row["chunk"], bucket, *facts) != "INSERT 0 0"
            if not confirms(state, row["length"]):
                return await connection.execute(_FOUND_DAMAGED, row["chunk"], server.server) != "INSERT 0 0"
            if await connection.execute(_FOUND, row["chunk"], server.server, state.length) == "INSERT 0 0":
                return False
            await connection.execute(VERIFY_AGAIN, row["chunk"])
            return True

    async def _ask(
        self, server: ServerState, bucket: str, rows: Sequence[asyncpg.Record], found: set[ChunkId]
    ) -> bool:
        """Ask a server for these chunks, and add those that it has to ``found``. Returns whether it has answered."""
        held = await _held(self._links, self._desk, server, [row["chunk"] for row in rows])
        for row, state in zip(rows, held.states if held else (), strict=False):
            is_damaged = not bucket and state.held_length >= row["length"]
            is_useful = is_damaged or confirms(state, row["length"])
            if is_useful and await self._note(server, bucket, row, state):
                found.add(row["chunk"])
        due_s = time.monotonic() + (AGAIN_AFTER_S if held else FAILED_AGAIN_AFTER_S)
        self._due_s.update(((server.server, row["chunk"]), due_s) for row in rows)
        return held is not None
