"""Verifies all sealed chunks in the background, slowly and forever.

So damage is found while other copies are still good. The speed is limited to a number of bytes per second. Damaged
blocks are remembered and reported like those found by reads.

Each start begins a round, after the chunk that was verified last. So a machine that runs only some hours a day reaches
all its chunks in turn. The place is kept in a small file, and does not depend on the clock.
"""

import asyncio
from array import array
from bisect import bisect_right
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog

from cloudverge_chunkserver.chunks import SealedChunk
from cloudverge_chunkserver.disk import Part
from cloudverge_chunkserver.groupcommit import Workers
from cloudverge_chunkserver.replicas import Replicas
from cloudverge_host.files import write_atomically
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import LIST_PARTS, ChunkId

log = structlog.get_logger("cloudverge.chunkserver.scrub")

ROUND_AT_LEAST_S: Final = 24 * 3600.0  # so that the disk of a small cluster can sleep
AGE_EVERY_S: Final = 600.0  # a restart loses the time that files in lost/ have not counted yet
AFTER_ERROR_S: Final = 1.0  # a failing disk must not flood the log
LOST_DAYS: Final = 7
SAVE_EVERY_S: Final = 1.0


class _Place(msgspec.Struct):
    after: int = 0  # the chunk that was verified last


def _turn_of(chunk: int) -> tuple[int, int]:
    """The order of a round. New chunks have the highest ids: in the order of ids, a round might never reach its end."""
    return chunk % LIST_PARTS, chunk


class Scrub:
    """Runs one pass after another. ``checked_bytes`` counts the bytes read. ``path``: the file for its place."""

    def __init__(
        self, replicas: Replicas, workers: Workers, bytes_per_s: int, path: Path | None = None
    ) -> None:
        self._path = path
        self._replicas = replicas
        self._workers = workers
        self._bytes_per_s = bytes_per_s
        self.checked_bytes = 0

    async def run(self) -> None:
        """Verify chunks, and delete files that were set aside long ago, forever."""
        now, disk = asyncio.get_running_loop().time, self._replicas.store.disk
        due_s = now()
        while self._bytes_per_s:
            started_s = now()
            try:
                await self._workers.run(disk.forget_aside, LOST_DAYS * 86400.0)
                if started_s >= due_s:
                    await self.round()
                    due_s = started_s + ROUND_AT_LEAST_S
            except (CloudVergeError, OSError) as error:
                log.error("a scrub round ended early", why=str(error))
            await asyncio.sleep(max(1.0, started_s + AGE_EVERY_S - now()))

    async def round(self) -> None:
        """Verify every chunk that is sealed now."""
        now = asyncio.get_running_loop().time
        saved_s = now()
        for chunk in await self._workers.run(self._sealed):
            pause_s = await self._check(ChunkId(chunk))
            if now() + pause_s >= saved_s + SAVE_EVERY_S:
                await self._workers.run(self._save, chunk)
                saved_s = now()
            await asyncio.sleep(pause_s)

    def _sealed(self) -> array[int]:
        """The sealed chunks, beginning after the saved place."""
        stored = self._replicas.store.disk.stored()
        chunks = array("Q", sorted((file.chunk for file in stored if file.part is Part.TABLE), key=_turn_of))
        first = bisect_right(chunks, _turn_of(self._load()), key=_turn_of)
        return chunks[first:] + chunks[:first]

    async def _check(self, chunk: ChunkId) -> float:
        """Returns the pause before the next chunk."""
        try:
            found = self._replicas.store.find(chunk)
            if not isinstance(found, SealedChunk):
                return 0.0
            await self._replicas.verify(chunk)
        except (CloudVergeError, OSError) as error:
            log.error("a chunk could not be verified", chunk=chunk, why=str(error))
            return AFTER_ERROR_S
        self.checked_bytes += found.length
        return found.length / self._bytes_per_s

    def _load(self) -> int:
        if self._path is not None:
            with suppress(OSError, msgspec.DecodeError):
                return msgspec.json.decode(self._path.read_bytes(), type=_Place).after
        return 0

    def _save(self, chunk: int) -> None:
        if self._path is not None:
            with suppress(OSError):  # a full disk must not stop the check
                write_atomically(self._path, msgspec.json.encode(_Place(chunk)), is_durable=False)
