"""For ``cv doctor``: shows where the copies of a file are, or which files below a folder have too few copies.

The chunkservers are asked about their copies now, so an outdated database does not make a file look healthy. If no
server has a good copy of a chunk, all its copies are verified block by block. Bytes are lost only where every copy is
damaged, and a file lacks copies only if one of its own blocks does.

A database that was restored from a backup can also refer to bytes that cleaning has freed since that backup. They count
as lost.

For a folder, the chunks of its space are looked at, those with the fewest known copies first, up to ``ASKED_MAX``. If
one lacks copies or bytes, all extents of the space are read. ``cv fsck`` looks at all chunks.
"""

import asyncio
import time
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from functools import reduce
from itertools import batched
from typing import Final, Literal, NamedTuple

import asyncpg
import pydantic
from msgspec.structs import replace

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import GATEWAYS, HAS_ALL_COPIES, ObjectState
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import unpack_extents
from cloudverge_metaserver.namespace.paths import LEFT_OUT, PathOut, Paths, real_ino, shown_ino
from cloudverge_metaserver.upkeep.allextents import all_extents
from cloudverge_metaserver.upkeep.repairs.movedcopies import MovedCopies
from cloudverge_protocol import messages
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_protocol.ids import (
    BLOCK_BYTES,
    CHUNK_BYTES,
    OBJECTS_AT_ONCE,
    REPLICAS_AT_ONCE,
    ChunkId,
    InodeId,
    ServerId,
    SpaceId,
)
from cloudverge_protocol.inodes import Extent, Extents
from cloudverge_protocol.messages import (
    FrameType,
    Place,
    ReplicaStat,
    ReplicaStates,
    ReplicaVerified,
    ReplicaVerify,
)
from cloudverge_protocol.ranges import Ranges, common

