"""The job that gives chunks their digests, and looks again at copies that differ (``chunks.digests``)."""

import math
import time
from collections.abc import Callable
from typing import Final

from cloudverge_metaserver.chunks.digests import Digests
from cloudverge_metaserver.chunks.durability import ChunkState
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.ids import ID_MAX, ChunkId

EVERY_S: Final = 3.0
AT_ONCE: Final = 100
NEWEST: Final = 20
DIFFERING_EVERY_S: Final = 10.0

_WAITING: Final = f"""
    select chunk from meta.chunks where needs_digest and state = {ChunkState.SEALED} and chunk <= $1
        order by chunk desc limit $2
"""  # noqa: S608
_DIFFERING: Final = (
    "select distinct chunk from meta.differing_copies where chunk > $1 order by chunk limit $2"
)
_COUNT: Final = f"""
    select count(distinct d.chunk)
        from meta.differing_copies d join meta.chunks c on c.chunk = d.chunk and c.state <> {ChunkState.DELETED}
"""  # noqa: S608


class Comparing:
    """The job that compares copies. It calls ``changed`` when a later look at differing copies changes their count."""

    def __init__(self, database: Database, digests: Digests, changed: Callable[[], None]) -> None:
        self._database, self._digests, self._changed = database, digests, changed
        # The chunk ids at which the rounds through the new chunks and through the differing ones continue.
        self._up_to, self._differing_after = ID_MAX, 0
        self._differing_at_s = -math.inf

    async def run(self) -> bool:
        """Compare the next chunks.

        The newest come first in every pass, so chunks on absent servers cannot delay them.
        """
        newest = await self._chunks(_WAITING, ID_MAX, NEWEST) if self._up_to < ID_MAX else []
        chunks = await self._chunks(_WAITING, self._up_to, AT_ONCE)
        self._up_to = chunks[-1] - 1 if len(chunks) == AT_ONCE else ID_MAX
        done = [await self._digests.examine(chunk) for chunk in dict.fromkeys((*newest, *chunks))]
        if time.monotonic() > self._differing_at_s + DIFFERING_EVERY_S:
            self._differing_at_s = time.monotonic()
            await self._look_at_differing()
        return len(chunks) == AT_ONCE and any(done)

    def is_within_round(self) -> bool:
        """Whether the job is partway through its list of chunks, so that the next pass continues there."""
        return self._up_to < ID_MAX or bool(self._differing_after)

    async def _look_at_differing(self) -> None:
        before = await self._count()
        chunks = await self._chunks(_DIFFERING, self._differing_after, NEWEST) if before else []
        self._differing_after = chunks[-1] if len(chunks) == NEWEST else 0
        for chunk in chunks:
            await self._digests.examine(chunk)
        if chunks and await self._count() != before:
            self._changed()

    async def catch_up(self) -> None:
        """Try each chunk once that waits for a comparison."""
        up_to = ID_MAX
        while chunks := await self._chunks(_WAITING, up_to, AT_ONCE):
            for chunk in chunks:
                await self._digests.examine(chunk)
            up_to = chunks[-1] - 1

    async def _chunks(self, query: str, bound: int, most: int) -> list[ChunkId]:
        async with self._database.connection() as connection:
            return [row["chunk"] for row in await connection.fetch(query, bound, most)]

    async def _count(self) -> int:
        async with self._database.connection() as connection:
            return int(await connection.fetchval(_COUNT))


async def differing_problem(database: Database) -> str:
    """The message for ``cv status`` about differing copies; "" if all copies agree."""
    async with database.connection() as connection:
        count = await connection.fetchval(_COUNT)
    chunks = "a chunk" if count == 1 else f"{count} chunks"
    return f"the copies of {chunks} have different contents: run cv fsck on the server" if count else ""
