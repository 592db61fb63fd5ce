"""Removes a storage server. It gets no new data, repair copies its chunks to others, and only then is it removed.

The chunks of a dead server cannot be copied from it. The operator can remove it anyway, and repair then makes new
replicas at once. Chunks that had their only copy there stay in the database: they can be read again if the disk comes
back.

If a chunk has blocks that no server has, it cannot get a whole copy elsewhere. Its replica stops delaying the removal
once the good blocks are copied, and stays on the removed disk.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

import structlog

from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import HAS_ALL_COPIES
from cloudverge_metaserver.chunks.partial import IS_SALVAGED
from cloudverge_metaserver.chunks.servers import ONE_AT_A_TIME, ServerRow, Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import ServerId
from cloudverge_protocol.plurals import count_in_words

_log = structlog.get_logger("cloudverge.metaserver")

PLACED_WITHIN_S: Final = 1.0  # for this time after a drain begins, a new chunk may still be put on the server

_DRAIN: Final = "update meta.servers set draining = $2 where server = $1"
# Undoes the removal of a server on the cluster's own machine. A removed storage node must join again instead.
_TAKE_BACK: Final = "update meta.servers set removed_at = null where server = $1 and node = ''"
_LEFT: Final = f"""
    select count(*) filter (where not is_salvaged) as chunks, count(*)
        filter (where c.state = {ChunkState.OPEN}) as open_chunks,
        coalesce(sum(coalesce(c.sealed_length, c.durable_length)) filter (where not is_salvaged), 0)::bigint
            as size_bytes,
        count(*) filter (where is_salvaged) as damaged_chunks,
        count(*) filter (where c.state <> {ChunkState.DELETED} and r.state <> {ReplicaState.DOOMED}
            and not (is_salvaged or {HAS_ALL_COPIES}) and not exists (
            select from meta.replicas o join meta.servers s on s.server = o.server and s.removed_at is null
            where o.chunk = r.chunk and o.server <> $1
                and (o.state in ({ReplicaState.OPEN}, {ReplicaState.GOOD}, {ReplicaState.UNTOLD})
                or o.state = {ReplicaState.BAD}
                and exists (
                select from meta.partial_chunks p
                where p.chunk = r.chunk and o.server = any(p.holders) and r.state = {ReplicaState.BAD}
                    and $1 = any(p.examined) offset 0
            ))
        )) as only_copies
    from meta.replicas r join meta.chunks c on c.chunk = r.chunk
    cross join lateral (select {IS_SALVAGED} as is_salvaged offset 0) salvage
    where r.server + 0 = $1
"""  # noqa: S608  # our own text
_REMOVE: Final = """
    with gone as (
        update meta.servers s set removed_at = clock_timestamp(), draining = true from meta.servers k
        where k.server = $1 and (s.server = k.server or (s.node = k.node and s.node <> '')) returning s.node
    ) insert into meta.removed_nodes (node) select distinct node from gone where node <> '' on conflict do nothing
"""


@dataclass(frozen=True, slots=True)
class Left:
    """The chunks that are still on a server, and whether it has been removed."""

    removed: bool
    chunks: int
    open_chunks: int  # mounts append to them
    size_bytes: int
    only_copies: int
    damaged_chunks: int = 0  # with lost blocks; they are not among ``chunks``


class Removal:
    """Removes servers."""

    def __init__(self, database: Database, servers: Servers) -> None:
        self._database, self._servers = database, servers

    async def keep(self, server: ServerId, *, only_own: bool = False) -> None:
        """Cancel the removal of a server.

        A server on the cluster's own machine is taken back even after its removal.
        """
        async with self._database.connection() as connection:
            if only_own and await connection.fetchval(
                "select node from meta.servers where server = $1", server
            ):
                raise Refused(Code.NOT_FOUND, f"the cluster's machine has no storage server {server}")
            await connection.execute(_TAKE_BACK, server)
        await self._find(server)
        async with self._database.connection() as connection:
            await connection.execute(_DRAIN, server, False)

    async def drain(self, server: ServerId) -> Left:
        """Give the server no new data, and let repair copy its chunks to others; returns what is left.

        Raises Refused if it is unknown or silent, or if too few others can take its chunks.
        """
        row, others = await self._find(server)
        if row.bucket:
            raise Refused(
                Code.INVALID,
                f"storage server {server} is a gateway, and has no contents: cv drain {row.bucket} empties its bucket",
            )
        if not row.state.silent and len(others) < (copies := await self._servers.most_copies()):
            raise Refused(
                Code.INVALID,
                f"the cluster keeps {count_in_words(copies, 'copy', 'copies')} of some files, "
                f"but only {count_in_words(len(others), 'other storage server')} can "
                "take them: add one first with cv add-node or cv add-disk",
            )
        if row.state.silent:
            raise Refused(
                Code.BUSY,
                f"storage server {server} has not answered for {row.unheard_s:.0f} s. Start it, so that its "
                "files can be copied. If it will not come back, remove it with --dead",
            )
        if not row.state.draining:
            async with self._database.connection() as connection:
                await connection.execute(_DRAIN, server, True)
            await asyncio.sleep(PLACED_WITHIN_S)
        async with self._database.connection() as connection:
            left = await connection.fetchrow(_LEFT, server)
        assert left is not None
        return Left(False, **left)

    async def remove(self, server: ServerId, *, dead: bool) -> Left:
        """Remove the server if it is empty, or if it is silent and ``dead``. Otherwise start to empty it."""
        row, _ = await self._find(server)
        if not row.bucket and not (dead and row.state.silent):
            left = await self.drain(server)
            if left.chunks:
                return left
        async with self._database.transaction() as connection:
            # Wait for running registrations. One that has already passed its check for removed servers would undo the
            # removal.
            await connection.execute(ONE_AT_A_TIME)
            found = await connection.fetchrow(_LEFT, server)
            assert found is not None
            removed = row.state.silent or not found["chunks"]
            if removed:
                await connection.execute(_REMOVE, server)
                _log.warning("a storage server was removed", server=server, only_copies=found["only_copies"])
        return Left(removed, **found)

    async def _find(self, server: ServerId) -> tuple[ServerRow, list[ServerRow]]:
        """The server, and the others that can take its replicas."""
        rows = await self._servers.all()
        found = next(
            (row for row in (*rows, *await self._servers.gateways()) if row.state.server == server), None
        )
        if found is None:
            raise Refused(Code.NOT_FOUND, f"there is no storage server {server}")
        return found, [
            row for row in rows if row is not found and not (row.state.silent or row.state.draining)
        ]
