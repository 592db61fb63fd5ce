"""Deletes chunks to which nothing refers, and replicas that are not needed.

A chunk is deleted when it is sealed, is not pinned, no backup needs it, and no extent has referred to it for a *grace
period*, in which reads that are under way can finish. While a chunkserver is getting full, the grace period is short.
Under the space's lock, the chunk becomes DELETED, and its replicas are marked for deletion (DOOMED). Doomed replicas
are removed as soon as their servers can be reached. The row of the chunk stays for at least a day, so
that late requests get a clear answer. ``bucketjob`` deletes the objects of DELETED chunks.
"""

import time
from collections import defaultdict
from typing import Final

import structlog

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.backups import needed_since
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.messages import Empty, FrameType, Place, ReplicaDelete

_log = structlog.get_logger("cloudverge.metaserver")

AT_ONCE: Final = 500
TIGHT_GRACE_S: Final = 3.0  # the grace period while a chunkserver is getting full
REMEMBER_S: Final = 24 * 3600.0

_DEAD: Final = f"""
    select c.space, c.chunk from meta.chunks c
    where c.state in ({ChunkState.SEALED}, {ChunkState.DAMAGED}) and c.live_bytes = 0 and c.pinned_by is null
        and c.idle_since < clock_timestamp() - $1::float8 * interval '1 s' and not {needed_since("c.idle_since")}
    order by c.idle_since limit $2
"""  # noqa: S608
_DELETE: Final = f"""
    with gone as (
        update meta.chunks set state = {ChunkState.DELETED}, idle_since = clock_timestamp()
        where chunk = any($2::bigint[]) and space = $1 and state in ({ChunkState.SEALED}, {ChunkState.DAMAGED})
            and live_bytes = 0
            and pinned_by is null
        returning chunk
    )
    update meta.replicas set state = {ReplicaState.DOOMED}, changed_at = clock_timestamp()
    where chunk in (select chunk from gone)
"""  # noqa: S608
_DOOMED: Final = f"""
    select r.chunk from meta.replicas r where r.server + 0 = $1 and r.state = {ReplicaState.DOOMED} limit $2
"""  # noqa: S608
_REMOVED: Final = (
    "delete from meta.replicas "  # noqa: S608
    f"where server = $1 and chunk = any($2::bigint[]) and state = {ReplicaState.DOOMED}"
)
_FORGET: Final = f"""
    with gone as (
        delete from meta.chunks c where c.state = {ChunkState.DELETED}
            and c.idle_since < clock_timestamp() - $1::float8 * interval '1 s'
            and not exists (select from meta.replicas r where r.chunk = c.chunk)
            and not exists (select from meta.objects o where o.chunk = c.chunk) returning chunk
    ), purged as (
        delete from meta.purged_bytes where chunk in (select chunk from gone)
    ) delete from meta.unused_pages where chunk in (select chunk from gone)
"""  # noqa: S608


class Deletion:
    """The job that deletes unused chunks, and removes DOOMED replicas from their servers."""

    def __init__(
        self, database: Database, servers: Servers, links: Links, desk: TicketDesk, grace_s: float
    ) -> None:
        self._database, self._servers, self._links, self._desk = database, servers, links, desk
        self._grace_s = grace_s

    async def run(self) -> bool:
        """Delete what can be deleted now; returns whether there may be more."""
        found = await self._delete_dead()
        removed = await self._remove_doomed()
        async with self._database.connection() as connection:
            await connection.execute(_FORGET, REMEMBER_S)
        return found == AT_ONCE or removed

    async def _delete_dead(self) -> int:
        is_tight = await self._servers.is_tight()
        grace_s = min(self._grace_s, TIGHT_GRACE_S) if is_tight else self._grace_s
        async with self._database.connection() as connection:
            rows = await connection.fetch(_DEAD, grace_s, AT_ONCE)
        by_space: dict[SpaceId, list[int]] = defaultdict(list)
        for space, chunk in rows:
            by_space[SpaceId(space)].append(chunk)
        for space, chunks in by_space.items():
            async with self._database.on_space(space) as connection:
                await connection.execute(_DELETE, space, chunks)
        return len(rows)

    async def _remove_doomed(self) -> bool:
        more = False
        for row in await self._servers.all():
            if not row.state.silent:
                more |= await self._remove_from(row.state.place)
        return more

    async def _remove_from(self, place: Place) -> bool:
        async with self._database.connection() as connection:
            chunks = [r[0] for r in await connection.fetch(_DOOMED, place.server, AT_ONCE)]
        if not chunks:
            return False
        ticket = self._desk.control(place.server, time.time())
        try:
            await self._links.call(
                place, FrameType.REPLICA_DELETE, ReplicaDelete(ticket, tuple(chunks)), Empty, timeout_s=60
            )
        except CloudVergeError as error:
            _log.info("replicas not removed yet", place=place, chunks=len(chunks), reason=error.message)
            return False
        self._servers.space_was_freed()
        async with self._database.connection() as connection:
            await connection.execute(_REMOVED, place.server, chunks)
        return len(chunks) == AT_ONCE
