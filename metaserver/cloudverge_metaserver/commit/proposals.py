"""Gets the receipts for ``Batch.proposal`` from the chunkservers, while the mount's append is still on its way.

A *proposal* is a write that a mount sends at the same time as its bytes, which saves a round trip. If all replicas give
their receipts in time, it becomes an ordinary entry, and the commit checks it as any other. Otherwise it is left out.
"""

import asyncio
import time
from typing import Final

from cachetools import TTLCache
from msgspec.structs import replace

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import check_writer
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.durability import ChunkState
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import CHUNK_BYTES, ID_MAX, ChunkId
from cloudverge_protocol.messages import Batch, FrameType, Place, Receipt, ReplicaStat, ReplicaStates
from cloudverge_protocol.operations import Write

WITHIN_S: Final = 1.0  # for the receipts; the other entries of the batch wait meanwhile
CHUNKS_MAX: Final = 1024
KNOWN_S: Final = 20.0  # how long the servers of a chunk are cached, with tickets that last much longer

_PLACES: Final = f"""
    select s.server, s.host, s.frame_port from meta.chunks c
    join meta.sessions w on w.session = c.session
    join meta.replicas r on r.chunk = c.chunk join meta.servers s on s.server = r.server
    where c.chunk = $1 and c.space = $2 and w.user_id = $3 and c.state = {ChunkState.OPEN:d}
"""  # noqa: S608  # our own number

Replicas = list[tuple[Place, str]]  # each with a ticket


class Proposals:
    """Turns proposals into entries. It asks the chunkservers only about open chunks of the caller."""

    def __init__(self, database: Database, links: Links, desk: TicketDesk) -> None:
        self._database, self._links, self._desk = database, links, desk
        self._known: TTLCache[tuple[int, int, int], Replicas] = TTLCache(CHUNKS_MAX, KNOWN_S, time.monotonic)

    async def resolve(self, identity: Identity, batch: Batch) -> Batch:
        """The batch with its proposal as the last entry, or else without it. Raises Denied for a reader."""
        check_writer(identity)
        entry, batch = batch.proposal, replace(batch, proposal=None)
        if entry is None or type(entry.op) is not Write or not entry.op.extents:
            return batch
        chunk = entry.op.extents[0].chunk
        end = max(extent.chunk_offset + extent.length for extent in entry.op.extents)
        if not (0 < chunk <= ID_MAX and 0 < end <= CHUNK_BYTES):
            return batch
        replicas = await self._replicas(identity, chunk)
        answers = await asyncio.gather(*(self._receipt(*each, chunk, end) for each in replicas))
        receipts = tuple(filter(None, answers))
        if not receipts or len(receipts) < len(replicas):
            return batch
        return replace(batch, entries=(*batch.entries, entry), receipts=batch.receipts + receipts)

    async def _replicas(self, identity: Identity, chunk: ChunkId) -> Replicas:
        key = chunk, identity.space, identity.user
        if (found := self._known.get(key)) is None:
            async with self._database.connection() as connection:
                rows = await connection.fetch(_PLACES, *key)
            found = [(Place(*row), self._desk.control(row["server"], time.time())) for row in rows]
            if found:
                self._known[key] = found
        return found

    async def _receipt(self, place: Place, ticket: str, chunk: ChunkId, end: int) -> Receipt | None:
        try:
            async with asyncio.timeout(WITHIN_S):
                request = ReplicaStat(ticket, (chunk,), awaited_length=end)
                reply = await self._links.call(place, FrameType.REPLICA_STAT, request, ReplicaStates)
        except CloudVergeError, TimeoutError:
            return None
        state = reply.states[0]
        return state.receipt if state.state == "OPEN" and state.length >= end else None
