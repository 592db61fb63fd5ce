"""Remembers which bytes of chunks a purge has taken, so that they leave the disks however few they are.

Ordinary cleaning frees whole pages, and only when that is worth its cost. So a purged password among other small files
would stay for ever. Instead, ``cv purge`` notes the ranges of its extents in ``meta.purged_bytes``. They are *pending*
until a pass of ``cleaning`` finds that no extent uses them, and has exactly these bytes freed. Bytes that the history
or an open deleted file still uses stay pending, and are looked at again whenever the use of their chunk has changed.

Erasing is costly: the chunk's object in a bucket and its pieces in off-site backups are written anew. So emptying the
trash notes nothing. And a pass forgets the noted bytes that a present file uses, or else each later version of a file
that was purged once would be erased in this way when it expires.

Example: Ann purges key.txt, the bytes 100 to 140 of a chunk, at noon. At 12:20, the chunk is sealed if it is still open
(``jobs``), and a pass finds the range unused. The chunkservers replace it with zeroes as soon as no metadata backup
needs it. The row stays as long as the chunk, so that off-site backups reuse no older object with these bytes.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from itertools import chain
from typing import Final

import asyncpg
import structlog

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection, unpack_extents
from cloudverge_protocol.ids import ChunkId, InodeId, SpaceId
from cloudverge_protocol.ranges import Range, merged, without

_log = structlog.get_logger("cloudverge.metaserver")

# A pass reads all extents of a space. So a series of purges shares one pass, and a chunk gets at most one in this time.
WAIT_S: Final = 20 * 60
# The separate ranges of one chunk that are freed exactly. Each takes 8 bytes in the chunk's table of checksums. A chunk
# with more loses only whole pages.
RANGES_MAX: Final = 100_000
REGIONS_AT_ONCE: Final = 2_000
PIECES_AT_ONCE: Final = 100_000

# SQL about a row ``b`` of meta.purged_bytes
HAS_WAITED: Final = f"not isempty(b.pending) and b.checked_at < clock_timestamp() - interval '{WAIT_S} s'"
# SQL for the chunks whose purged bytes need a pass. The extra minute covers commits that the last pass did not see yet.
DUE_CHUNKS: Final = f"""
    select b.chunk from meta.purged_bytes b where {HAS_WAITED} and exists (
        select from meta.chunks where chunk = b.chunk and idle_since > b.checked_at - interval '1 min' offset 0
    )
"""  # noqa: S608  # our own text

_NEXT: Final = """
    select ino, region, until, packed from (
        select *, sum(pieces) over (order by ino, region, until) - pieces as before from (
            select * from {rows} p where {which} and (ino, region, until) > ({cursor})
            order by ino, region, until limit {regions}
        ) next
    ) counted where before < {pieces} order by ino, region, until
"""
# The extents of deleted files that are still open. They reach the history only when the file is closed.
_OF_ORPHANS: Final = """(
    select *, 0::bigint as until from meta.extents
    where space = $1 and ino = any(array(select ino from meta.orphans where space = $1 and ino = any($2::bigint[])))
)"""
_NOTE: Final = """
    insert into meta.purged_bytes as b (chunk, ranges, pending)
    select chunk, range_agg(int8range(start, stop)), range_agg(int8range(start, stop))
    from unnest($1::bigint[], $2::bigint[], $3::bigint[]) k(chunk, start, stop) group by chunk
    on conflict (chunk) do update
    set ranges = b.ranges + excluded.ranges, pending = b.pending + excluded.pending, notes = b.notes + 1
"""
_OF_CHUNKS: Final = "select chunk, ranges, notes from meta.purged_bytes where chunk = any($1::bigint[])"
_ORPHANS: Final = "select ino from meta.orphans where space = $1"
# Keeps only the ranges $3 of the chunk $1, unless a purge has noted more since the pass began: it may have taken a file
# that the pass saw as present.
_NARROW: Final = """
    update meta.purged_bytes set ranges = $3::int8multirange, pending = pending * $3::int8multirange
    where chunk = $1 and notes = $2
"""
# Adds the purged ranges $3 to the unused pages that the pass at $2 has found in the chunk $1.
_FOUND: Final = """
    with noted as (
        update meta.unused_pages set purged = $3, has_newly_purged = exists (
            select from meta.purged_bytes where chunk = $1 and pending && $3::int8multirange
        ) where chunk = $1 and found_at = $2
    ) update meta.purged_bytes set pending = pending - $3::int8multirange, checked_at = $2 where chunk = $1
