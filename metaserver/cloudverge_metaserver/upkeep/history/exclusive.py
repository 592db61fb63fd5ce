"""Finds the pages that only the history of a space uses, and the snapshots and trash entries that use them (I33).

When a disk or a quota is full, history is deleted early. But files share bytes, so deleting the oldest history may free
nothing. For example, Ann has copied video.mp4 within her space, and deleted the original. The trash entry looks large,
but the copy uses the same bytes. Deleting the entry would cost her the entry, and free no space.

So this module counts *pages*, the smallest parts of a chunk that ``cleaning`` can free. A page is *exclusive* if
deleting history would free it on a disk that is low on space. It is not exclusive if:
- a present file, a named snapshot or a manual backup needs it;
- its chunk is pinned; or
- so little of its chunk would become unused that ``cleaning`` would skip the chunk.

A page is *released* when the last row that uses it is deleted, and *freed* when a chunkserver gives it back to the
disk. Both measuring (``find_exclusive``) and choosing what to delete (``select_oldest``) start from the exclusive
pages. So a full disk never costs a snapshot or a trash entry that uses none of them.

For a quota (``find_counted``), each page that only the trash and automatic snapshots use counts once. It does not
matter how many copies the page has, whether a backup needs it, or whether ``cleaning`` would free it.

The pages of a chunk are stored as the bits of an integer. All functions need a connection that sees one state of the
database.
"""

import asyncio
import math
from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import AsyncIterator, Container, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import asyncpg

from cloudverge_metaserver.chunks.durability import ReplicaState
from cloudverge_metaserver.database.keptstates import IN_SNAPSHOT, moments_of
from cloudverge_metaserver.database.rows import Connection, unpack_extents
from cloudverge_metaserver.upkeep.allextents import PIECES_AT_ONCE, REGIONS_AT_ONCE, all_extents
from cloudverge_metaserver.upkeep.backups import needed_since
from cloudverge_metaserver.upkeep.cleaning import FULL
from cloudverge_protocol.ids import ID_MAX, PAGE_BYTES, ChunkId, InodeId, ServerId, SpaceId

# Only this many chunks are examined, those with the most history. Each needs up to 2 KiB in each set of pages.
CHUNKS_MAX: Final = 20_000
ROWS_MAX: Final = 100_000  # the most rows of the history that one selection considers
QUICK_S: Final = 1.0
PAUSE_FACTOR: Final = 20

# SQL: how many copies of the chunk ``c`` are on the servers $1. A chunk in a bucket counts as at least one copy,
# because deleting it from a full bucket lets another chunk move there from the disks.
COPIES: Final = f"""greatest(
    (select count(*) from meta.replicas r where r.chunk = c.chunk and r.state <> {ReplicaState.DOOMED}
        and r.server + 0 = any($1::bigint[])),
    exists (select from meta.objects o where o.chunk = c.chunk)::int
)"""  # noqa: S608
MAY_BE_FREED: Final = f"""c.past_bytes > 0 and c.pinned_by is null and {COPIES} > 0
    and not {needed_since("clock_timestamp()", "not b.automatic")}"""
# How many bytes of the chunk ``cleaning`` would estimate as unused once all history is gone. The estimate can be too
# low, because ``live_bytes`` counts a shared range once for each file that uses it.
_LOOKS_UNUSED: Final = """coalesce(c.kept_bytes + c.past_bytes, c.sealed_length, c.durable_length)
    - c.live_bytes + c.past_bytes as looks_unused, c.kept_bytes is not null as is_cleaned"""
# The estimated bytes of the chunk ``c`` that have become unused since ``cleaning`` last searched it.
UNSEARCHED: Final = "coalesce(c.kept_bytes + c.past_bytes, c.sealed_length) - c.live_bytes"
# Unused bytes that are too few for ``cleaning``. It frees them together with the exclusive pages of their chunk.
_UNCLEANED: Final = f"""case when {UNSEARCHED} between 0 and {FULL.share_of_chunk} * c.sealed_length
    then {UNSEARCHED} else 0 end as uncleaned"""
_CHUNKS: Final = f"""
    select c.chunk, coalesce(c.sealed_length, c.durable_length) as length, {COPIES} as copies, {_LOOKS_UNUSED},
        {_UNCLEANED}, c.found_bytes
    from meta.chunks c
    where c.space = $2 and {MAY_BE_FREED} order by c.past_bytes desc limit {CHUNKS_MAX}
"""  # noqa: S608  # our own texts
_COUNTED_CHUNKS: Final = f"""
    select chunk, coalesce(sealed_length, durable_length) as length, 1 as copies, {ID_MAX} as looks_unused,
        false as is_cleaned, 0 as uncleaned, found_bytes
    from meta.chunks
    where space = $1 and past_bytes > 0 order by past_bytes desc limit {CHUNKS_MAX}
"""  # noqa: S608
_NEWEST_FIRST: Final = f"""
    select ino, region, version, until, deleted, packed, extract(epoch from ended_at)::float8 as ended_s,
        {IN_SNAPSHOT} as is_named
    from (
        select *, sum(pieces) over (order by until desc, ino desc, region desc) - pieces as before from (
            select * from meta.past_extents
            where space + 0 = $1 and until <= $2 and (until, ino, region) < ($2::bigint, $3::bigint, $4::bigint)
            order by until desc, ino desc, region desc limit {REGIONS_AT_ONCE}
        ) next
    ) p where before < {PIECES_AT_ONCE} order by until desc, ino desc, region desc
"""  # noqa: S608

