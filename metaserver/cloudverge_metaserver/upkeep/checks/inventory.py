"""Compares the list of replicas with the chunkservers, so that a missing replica is found before a reader needs it.

Replicas disappear, for example, when a file system is repaired or a disk returns to an older snapshot. A round asks
each chunkserver for all replicas that the database lists as GOOD there. Those that it does not have completely are
marked BAD, and ``repair`` replaces them.
"""

import time
from collections import defaultdict
from collections.abc import Sequence
from itertools import batched
from typing import Final

import asyncpg
import structlog

from cloudverge_host.caps import cap
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.seal import confirms
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.buckets.bucketcalls import Calls
from cloudverge_metaserver.upkeep.buckets.bucketlisting import Listing
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import REPLICAS_AT_ONCE, ServerId, SpaceId
from cloudverge_protocol.messages import FrameType, Place, ReplicaStat, ReplicaStates

_log = structlog.get_logger("cloudverge.metaserver")

EVERY_S: Final = 24 * 3600.0
AT_ONCE: Final = cap(1000, tiny=5)

_LISTED: Final = f"""
    select r.chunk, r.server, s.host, s.frame_port, c.space, c.sealed_length, clock_timestamp() as at
    from meta.replicas r join meta.chunks c on c.chunk = r.chunk and c.state = {ChunkState.SEALED}
    join meta.servers s on s.server = r.server and s.removed_at is null
        and s.last_seen > clock_timestamp() - interval '1 min'
    where (r.chunk, r.server) > ($1::bigint, $2::bigint) and r.state = {ReplicaState.GOOD}
    order by r.chunk, r.server limit $3
"""  # noqa: S608
_BAD: Final = f"""
    update meta.replicas set state = {ReplicaState.BAD}, changed_at = clock_timestamp()
    where server = $1 and chunk = any($2::bigint[]) and state = {ReplicaState.GOOD} and changed_at < $3
"""  # noqa: S608


class Inventory:
    """The job that checks that listed copies exist. Each pass compares some, and the next one continues there."""

    def __init__(
        self, database: Database, links: Links, desk: TicketDesk, servers: Servers | None = None
    ) -> None:
        self._database, self._links, self._desk = database, links, desk
        self._after = (0, 0)  # the chunk and the server that were compared last
        self._listing = Listing(database, servers, Calls(links, desk)) if servers else None
        self._is_listing = False

    async def run(self) -> bool:
        """Compare the next replicas, or after them the next objects in buckets; returns whether the round goes on."""
        if not self._is_listing and await self._compare_replicas():
            return True
        self._is_listing = self._listing is not None and await self._listing.run()
        return self._is_listing

    async def _compare_replicas(self) -> bool:
        async with self._database.connection() as connection:
            rows = await connection.fetch(_LISTED, *self._after, AT_ONCE)
        by_server: dict[Place, list[asyncpg.Record]] = defaultdict(list)
        for row in rows:
            by_server[Place(ServerId(row["server"]), row["host"], row["frame_port"])].append(row)
        for place, listed in by_server.items():
            for part in batched(listed, REPLICAS_AT_ONCE):
                if not await self._compare(place, part):
                    break
        goes_on = len(rows) == AT_ONCE
        self._after = (rows[-1]["chunk"], rows[-1]["server"]) if goes_on else (0, 0)
        return goes_on

    async def _compare(self, place: Place, listed: Sequence[asyncpg.Record]) -> bool:
        """Set the listed replicas that a server lacks to BAD. Returns whether the server has answered."""
        ticket = self._desk.control(place.server, time.time())
        question = ReplicaStat(ticket, tuple(row["chunk"] for row in listed))
        try:
            found = await self._links.call(place, FrameType.REPLICA_STAT, question, ReplicaStates)
        except CloudVergeError as error:
            _log.info("replicas not compared", server=place.server, reason=error.message)
            return False
        missing: dict[SpaceId, list[int]] = defaultdict(list)
        for row, state in zip(listed, found.states, strict=True):
            if not confirms(state, row["sealed_length"]):
                missing[SpaceId(row["space"])].append(row["chunk"])
        for space, chunks in missing.items():
            _log.warning("replicas are missing", server=place.server, space=space, chunks=len(chunks))
            async with self._database.on_space(space) as connection:
                await connection.execute(_BAD, place.server, chunks, listed[0]["at"])
        return True
