"""Brings chunks back from a bucket to the disks: to empty the bucket, or to write an object anew without unused bytes.

The object becomes RETURNING, and ``repair`` makes the replicas. Once they are verified, the object goes back to the
state SENDING, in which nothing relies on it. Then it is deleted, or the disks clean the chunk and ``moving`` uploads it
again. So an object is never replaced while it is the only copy.
"""

from collections.abc import Sequence
from typing import Final

import asyncpg
import structlog

from cloudverge_metaserver.chunks.buckets import Bucket
from cloudverge_metaserver.chunks.digests import Digests
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import ObjectState
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.backups import needed_since
from cloudverge_metaserver.upkeep.buckets.bucketcalls import Calls, is_whole
from cloudverge_metaserver.upkeep.buckets.bucketmarks import BucketMarks
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.messages import Place

_log = structlog.get_logger("cloudverge.metaserver")

DRAINED_AT_ONCE: Final = 32
REWRITTEN_AT_ONCE: Final = 4
# After this time, a chunk that has not returned stops counting towards ``DRAINED_AT_ONCE`` and ``REWRITTEN_AT_ONCE``,
# so that it blocks no others.
STUCK_AFTER_S: Final = 600.0

_BEGIN: Final = f"""
    update meta.objects set state = {ObjectState.RETURNING}, changed_at = clock_timestamp(), due_at = null
    where state + 0 = {ObjectState.STORED} and chunk = any(array({{}} limit greatest(0, $2 - (
        select count(*) from meta.objects
        where state = {ObjectState.RETURNING} and changed_at > clock_timestamp() - $3::float8 * interval '1 s'
    ))))
"""  # noqa: S608
_BEGIN_DRAIN: Final = _BEGIN.format(
    f"select chunk from meta.objects where bucket || '' = $1 and state = {ObjectState.STORED}"  # noqa: S608
)
# Chooses objects of which at least half is unused. An object waits until no backup needs any of its unused pages, so
# that one rewrite frees them all. An object with purged bytes is chosen as soon as no backup needs these.
_BEGIN_REWRITE: Final = _BEGIN.format(f"""
    select distinct p.chunk from meta.unused_pages p
    join meta.objects o on o.chunk = p.chunk and o.bucket = $1 and o.state + 0 = {ObjectState.STORED}
    join meta.chunks c on c.chunk = p.chunk and c.state = {ChunkState.SEALED} and c.live_bytes > 0
    where p.waits_for is null and (
        p.has_newly_purged and not {needed_since("p.found_at")} or c.kept_bytes * 2 <= o.size_bytes
        and not exists (select from meta.unused_pages u where u.chunk = c.chunk and {needed_since("u.found_at")})
    )
""")  # noqa: S608
_ON_DISKS: Final = f"""
    select o.chunk, o.changed_at, c.space, c.sealed_length, c.wanted_replicas, r.places
    from unnest($2::smallint[]) k(state) join meta.objects o on o.bucket || '' = $1 and o.state = k.state
    join meta.chunks c on c.chunk = o.chunk and c.state = {ChunkState.SEALED}
    cross join lateral (
        select array_agg((s.server, s.host, s.frame_port)) as places
        from meta.replicas r join meta.servers s on s.server = r.server and s.removed_at is null
            and s.last_seen > clock_timestamp() - interval '10 s'
        where r.chunk = c.chunk and r.state = {ReplicaState.GOOD}
    ) r where cardinality(r.places) >= c.wanted_replicas limit $3
"""  # noqa: S608
_RELEASE: Final = f"""
    update meta.objects set state = {ObjectState.SENDING}, changed_at = clock_timestamp(), due_at = null
    where chunk = $1 and changed_at = $2 returning true
"""  # noqa: S608
_BAD: Final = f"""
    update meta.replicas set state = {ReplicaState.BAD}, changed_at = clock_timestamp()
        where chunk = $1 and server = $2 and state = {ReplicaState.GOOD}
"""  # noqa: S608
_LEAVE_BEHIND: Final = """
    with noted as (delete from meta.differing_copies where chunk = $1 and server = 0 and $2)
    delete from meta.objects where chunk = $1 and $2
"""
_FORGET: Final = "delete from meta.objects where chunk = $1 and bucket = $2"


class Returning:
    """The part of ``bucketjob`` that brings chunks back to the disks."""

    def __init__(self, database: Database, calls: Calls, marks: BucketMarks) -> None:
        self._database, self._calls, self._marks = database, calls, marks
        self._digests = Digests(database, calls.links, calls.desk)

    async def begin(self, bucket: Bucket) -> bool:
        """Choose some chunks that are to come back; returns whether there are any."""
        query, most = (
            (_BEGIN_DRAIN, DRAINED_AT_ONCE) if bucket.draining else (_BEGIN_REWRITE, REWRITTEN_AT_ONCE)
        )
        async with self._database.connection() as connection:
            return await connection.execute(query, bucket.name, most, STUCK_AFTER_S) != "UPDATE 0"

    async def finish(self, bucket: Bucket, gateways: Sequence[Place]) -> bool:
        """Stop relying on the objects whose chunks are back on the disks; returns whether there were any."""
        async with self._database.connection() as connection:
            states = [ObjectState.SENDING, ObjectState.SENT, ObjectState.BAD] if bucket.draining else []
            states.append(ObjectState.RETURNING)
            rows = await connection.fetch(_ON_DISKS, bucket.name, states, DRAINED_AT_ONCE)
        if rows and bucket.draining and bucket.is_ours:
            await self._marks.before_change(bucket.name, gateways)
        done = 0
        for row in rows:
            try:
                done += await self._finish(bucket, gateways[0], row)
            except CloudVergeError as error:
                _log.info("a chunk has not left its bucket yet", chunk=row["chunk"], reason=error.message)
        return bool(done)

    async def _finish(self, bucket: Bucket, gateway: Place, row: asyncpg.Record) -> bool:
        chunk = row["chunk"]
        for place in (Place(*each) for each in row["places"]):
            if not await self._digests.is_same(place, chunk):
                return False
            if not is_whole(await self._calls.verify(place, chunk), row["sealed_length"]):
                async with self._database.on_space(row["space"]) as connection:
                    await connection.execute(_BAD, chunk, place.server)
                return False
        is_same = await self._digests.is_same(gateway, chunk, is_object=True)
        async with self._database.connection() as connection:
            # An object with different contents is not deleted here. A drain forgets it, and leaves it in the bucket.
            if not is_same:
                await connection.execute(_LEAVE_BEHIND, chunk, bucket.draining)
                return bucket.draining
            if not await connection.fetchval(_RELEASE, chunk, row["changed_at"]):
                return False
        if bucket.draining:
            if bucket.is_ours:  # else the object stays for the cluster that owns it
                await self._calls.delete(gateway, [chunk])
            async with self._database.connection() as connection:
                await connection.execute(_FORGET, chunk, bucket.name)
        return True
