"""Changes the number of copies that spaces keep (``cv copies``).

The setting is stored in the space, and copied to each of its chunks. ``set_copies`` updates the first chunks at once. A
job updates the rest of a very large space, also after a crash. ``repair`` then makes the missing copies, or removes
surplus ones after it has verified those that stay.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from cloudverge_host.caps import cap
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import NEEDS_NO_REPLICAS
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.plurals import count_in_words

AT_ONCE: Final = cap(10_000, tiny=3)
EVERY_S: Final = 3600.0  # a change wakes the job, so this only repeats a pass that has failed

_SPACES: Final = f"""
    select s.space, s.replicas as copies, coalesce(c.size_bytes, 0)::bigint as size_bytes
    from meta.spaces s left join (
        select space, sum(coalesce(kept_bytes, sealed_length, durable_length)) as size_bytes
        from meta.chunks c where state <> {ChunkState.DELETED} and not {NEEDS_NO_REPLICAS} group by space
    ) c on c.space = s.space order by s.space
"""  # noqa: S608  # our own text
_SET: Final = "update meta.spaces set replicas = $2 where space = $1"
# Gives the next $3 chunks of the space $1 its wanted number of replicas. With a lower number, a sealed chunk may have
# enough replicas at once, so its durable length is raised here. Commits that wait for that length would otherwise wait
# for ever.
_FOLLOW: Final = f"""
    update meta.chunks c set wanted_replicas = s.replicas, durable_length = case
        when c.state = {ChunkState.SEALED} and s.replicas <= (
            select count(*) from meta.replicas r
                where r.chunk = c.chunk and r.state in ({ReplicaState.GOOD}, {ReplicaState.UNTOLD})
        ) then c.sealed_length else c.durable_length end
    from meta.spaces s where s.space = $1 and c.wanted_replicas <> s.replicas and c.chunk = any(array(
        select chunk from meta.chunks where space + 0 = $1 and state <> {ChunkState.DELETED} and chunk > $2
            order by chunk limit $3
    ))
"""  # noqa: S608
_BEHIND: Final = f"""
    select max(c.chunk) as last, count(*) as chunks,
        array_agg(distinct c.space)
            filter (where c.state <> {ChunkState.DELETED} and c.wanted_replicas <> s.replicas) as spaces
    from (select * from meta.chunks where chunk > $1 order by chunk limit $2) c
    left join meta.spaces s on s.space = c.space
"""  # noqa: S608


@dataclass(frozen=True, slots=True)
class SpaceCopies:
    """The number of copies that a space keeps. ``size_bytes``: the size of one copy on the disks, with the history."""

    space: SpaceId
    copies: int
    size_bytes: int


async def list_copies(database: Database) -> list[SpaceCopies]:
    """All spaces that have been opened."""
    async with database.connection() as connection:
        return [SpaceCopies(**row) for row in await connection.fetch(_SPACES)]


async def set_copies(database: Database, servers: Servers, spaces: Collection[int], copies: int) -> None:
    """Set the number of copies. Raises Refused if a space is unknown, or if the servers cannot take more copies."""
    chosen = [each for each in await list_copies(database) if each.space in spaces]
    if unknown := set(spaces) - {each.space for each in chosen}:
        raise Refused(Code.NOT_FOUND, f"there is no space {min(unknown)}, or it has never been opened")
    if raised := [each for each in chosen if each.copies < copies]:
        await _check_room(servers, copies, sum(each.size_bytes * (copies - each.copies) for each in raised))
    try:
        for each in chosen:
            async with database.on_space(each.space) as connection:
                await connection.execute(_SET, each.space, copies)
                await connection.execute(_FOLLOW, each.space, 0, AT_ONCE)
    finally:
        servers.copies_changed()


async def _check_room(servers: Servers, copies: int, more_bytes: int) -> None:
    """Refuse more copies than the servers can take, because nothing could be written to these spaces any more."""
    able = [row.state for row in await servers.all() if row.state.takes_more]
    advice = "add one with cv add-disk or cv add-node"
    if len(able) < copies:
        raise Refused(
            Code.INVALID,
            f"{count_in_words(copies, 'copy needs', 'copies need')} {count_in_words(copies, 'storage server')} "
            f"running with free space, and the cluster has {len(able)}: "
            f"{advice}",
        )
    if more_bytes > (free_bytes := sum(server.free_bytes for server in able)):
        raise Refused(
            Code.INVALID,
            f"the further copies need {more_bytes / 1e9:.1f} GB, and the storage servers have "
            f"{free_bytes / 1e9:.1f} GB free: {advice}",
        )


class CopyCount:
    """The job that gives each chunk its space's number of copies. It calls ``changed`` if ``repair`` may have work."""

    def __init__(self, database: Database, changed: Callable[[], None]) -> None:
        self._database, self._changed = database, changed
        self._has_news = False

    async def run(self) -> bool:
        """Look at all chunks, in steps that leave time for other work."""
        after = 0
        while True:
            async with self._database.connection() as connection:
                row = await connection.fetchrow(_BEHIND, after, AT_ONCE)
            assert row is not None
            for space in row["spaces"] or ():
                async with self._database.on_space(space) as connection:
                    await connection.execute(_FOLLOW, space, after, AT_ONCE)
                self._has_news = True
            if row["chunks"] < AT_ONCE:
                break
            after = row["last"]
        if self._has_news:
            self._has_news = False
            self._changed()
        return False
