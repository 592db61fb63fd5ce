"""Moves sealed chunks that are not pinned from the disks to a bucket.

1. The object gets a row (SENDING), so that a crash leaves nothing unknown in the bucket.
2. A gateway reads the replicas, and uploads the object (SENT).
3. After a delay (the bucket's ``settle_s``), a gateway reads all of it back. Some stores confirm a PUT before it is
   durable.
4. In one transaction, the object becomes STORED, and the replicas are marked for deletion (DOOMED).

Replicas go only in step 4, straight after a complete check, and only if this database owns the bucket. Steps 3 and 4
also serve for objects that are suspected of damage, were found after a restore, or are due for a routine check. An
object is compared with the chunk's digest before it is replaced, and before it takes the place of the replicas.
"""

import asyncio
import time
from collections.abc import Sequence
from typing import Final

import asyncpg
import structlog

from cloudverge_metaserver.chunks.buckets import Bucket
from cloudverge_metaserver.chunks.digests import HAS_DIFFERING_COPY, Digests
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import VERIFY_AGAIN, ObjectState
from cloudverge_metaserver.chunks.seal import confirms
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.backups import needed_since
from cloudverge_metaserver.upkeep.buckets.bucketcalls import TRANSFER_WITHIN_S, Calls, is_whole
from cloudverge_metaserver.upkeep.buckets.bucketmarks import BucketMarks
from cloudverge_metaserver.upkeep.buckets.bucketplan import Pressure, lacks_bytes
from cloudverge_protocol import messages
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.messages import FrameType, Place, ReplicaFetch

_log = structlog.get_logger("cloudverge.metaserver")

LOOK_AT: Final = 2000  # replicas in one statement
VERIFIED_AT_ONCE: Final = 4
PAUSE_MAX_S: Final = 60.0
PUT_OFF_S: Final = 30.0
# When to look for a missing object again. A store can get it back, for example when one of its disks returns.
MISSING_AGAIN_S: Final = 3600.0
DAMAGED_AGAIN_S: Final = 24 * 3600.0  # checking a damaged object again costs a download

# The next chunks that may move to the bucket. The query starts from the replicas, because most chunks may be in a
# bucket already. A chunk with unused pages that can be freed now waits for ``cleaning``, so that its object leaves them
# out.
_CANDIDATES: Final = f"""
    select k.chunk, c.space, c.epoch, c.sealed_length, c.wanted_replicas,
        exists (select from meta.objects o where o.chunk = c.chunk offset 0) as has_object,
        c.sealed_at < (select clock_timestamp()) - $4::float8 * interval '1 s' as is_old, k.is_tight
    from (
        select chunk, bool_or(server = any($5::bigint[])) as is_tight
        from (select chunk, server from meta.replicas where chunk > $1 and state + 0 = {ReplicaState.GOOD}
            order by chunk limit $2) r
        group by chunk
    ) k left join lateral (
        select * from meta.chunks c where c.chunk = k.chunk and c.state = {ChunkState.SEALED} and c.pinned_by is null
            and not {HAS_DIFFERING_COPY}
            and c.sealed_length > 0 and (c.live_bytes > 0 or {needed_since("c.idle_since")})
            and not exists (
                select from meta.objects o
                    where o.chunk = c.chunk and (o.bucket <> $3 or o.state not in ({ObjectState.SENDING},
                    {ObjectState.BAD}))
            ) and not exists (
                select from meta.unused_pages u
                where u.chunk = c.chunk and u.waits_for is null and not {needed_since("u.found_at")}
                    and not exists (select from meta.objects o where o.chunk = c.chunk and o.state = {ObjectState.BAD})
            ) offset 0
    ) c on true order by k.chunk
"""  # noqa: S608
_LEAVING_BYTES: Final = f"""
    select coalesce(sum(o.size_bytes), 0)::bigint from meta.buckets b
    join meta.objects o on o.bucket || '' = b.bucket and o.state = {ObjectState.SENT}
    join meta.replicas r on r.chunk = o.chunk and r.server = any($1::bigint[])
    where b.bucket = any($2::text[])
"""  # noqa: S608
_SOURCES: Final = f"""
    select r.server, s.host, s.frame_port from meta.replicas r join meta.servers s on s.server = r.server
    where r.chunk = $1 and r.state <> {ReplicaState.DOOMED} and s.removed_at is null
    order by s.last_seen < now() - interval '10 s', r.state <> {ReplicaState.GOOD}, r.position
"""  # noqa: S608
_SENDING: Final = f"""
    with taking as (select bucket from meta.buckets where bucket = $2 and not draining for update), noted as (
        insert into meta.objects (chunk, bucket, state, size_bytes) select $1, bucket, {ObjectState.SENDING}, 0
            from taking
        on conflict do nothing
    ) select exists (select from taking)
"""  # noqa: S608
_REFUSAL: Final = "update meta.buckets set refusal = $2 where bucket = $1 and refusal <> $2"
_SENT: Final = f"""
    update meta.objects o set state = {ObjectState.SENT}, bucket = b.bucket, size_bytes = $3,
        changed_at = clock_timestamp(),
        verified_at = null, due_at = clock_timestamp() + b.settle_s * interval '1 s'
    from meta.buckets b where o.chunk = $1 and b.bucket = $2
"""  # noqa: S608
_DUE: Final = f"""
    select o.chunk, o.state, o.changed_at, c.space, c.sealed_length from meta.objects o
    join meta.chunks c on c.chunk = o.chunk and c.state = {ChunkState.SEALED}
    where o.due_at < clock_timestamp() and o.bucket = $1
        and o.state + 0 in ({ObjectState.SENT}, {ObjectState.STORED}, {ObjectState.BAD})
        and ($2 or not exists (select from meta.replicas r
            where r.chunk = o.chunk and r.state <> {ReplicaState.DOOMED}))
        and not {HAS_DIFFERING_COPY}
    order by o.due_at limit $3
"""  # noqa: S608  # our own text
_SET: Final = f"""
    update meta.objects set state = $3::smallint, changed_at = clock_timestamp(),
        due_at = clock_timestamp() + $4::float8 * interval '1 s',
        verified_at = case when $3::smallint = {ObjectState.STORED} then clock_timestamp() else verified_at end
    where chunk = $1 and changed_at = $2 returning true
"""  # noqa: S608
_PUT_OFF: Final = """
    update meta.objects set due_at = greatest(due_at, clock_timestamp() + $2::float8 * interval '1 s')
    where chunk = $1 and due_at is not null
"""
# Schedules another check if the chunk still has a replica. Repair may have made one while the object was being read.
_HAS_LATE_REPLICA: Final = f"""{VERIFY_AGAIN}
    and exists (select from meta.replicas where chunk = $1 and state <> {ReplicaState.DOOMED})
"""  # our own text
_LEAVE_DISKS: Final = f"""
    with whole as (update meta.chunks set durable_length = sealed_length where chunk = $1)
    update meta.replicas r set state = {ReplicaState.DOOMED}, changed_at = clock_timestamp()
    where r.chunk = $1 and r.state <> {ReplicaState.DOOMED}
        and not exists (select from meta.differing_copies where chunk = $1)
    and (r.server = any($2::bigint[]) or exists (
        select from meta.servers s where s.server = r.server and s.removed_at is not null
    ))
"""  # noqa: S608


