"""What operators do to buckets: add or change one, empty it, remove it."""

from dataclasses import dataclass
from typing import Final

import structlog

from cloudverge_metaserver.access.freespace import placeable_bytes
from cloudverge_metaserver.chunks.buckets import Bucket, all_buckets
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import ObjectState
from cloudverge_metaserver.chunks.servers import ONE_AT_A_TIME, Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.errors import Code, NoRoom, Refused

_log = structlog.get_logger("cloudverge.metaserver")

_ADD: Final = "insert into meta.buckets (bucket) values ($1) on conflict do nothing"
_CHANGE: Final = """
    update meta.buckets set after_s = coalesce($2, after_s), settle_s = coalesce($3, settle_s),
        limit_bytes = coalesce($4, limit_bytes), draining = false where bucket = $1
"""
_SETTLE: Final = f"""
    update meta.objects set due_at = changed_at + $2::float8 * interval '1 s'
        where bucket || '' = $1 and state = {ObjectState.SENT}
"""  # noqa: S608
_DRAIN: Final = "update meta.buckets set draining = true where bucket = $1"
_NEEDED: Final = f"""
    select count(*) as chunks, count(*) filter (where o.state = {ObjectState.BAD}) as damaged,
        coalesce(sum(o.size_bytes), 0)::bigint as size_bytes, coalesce(max(c.wanted_replicas), 1) as copies
    from meta.objects o join meta.chunks c on c.chunk = o.chunk and c.state <> {ChunkState.DELETED}
    where o.bucket || '' = $1
        and not exists (select from meta.replicas r where r.chunk = o.chunk and r.state = {ReplicaState.GOOD})
"""  # noqa: S608
# Forgets the objects and gateways of a bucket. Gateways on the cluster's own machine are deleted, because they have no
# token to revoke, and their names are used again. Those on storage nodes are recorded as removed.
_REMOVE: Final = """
    with objects as (delete from meta.objects where bucket || '' = $1),
    own as (delete from meta.servers where bucket = $1 and node = ''),
    others as (
        update meta.servers set removed_at = coalesce(removed_at, clock_timestamp())
        where bucket = $1 and node <> '' returning node
    ) insert into meta.removed_nodes (node) select node from others on conflict do nothing
"""


@dataclass(frozen=True, slots=True)
class Needed:
    """The chunks that only a bucket has. ``copies``: the most that one of them would need on disks."""

    chunks: int
    damaged: int
    size_bytes: int
    copies: int


class BucketChanges:
    """Carries out ``cv bucket``. ``find``, ``drain`` and ``remove`` raise Refused(NOT_FOUND) for an unknown name."""

    def __init__(self, database: Database, servers: Servers) -> None:
        self._database, self._servers = database, servers

    async def find(self, name: str) -> Bucket:
        """The bucket with this name."""
        found = [each for each in await all_buckets(self._database, self._servers) if each.name == name]
        if not found:
            raise Refused(Code.NOT_FOUND, f"there is no bucket {name}: cv nodes shows those that exist")
        return found[0]

    async def change(
        self, name: str, after_s: float | None, settle_s: float | None, limit: int | None
    ) -> None:
        """Add a bucket, or change those of its settings that are not None. This also cancels a drain."""
        async with self._database.transaction() as connection:
            await connection.execute(_ADD, name)
            await connection.execute(_CHANGE, name, after_s, settle_s, limit)
        # This needs its own transaction. The trigger on meta.objects locks an object and then its bucket, and the
        # opposite order could deadlock.
        if settle_s is not None:
            async with self._database.connection() as connection:
                await connection.execute(_SETTLE, name, settle_s)

    async def needed(self, name: str) -> Needed:
        """What would be lost with the bucket."""
        async with self._database.connection() as connection:
            (row,) = await connection.fetch(_NEEDED, name)
        return Needed(**row)

    async def drain(self, name: str) -> None:
        """Give the bucket no new chunks, and bring back those that it has. Raises NoRoom if they fit nowhere."""
        if (await self.find(name)).draining:
            return
        needed, buckets = await self.needed(name), await all_buckets(self._database, self._servers)
        others = [each for each in buckets if each.name != name and each.state == "up"]
        free = [row.state.free_bytes for row in await self._servers.all() if row.state.takes_more]
        room = placeable_bytes(free, needed.copies) + sum(b.limit_bytes - b.stored_bytes for b in others)
        if needed.size_bytes > room and all(each.limit_bytes for each in others):
            raise NoRoom(
                Code.NO_SPACE,
                f"the bucket {name} has {needed.size_bytes / 1e9:.1f} GB, and the rest of the cluster can take "
                f"{room / 1e9:.1f} GB: first add a disk with cv add-disk, or another bucket with cv bucket add",
            )
        async with self._database.connection() as connection:
            await connection.execute(_DRAIN, name)

    async def remove(self, name: str, *, dead: bool) -> None:
        """Forget a bucket and its gateways. Unless ``dead`` is set, the bucket must have been drained."""
        await self.find(name)
        async with self._database.transaction() as connection:
            await connection.execute(ONE_AT_A_TIME)
            row = await connection.fetchrow("delete from meta.buckets where bucket = $1 returning *", name)
            if row is not None and not dead and (row["objects"] or not row["draining"]):
                raise Refused(Code.BUSY, f"the bucket {name} is still in use: run cv drain {name} first")
            await connection.execute(_REMOVE, name)
        _log.warning("a bucket was removed", bucket=name, objects=row["objects"] if row else 0)
        self._servers.copies_changed()
