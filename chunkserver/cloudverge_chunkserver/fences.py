"""The chunks that were sealed or deleted and have no files here. A late append must not create them.

Suppose that Ann's laptop is given a new chunk, and goes to sleep before its first append arrives. The metaserver seals
the empty chunk. If the append arrived later and created the chunk, the laptop would get a receipt for bytes that the
metaserver refuses to commit. So the chunk gets a *fence*, an entry in this list, which refuses appends until all
earlier tickets have expired.

The fence of a sealed chunk is written to disk, because it must outlast a restart. That of a deleted chunk is only in
memory, because such a chunk has no writer. The list also closes an open chunk whose log cannot be written.
"""

import asyncio
import time
from pathlib import Path
from typing import Final

import msgspec
import structlog
from cachetools import TTLCache

from cloudverge_chunkserver.disk import fault_of
from cloudverge_chunkserver.groupcommit import Workers
from cloudverge_host.files import write_atomically
from cloudverge_protocol.ids import ChunkId

log = structlog.get_logger("cloudverge.chunkserver.store")

FENCE_S: Final = 180  # longer than any ticket lives
_UNSAVED_S: Final = 86_400  # far longer than the pause between two attempts at a seal
_CHUNKS_MAX: Final = 65536


class Fences:
    """The fences of one server, stored in ``path``, or only in memory if that is None.

    After a start, each stored fence lasts for the full ``FENCE_S`` again, because the date cannot be trusted.
    """

    def __init__(self, path: Path | None = None) -> None:
        self._path = path
        self._sealed: TTLCache[ChunkId, bool] = TTLCache(_CHUNKS_MAX, FENCE_S, time.monotonic)
        self._deleted: TTLCache[ChunkId, bool] = TTLCache(_CHUNKS_MAX, FENCE_S, time.monotonic)
        self._unsaved_since: TTLCache[ChunkId, float] = TTLCache(_CHUNKS_MAX, _UNSAVED_S, time.monotonic)
        self._saved = _load(path) if path is not None else set()
        self._sealed.update(dict.fromkeys(self._saved, True))
        self._saving = asyncio.Lock()

    def __contains__(self, chunk: ChunkId) -> bool:
        return chunk in self._sealed or chunk in self._deleted

    def may_be_forgotten(self, chunk: ChunkId) -> bool:
        """Whether this fence could not be written to disk, while a ticket from before it can still be valid."""
        since_s = self._unsaved_since.get(chunk)
        return since_s is not None and chunk not in self._saved and time.monotonic() < since_s + FENCE_S

    def add_deleted(self, chunk: ChunkId) -> None:
        """Refuse appends from now on."""
        self._deleted[chunk] = True

    async def add_sealed(self, chunk: ChunkId, workers: Workers) -> None:
        """Refuse appends from now on, and wait until that is on disk, or raise. Concurrent calls share one write."""
        self._sealed[chunk] = True
        async with self._saving:
            if self._path is None or chunk in self._saved:
                return
            chunks = set(self._sealed)
            try:
                await workers.run(write_atomically, self._path, msgspec.json.encode(chunks))
            except OSError as error:
                log.error("a fence could not be written", chunk=chunk, reason=str(error))
                self._unsaved_since.setdefault(chunk, time.monotonic())
                raise fault_of(error, chunk) from None
            self._saved = chunks


def _load(path: Path) -> set[ChunkId]:
    try:
        return msgspec.json.decode(path.read_bytes(), type=set[ChunkId])
    except FileNotFoundError:
        return set()
    except (OSError, msgspec.DecodeError) as error:
        log.warning("the file of fences cannot be read, and is ignored", path=str(path), reason=str(error))
        return set()