_Pages = dict[ChunkId, int]
_Sizes = list[tuple[ChunkId, int]]


class Exclusive(NamedTuple):
    """The exclusive pages of a space, and how many copies each chunk has on the disks that are low on space.

    ``has_all_chunks``: False if ``CHUNKS_MAX`` may have left chunks out.
    ``least_bytes``: how much of each chunk a deletion must release, before ``cleaning`` frees any of it.
    ``counted_bytes``: what deleting all this history at once frees, including unused pages that are freed with it.
    ``rest_bytes``: how much less a deletion in steps may free. Its last step can release too little of a chunk for
    ``cleaning``.
    """

    space: SpaceId
    pages: _Pages
    copies: Mapping[ChunkId, int]
    has_all_chunks: bool
    least_bytes: Mapping[ChunkId, int]
    counted_bytes: int = 0
    rest_bytes: int = 0

    @property
    def size_bytes(self) -> int:
        return self.size_of(self.pages)

    def size_of(self, pages: _Pages) -> int:
        """The disk space of these pages, with all their copies."""
        return PAGE_BYTES * sum(bits.bit_count() * self.copies[chunk] for chunk, bits in pages.items())

    def freed_of(self, chunk: ChunkId, released_bytes: int) -> int:
        """The bytes that ``cleaning`` frees in each copy of a chunk, once ``released_bytes`` of it are released."""
        return released_bytes if released_bytes >= self.least_bytes[chunk] else 0


class Selection(NamedTuple):
    """History that is chosen for deletion: automatic snapshots (``moments``), and ``files`` in the trash.

    All of it was replaced or deleted by the time ``until_s``. Deleting it releases ``size_bytes``, of which
    ``cleaning`` will free ``freed_bytes``. Both count all copies. ``freed`` has the bytes that will be freed in one
    copy of each chunk.
    """

    moments: set[int]
    files: set[InodeId]
    size_bytes: int = 0
    until_s: float = 0.0
    freed_bytes: int = 0
    freed: Mapping[ChunkId, int] = frozendict()


async def find_exclusive(connection: Connection, servers: Sequence[ServerId], space: SpaceId) -> Exclusive:
    """Find the pages that deleting history would free on these servers. Reads all extents of the space."""
    return await _find(
        connection, space, await connection.fetch(_CHUNKS, servers, space), FULL.share_of_chunk
    )


async def find_counted(connection: Connection, space: SpaceId) -> Exclusive:
    """The pages that count for the history's share of the quota. Reads all extents of the space."""
    return await _find(connection, space, await connection.fetch(_COUNTED_CHUNKS, space), 0.0)


def end_of_pause(began_s: float, ended_s: float) -> float:
    """When a space may be measured again, after a measurement from ``began_s`` to ``ended_s``. Pure.

    A slow measurement causes a long pause, so that a large space cannot keep the metaserver busy.
    """
    return ended_s + PAUSE_FACTOR * (ended_s - began_s - QUICK_S)


async def _find(
    connection: Connection, space: SpaceId, candidates: Sequence[asyncpg.Record], least_share: float
) -> Exclusive:
    chunks = {row["chunk"]: row for row in candidates}
    past, kept = defaultdict[ChunkId, int](int), defaultdict[ChunkId, int](int)
    looks_unused = {row["chunk"]: row["looks_unused"] for row in candidates}
    async for row, used in _newest_first(connection, space, chunks):
        _add(kept if row["is_named"] else past, used)
        for extent in unpack_extents(row["packed"]) if row["is_named"] and used else ():
            # A named snapshot keeps these bytes, so they will not become unused.
            if extent.chunk in chunks and chunks[extent.chunk]["is_cleaned"]:
                looks_unused[extent.chunk] -= extent.length
    if past:
        async for rows in all_extents(connection, space):
            _add(kept, await asyncio.to_thread(_pages_of, rows, past))
    pages, least = {}, {}
    for chunk, bits in past.items():
        own = bits & ~kept[chunk]
        unused_bytes = max(0, chunks[chunk]["length"] - (bits | kept[chunk]).bit_count() * PAGE_BYTES)
        uncleaned = min(chunks[chunk]["uncleaned"], unused_bytes)  # the estimate can be too high
        freed_bytes = min(own.bit_count() * PAGE_BYTES + uncleaned, looks_unused[chunk])
        if not kept[chunk] or freed_bytes > least_share * chunks[chunk]["length"]:
            pages[chunk] = own
            enough = int(least_share * chunks[chunk]["length"]) - uncleaned + 1
            least[chunk] = min(enough, own.bit_count() * PAGE_BYTES)
    copies = {chunk: chunks[chunk]["copies"] for chunk in pages}
    counted_bytes = rest_bytes = 0
    for chunk, own in pages.items():
        length, kept_bytes = chunks[chunk]["length"], kept[chunk].bit_count() * PAGE_BYTES
        # The unused bytes that ``cleaning`` has found. None if an earlier release has cleaned the chunk.
        found_bytes = chunks[chunk]["found_bytes"]
        size = own.bit_count() * PAGE_BYTES if found_bytes is None else length - found_bytes - kept_bytes
        counted_bytes += copies[chunk] * max(0, size)
        rest_bytes += copies[chunk] * int(least_share * length) if kept_bytes else 0
    return Exclusive(space, pages, copies, len(chunks) < CHUNKS_MAX, least, counted_bytes, rest_bytes)


