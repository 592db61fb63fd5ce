"""Keeps two copies of the database from giving out the same ids.

A virtual machine that is rolled back to a snapshot of itself has the old value of every counter, and cannot know it. So
counters skip a random number of ids after each start, and again from time to time, because a snapshot can include a
running metaserver.

Chunk ids also rise by a small random step each. Even so, they last for more than a century of uninterrupted writing.
The other counters skip fewer ids than a restore from a backup does (``restored``). So the ids that were given out after
the backup stay below those that the restored database gives out.
"""

import asyncio
import math
import secrets
import time
from typing import Final, NamedTuple

from cachetools import TTLCache

from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.ids import SpaceId

JUMP_EVERY_S: Final = 60.0
CHUNK_STEP: Final = 1 << 20  # of the sequence meta.chunk_ids
INODES_SKIPPED_MAX: Final = 1 << 22  # few, because programs with 32 bits fail on large inode numbers
INODES_EVERY_S: Final = 24 * 3600.0
SPACES_MAX: Final = 100_000

_ALONE: Final = "select pg_advisory_xact_lock(hashtext($1))"
_JUMP: Final = "select setval($1::text::regclass, last_value + $2) from {}"


class Sequence(NamedTuple):
    """A sequence of PostgreSQL that jumps by ``least`` to ``most`` ids.

    ``least`` must exceed what other connections can take during a jump, or the jump could set the sequence back.
    """

    name: str
    least: int
    most: int


CHUNKS: Final = Sequence("meta.chunk_ids", 1 << 32, 1 << 38)
INCARNATIONS: Final = Sequence("meta.incarnation_ids", 1 << 12, 1 << 24)


def below_chunk_step() -> int:
    """A random number to subtract from the next value of meta.chunk_ids, so that chunk ids rise by random steps."""
    return secrets.randbelow(CHUNK_STEP)


class Jumps:
    """Makes a sequence skip ids. Call ``prepare`` before taking a value, outside the transaction that takes it."""

    def __init__(self, database: Database, sequence: Sequence) -> None:
        self._database, self._sequence, self._turn = database, sequence, asyncio.Lock()
        self._jumped_at_s = -math.inf

    async def prepare(self) -> None:
        """Jump if that is due."""
        name, least, most = self._sequence
        async with self._turn:
            if time.monotonic() > self._jumped_at_s + JUMP_EVERY_S:
                async with self._database.transaction() as connection:
                    await connection.execute(_ALONE, name)
                    await connection.execute(
                        _JUMP.format(name), name, least + secrets.randbelow(most - least)
                    )
                self._jumped_at_s = time.monotonic()


class InodeSkips:
    """How many numbers to leave out before a range of a space's inode numbers."""

    def __init__(self) -> None:
        self._skipped: TTLCache[SpaceId, bool] = TTLCache(SPACES_MAX, INODES_EVERY_S, time.monotonic)

    def due(self, space: SpaceId) -> int:
        """How many numbers to skip: 0, except for a space's first range after the start, and then once a day.

        Call ``note`` once the range is committed.
        """
        return 0 if space in self._skipped else secrets.randbelow(INODES_SKIPPED_MAX)

    def note(self, space: SpaceId) -> None:
        """Note that a range was committed, so that a skip that was due is not repeated for a day."""
        self._skipped.setdefault(space, True)
