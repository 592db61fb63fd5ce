"""``cv fsck --read-data``: has every copy on a disk or in a bucket read completely, and compared with its digest.

This module repairs nothing. A server that finds damage tells the metaserver by itself, which then starts the repair.
Blocks that are known to be missing from all copies are not reported for each copy. Instead, ``cv fsck`` names the files
that need them.
"""

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final

import asyncpg

from cloudverge_host.caps import cap
from cloudverge_metaserver.chunks.digests import Digests
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import VERIFY_AGAIN, ObjectState
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.buckets.bucketcalls import Calls, is_whole
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ChunkId, ServerId
from cloudverge_protocol.messages import Place

AT_ONCE: Final = cap(200, tiny=3)  # chunks
EXAMPLES: Final = 5
FAILURES_MAX: Final = 3  # After so many failures in a row, the other copies on that server count as not read.
COUNTED_WITHIN_S: Final = 3600.0
DAMAGED: Final = "copies that are damaged or missing"
NOT_READ: Final = "copies that were not read, because their storage server or bucket does not answer"

_LENGTH: Final = "coalesce(c.sealed_length, c.committed_end)"
_COPIES_OF: Final = f"""
    select c.chunk, {_LENGTH} as length, h.* from ({{}}) c cross join lateral (
        select '' as bucket, s.server, s.host, s.frame_port
        from meta.replicas r join meta.servers s on s.server = r.server and s.removed_at is null
        where r.chunk = c.chunk
            and r.state + 0 in ({ReplicaState.OPEN}, {ReplicaState.GOOD}, {ReplicaState.UNTOLD}, {ReplicaState.BAD})
        union all select o.bucket, g.server, g.host, g.frame_port from meta.objects o left join lateral (
            select * from meta.servers where bucket = o.bucket and removed_at is null
            order by last_seen < now() - interval '10 s', bucket_trouble <> '' limit 1
        ) g on true where o.chunk = c.chunk
            and o.state + 0 in ({ObjectState.SENT}, {ObjectState.STORED}, {ObjectState.BAD}, {ObjectState.RETURNING})
    ) h where c.state <> {ChunkState.DELETED} and {_LENGTH} > 0
"""  # noqa: S608  # our own text
_COPIES: Final = _COPIES_OF.format("select * from meta.chunks where chunk > $1 and chunk <= $2")
_SIZE: Final = f"select coalesce(sum(length), 0)::bigint from ({_COPIES}) k"  # noqa: S608
_PAGE_END: Final = """
    select max(chunk) from (select chunk from meta.chunks where chunk > $1 and chunk <= $2 order by chunk limit $3) k
"""
_LOST: Final = "select lost from meta.partial_chunks where chunk = $1 and $2 = any(examined)"
_NEWEST: Final = "select coalesce(max(chunk), 0) from meta.chunks"
_VERIFIED: Final = (
    "update meta.objects set verified_at = clock_timestamp() "  # noqa: S608
    f"where chunk = $1 and state + 0 = {ObjectState.STORED}"
)


@dataclass
class Faults:
    """How many copies have one fault, and some of them."""

    number: int = 0
    examples: list[str] = field(default_factory=list)


@dataclass
class ReadProgress:
    """The progress of reading all copies. The sizes count each copy, and include the ranges that cleaning has freed."""

    wanted_bytes: int = 0
    read_bytes: int = 0
    bucket_bytes: int = 0  # the part of ``read_bytes`` that was in buckets
    faults: dict[str, Faults] = field(default_factory=lambda: defaultdict(Faults))

    def note(self, fault: str, copy: asyncpg.Record) -> None:
        """Count a copy with this fault."""
        found = self.faults[fault]
        found.number += 1
        if len(found.examples) < EXAMPLES:
            found.examples.append(copy_in_words(copy["chunk"], copy["server"], copy["bucket"]))


def copy_in_words(chunk: int, server: int, bucket: str, place: str | None = None) -> str:
    """Name a copy so that an operator can find it.

    The chunk's id is in hex, as in the names of its files and its object. ``place``, the server's folder and host, is
    shown because the number of a storage node can differ from the number in the name of its folder.
    """
    node = f"storage node {server} ({place})" if place else f"storage node {server}"
    return f"chunk {chunk:016x} " + (f"in the bucket {bucket}" if bucket else f"on {node}")


class FullRead:
    """Has all copies read, one at a time on each server. Chunks that are made after the start are left out."""

    def __init__(self, database: Database, calls: Calls, digests: Digests) -> None:
        self._database, self._calls, self._digests = database, calls, digests

    async def run(self, progress: ReadProgress) -> None:
        """Read all copies."""
        async with self._database.transaction() as connection:
            await connection.execute("set local statement_timeout = 0")
            newest = await connection.fetchval(_NEWEST)
            progress.wanted_bytes = await connection.fetchval(_SIZE, 0, newest, timeout=COUNTED_WITHIN_S)
        after, failures = 0, defaultdict[ServerId, int](int)
        while True:
            async with self._database.connection() as connection:
                if (last := await connection.fetchval(_PAGE_END, after, newest, AT_ONCE)) is None:
                    return
                copies = await connection.fetch(_COPIES, after, last)
            by_server: dict[ServerId, list[asyncpg.Record]] = defaultdict(list)
            for copy in copies:
                by_server[copy["server"]].append(copy)
            await asyncio.gather(*(self._read_all(each, progress, failures) for each in by_server.values()))
            after = last

    async def _read_all(
        self, copies: list[asyncpg.Record], progress: ReadProgress, failures: dict[ServerId, int]
    ) -> None:
        for copy in copies:
            server, fault = copy["server"], NOT_READ
            if server is not None and failures[server] < FAILURES_MAX:
                try:
                    fault, failures[server] = await self._read(copy, progress), 0
                except CloudVergeError:
                    failures[server] += 1
            if fault and await self._is_listed(copy):  # it may have been moved or deleted meanwhile
                progress.note(fault, copy)

    async def _read(self, copy: asyncpg.Record, progress: ReadProgress) -> str:
        """Verify one copy, and return its fault or "". A copy with different contents is recorded by ``Digests``
        instead.
        """
        place, chunk = Place(copy["server"], copy["host"], copy["frame_port"]), ChunkId(copy["chunk"])
        verified = await self._calls.verify(place, chunk)
        is_good, size = is_whole(verified, copy["length"]), min(verified.length, copy["length"])
        await self._digests.is_same(place, chunk, is_object=bool(copy["bucket"]))
        progress.read_bytes += size
        if copy["bucket"]:
            progress.bucket_bytes += size
            async with self._database.connection() as connection:
                await connection.execute(_VERIFIED if is_good else VERIFY_AGAIN, chunk)
        elif not is_good and verified.length >= copy["length"]:
            async with self._database.connection() as connection:
                is_good = {*verified.bad} <= {*(await connection.fetchval(_LOST, chunk, place.server) or ())}
        return "" if is_good else DAMAGED

    async def _is_listed(self, copy: asyncpg.Record) -> bool:
        async with self._database.connection() as connection:
            now = await connection.fetch(_COPIES, copy["chunk"] - 1, copy["chunk"])
        return any((each["bucket"] or each["server"]) == (copy["bucket"] or copy["server"]) for each in now)
