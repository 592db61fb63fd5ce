"""Remembers damaged blocks until the chunk is repaired or deleted.

Reads do not use this list; each read verifies its blocks. Heartbeats report it, and REPLICA_STAT answers DAMAGED
because of it. A small file keeps it across restarts. If the file is lost, scrubbing finds the blocks again.
"""

import random
from pathlib import Path
from typing import Final

import msgspec

from cloudverge_host.files import write_atomically
from cloudverge_protocol.ids import ChunkId

_CHUNKS_MAX: Final = 65536
_BLOCKS_MAX: Final = 1024


class DamageList:
    """The damaged blocks of each chunk. With ``path`` None, it is only in memory."""

    def __init__(self, path: Path | None = None) -> None:
        self._path = path
        self._bad: dict[ChunkId, set[int]] = {}
        self._saved = True
        if path is not None:
            self._load(path)

    def _load(self, path: Path) -> None:
        try:
            found = msgspec.json.decode(path.read_bytes(), type=dict[int, list[int]])
        except FileNotFoundError, msgspec.DecodeError:
            return
        self._bad = {ChunkId(chunk): set(blocks) for chunk, blocks in found.items()}

    def __contains__(self, chunk: ChunkId) -> bool:
        return chunk in self._bad

    def __len__(self) -> int:
        return len(self._bad)

    def chunks(self) -> list[ChunkId]:
        """All chunks with a damaged block."""
        return list(self._bad)

    def some(self, count: int) -> list[ChunkId]:
        """Up to ``count`` damaged chunks, chosen at random, so that those beyond repair cannot hide the others."""
        return self.chunks() if len(self._bad) <= count else random.sample(self.chunks(), count)

    def blocks(self, chunk: ChunkId) -> list[int]:
        """The damaged blocks of ``chunk``, in order."""
        return sorted(self._bad.get(chunk, ()))

    def add(self, chunk: ChunkId, blocks: list[int]) -> bool:
        """Add damaged blocks; returns whether one of them is new."""
        known = self._bad.get(chunk)
        if known is None:
            if len(self._bad) >= _CHUNKS_MAX:
                return False
            known = self._bad[chunk] = set()
        new = set(blocks[:_BLOCKS_MAX]) - known
        known |= new
        self._saved = self._saved and not new
        return bool(new)

    def forget(self, chunk: ChunkId) -> None:
        """Remove a chunk from the list, because it was repaired or deleted."""
        if self._bad.pop(chunk, None) is not None:
            self._saved = False

    @property
    def is_saved(self) -> bool:
        """Whether ``save`` has nothing to do."""
        return self._saved or self._path is None

    def save(self) -> None:
        """Write the list to the file if it has changed. Errors are ignored."""
        if self._saved or self._path is None:
            return
        content = msgspec.json.encode({chunk: sorted(bad) for chunk, bad in list(self._bad.items())})
        try:
            write_atomically(self._path, content, is_durable=False)
        except OSError:
            return
        self._saved = True
