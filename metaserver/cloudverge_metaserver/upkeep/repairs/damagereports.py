"""Checks replicas that a mount (DAMAGE) or a chunkserver has reported as damaged.

A report alone changes nothing. The chunkserver must verify the replica, and only its answer counts. The queue is
bounded, replicas are checked one after another, and each one at most once a minute. The sender always gets the same
answer at once, so it cannot learn whether a chunk of another space exists.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

import structlog
from cachetools import FIFOCache

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import check_space
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import ObjectState
from cloudverge_metaserver.chunks.seal import Sealer
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ID_MAX, ChunkId, ServerId, SpaceId
from cloudverge_protocol.messages import Damage, Empty, FrameType, Place, ReplicaVerified, ReplicaVerify

_log = structlog.get_logger("cloudverge.metaserver")

WAITING_MAX: Final = 1024
AGAIN_AFTER_S: Final = 60.0
VERIFY_WITHIN_S: Final = 60.0

Suspect = tuple[SpaceId | None, ServerId, ChunkId]

_REPLICA: Final = f"""
    select c.space, c.state, c.sealed_length, c.durable_length, r.state as replica, s.host, s.frame_port
    from meta.chunks c join meta.replicas r on r.chunk = c.chunk and r.server = $2
    join meta.servers s on s.server = r.server
    where c.chunk = $1 and c.state in ({ChunkState.OPEN}, {ChunkState.SEALED})
        and r.state in ({ReplicaState.OPEN}, {ReplicaState.GOOD}, {ReplicaState.UNTOLD})
"""  # noqa: S608
# If the report is about an object in a bucket, this makes it due for verification by ``bucketjob``.
_OBJECT: Final = f"""
    update meta.objects o set due_at = clock_timestamp() from meta.chunks c, meta.servers s
    where o.chunk = $1 and o.state = {ObjectState.STORED} and o.due_at is null and c.chunk = o.chunk
        and c.space = coalesce($3, c.space)
        and s.server = $2 and s.bucket = o.bucket
"""  # noqa: S608
_BAD: Final = f"""
    update meta.replicas set state = {ReplicaState.BAD}, changed_at = clock_timestamp()
    where chunk = $1 and server = $2 and state in ({ReplicaState.GOOD}, {ReplicaState.UNTOLD})
"""  # noqa: S608


class Suspicions:
    """The queue of reports, and the task that checks them."""

    def __init__(
        self, database: Database, links: Links, desk: TicketDesk, sealer: Sealer, found: Callable[[], None]
    ) -> None:
        self._database, self._links, self._desk, self._sealer = database, links, desk, sealer
        self._waiting: asyncio.Queue[Suspect] = asyncio.Queue(WAITING_MAX)
        self._told_at_s = float("-inf")
        self._looked_at: FIFOCache[tuple[ServerId, ChunkId], float] = FIFOCache(WAITING_MAX)
        self._found = found  # called when there is something to repair

    async def report(self, identity: Identity, message: Damage) -> Empty:
        """A mount has received damaged bytes."""
        check_space(identity, message.space)
        if identity.is_confined:
            # A guest must not make the servers read arbitrary chunks. Scrubbing will find real damage.
            return Empty()
        if 0 < message.chunk <= ID_MAX and 0 < message.server <= ID_MAX:
            self._add(message.space, message.server, message.chunk)
        return Empty()

    def suspect(self, server: ServerId, chunk: ChunkId) -> None:
        """A server reports damage on its own disk."""
        self._add(None, server, chunk)

    def _add(self, space: SpaceId | None, server: ServerId, chunk: ChunkId) -> None:
        now_s = time.monotonic()
        if now_s - self._looked_at.get((server, chunk), float("-inf")) < AGAIN_AFTER_S:
            return
        self._looked_at[server, chunk] = now_s
        try:
            self._waiting.put_nowait((space, server, chunk))
        except asyncio.QueueFull:
            if now_s > self._told_at_s + AGAIN_AFTER_S:
                self._told_at_s = now_s
                _log.warning("too many damage reports, some are dropped", server=server)

    async def run(self) -> None:
        """Check one report after another until cancelled."""
        while True:
            space, server, chunk = await self._waiting.get()
            try:
                await self._look_into(space, server, chunk)
            except CloudVergeError as error:
                _log.info("damage report not checked", server=server, chunk=chunk, reason=error.message)
            except Exception:
                _log.exception("damage report not checked", server=server, chunk=chunk)

    async def _look_into(self, space: SpaceId | None, server: ServerId, chunk: ChunkId) -> None:
        async with self._database.connection() as connection:
            row = await connection.fetchrow(_REPLICA, chunk, server)
            if row is None:
                await connection.execute(_OBJECT, chunk, server, space)
        if row is None or space not in (None, row["space"]):
            return
        place = Place(server, row["host"], row["frame_port"])
        verified = await self._links.call(
            place,
            FrameType.REPLICA_VERIFY,
            ReplicaVerify(self._desk.control(server, time.time()), chunk),
            ReplicaVerified,
            timeout_s=VERIFY_WITHIN_S,
        )
        if not verified.bad and verified.length >= (row["sealed_length"] or row["durable_length"]):
            return
        _log.warning("replica is damaged", server=server, chunk=chunk, bad_blocks=len(verified.bad))
        if row["sealed_length"] is None:
            await self._sealer.seal(SpaceId(row["space"]), chunk)  # so that repair can copy it
        async with self._database.on_space(SpaceId(row["space"])) as connection:
            await connection.execute(_BAD, chunk, server)
        self._found()
