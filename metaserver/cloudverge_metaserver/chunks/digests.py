"""Compares the copies of a chunk by their contents, before one counts as a copy or replaces another (I20).

The id of a chunk does not prove its contents. In earlier releases, a database that was rolled back could give out an id
again. For example, chunk 42 then has Ann's report.odt on one disk, and Bob's later photo.jpg on another. If repair took
the two for copies of each other, it could delete the only copy of one file.

So each chunk gets a digest, which is trusted in one of two ways:
- A chunk with ``has_unique_id`` gets its digest soon after its seal, from the replicas that its writer has filled. That
  digest *decides*: a copy that differs is replaced.
- A chunk of an earlier release gets a digest only if all its copies agree. That digest decides nothing: a copy that
  differs is not used, but kept and reported. If the copies disagree from the start, all stay as they are.

A copy that cannot be compared does not count as different.
"""

import asyncio
import time
from collections.abc import Iterable, Mapping
from itertools import combinations
from typing import Final, NamedTuple

import asyncpg
import structlog

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import ObjectState
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol import digests
from cloudverge_protocol.errors import ChunkFault, CloudVergeError
from cloudverge_protocol.ids import ChunkId, ServerId
from cloudverge_protocol.messages import (
    Digest,
    FrameType,
    Place,
    ReplicaDigest,
    ReplicaVerified,
    ReplicaVerify,
)

_log = structlog.get_logger("cloudverge.metaserver")

# In meta.differing_copies, this server id stands for the chunk's object in a bucket.
OBJECT: Final = ServerId(0)
ASK_WITHIN_S: Final = 60.0
VERIFY_WITHIN_S: Final = 700.0

# SQL about a chunk ``c``.
HAS_DIFFERING_COPY: Final = "exists (select from meta.differing_copies d where d.chunk = c.chunk offset 0)"

_CHUNK: Final = f"""
    select c.chunk, c.space, c.state = {ChunkState.SEALED} as is_sealed, c.has_unique_id, d.packed,
        coalesce(c.sealed_length, greatest(c.durable_length, c.committed_end)) as length
    from meta.chunks c left join meta.digests d on d.chunk = c.chunk
        where c.chunk = $1 and c.state <> {ChunkState.DELETED}
"""  # noqa: S608
_COPIES: Final = f"""
    with holders as (
        select server as holder, true as is_listed from meta.replicas
            where chunk = $1 and state + 0 in ({ReplicaState.GOOD}, {ReplicaState.UNTOLD})
        union all select 0, true from meta.objects
            where chunk = $1 and state + 0 in ({ObjectState.SENT}, {ObjectState.STORED}, {ObjectState.RETURNING})
        union all select server, false from meta.differing_copies where chunk = $1
    )
    select h.holder, h.is_listed, s.server, s.host, s.frame_port, s.runs
    from (select holder, bool_or(is_listed) as is_listed from holders group by holder) h cross join lateral (
        select *, last_seen > clock_timestamp() - interval '10 s' and bucket_trouble = '' as runs from (
            select * from meta.servers where server = h.holder
            union all select g.* from meta.objects o join meta.servers g on g.bucket = o.bucket
            where h.holder = 0 and o.chunk = $1
        ) s where removed_at is null order by runs desc limit 1
    ) s order by h.holder = 0, h.holder
"""  # noqa: S608
_STORE: Final = """
    insert into meta.digests select chunk, $2, $3 from meta.chunks where chunk = $1
    on conflict (chunk) do update set packed = $3
"""
_DONE: Final = "update meta.chunks set needs_digest = false where chunk = $1 and needs_digest"
_DIFFERS: Final = "insert into meta.differing_copies select $1, unnest($2::bigint[]) on conflict do nothing"
_IS_NOTED: Final = "select exists (select from meta.differing_copies where chunk = $1 and server = $2)"
_AGREES: Final = """
    delete from meta.differing_copies d where chunk = $1 and (server = any($2::bigint[]) or server <> 0 and not exists (
        select from meta.servers s where s.server = d.server and s.removed_at is null
    ))
"""
# Stops using a copy without deleting it: readers are sent neither to a STALE replica nor to a SENDING object.
_UNLIST: Final = f"""
    with object as (
        update meta.objects set state = {ObjectState.SENDING}, due_at = null, changed_at = clock_timestamp()
        where chunk = $1 and $2::bigint = 0 and state + 0 <> {ObjectState.DOOMED}
    ) update meta.replicas set state = {ReplicaState.STALE}, changed_at = clock_timestamp()
    where chunk = $1 and server = $2 and state + 0 < {ReplicaState.STALE}
"""  # noqa: S608
# Gives up differing copies. An object loses its row, so the next upload replaces it. A replica becomes DOOMED, and
# stays in meta.differing_copies until its server has deleted it.
_DISCARD: Final = f"""
    with note as (delete from meta.differing_copies where chunk = $1 and server = 0 and 0 = any($2::bigint[])),
    object as (delete from meta.objects
        where chunk = $1 and state + 0 = {ObjectState.SENDING} and 0 = any($2::bigint[]))
    insert into meta.replicas (chunk, server, state, position)
    select $1, server, {ReplicaState.DOOMED}, 100 from unnest($2::bigint[]) k(server) where server <> 0
    on conflict (chunk, server) do update set state = {ReplicaState.DOOMED}, changed_at = clock_timestamp()
"""  # noqa: S608


