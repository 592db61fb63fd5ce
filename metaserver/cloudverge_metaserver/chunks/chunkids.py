"""Makes sure that two copies of the database never give out the same chunk id.

A machine that returns to a snapshot has the old value of every sequence, and cannot know it. So ids rise by random
steps: a small one for each chunk, and a large one at the start and then once a minute, because a snapshot can include
the memory of a running metaserver. The ids last for more than a century of uninterrupted writing.
"""

import asyncio
import math
import secrets
import time
from typing import Final

from cloudverge_metaserver.database.database import Database

STEP: Final = 1 << 20  # of the sequence meta.chunk_ids
JUMP_MIN: Final = 1 << 32  # other connections cannot take so many ids during the jump
JUMP_MAX: Final = 1 << 38
JUMP_EVERY_S: Final = 60.0

_ALONE: Final = "select pg_advisory_xact_lock(hashtext('cloudverge chunk ids'))"
_JUMP: Final = "select setval('meta.chunk_ids', last_value + $1) from meta.chunk_ids"


def below_step() -> int:
    """What to subtract from the next value of the sequence."""
    return secrets.randbelow(STEP)


class ChunkIds:
    """Call ``prepare`` before each allocation, outside of its transaction."""

    def __init__(self, database: Database) -> None:
        self._database, self._turn = database, asyncio.Lock()
        self._jumped_at_s = -math.inf

    async def prepare(self) -> None:
        """Take the large step if it is due."""
        async with self._turn:
            if time.monotonic() > self._jumped_at_s + JUMP_EVERY_S:
                async with self._database.transaction() as connection:
                    await connection.execute(_ALONE)
                    await connection.execute(_JUMP, JUMP_MIN + secrets.randbelow(JUMP_MAX - JUMP_MIN))
                self._jumped_at_s = time.monotonic()