async def select_oldest(
    connection: Connection, exclusive: Exclusive, wanted_bytes: int, before_s: float
) -> Selection:
    """Choose the oldest history that ended before ``before_s`` and frees ``wanted_bytes``, or as much as possible."""
    last_seq = await _enough_until(connection, exclusive, wanted_bytes, before_s)
    if last_seq is None:
        return Selection(set(), set())
    moments = await moments_of(connection, exclusive.space)
    seqs = [each.seq for each in moments]
    released, places, files, until_s = dict(exclusive.pages), set[int](), set[InodeId](), 0.0
    async for row, used in _newest_first(connection, exclusive.space, released):
        if row["until"] > last_seq:
            _take(released, used)  # newer history stays, and keeps its pages
        elif any(released[chunk] & bits for chunk, bits in used.items()):
            places.update(range(bisect_left(seqs, row["version"]), bisect_left(seqs, row["until"])))
            until_s = max(until_s, row["ended_s"])
            if row["deleted"]:
                files.add(row["ino"])
    freed = {chunk: exclusive.freed_of(chunk, size) for chunk, size in _sizes(released)}
    freed_bytes = sum(size * exclusive.copies[chunk] for chunk, size in freed.items())
    numbers = {moments[at].number for at in places}
    return Selection(numbers, files, exclusive.size_of(released), until_s, freed_bytes, freed)


async def _enough_until(
    connection: Connection, exclusive: Exclusive, wanted_bytes: int, before_s: float
) -> int | None:
    """The seq up to which rows must be deleted to free ``wanted_bytes``; None if no row qualifies.

    A page is released together with the newest row that uses it.
    """
    left, oldest_first = dict(exclusive.pages), deque[tuple[int, float, _Sizes]](maxlen=ROWS_MAX)
    async for row, used in _newest_first(connection, exclusive.space, left):
        if sizes := _sizes(_take(left, used)):
            oldest_first.appendleft((row["until"], row["ended_s"], sizes))
    last_seq, released = None, Counter[ChunkId]()
    for until, ended_s, sizes in oldest_first:
        if wanted_bytes <= 0 or ended_s >= before_s:
            break
        last_seq = until
        for chunk, size in sizes:
            before = exclusive.freed_of(chunk, released[chunk])
            released[chunk] += size
            wanted_bytes -= (exclusive.freed_of(chunk, released[chunk]) - before) * exclusive.copies[chunk]
    return last_seq


async def _newest_first(
    connection: Connection, space: SpaceId, chunks: Container[ChunkId]
) -> AsyncIterator[tuple[asyncpg.Record, _Pages]]:
    """Each row of past extents, with the pages that it uses in these chunks."""
    last = ID_MAX, 0, 0
    while chunks and (rows := await connection.fetch(_NEWEST_FIRST, space, *last)):
        used = await asyncio.to_thread(list, (_pages_of([row], chunks) for row in rows))
        for row, pages in zip(rows, used, strict=True):
            yield row, pages
        last = rows[-1]["until"], rows[-1]["ino"], rows[-1]["region"]


def _pages_of(rows: Iterable[asyncpg.Record], chunks: Container[ChunkId]) -> _Pages:
    pages = defaultdict[ChunkId, int](int)
    for row in rows:
        for extent in unpack_extents(row["packed"]):
            if extent.chunk in chunks:
                first = extent.chunk_offset // PAGE_BYTES
                end = math.ceil((extent.chunk_offset + extent.length) / PAGE_BYTES)
                pages[extent.chunk] |= (1 << end) - (1 << first)
    return pages


def _sizes(pages: _Pages) -> _Sizes:
    return [(chunk, bits.bit_count() * PAGE_BYTES) for chunk, bits in pages.items() if bits]


def _add(pages: defaultdict[ChunkId, int], more: _Pages) -> None:
    for chunk, bits in more.items():
        pages[chunk] |= bits


def _take(pages: _Pages, used: _Pages) -> _Pages:
    """Remove ``used`` from ``pages``; returns those that were in it."""
    taken = {chunk: pages[chunk] & bits for chunk, bits in used.items()}
    for chunk, bits in taken.items():
        pages[chunk] ^= bits
    return taken
