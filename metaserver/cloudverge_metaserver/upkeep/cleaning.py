"""Frees the disk space of deleted and replaced contents whose chunk also has contents that are in use.

For example, Ann's a.txt and b.txt share a chunk, and a.txt has left the trash. Chunkservers then free the unused pages
of the chunk (``ReplicaClean``) by punching holes into its file. Nothing else changes: the other bytes keep their
places, so neither extents nor mounts notice it. Chunks without any used byte are deleted as a whole (``deadchunks``).

No index leads from a chunk to its files. So one pass reads all extents of a space, and finds the used pages of many
chunks. A pass runs only if enough bytes are unused (``Worth``), or for bytes that a user has purged
(``purgedbytes``). These are freed exactly, also within pages that other files use.

A page that no extent uses stays unused, if its chunk is sealed and not pinned:

* No ``write`` operation that arrives later can refer to it. A pass first sets the chunk's column ``kept_bytes``, and
  from then on commits refuse the chunk unless it is pinned. It can be pinned again only if the pass finds no unused
  page (``has_all_pages``).
* No copy of a file can refer to it, because a copy takes its ranges from extents that exist at its commit.

The extents and the chunks are read in one database snapshot. The unused pages are stored in the database, and freed
some time later, because reads that are under way may still use older extents. A reader that comes even later gets an
error, never zeroes. A backup that was taken before a page was found unused may need it, so the page is kept for as long
as the backup keeps contents.

A server that is away frees the pages after its return. If a server fails to free purged bytes, all are asked again. The
pages of a chunk in a bucket are freed only after ``returning`` has brought the chunk back to the disks.
"""

import asyncio
import time
import zlib
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Final, NamedTuple

import structlog

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.digests import HAS_DIFFERING_COPY
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import ObjectState
from cloudverge_metaserver.chunks.partial import IS_HOLDER
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import unpack_extents
from cloudverge_metaserver.upkeep.allextents import all_extents
from cloudverge_metaserver.upkeep.backups import needed_since
from cloudverge_metaserver.upkeep.deadchunks import TIGHT_GRACE_S
from cloudverge_metaserver.upkeep.purgedbytes import DUE_CHUNKS, PurgedSearch, ranges_in
from cloudverge_protocol.errors import CloudVergeError, Unavailable
from cloudverge_protocol.ids import PAGE_BYTES, ChunkId, ServerId, SpaceId
from cloudverge_protocol.messages import Empty, FrameType, Place, ReplicaClean
from cloudverge_protocol.ranges import merged

_log = structlog.get_logger("cloudverge.metaserver")

Ranges = tuple[tuple[int, int], ...]

CHUNKS_MAX: Final = 2000  # in one pass; each needs 16 KiB of memory
PAUSE_FACTOR: Final = 5  # each pause is this many times as long as the work before it
CLEAN_WITHIN_S: Final = 60.0

_UNUSED: Final = "coalesce(c.kept_bytes, c.sealed_length) - c.live_bytes + c.past_bytes"
_MAY_BE_CLEANED: Final = f"c.state = {ChunkState.SEALED} and c.pinned_by is null and c.live_bytes > 0"
# The chunks that are worth cleaning. The first size condition repeats that of the index ``chunks_unclean``, so that
# PostgreSQL uses it. The share $3 can be stricter. After random writes, the unused pages are scattered and must be
# freed one by one, which is slow. So cleaning waits until a larger share of the chunk is unused.
_UNCLEAN: Final = f"""{_MAY_BE_CLEANED}
    and ({_UNUSED}) * 8 > c.sealed_length and ({_UNUSED}) > $3::float8 * c.sealed_length"""
