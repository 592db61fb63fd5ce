"""Deletes the chunks that the database has forgotten, because it was set back to an earlier state.

The operator has restored a backup, or accepted a rollback with ``cv new-history``. The chunks that were written after
that state still use disk space. They stay for a week, so that a newer backup can still be restored. Without one of
these two decisions of the operator, a chunk that the database does not know is never deleted from a disk (I15).
"""

import time
from itertools import batched
from typing import Final

import structlog

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.witnesses import HAS_WITNESS
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import LIST_PARTS
from cloudverge_protocol.messages import Empty, FrameType, Place, ReplicaDelete, ReplicaList, ReplicaListed

_log = structlog.get_logger("cloudverge.metaserver")

LOST_AFTER_S: Final = 7 * 24 * 3600.0
# The job looks so often because the operator can give up these chunks early, and then needs their space at once.
EVERY_S: Final = 10.0
AGAIN_AFTER_S: Final = 600.0  # if a server has not answered
AT_ONCE: Final = 1000
ANSWER_WITHIN_S: Final = 60.0

# The chunks that several restores have lost cannot be told apart, so the week counts from the last restore.
_DUE: Final = f"""
    select array_agg(first) from meta.lost_chunks
    having max(since) < clock_timestamp() - $1::float8 * interval '1 s' and not {HAS_WITNESS}
"""  # noqa: S608  # our own text
_UNKNOWN: Final = """
    select chunk from unnest($1::bigint[]) k(chunk) where not exists (select from meta.chunks c where c.chunk = k.chunk)
"""
_DONE: Final = "delete from meta.lost_chunks where first = any($1::bigint[])"


class LostChunks:
    """The job that deletes the chunks that a restore has lost."""

    def __init__(self, database: Database, servers: Servers, links: Links, desk: TicketDesk) -> None:
        self._database, self._servers, self._links, self._desk = database, servers, links, desk
        self._again_at_s = 0.0

    async def run(self) -> bool:
        """Delete the lost chunks once their week has passed. A server that is away is swept in a later pass."""
        if time.monotonic() < self._again_at_s:
            return False
        async with self._database.connection() as connection:
            due = await connection.fetchval(_DUE, LOST_AFTER_S)
        servers = [row.state for row in await self._servers.all()] if due else []
        done = [not server.silent and await self._sweep(server.place) for server in servers]
        if due and all(done):
            async with self._database.connection() as connection:
                await connection.execute(_DONE, due)
        elif due:
            self._again_at_s = time.monotonic() + AGAIN_AFTER_S
        return False

    async def _sweep(self, place: Place) -> bool:
        """Delete the chunks on one server that the database does not know. Returns whether the server has answered."""
        try:
            count = sum([await self._sweep_part(place, part) for part in range(LIST_PARTS)])
        except CloudVergeError as error:
            _log.info("lost chunks were not deleted yet", server=place.server, reason=error.message)
            return False
        if count:
            self._servers.space_was_freed()
            _log.warning(
                "copies of chunks that a restore has lost were deleted", server=place.server, copies=count
            )
        return True

    async def _sweep_part(self, place: Place, part: int) -> int:
        """Delete the unknown chunks in one part of a server's list; returns their number.

        The server must be asked before the database. A new chunk gets its row before its file, so in this order it
        cannot be mistaken for an unknown one.
        """
        request = ReplicaList(self._desk.control(place.server, time.time()), part)
        held = await self._links.call(place, FrameType.REPLICA_LIST, request, ReplicaListed, ANSWER_WITHIN_S)
        count = 0
        for chunks in batched(held.chunks, AT_ONCE):
            async with self._database.connection() as connection:
                unknown = tuple(row[0] for row in await connection.fetch(_UNKNOWN, chunks))
            if unknown:
                order = ReplicaDelete(self._desk.control(place.server, time.time()), unknown)
                await self._links.call(place, FrameType.REPLICA_DELETE, order, Empty, ANSWER_WITHIN_S)
            count += len(unknown)
        return count