VERIFY_WITHIN_S: Final = 60.0
FILES_MAX: Final = 500
CHUNKS_MAX: Final = 500  # the most chunks with too few copies that are examined for a folder
ASKED_MAX: Final = 20_000  # the most chunks that are checked in one pass over the extents
NAMED_AT_ONCE: Final = 500
EXAMINED_WITHIN_S: Final = 240.0
_ALL_BLOCKS: Final = frozenset(range(CHUNK_BYTES // BLOCK_BYTES))

_DOUBTFUL: Final = f"""
    select c.chunk from meta.chunks c cross join lateral (
        select count(*) as copies from meta.replicas r join meta.servers s on s.server = r.server
        where r.chunk = c.chunk and r.state in ({ReplicaState.OPEN}, {ReplicaState.GOOD}, {ReplicaState.UNTOLD})
            and s.removed_at is null
            and s.last_seen > (select clock_timestamp()) - interval '1 min'
    ) good where c.space + 0 = $1 and c.state <> {ChunkState.DELETED} and c.live_bytes > c.past_bytes
    order by good.copies + c.wanted_replicas * {HAS_ALL_COPIES}::integer, c.chunk limit $2
"""  # noqa: S608  # our own text
_IN_USE: Final = f"""
    select chunk from meta.chunks
        where space + 0 = $1 and state <> {ChunkState.DELETED} and live_bytes > past_bytes and chunk > $2
    order by chunk limit $3
"""  # noqa: S608
_COPIES: Final = f"""
    select c.chunk, c.wanted_replicas, coalesce(c.sealed_length, c.committed_end) as length,
        s.server, s.host, s.frame_port
    from unnest($1::bigint[]) k(chunk) join meta.chunks c on c.chunk = k.chunk
    left join meta.replicas r on r.chunk = c.chunk and r.state <> {ReplicaState.DOOMED}
    left join meta.servers s on s.server = r.server and s.removed_at is null
"""  # noqa: S608
_OBJECTS: Final = f"""
    select c.chunk, c.sealed_length as length, g.server, g.host, g.frame_port, g.bucket,
        o.state = {ObjectState.BAD} as is_bad,
        coalesce(extract(epoch from meta.date_of(o.verified_at)), 0)::float8 as verified_at_s
    from unnest($1::bigint[]) k(chunk) join meta.chunks c on c.chunk = k.chunk
    cross join {GATEWAYS} where o.chunk = c.chunk
"""  # noqa: S608  # our own text


class CopiesOut(pydantic.BaseModel):
    """The copies of a file's chunks on one server. ``verified_at_s``: when the oldest check of one of them was."""

    server: int
    address: str
    state: Literal["good", "incomplete", "away"]
    chunks: int
    good: int
    verified_at_s: float
    bucket: str = pydantic.Field("", description="if the server is a gateway to one")


class FileOut(pydantic.BaseModel):
    """A file with too few good copies. ``lost_bytes``: no server can give them now."""

    path: str
    lost_bytes: int


class HealthOut(pydantic.BaseModel):
    """``servers``: of a file. ``files``: those with too few copies, the worst first, but not more than some hundred.

    ``is_complete``: all chunks in doubt were examined, and all their files are listed. ``has_unasked_chunks``: the
    space has so many chunks that the servers were asked only about those with the fewest known copies.
    """

    kind: str
    replicas: int
    servers: list[CopiesOut]
    files: list[FileOut]
    is_complete: bool = True
    has_unasked_chunks: bool = False


class Copy(NamedTuple):
    """One copy of a chunk. ``state`` is its server's description of it, or None if the server does not answer."""

    place: Place
    state: messages.ReplicaState | None
    length: int  # the length that the copy should have
    bucket: str = ""  # the name of the bucket, if the server is a gateway
    has_file: bool = False  # The copy is damaged, but has all blocks of the file that is being examined.

    @property
    def is_good(self) -> bool:
        """Whether the server has all bytes."""
        state = self.state
        return state is not None and state.state in ("SEALED", "OPEN") and state.length >= self.length


class Chunk(NamedTuple):
    """A chunk and its copies."""

    wanted: int
    copies: list[Copy]

    @property
    def lacks_copies(self) -> bool:
        """Whether there are fewer good copies than there should be. A good object in a bucket is enough."""
        return sum(self.wanted if copy.bucket else 1 for copy in self.copies if copy.is_good) < self.wanted

    @property
    def has_only_damaged_copies(self) -> bool:
        """Whether no copy is good, but some may have good blocks."""
        states = [copy.state.state for copy in self.copies if copy.state]
        return not any(copy.is_good for copy in self.copies) and any(state != "ABSENT" for state in states)


class Blocks(NamedTuple):
    """The blocks of a chunk that have no good copy (``lost``), and those that have too few (``weak``)."""

    lost: frozenset[int]
    weak: frozenset[int]


class FileHealth:
    """Examines the copies of files. It answers one request at a time, because each can read a lot."""

    def __init__(
        self, database: Database, links: Links, desk: TicketDesk, paths: Paths, servers: Servers
    ) -> None:
        self._servers = servers
        self._database, self._links, self._desk, self._paths = database, links, desk, paths
        self._turn = asyncio.Lock()

    async def examine(self, identity: Identity, path: str) -> HealthOut:
        """The health of a file or folder. Raises Refused(NOT_FOUND), or Unavailable(BUSY, TIMEOUT)."""
        found = await self._paths.find(identity, path)
        if self._turn.locked():
            raise Unavailable(Code.BUSY, "the metaserver is examining other files: try again in a minute")
        async with self._turn:
            try:
                async with asyncio.timeout(EXAMINED_WITHIN_S):
                    return await self._examine(identity, found)
            except TimeoutError:
                raise Unavailable(Code.TIMEOUT, "this takes too long: ask about a smaller folder") from None

    async def unreadable_files(self, space: SpaceId, away: set[ServerId]) -> set[InodeId]:
        """The files with bytes that no server can give now. ``away``: servers not to ask; those that fail are added."""
        found, last = set[InodeId](), 0
        while True:
            async with self._database.connection() as connection:
                numbers = [row["chunk"] for row in await connection.fetch(_IN_USE, space, last, ASKED_MAX)]
            chunks = await self._copies_of(numbers, away)
            # Search for copies that the database does not list. Repair does that, too, but ``cv restore-backup`` calls
            # this method before repair has had the time.
            hopeless = [number for number, each in chunks.items() if not any(c.is_good for c in each.copies)]
            if hopeless:
                await MovedCopies(self._database, self._servers, self._links, self._desk).find(hopeless)
                chunks |= await self._copies_of(hopeless, away)
            affected = await self._affected(space, 0, chunks, {})
            found.update(ino for ino, size_bytes in affected.items() if size_bytes)
            if len(numbers) < ASKED_MAX:
                return found
            last = numbers[-1]

    async def _affected(
        self, space: SpaceId, file: int, chunks: Mapping[ChunkId, Chunk], used: Mapping[ChunkId, set[int]]
    ) -> dict[InodeId, int]:
        """The files that lack copies, and how many of their bytes are lost.

        ``file``: the only file to look at, or 0 for the whole space. ``used``: the blocks that this file uses.
        """
        lost = {
            number: await self._blocks(number, each, used.get(number))
            for number, each in chunks.items()
            if each.lacks_copies
        }
        cleaned = {
            number: ranges for number, each in chunks.items() if (ranges := await self._cleaned(number, each))
        }
        affected: dict[InodeId, int] = defaultdict(int)
        # Read the extents after asking the servers. Otherwise a file that was deleted and cleaned in between would seem
        # to have lost bytes.
        if lost or cleaned:
            async for ino, extent in self._extents(space, file):
                if (blocks := lost.get(extent.chunk)) and lost_bytes(extent, blocks.weak):
                    affected[ino] += lost_bytes(extent, blocks.lost)
                if size_bytes := bytes_within(extent, cleaned.get(extent.chunk, ())):
                    affected[ino] += size_bytes
        return affected

    async def _cleaned(self, number: ChunkId, chunk: Chunk) -> Sequence[tuple[int, int]]:
        """The ranges that were cleaned on all good copies."""
        good = [copy for copy in chunk.copies if copy.is_good]
        if not good or not all(copy.state and copy.state.is_cleaned for copy in good):
            return ()
        unused: list[Ranges] = [
            state.unused
            for copy in good
            for state in await self._states(copy.place, [number], set())
            if state
        ]
        return reduce(common, unused) if unused else ()

    async def _examine(self, identity: Identity, found: PathOut) -> HealthOut:
        space, above = SpaceId(identity.space), "/".join(step.name for step in found.chain[1:])
        file = 0 if found.kind == "folder" else real_ino(identity, found.ino)
        is_complete, has_unasked_chunks, used = True, False, dict[ChunkId, set[int]]()
        if file:
            chunks = await self._copies_of(
                {extent.chunk async for _, extent in self._extents(space, file)}, set()
            )
            used = await self._used_blocks(space, file, chunks)
        else:
            async with self._database.connection() as connection:
                doubtful = [row["chunk"] for row in await connection.fetch(_DOUBTFUL, space, ASKED_MAX + 1)]
            has_unasked_chunks = len(doubtful) > ASKED_MAX
            chunks = await self._copies_of(doubtful[:ASKED_MAX], set())
            lacking = [number for number, each in chunks.items() if each.lacks_copies]
            lacking.sort(key=lambda number: sum(copy.is_good for copy in chunks[number].copies))
            for number in lacking[CHUNKS_MAX:]:
                del chunks[number]
            is_complete = len(lacking) < CHUNKS_MAX
        affected = await self._affected(space, file, chunks, used)
        if file:
            files = [FileOut(path=above, lost_bytes=size_bytes) for size_bytes in affected.values()]
        else:
            files, are_all_named = await self._named(identity, affected, above)
            is_complete &= are_all_named
        return HealthOut(
            kind=found.kind,
            replicas=min((each.wanted for each in chunks.values()), default=0),
            servers=_by_server(chunks.values()) if file else [],
            files=files,
            is_complete=is_complete,
            has_unasked_chunks=has_unasked_chunks,
        )

    async def _used_blocks(
        self, space: SpaceId, file: int, chunks: Mapping[ChunkId, Chunk]
    ) -> dict[ChunkId, set[int]]:
        """The blocks of a file in those chunks that have only damaged copies."""
        used = {number: set[int]() for number, each in chunks.items() if each.has_only_damaged_copies}
        if used:
            async for _, extent in self._extents(space, file):
                if extent.chunk in used:
                    used[extent.chunk].update(_blocks_of(extent))
        return used

    async def _extents(self, space: SpaceId, file: int) -> AsyncIterator[tuple[InodeId, Extent]]:
        """All extents of ``file``, or of the whole space if ``file`` is 0."""
        async with self._database.snapshot() as connection:
            async for rows in all_extents(connection, space, 1.0, file):
                for ino, extents in await asyncio.to_thread(_unpacked, rows):
                    for extent in extents:
                        yield ino, extent

    async def _copies_of(self, chunks: Collection[int], away: set[ServerId]) -> dict[ChunkId, Chunk]:
        """Ask all servers about their copies of these chunks."""
        async with self._database.connection() as connection:
            rows = await connection.fetch(_COPIES, list(chunks))
            objects = await connection.fetch(_OBJECTS, list(chunks))
        found = {ChunkId(row["chunk"]): Chunk(row["wanted_replicas"], []) for row in rows}
        by_place = defaultdict(list)
        for row in (*rows, *objects):
            if row["server"] is not None:
                by_place[Place(ServerId(row["server"]), row["host"], row["frame_port"])].append(row)
        for copies in await asyncio.gather(
            *(self._ask(place, asked, away) for place, asked in by_place.items())
        ):
            for chunk, copy in copies:
                found[chunk].copies.append(copy)
        return found

    async def _ask(
        self, place: Place, asked: list[asyncpg.Record], away: set[ServerId]
    ) -> list[tuple[ChunkId, Copy]]:
        copies, at_once = [], OBJECTS_AT_ONCE if asked[0].get("bucket") else REPLICAS_AT_ONCE
        for part in batched(asked, at_once):
            states = await self._states(place, [row["chunk"] for row in part], away)
            copies += [
                (row["chunk"], _copy(place, row, state)) for row, state in zip(part, states, strict=True)
            ]
        return copies

    async def _states(
        self, place: Place, chunks: Sequence[ChunkId], away: set[ServerId]
    ) -> Sequence[messages.ReplicaState | None]:
        if place.server in away:
            return [None] * len(chunks)
        request = ReplicaStat(self._desk.control(place.server, time.time()), tuple(chunks))
        try:
            return (await self._links.call(place, FrameType.REPLICA_STAT, request, ReplicaStates)).states
        except CloudVergeError:
            away.add(place.server)
            return [None] * len(chunks)

    async def _blocks(self, number: ChunkId, chunk: Chunk, used: set[int] | None) -> Blocks:
        """Find the lost and weak blocks of a chunk.

        Also sets ``has_file`` for the copies that have all ``used`` blocks.
        """
        if any(copy.is_good for copy in chunk.copies):
            return Blocks(frozenset(), _ALL_BLOCKS)
        if not chunk.has_only_damaged_copies:
            # Share one set, to save memory: a lost disk has very many such chunks.
            return Blocks(_ALL_BLOCKS, _ALL_BLOCKS)
        copies = Counter[int]()
        for at, copy in enumerate(chunk.copies):
            if copy.state is not None and copy.state.state != "ABSENT":
                request = ReplicaVerify(self._desk.control(copy.place.server, time.time()), number)
                try:
                    verified = await self._links.call(
                        copy.place, FrameType.REPLICA_VERIFY, request, ReplicaVerified, VERIFY_WITHIN_S
                    )
                except CloudVergeError:
                    continue
                good = set(range(-(-verified.length // BLOCK_BYTES))).difference(verified.bad)
                copies.update(good)
                chunk.copies[at] = copy._replace(has_file=used is not None and used <= good)
        weak = frozenset(block for block in _ALL_BLOCKS if copies[block] < chunk.wanted)
        return Blocks(_ALL_BLOCKS.difference(copies), weak)

    async def _named(
        self, identity: Identity, affected: Mapping[InodeId, int], above: str
    ) -> tuple[list[FileOut], bool]:
        """The affected files below the path ``above``, the worst first, and whether these are all."""
        worst, found = sorted(affected, key=lambda ino: -affected[ino]), list[FileOut]()
        for part in batched(worst, NAMED_AT_ONCE):
            if len(found) >= FILES_MAX:
                return sorted(found, key=lambda file: -file.lost_bytes), False
            shown = {shown_ino(identity, ino): affected[ino] for ino in part}
            paths = await self._paths.places(identity, list(shown))
            found += [
                FileOut(path=path, lost_bytes=shown[ino])
                for ino, path in paths.items()
                if not above or path.startswith((f"{above}/", f"{LEFT_OUT}/"))
            ]
        return sorted(found, key=lambda file: -file.lost_bytes), True


def _copy(place: Place, row: asyncpg.Record, state: messages.ReplicaState | None) -> Copy:
    """Describe one copy. A gateway remembers no damage, so the database adds the result of an object's last check."""
    if state is not None and row.get("bucket"):
        word = "DAMAGED" if row["is_bad"] and state.state == "SEALED" else state.state
        state = replace(state, state=word, verified_at_s=row["verified_at_s"])
    return Copy(place, state, row["length"], row.get("bucket", ""))


def _blocks_of(extent: Extent) -> range:
    return range(extent.chunk_offset // BLOCK_BYTES, -(-(extent.chunk_offset + extent.length) // BLOCK_BYTES))


def lost_bytes(extent: Extent, lost: frozenset[int]) -> int:
    """The number of bytes of an extent in these blocks. Pure."""
    start, end = extent.chunk_offset, extent.chunk_offset + extent.length
    blocks = _blocks_of(extent)
    return sum(min(end, (at + 1) * BLOCK_BYTES) - max(start, at * BLOCK_BYTES) for at in blocks if at in lost)


def bytes_within(extent: Extent, ranges: Sequence[tuple[int, int]]) -> int:
    """The number of bytes of an extent in these sorted ranges (start, end) of its chunk. Pure."""
    start, end = extent.chunk_offset, extent.chunk_offset + extent.length
    first = bisect_right(ranges, start, key=lambda each: each[1])
    last = bisect_right(ranges, end, key=lambda each: each[0])
    return sum(min(end, high) - max(start, low) for low, high in ranges[first:last])


def _unpacked(rows: Iterable[asyncpg.Record]) -> list[tuple[InodeId, Extents]]:
    return [(row["ino"], unpack_extents(row["packed"])) for row in rows]


def _by_server(chunks: Iterable[Chunk]) -> list[CopiesOut]:
    """Summarize the copies on each server."""
    by_place: dict[Place, list[Copy]] = defaultdict(list)
    for chunk in chunks:
        for copy in chunk.copies:
            by_place[copy.place].append(copy)
    servers = []
    for place, copies in sorted(by_place.items(), key=lambda item: item[0].server):
        good = sum(copy.is_good or copy.has_file for copy in copies)
        answers = [copy.state for copy in copies if copy.state]
        servers.append(
            CopiesOut(
                server=place.server,
                address=f"{place.host}:{place.port}",
                state="away" if not answers else "good" if good == len(copies) else "incomplete",
                chunks=len(copies),
                good=good,
                verified_at_s=min((state.verified_at_s for state in answers), default=0.0),
                bucket=copies[0].bucket,
            )
        )
    return servers