_SPACES: Final = f"""
    select c.space from meta.chunks c join meta.spaces s on s.space = c.space where {_UNCLEAN}
    group by c.space having sum({_UNUSED}) > greatest($1::bigint, $2::float8 * min(s.used_bytes))
    order by sum({_UNUSED}) desc limit 1
"""  # noqa: S608
_PURGED: Final = f"c.chunk = any(array({DUE_CHUNKS})) and {_MAY_BE_CLEANED}"
_PURGED_SPACE: Final = f"select c.space from meta.chunks c where {_PURGED} order by c.idle_since limit 1"  # noqa: S608
_BEGIN: Final = f"""
    update meta.chunks m set kept_bytes = coalesce(m.kept_bytes, m.sealed_length), has_all_pages = false from (
        select c.chunk, c.kept_bytes is null or c.has_all_pages as had_all_pages from meta.chunks c
        where c.space = $1 and c.chunk = any(array(
            (select c.chunk from meta.chunks c where c.space + 0 = $1 and {_PURGED} limit $2)
            union all
            (select c.chunk from meta.chunks c where c.space = $1 and {_UNCLEAN} order by {_UNUSED} desc limit $2)
            limit $2
        ))
    ) c where m.chunk = c.chunk
    returning m.chunk, m.sealed_length, m.kept_bytes - m.live_bytes + m.past_bytes as unused, c.had_all_pages
"""  # noqa: S608
# Stores the unused pages that a pass has found. If the metaserver stops before this, the next pass finds them again.
_STORE: Final = """
    with found as (
        select * from unnest($2::bigint[], $3::bytea[], $4::bigint[], $6::bigint[]) k(chunk, pages, unused, size)
    ), stored as (
        insert into meta.unused_pages (chunk, found_at, pages) select chunk, $1, pages from found
    )
    update meta.chunks m set kept_bytes = m.kept_bytes - found.unused, has_all_pages = m.chunk = any($5::bigint[]),
        found_bytes = found.size
    from found where m.chunk = found.chunk
"""
_DUE: Final = f"""
    select u.chunk, u.found_at, u.pages, u.purged, u.waits_for, c.sealed_length from meta.unused_pages u
    join meta.chunks c on c.chunk = u.chunk and c.state = {ChunkState.SEALED}
    where coalesce(u.failed_at, u.found_at) < clock_timestamp() - $1::float8 * interval '1 s'
        and not {needed_since("u.found_at")}
        and (u.waits_for is null or u.waits_for && $3::bigint[])
        and not exists (select from meta.objects o where o.chunk = u.chunk and o.state <> {ObjectState.SENDING})
        and not {HAS_DIFFERING_COPY}
    order by u.waits_for is not null, coalesce(u.failed_at, u.found_at) limit $2
"""  # noqa: S608
_FREED: Final = "delete from meta.unused_pages where chunk = $1 and found_at <= $2"
_CLEANED: Final = """
    update meta.chunks set needs_digest = true, freed_bytes = greatest(freed_bytes, $2) where chunk = $1
"""
_FAILED: Final = """
    update meta.unused_pages set failed_at = clock_timestamp() where chunk = $1 and found_at = $2
"""
_WAITS: Final = """
    with older as (delete from meta.unused_pages where chunk = $1 and found_at < $2)
    update meta.unused_pages set waits_for = $3::bigint[] where chunk = $1 and found_at = $2
"""
_PLACES: Final = f"""
    select s.server, s.host, s.frame_port from meta.replicas r join meta.servers s on s.server = r.server
        and s.removed_at is null
    where r.chunk = $1 and (r.state in ({ReplicaState.GOOD}, {ReplicaState.UNTOLD}) or {IS_HOLDER})
        and s.server = any(coalesce($2::bigint[], array[s.server]))
"""  # noqa: S608


class Worth(NamedTuple):
    """The thresholds from which cleaning is worth its cost.

    A chunk is cleaned if more than ``share_of_chunk`` of it is unused. A space gets a pass if the unused bytes of such
    chunks exceed both ``unused_bytes`` and ``share_of_space`` of its size.
    """

    unused_bytes: int
    share_of_space: float
    share_of_chunk: float