class Moving:
    """Uploads chunks, and verifies their objects.

    Its position among the chunks is only in memory, so a new metaserver begins with the oldest chunk.
    """

    def __init__(self, database: Database, servers: Servers, calls: Calls, marks: BucketMarks) -> None:
        self._database, self._servers, self._calls, self._marks = database, servers, calls, marks
        self._digests = Digests(database, calls.links, calls.desk)
        self._after: dict[str, int] = {}  # by bucket, the chunk that was looked at last
        self._was_pressed = False
        # For each bucket whose uploads fail: the length of the next pause, and the end of the present one.
        self._pauses: dict[str, tuple[float, float]] = {}

    async def lacking_bytes(self, pressure: Pressure, buckets: Sequence[Bucket]) -> int:
        """The bytes that must still leave the disks of ``pressure``, beyond those that are already uploaded."""
        lacking = 0
        if pressure.servers:
            names = [bucket.name for bucket in buckets if bucket.is_ours and not bucket.draining]
            async with self._database.connection() as connection:
                lacking = pressure.size_bytes - await connection.fetchval(
                    _LEAVING_BYTES, pressure.servers, names
                )
        if lacking > 0 and not self._was_pressed:
            self._after.clear()  # the oldest go first
        self._was_pressed = lacking > 0
        return max(0, lacking)

    async def upload(self, bucket: Bucket, gateways: Sequence[Place], pressure: Pressure) -> bool:
        """Give each gateway a chunk; returns whether there may be more."""
        if time.monotonic() < self._pauses.get(bucket.name, (0.0, 0.0))[1]:
            return False
        after, tight = self._after.pop(bucket.name, 0), pressure.servers if pressure.size_bytes else []
        async with self._database.connection() as connection:
            rows = await connection.fetch(_CANDIDATES, after, LOOK_AT, bucket.name, bucket.after_s, tight)
        chosen = [row for row in rows if row["space"] and (row["is_old"] or row["is_tight"])][: len(gateways)]
        if not rows:
            return False
        self._after[bucket.name] = (chosen if len(chosen) == len(gateways) else rows)[-1]["chunk"]
        if chosen:
            await self._marks.before_change(bucket.name, gateways)
        await asyncio.gather(*(self._upload(bucket, *each) for each in zip(gateways, chosen, strict=False)))
        return True

    async def _sources(self, chunk: int) -> tuple[Place, ...]:
        async with self._database.connection() as connection:
            return tuple(Place(*row) for row in await connection.fetch(_SOURCES, chunk))

    async def _upload(self, bucket: Bucket, gateway: Place, row: asyncpg.Record) -> None:
        chunk, space, length = row["chunk"], row["space"], row["sealed_length"]
        async with self._database.connection() as connection:
            if not await connection.fetchval(_SENDING, chunk, bucket.name):
                return
        sources, desk, now_s = await self._sources(chunk), self._calls.desk, time.time()
        ticket = desk.read_one(space, chunk, [place.server for place in (*sources, gateway)], now_s)
        request = ReplicaFetch(
            desk.control(gateway.server, now_s), chunk, space, row["epoch"], length, sources, ticket
        )
        try:
            if row["has_object"] and not await self._digests.is_same(gateway, chunk, is_object=True):
                return
            state = await self._calls.links.call(
                gateway, FrameType.REPLICA_FETCH, request, messages.ReplicaState, TRANSFER_WITHIN_S
            )
        except CloudVergeError as error:
            await self._note_result(bucket, f"chunk {chunk} was not uploaded: {error.message}")
            return
        if not confirms(state, length):
            await self._note_result(
                bucket, f"the bucket {bucket.name} has lost chunk {chunk} at once: check the store"
            )
            return
        async with self._database.connection() as connection:
            await connection.execute(_SENT, chunk, bucket.name, state.object_bytes)
        await self._note_result(bucket, "")

    async def _note_result(self, bucket: Bucket, refusal: str) -> None:
        """Record the result of an upload. After a failure, back off, because each try reads and sends a whole chunk."""
        pause_s, _ = self._pauses.pop(bucket.name, (0.5, 0.0))
        if refusal:
            _log.warning("an upload has failed", bucket=bucket.name, reason=refusal)
            self._pauses[bucket.name] = min(2 * pause_s, PAUSE_MAX_S), time.monotonic() + pause_s
        async with self._database.connection() as connection:
            await connection.execute(_REFUSAL, bucket.name, refusal)

    async def settle(self, bucket: Bucket, gateways: Sequence[Place]) -> bool:
        """Verify the objects that are due, and remove their replicas; returns whether there were any."""
        may_free = bucket.is_ours and not bucket.draining
        async with self._database.connection() as connection:
            rows = await connection.fetch(_DUE, bucket.name, may_free, VERIFIED_AT_ONCE)
        if rows and may_free:
            await self._marks.before_change(bucket.name, gateways)
        for turn, row in enumerate(rows):
            try:
                await self._settle(gateways[turn % len(gateways)], row, may_free=may_free)
            except CloudVergeError as error:
                _log.info("an object was not verified", chunk=row["chunk"], reason=error.message)
                async with self._database.connection() as connection:
                    await connection.execute(_PUT_OFF, row["chunk"], min(PUT_OFF_S, 1.0 + bucket.settle_s))
        return bool(rows)

    async def _settle(self, gateway: Place, row: asyncpg.Record, *, may_free: bool) -> None:
        chunk = row["chunk"]
        sources = await self._sources(chunk) if may_free else ()
        if not await self._digests.is_same(gateway, chunk, is_object=True):
            self._servers.copies_changed()
            return
        if sources and await self._lacks_bytes(gateway, row, sources):
            # The chunk returns to the disks, and its object is then written anew from all copies.
            await self._set(row, ObjectState.RETURNING)
            return
        verified = await self._calls.verify(gateway, chunk)
        if is_whole(verified, row["sealed_length"]):
            async with self._database.on_space(row["space"]) as connection:
                is_stored = await connection.fetchval(
                    _SET, chunk, row["changed_at"], ObjectState.STORED, None
                )
                if is_stored and may_free:
                    await connection.execute(_LEAVE_DISKS, chunk, [place.server for place in sources])
                await connection.execute(_HAS_LATE_REPLICA, chunk)
            return
        _log.warning("an object is missing or damaged", chunk=chunk, bad_blocks=len(verified.bad))
        if row["state"] == ObjectState.SENT:
            await self._set(row, ObjectState.SENDING)
        else:
            await self._set(row, ObjectState.BAD, DAMAGED_AGAIN_S if verified.length else MISSING_AGAIN_S)
            self._servers.copies_changed()

    async def _lacks_bytes(self, gateway: Place, row: asyncpg.Record, sources: Sequence[Place]) -> bool:
        """Whether the replicas have bytes that the object has left out as unused.

        That happens when a restore of the database brings back files that had been deleted by the time the object was
        written.
        """
        (stored,) = await self._calls.states(gateway, [row["chunk"]])
        if not stored.is_cleaned:
            return False
        return lacks_bytes(
            stored, [(await self._calls.states(place, [row["chunk"]]))[0] for place in sources]
        )

    async def _set(self, row: asyncpg.Record, state: ObjectState, due_in_s: float | None = None) -> None:
        async with self._database.connection() as connection:
            await connection.execute(_SET, row["chunk"], row["changed_at"], state, due_in_s)