"""


async def note_purged(database: Database, which: str, space: SpaceId, *arguments: object) -> None:
    """Note the bytes of the past extents that match ``which``, an SQL condition as in ``thinning.remove``."""
    await _note(database, "meta.past_extents", which, space, *arguments)


async def note_still_open(database: Database, space: SpaceId, inos: Sequence[InodeId]) -> None:
    """Note the bytes of those of these files that are deleted, but that a program still has open."""
    await _note(database, _OF_ORPHANS, "true", space, inos)


async def _note(database: Database, table: str, which: str, space: SpaceId, *arguments: object) -> None:
    cursor = ", ".join(f"${len(arguments) + number}::bigint" for number in (2, 3, 4))
    query = _NEXT.format(
        rows=table, which=which, cursor=cursor, regions=REGIONS_AT_ONCE, pieces=PIECES_AT_ONCE
    )
    last = [0, 0, 0]
    while True:
        async with database.connection() as connection:
            rows = await connection.fetch(query, space, *arguments, *last)
        if not rows:
            return
        *last, _ = rows[-1]
        found = await asyncio.to_thread(_by_chunk, [row["packed"] for row in rows])
        if flat := [(chunk, *each) for chunk, ranges in found.items() for each in ranges]:
            async with database.on_space(space) as connection:
                await connection.execute(_NOTE, *zip(*flat, strict=True))


class PurgedSearch:
    """The purged bytes of some chunks, less those that a pass has found in use so far."""

    def __init__(self, rows: Sequence[asyncpg.Record], orphans: Collection[int]) -> None:
        self._notes: dict[ChunkId, int] = {row["chunk"]: row["notes"] for row in rows}
        self._purged: dict[ChunkId, list[Range]] = {row["chunk"]: ranges_in(row["ranges"]) for row in rows}
        self._unused, self._orphans = dict(self._purged), orphans

    @classmethod
    async def begin(cls, connection: Connection, space: SpaceId, chunks: Collection[ChunkId]) -> PurgedSearch:
        """Read the purged bytes of these chunks, in the database snapshot from which the pass reads the extents."""
        rows = await connection.fetch(_OF_CHUNKS, list(chunks))
        return cls(rows, {ino for (ino,) in await connection.fetch(_ORPHANS, space)} if rows else ())

    def note_used(self, regions: Sequence[asyncpg.Record], *, of_past: bool) -> None:
        """Leave out the bytes that some rows of ``all_extents`` use."""
        if self._unused:
            _subtract(self._unused, regions)
            if not of_past:
                _subtract(self._purged, [row for row in regions if row["ino"] not in self._orphans])

    def has_unused(self, chunk: ChunkId) -> bool:
        """Whether some purged bytes of this chunk are to be freed."""
        return bool(self._unused.get(chunk))

    async def store(self, connection: Connection, found_at: object) -> None:
        """Add the result to the rows of ``meta.unused_pages`` that the pass has just stored."""
        rows = []
        for chunk, unused in self._unused.items():
            if len(unused) > RANGES_MAX:
                _log.warning("purged bytes are too scattered, so only whole pages are freed", chunk=chunk)
            rows.append((chunk, found_at, _multirange(unused if len(unused) <= RANGES_MAX else [])))
        if rows:
            left = [(chunk, self._notes[chunk], _multirange(each)) for chunk, each in self._purged.items()]
            await connection.executemany(_NARROW, left)
            await connection.executemany(_FOUND, rows)


def ranges_in(multirange: Iterable[asyncpg.Range[int]]) -> list[Range]:
    """The value of a column of the type int8multirange."""
    return [(each.lower or 0, each.upper or 0) for each in multirange]


def _multirange(ranges: Iterable[Range]) -> list[asyncpg.Range[int]]:
    return [asyncpg.Range(*each) for each in ranges]


def _subtract(ranges: dict[ChunkId, list[Range]], regions: Iterable[asyncpg.Record]) -> None:
    for chunk, used in _by_chunk(row["packed"] for row in regions).items():
        if chunk in ranges:
            ranges[chunk] = without(ranges[chunk], used)


def _by_chunk(regions: Iterable[bytes]) -> dict[ChunkId, list[Range]]:
    found = defaultdict[ChunkId, list[Range]](list)
    for extent in chain.from_iterable(map(unpack_extents, regions)):
        found[extent.chunk].append((extent.chunk_offset, extent.chunk_offset + extent.length))
    return {chunk: merged(ranges) for chunk, ranges in found.items()}
