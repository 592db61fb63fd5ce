"""Seals open chunks for repair, whatever their writer does.

Only sealed chunks are copied, and only they are read by the chunkservers' periodic check for damage. A writer notices a
dead server with its next append, which may never come, and a writer that appends a line every minute fills its chunk
only after weeks. After the seal, the next append fails, and the writer goes on with a new chunk.
"""

import asyncio
from collections.abc import Collection
from typing import Final

import structlog

from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_metaserver.chunks.seal import Sealer
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ChunkId, ServerId, SpaceId

_log = structlog.get_logger("cloudverge.metaserver")

AT_ONCE: Final = 64
OPEN_AT_MOST_S: Final = 24 * 3600.0

# $1: servers that are gone; $2: those that answer; $3: those that take copies. A chunk that has lost a replica is
# sealed only if there is a server to copy from, and one to copy to. Otherwise the seal would gain nothing, and the
# writer's last bytes could not become durable until a copy is made. ``jobs.Abandoned`` finishes seals that have begun.
_DUE: Final = f"""
    select c.space, c.chunk from meta.chunks c cross join lateral (
        select array_agg(r.server) as holders,
            bool_or(r.server = any($1::bigint[]) or s.removed_at is not null) as lacks
        from meta.replicas r join meta.servers s on s.server = r.server
            where r.chunk = c.chunk and r.state = {ReplicaState.OPEN}
    ) h where c.state in ({ChunkState.OPEN}, {ChunkState.DAMAGED}) and c.state = {ChunkState.OPEN} and not c.sealing
        and c.committed_end > 0 and (
        h.lacks and h.holders && $2::bigint[] and not $3::bigint[] <@ h.holders
        or h.holders <@ $2::bigint[] and c.created_at < clock_timestamp() - $4::float8 * interval '1 s'
    ) order by h.lacks desc limit $5
"""  # noqa: S608


class OpenChunks:
    """The part of a pass of ``repair`` that concerns open chunks."""

    def __init__(self, database: Database, sealer: Sealer) -> None:
        self._database, self._sealer = database, sealer

    async def seal_due(self, servers: Collection[ServerState], gone: Collection[ServerId]) -> bool:
        """Seal chunks with a replica on a ``gone`` or removed server, and old ones; returns whether more may be due."""
        answering = [each.server for each in servers if not each.silent]
        targets = [each.server for each in servers if each.takes_more]
        async with self._database.connection() as connection:
            rows = await connection.fetch(_DUE, list(gone), answering, targets, OPEN_AT_MOST_S, AT_ONCE)
        await asyncio.gather(*(self._seal(space, chunk) for space, chunk in rows))
        return len(rows) == AT_ONCE

    async def _seal(self, space: SpaceId, chunk: ChunkId) -> None:
        try:
            await self._sealer.seal(space, chunk)
        except CloudVergeError as error:
            _log.info("chunk not sealed yet", chunk=chunk, reason=error.message)
