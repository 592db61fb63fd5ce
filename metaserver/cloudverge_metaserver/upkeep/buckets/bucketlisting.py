"""Compares ``meta.objects`` with the buckets' own listings of their objects, a page at a time. It changes only the
database.

A listing can be outdated, so an object that it lacks is looked up directly before it counts as missing. An object
without a row gets one, and is then deleted together with its chunk. If the database does not know the chunk, the
database may have been restored from a backup that is older than the object. Like the replicas of such chunks
(``lostchunks``), the object stays for a week after the last restore, so that a newer backup can still be restored.
"""

from typing import Final

import asyncpg
import structlog

from cloudverge_metaserver.chunks.buckets import Bucket, all_buckets
from cloudverge_metaserver.chunks.durability import ChunkState
from cloudverge_metaserver.chunks.objects import ObjectState
from cloudverge_metaserver.chunks.seal import confirms
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.buckets.bucketcalls import Calls
from cloudverge_metaserver.upkeep.buckets.moving import MISSING_AGAIN_S
from cloudverge_metaserver.upkeep.lostchunks import LOST_AFTER_S
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ID_MAX, ChunkId
from cloudverge_protocol.messages import Place

_log = structlog.get_logger("cloudverge.metaserver")

AT_ONCE: Final = 2000  # rows; more than a page of a listing

_LISTED: Final = f"""
    select o.chunk, o.state, o.size_bytes, o.changed_at, c.sealed_length
    from meta.objects o left join meta.chunks c on c.chunk = o.chunk and c.state = {ChunkState.SEALED}
    where o.chunk > $2 and o.chunk <= $3 and o.bucket = $1 order by o.chunk limit $4
"""  # noqa: S608
_BAD: Final = f"""
    update meta.objects set state = {ObjectState.BAD}, changed_at = clock_timestamp(),
        due_at = clock_timestamp() + $3::float8 * interval '1 s'
    where chunk = $1 and changed_at = $2
"""  # noqa: S608
_BACK: Final = (
    "update meta.objects set due_at = clock_timestamp() "  # noqa: S608
    f"where chunk = any($1::bigint[]) and state = {ObjectState.BAD}"
)
_RESIZE: Final = "update meta.objects set size_bytes = $3 where chunk = $1 and changed_at = $2"
# Adds rows for objects that have none. Objects with ids that this database has not given out yet get no row, and so are
# not deleted: they belong to a later state or a copy of the cluster (I15).
_UNKNOWN: Final = f"""
    insert into meta.objects (chunk, bucket, state, size_bytes, due_at)
    select k.chunk, $1, case when c.chunk is null then {ObjectState.DOOMED} else {ObjectState.SENDING} end,
        k.size_bytes, case when c.chunk is null then
        greatest(clock_timestamp(), (select max(since) from meta.lost_chunks) + $4::float8 * interval '1 s') end
    from unnest($2::bigint[], $3::bigint[]) k(chunk, size_bytes) left join meta.chunks c on c.chunk = k.chunk
    where k.chunk <= (select last_value from meta.chunk_ids) and exists (select from meta.buckets where bucket = $1)
    on conflict do nothing
"""  # noqa: S608


class Listing:
    """Compares the buckets' listings with the database. Each pass takes one page, and the next one continues there."""

    def __init__(self, database: Database, servers: Servers, calls: Calls) -> None:
        self._database, self._servers, self._calls = database, servers, calls
        self._at = ("", ID_MAX)  # the bucket and the chunk that were compared last

    async def run(self) -> bool:
        """Compare the next page; returns whether the round goes on."""
        buckets = await all_buckets(self._database, self._servers)
        name, after = self._at
        left = [each for each in buckets if (each.name, ID_MAX) > self._at]
        if not left:
            self._at = ("", ID_MAX)
            return False
        bucket = min(left, key=lambda each: each.name)
        self._at = bucket.name, ID_MAX
        for gateway in bucket.working or [
            row for row in bucket.gateways if not (row.trouble or row.state.silent)
        ]:
            try:
                last = await self._compare(bucket, gateway.state.place, after if bucket.name == name else 0)
            except CloudVergeError as error:
                _log.info("objects not compared", bucket=bucket.name, reason=error.message)
            else:
                self._at = bucket.name, last
                break
        return True

    async def _compare(self, bucket: Bucket, gateway: Place, after: int) -> int:
        """Compare one page of a bucket's listing. Returns the chunk id after which the next page begins."""
        sizes = await self._calls.listing(gateway, ChunkId(after))
        last = max(sizes, default=ID_MAX)
        async with self._database.connection() as connection:
            rows = await connection.fetch(_LISTED, bucket.name, after, last, AT_ONCE)
            await connection.execute(
                _BACK,
                [row["chunk"] for row in rows if row["state"] == ObjectState.BAD and row["chunk"] in sizes],
            )
            last = rows[-1]["chunk"] if len(rows) == AT_ONCE else last
            known = {row["chunk"] for row in rows}
            unknown = {chunk: size for chunk, size in sizes.items() if chunk not in known and chunk <= last}
            if unknown and bucket.is_ours:
                await connection.execute(_UNKNOWN, bucket.name, [*unknown], [*unknown.values()], LOST_AFTER_S)
        if unknown:
            self._servers.copies_changed()  # the new objects may be the only copies of their chunks
        relied_on = [
            row
            for row in rows
            if row["state"] in (ObjectState.STORED, ObjectState.RETURNING) and row["sealed_length"]
        ]
        await self._ask(
            bucket, gateway, [row for row in relied_on if sizes.get(row["chunk"]) != row["size_bytes"]]
        )
        return int(last)

    async def _ask(self, bucket: Bucket, gateway: Place, rows: list[asyncpg.Record]) -> None:
        missing = 0
        for row, state in zip(
            rows, await self._calls.states(gateway, [r["chunk"] for r in rows]), strict=True
        ):
            async with self._database.connection() as connection:
                if confirms(state, row["sealed_length"]):
                    await connection.execute(_RESIZE, row["chunk"], row["changed_at"], state.object_bytes)
                else:
                    await connection.execute(_BAD, row["chunk"], row["changed_at"], MISSING_AGAIN_S)
                    missing += 1
        if missing:
            _log.warning("objects are missing or damaged", bucket=bucket.name, chunks=missing)
            self._servers.copies_changed()
