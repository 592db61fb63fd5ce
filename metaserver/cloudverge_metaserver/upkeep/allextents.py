"""Reads the extents of a whole space or file in pieces, with pauses that leave time for other work."""

import asyncio
import time
from collections.abc import AsyncIterator
from typing import Final

import asyncpg

from cloudverge_host.caps import cap
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import SpaceId

REGIONS_AT_ONCE: Final = cap(1000, tiny=5)
PIECES_AT_ONCE: Final = 100_000

_NEXT: Final = """
    select ino, region, {0} as until, packed from (
        select *, sum(pieces) over (order by ino, region, {0}) - pieces as before from (
            select * from meta.{1} where space = $1 and (ino, region, {0}) > ($2::bigint, $3::bigint, $4::bigint)
            order by ino, region, {0} limit $5
        ) next
    ) counted where before < $6 order by ino, region, {0}
"""
_PRESENT: Final = _NEXT.format("0::bigint", "extents")
_PAST: Final = _NEXT.format("until", "past_extents")


async def all_extents(
    connection: Connection,
    space: SpaceId,
    pause_factor: float = 0.0,
    of_file: int = 0,
    *,
    of_past: bool = False,
) -> AsyncIterator[list[asyncpg.Record]]:
    """Yield the extents of a space, or only ``of_file``, as lists of rows with ino, region and packed extents.

    ``pause_factor``: the seconds to pause for each second of work. ``of_past``: read the extents of the history
    instead.
    """
    query, last = _PAST if of_past else _PRESENT, (of_file, -1, 0)
    while not of_file or last[0] == of_file:
        started = time.monotonic()
        rows = await connection.fetch(query, space, *last, REGIONS_AT_ONCE, PIECES_AT_ONCE)
        if not rows:
            return
        yield [row for row in rows if row["ino"] == of_file] if of_file else rows
        last = (rows[-1]["ino"], rows[-1]["region"], rows[-1]["until"])
        await asyncio.sleep(pause_factor * (time.monotonic() - started))
