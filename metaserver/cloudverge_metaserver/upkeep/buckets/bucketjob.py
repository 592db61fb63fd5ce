"""The job for buckets. Only it writes and deletes objects, one at a time for each chunk, so that these steps cannot
race.

A bucket that this database does not own is only read. Its objects are verified, and can be copied to the disks.
"""

import math
import time
from collections.abc import Callable, Sequence
from typing import Final

import structlog

from cloudverge_metaserver.chunks.buckets import Bucket, all_buckets
from cloudverge_metaserver.chunks.durability import ChunkState
from cloudverge_metaserver.chunks.objects import ObjectState
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.buckets.bucketcalls import Calls
from cloudverge_metaserver.upkeep.buckets.bucketmarks import BucketMarks
from cloudverge_metaserver.upkeep.buckets.bucketplan import Pressure, pressure_on, scrub_every_s
from cloudverge_metaserver.upkeep.buckets.moving import Moving
from cloudverge_metaserver.upkeep.buckets.returning import Returning
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import OBJECTS_AT_ONCE
from cloudverge_protocol.messages import Place

_log = structlog.get_logger("cloudverge.metaserver")

EVERY_S: Final = 2.0
# The search for objects to rewrite is rare, because it reads all of meta.unused_pages.
REWRITE_EVERY_S: Final = 10.0

# The objects to delete: those of DELETED chunks, which no file and no backup needs (``deadchunks``), and DOOMED ones,
# whose chunks the database does not know (``bucketlisting``).
_DEAD: Final = f"""
    select o.chunk from meta.chunks c cross join lateral (
        select chunk from meta.objects where chunk = c.chunk and bucket = $1 offset 0
    ) o where c.state = {ChunkState.DELETED}
    union all select chunk from meta.objects
    where bucket || '' = $1 and state = {ObjectState.DOOMED} and (due_at < clock_timestamp() or $3)
    limit $2
"""  # noqa: S608
_KEPT: Final = f"""
    select chunk from meta.objects
        where chunk = any($1::bigint[]) and state = {ObjectState.DOOMED} and due_at >= clock_timestamp()
"""  # noqa: S608
_FORGET: Final = "delete from meta.objects where chunk = any($1::bigint[]) and bucket = $2"
_SCRUB: Final = f"""
    with due as (
        update meta.buckets set scrubbed_at = clock_timestamp()
        where bucket = $1 and scrubbed_at < clock_timestamp() - $2::float8 * interval '1 s' returning bucket
    ) update meta.objects set due_at = coalesce(due_at, clock_timestamp()) where exists (select from due) and chunk = (
        select chunk from meta.objects where bucket || '' = $1 and state = {ObjectState.STORED}
            order by verified_at nulls first limit 1
    )
"""  # noqa: S608


class BucketJob:
    """The job that moves chunks to and from buckets. It calls ``kick`` when replicas must be made or removed."""

    def __init__(self, database: Database, servers: Servers, calls: Calls, kick: Callable[[], None]) -> None:
        self._database, self._servers, self._calls, self._kick = database, servers, calls, kick
        self._marks = marks = BucketMarks(database, calls)
        self._moving, self._returning = (
            Moving(database, servers, calls, marks),
            Returning(database, calls, marks),
        )
        self._rewritten_at_s = -math.inf
        self.has_buckets = False

    async def run(self) -> bool:
        """Do a little of each kind of work for each bucket; returns whether there may be more."""
        buckets = await all_buckets(self._database, self._servers)
        self.has_buckets = bool(buckets)
        if not buckets:
            return False
        pressure = pressure_on(await self._servers.all())
        pressure = pressure._replace(size_bytes=await self._moving.lacking_bytes(pressure, buckets))
        may_rewrite = not pressure.servers and time.monotonic() > self._rewritten_at_s + REWRITE_EVERY_S
        self._rewritten_at_s = time.monotonic() if may_rewrite else self._rewritten_at_s
        # A drain passes its chunks through the disks. It waits while disks are getting full and another bucket is there
        # to take the chunks, so that it leaves the disk space to new contents.
        may_drain = not pressure.servers or not any(bucket.state == "up" for bucket in buckets)
        more = False
        for bucket in buckets:
            gateways = [g.state.place for g in bucket.working if self._servers.is_admitted(g.state.server)]
            may_return = may_drain if bucket.draining else may_rewrite and bucket.is_ours
            try:
                more |= bool(gateways) and await self._tend(bucket, gateways, pressure, may_return=may_return)
            except CloudVergeError as error:
                _log.info("put off", job="buckets", bucket=bucket.name, reason=error.message)
        return more

    async def _tend(
        self, bucket: Bucket, gateways: Sequence[Place], pressure: Pressure, *, may_return: bool
    ) -> bool:
        if bucket.is_ours:
            await self._marks.watch(bucket.name, gateways)
        async with self._database.connection() as connection:
            await connection.execute(_SCRUB, bucket.name, scrub_every_s(bucket.objects))
        if more := await self._moving.settle(bucket, gateways):
            self._kick()
        if bucket.state == "up":
            more |= await self._moving.upload(bucket, gateways, pressure)
        more |= await self._returning.finish(bucket, gateways)
        if may_return and await self._returning.begin(bucket):
            self._kick()
        return await self._delete_dead(bucket, gateways) or more

    async def _delete_dead(self, bucket: Bucket, gateways: Sequence[Place]) -> bool:
        """Delete the objects of deleted and unknown chunks; returns whether there were any.

        An object stays in the bucket, and only loses its row, if a drain comes before its waiting time is over, or if
        this database does not own the bucket. A later listing finds it again.
        """
        async with self._database.connection() as connection:
            chunks = [
                row[0] for row in await connection.fetch(_DEAD, bucket.name, OBJECTS_AT_ONCE, bucket.draining)
            ]
            if not chunks:
                return False
            kept = {row[0] for row in await connection.fetch(_KEPT, chunks)}
        if bucket.is_ours:
            await self._marks.before_change(bucket.name, gateways)
            await self._calls.delete(gateways[0], [chunk for chunk in chunks if chunk not in kept])
        async with self._database.connection() as connection:
            await connection.execute(_FORGET, chunks, bucket.name)
        return True