class _Copy(NamedTuple):
    """One copy of a chunk. ``holder``: its server, or OBJECT. ``is_listed``: the database counts it as a good copy."""

    holder: ServerId
    place: Place
    is_listed: bool = False
    runs: bool = True


_Answers = Mapping[_Copy, Digest | None]  # None: the server has answered, but can give no digest


class Digests:
    """Compares copies, and stores digests. Any number of tasks may use it at once, also for the same chunk."""

    def __init__(self, database: Database, links: Links, desk: TicketDesk) -> None:
        self._database, self._links, self._desk = database, links, desk

    async def is_same(self, place: Place, chunk: ChunkId, *, is_object: bool = False) -> bool:
        """Returns False if this copy is known to differ from the chunk, and records that.

        Raises if its server is away.
        """
        if (row := await self._chunk(chunk)) is not None and row["packed"] is None and row["is_sealed"]:
            await self.examine(chunk)
            row = await self._chunk(chunk)
        if row is None:
            return True
        copy, expected = _Copy(OBJECT if is_object else place.server, place), _expected(row)
        found = await self._ask(place, chunk, expected)
        if found is not None and (digests.differ(expected, found) or await self._is_odd(row, copy, found)):
            await self._reject(row, [copy])
            return False
        if row["packed"] is not None:
            return True
        async with self._database.connection() as connection:
            return not await connection.fetchval(_IS_NOTED, chunk, copy.holder)

    async def _is_odd(self, row: asyncpg.Record, copy: _Copy, found: Digest) -> bool:
        """Whether a copy that the database does not list differs from the listed ones.

        This is needed for a chunk that has no digest yet, as happens while the server of a listed copy is away.
        """
        if row["packed"] is not None or not row["is_sealed"]:
            return False
        listed = [each for each in await self._copies(row) if each.is_listed]
        if any(each.holder == copy.holder for each in listed):
            return False
        answers = await self._ask_all(listed, row["chunk"], _expected(row))
        return any(other is not None and digests.differ(other, found) for other in answers.values())

    async def examine(self, chunk: ChunkId) -> bool:
        """Compare all copies of a sealed chunk, and store or renew its digest; returns whether that is finished."""
        row = await self._chunk(chunk)
        if row is None or not row["is_sealed"]:
            return True
        copies = await self._copies(row)
        answers = await self._ask_all(copies, chunk, _expected(row))
        has_all = len(answers) == len(copies)
        if row["packed"] is not None:
            await self._judge(row, answers)
            is_done = has_all
        else:
            is_done = not row["length"] or await self._take_first(row, answers, has_all=has_all)
        if is_done:
            async with self._database.connection() as connection:
                await connection.execute(_DONE, chunk)
        return is_done

    async def _copies(self, row: asyncpg.Record) -> list[_Copy]:
        async with self._database.connection() as connection:
            records = await connection.fetch(_COPIES, row["chunk"]) if row["length"] else []
        return [_Copy(r["holder"], Place(*r[2:5]), r["is_listed"], r["runs"]) for r in records]

    async def _chunk(self, chunk: ChunkId) -> asyncpg.Record | None:
        async with self._database.connection() as connection:
            return await connection.fetchrow(_CHUNK, chunk)

    async def _ask(self, place: Place, chunk: ChunkId, expected: Digest) -> Digest | None:
        ticket = self._desk.control(place.server, time.time())
        request = ReplicaDigest(ticket, chunk, expected.length, expected.unused)
        try:
            return await self._links.call(place, FrameType.REPLICA_DIGEST, request, Digest, ASK_WITHIN_S)
        except ChunkFault:
            return None  # repair and the inventory deal with missing and damaged copies

    async def _ask_all(self, copies: Iterable[_Copy], chunk: ChunkId, expected: Digest) -> _Answers:
        """Ask for the digests of these copies. Copies whose servers are away are left out."""
        answers: dict[_Copy, Digest | None] = {}

        async def ask(copy: _Copy) -> None:
            try:
                answers[copy] = await self._ask(copy.place, chunk, expected)
            except CloudVergeError as error:
                _log.info(
                    "a copy was not compared", chunk=chunk, server=copy.place.server, reason=error.message
                )

        await asyncio.gather(*(ask(copy) for copy in copies if copy.runs))
        return answers

    async def _take_first(self, row: asyncpg.Record, answers: _Answers, *, has_all: bool) -> bool:
        """Store the digest of a chunk that has none; returns whether the chunk needs no further try."""
        chunk, expected = row["chunk"], _expected(row)
        listed = {copy: found for copy, found in answers.items() if copy.is_listed and found is not None}
        await self._reject(row, [copy for copy, found in listed.items() if digests.differ(expected, found)])
        listed = {copy: found for copy, found in listed.items() if not digests.differ(expected, found)}
        if any(digests.differ(one, other) for one, other in combinations(listed.values(), 2)):
            async with self._database.connection() as connection:
                if (
                    await connection.execute(_DIFFERS, chunk, [copy.holder for copy in listed])
                    != "INSERT 0 0"
                ):
                    _log.error("the copies of a chunk have different contents: all are kept", chunk=chunk)
            return True
        whole = [found for found in listed.values() if found.length == row["length"]]
        if not whole or not (has_all or row["has_unique_id"]):
            return False
        first = min(whole, key=digests.unused_bytes)
        async with self._database.transaction() as connection:
            await connection.execute(_STORE, chunk, digests.fingerprint(first), digests.pack(first))
            await connection.execute(_AGREES, chunk, [copy.holder for copy in listed])
        return True

    async def _judge(self, row: asyncpg.Record, answers: _Answers) -> None:
        chunk, expected = row["chunk"], _expected(row)
        wrong = [copy for copy, found in answers.items() if found and digests.differ(expected, found)]
        right = {copy: found for copy, found in answers.items() if copy not in wrong}
        good = {
            copy: found
            for copy, found in right.items()
            if copy.is_listed and found and found.length == row["length"]
        }
        fullest = min(good.values(), key=digests.unused_bytes, default=expected)
        async with self._database.connection() as connection:
            await connection.execute(_AGREES, chunk, [copy.holder for copy in right])
            # Cleaning has freed more ranges since the digest was stored. Renew the digest, or cleaned copies could not
            # be compared with it.
            if fullest.unused != expected.unused:
                await connection.execute(_STORE, chunk, "", digests.pack(fullest))
        await self._reject(row, wrong)
        if wrong and row["has_unique_id"] and await self._has_whole(row, good):
            async with self._database.on_space(row["space"]) as connection:
                await connection.execute(_DISCARD, chunk, [copy.holder for copy in wrong])

    async def _has_whole(self, row: asyncpg.Record, copies: Iterable[_Copy]) -> bool:
        for place in (copy.place for copy in copies):
            request = ReplicaVerify(self._desk.control(place.server, time.time()), row["chunk"])
            read = await self._links.call(
                place, FrameType.REPLICA_VERIFY, request, ReplicaVerified, VERIFY_WITHIN_S
            )
            if not read.bad and read.length >= row["length"]:
                return True
        return False

    async def _reject(self, row: asyncpg.Record, copies: Iterable[_Copy]) -> None:
        for copy in copies:
            async with self._database.on_space(row["space"]) as connection:
                await connection.execute(_UNLIST, row["chunk"], copy.holder)
                if await connection.execute(_DIFFERS, row["chunk"], [copy.holder]) != "INSERT 0 0":
                    _log.error(
                        "a copy has other contents than its chunk",
                        chunk=row["chunk"],
                        server=copy.place.server,
                    )


def _expected(row: asyncpg.Record) -> Digest:
    """The stored digest of a chunk. If it has none, the result has only its space and length to compare."""
    return Digest(row["space"], row["length"], ()) if row["packed"] is None else digests.unpack(row["packed"])