NORMAL: Final = Worth(64 * 1024 * 1024, 0.25, 0.33)
TIGHT: Final = Worth(8 * 1024 * 1024, 0.0125, 0.125)  # if a server is getting full
# On full disks, writers wait for the space of what users have deleted. So it is freed however little it is.
FULL: Final = TIGHT._replace(unused_bytes=0, share_of_space=0.0)


class Pages:
    """The used pages of one chunk. ``stored``: the result of ``pack``."""

    def __init__(self, length: int, stored: bytes = b"") -> None:
        self._length = length
        self._used = bytearray(zlib.decompress(stored) if stored else -(-length // PAGE_BYTES))

    @property
    def are_all_used(self) -> bool:
        """Whether there is nothing to free."""
        return 0 not in self._used

    @property
    def unused_bytes(self) -> int:
        """The size of all unused pages, including those that were freed before."""
        return min(self._length, self._used.count(0) * PAGE_BYTES)

    def pack(self) -> bytes:
        """The form for the database."""
        return zlib.compress(self._used, 1)

    def use(self, start: int, end: int) -> None:
        """An extent refers to these bytes."""
        first, last = start // PAGE_BYTES, -(-end // PAGE_BYTES)
        self._used[first:last] = b"\1" * (last - first)

    def unused(self) -> Ranges:
        """The ranges that consist of unused pages."""
        found, used = [], self._used
        start = used.find(0)
        while start >= 0:
            end = used.find(1, start)
            end = len(used) if end < 0 else end
            found.append((start * PAGE_BYTES, min(end * PAGE_BYTES, self._length)))
            start = used.find(0, end)
        return tuple(found)


class Cleaning:
    """Cleans the space with the most unused bytes in each pass, and one with purged bytes.

    ``grace_s``: how long unused pages stay, for reads that are under way.
    """

    def __init__(
        self,
        database: Database,
        servers: Servers,
        links: Links,
        desk: TicketDesk,
        grace_s: float,
    ) -> None:
        self._database, self._servers, self._links, self._desk = database, servers, links, desk
        self._grace_s = grace_s
        self._answering = set[ServerId]()  # the servers that answer in this pass

    async def run(self) -> bool:
        """Do one pass; returns whether it has found work, because then there may be more."""
        is_tight = await self._servers.is_tight()
        worth = NORMAL
        if is_tight:
            worth = FULL if await self._servers.is_full() else TIGHT
        pause_factor = 0 if is_tight else PAUSE_FACTOR
        async with self._database.connection() as connection:
            with_purged = await connection.fetchval(_PURGED_SPACE)
        if with_purged is not None:
            await self._find(SpaceId(with_purged), worth.share_of_chunk, pause_factor)
        async with self._database.connection() as connection:
            space = await connection.fetchval(_SPACES, *worth)
        grace_s = min(self._grace_s, TIGHT_GRACE_S) if is_tight else self._grace_s
        if space is not None:
            await self._find(SpaceId(space), worth.share_of_chunk, pause_factor)
            await asyncio.sleep(grace_s)
        return await self._free(grace_s, is_tight) > 0 or with_purged is not None

    async def _find(self, space: SpaceId, chunk_share: float, pause_factor: int) -> None:
        """Find and store the unused pages of the space's chunks with purged bytes, and of its emptiest ones.

        From then on, commits refuse ``write`` operations that refer to these chunks, unless they are pinned again.
        """
        async with self._database.on_space(space) as connection:
            rows = await connection.fetch(_BEGIN, space, CHUNKS_MAX, chunk_share)
        pages = {ChunkId(row["chunk"]): Pages(row["sealed_length"]) for row in rows}
        async with self._database.snapshot() as connection:
            found_at = await connection.fetchval("select clock_timestamp()")
            purged = await PurgedSearch.begin(connection, space, pages)
            for of_past in (False, True):
                async for regions in all_extents(connection, space, pause_factor, of_past=of_past):
                    await asyncio.to_thread(note_used, pages, [row["packed"] for row in regions])
                    await asyncio.to_thread(purged.note_used, regions, of_past=of_past)
        packed = await asyncio.to_thread(lambda: [each.pack() for each in pages.values()])
        unused = [row["unused"] for row in rows]
        sizes = [each.unused_bytes for each in pages.values()]
        whole = [row["chunk"] for row in rows if row["had_all_pages"] and pages[row["chunk"]].are_all_used]
        whole = [chunk for chunk in whole if not purged.has_unused(chunk)]
        async with self._database.on_space(space) as connection:
            await connection.execute(_STORE, found_at, list(pages), packed, unused, whole, sizes)
            await purged.store(connection, found_at)

    async def _free(self, grace_s: float, is_tight: bool) -> int:
        """Free the pages that nothing needs any more; returns in how many chunks."""
        self._answering = {row.state.server for row in await self._servers.all() if not row.state.silent}
        async with self._database.connection() as connection:
            due = await connection.fetch(_DUE, grace_s, CHUNKS_MAX, list(self._answering))
        cleaned = 0
        for chunk, found_at, pages, purged, waits_for, length in due:
            began_s = time.monotonic()
            found = Pages(length, pages)
            unused = tuple(merged([*found.unused(), *ranges_in(purged)]))
            answers, away = await self._clean(ChunkId(chunk), unused, waits_for)
            must_repeat = bool(purged) and not all(answers)
            is_done = any(answers) and not must_repeat
            async with self._database.connection() as connection:
                if is_done:
                    await connection.execute(_CLEANED, chunk, found.unused_bytes)
                if must_repeat:
                    await connection.execute(_FAILED, chunk, found_at)
                elif away:
                    await connection.execute(_WAITS, chunk, found_at, away)
                else:
                    await connection.execute(_FREED if is_done or waits_for else _FAILED, chunk, found_at)
            cleaned += is_done
            await asyncio.sleep(0 if is_tight else PAUSE_FACTOR * (time.monotonic() - began_s))
        if due:
            _log.info("unused pages freed", chunks=cleaned, failed=len(due) - cleaned)
        return cleaned

    async def _clean(
        self, chunk: ChunkId, unused: Ranges, only: list[ServerId] | None
    ) -> tuple[list[bool], list[ServerId]]:
        """Free these ranges on all servers with a replica, or on those in ``only``.

        Returns whether each server that has answered has freed them, and the servers that are away.
        """
        async with self._database.connection() as connection:
            rows = await connection.fetch(_PLACES, chunk, only)
        places = [Place(ServerId(row["server"]), row["host"], row["frame_port"]) for row in rows]
        answering = [place for place in places if place.server in self._answering]
        done = await asyncio.gather(*(self._clean_on(place, chunk, unused) for place in answering))
        answers = [
            is_done
            for place, is_done in zip(answering, done, strict=True)
            if is_done or place.server in self._answering
        ]
        return answers, [place.server for place in places if place.server not in self._answering]

    async def _clean_on(self, place: Place, chunk: ChunkId, unused: Ranges) -> bool:
        ticket = self._desk.control(place.server, time.time())
        request = ReplicaClean(ticket, chunk, unused)
        try:
            await self._links.call(place, FrameType.REPLICA_CLEAN, request, Empty, timeout_s=CLEAN_WITHIN_S)
        except CloudVergeError as error:
            _log.info("a replica was not cleaned", chunk=chunk, server=place.server, reason=error.message)
            if isinstance(error, Unavailable):
                self._answering.discard(place.server)
            return False
        self._servers.space_was_freed()
        return True


def note_used(pages: Mapping[ChunkId, Pages], regions: Iterable[bytes]) -> None:
    """Mark the pages that the packed extents of some regions use."""
    for extent in chain.from_iterable(map(unpack_extents, regions)):
        if (found := pages.get(extent.chunk)) is not None:
            found.use(extent.chunk_offset, extent.chunk_offset + extent.length)
