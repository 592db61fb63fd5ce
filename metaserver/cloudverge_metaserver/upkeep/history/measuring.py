"""Measures the history of the spaces that may be near its limit under a quota (``access/historylimit.py``).

The size is that of the pages which the history uses and no present file does, so deleting the history would free it.
Finding them takes all extents of the space. So a space is measured only while the cheap estimate (``historysize``)
exceeds a quota, and only after its counters have changed.

Short-lived states do not count. They have limits of their own (``shortlived``), and a job with temporary files must not
stop the writes of the whole space between two checks of those (I42).

For example, Ann's database of 16 MiB has three versions, which each differ from it in 1 MiB. Its chunk also has 40 MiB
of a purged file, which are not cleaned yet. The estimate is over 40 MiB, and the measurement is 3 MiB.
"""

import asyncio
import time
from collections.abc import Container
from typing import Final

from cloudverge_host.caps import cap
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.historysize import COUNTED
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.upkeep.allextents import all_extents
from cloudverge_metaserver.upkeep.cleaning import Pages, note_used
from cloudverge_metaserver.upkeep.history import shortlived
from cloudverge_protocol.ids import CHUNK_BYTES, ChunkId, InodeId, SpaceId

EVERY_S: Final = 5.0
REST_FACTOR: Final = 10  # after a measurement, its space rests this many times as long as it took
CHUNKS_AT_ONCE: Final = cap(100_000, tiny=3)
BYTES_AT_ONCE: Final = 2000 * CHUNK_BYTES  # of these chunks together; their pages need 32 MiB of memory

_LARGE: Final = f"""
    select space, (m.estimated_bytes, m.past_bytes) is distinct from (estimate, past) as has_changed from (
        select s.space, quota_bytes, owner_quota_bytes, c.*, sum(estimate) over (partition by owner) as of_owner
        from meta.spaces s, lateral ({COUNTED} and space = s.space) c where quota_bytes > 0 or owner_quota_bytes > 0
    ) counted left join meta.history_sizes m using (space)
    where estimate > 0 and (estimate > nullif(quota_bytes, 0) or of_owner > nullif(owner_quota_bytes, 0))
"""  # noqa: S608
_FORGET: Final = "delete from meta.history_sizes where space <> all($1::bigint[])"
_CHUNKS: Final = """
    select chunk, length, past_bytes from (
        select *, sum(length) over (order by chunk) - length as before from (
            select chunk, greatest(committed_end, sealed_length) as length, past_bytes from meta.chunks
            where space = $1 and past_bytes > 0 and chunk > $2 order by chunk limit $3
        ) next
    ) counted where before < $4::bigint order by chunk
"""
_STORE: Final = """
    insert into meta.history_sizes (space, size_bytes, estimated_bytes, past_bytes) values ($1, $2, $3, $4)
    on conflict (space) do update set size_bytes = $2, estimated_bytes = $3, past_bytes = $4
"""


class Measuring:
    """The job that keeps ``meta.history_sizes`` current."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._rests_until_s: dict[SpaceId, float] = {}

    async def run(self) -> bool:
        """Measure the spaces that are due; returns whether there were any."""
        async with self._database.connection() as connection:
            large: dict[SpaceId, bool] = {row[0]: row[1] for row in await connection.fetch(_LARGE)}
            await connection.execute(_FORGET, list(large))
        now_s = time.monotonic()
        self._rests_until_s = {space: at_s for space, at_s in self._rests_until_s.items() if at_s > now_s}
        due = [
            space for space, has_changed in large.items() if has_changed and space not in self._rests_until_s
        ]
        for space in due:
            began_s = time.monotonic()
            async with self._database.snapshot() as connection:
                (counted,) = await connection.fetch(f"{COUNTED} and space = $1", space)
                size_bytes = await _measure(connection, space)
            async with self._database.connection() as connection:
                await connection.execute(_STORE, space, size_bytes, *counted)
            now_s = time.monotonic()
            self._rests_until_s[space] = now_s + max(EVERY_S, REST_FACTOR * (now_s - began_s))
        return bool(due)


async def _measure(connection: Connection, space: SpaceId) -> int:
    size_bytes, last = 0, 0
    short_lived = {row["ino"] for row in await connection.fetch(shortlived.INODES, space)}
    while rows := await connection.fetch(_CHUNKS, space, last, CHUNKS_AT_ONCE, BYTES_AT_ONCE):
        pages = {ChunkId(row["chunk"]): Pages(row["length"]) for row in rows}
        without_past = await _unused_after(connection, space, pages, of_past=False)
        with_past = await _unused_after(connection, space, pages, of_past=True, without=short_lived)
        for row, before, after in zip(rows, without_past, with_past, strict=True):
            size_bytes += min(row["past_bytes"], before - after)
        last = rows[-1]["chunk"]
    return size_bytes


async def _unused_after(
    connection: Connection,
    space: SpaceId,
    pages: dict[ChunkId, Pages],
    *,
    of_past: bool,
    without: Container[InodeId] = (),
) -> list[int]:
    """Mark the pages that the present files or the history use, and return the unused bytes of each chunk."""
    async for regions in all_extents(connection, space, pause_factor=1.0, of_past=of_past):
        packed = [row["packed"] for row in regions if row["ino"] not in without]
        await asyncio.to_thread(note_used, pages, packed)
    return await asyncio.to_thread(lambda: [each.unused_bytes for each in pages.values()])
