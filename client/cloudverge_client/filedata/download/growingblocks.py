"""Keeps the last block of each chunk that this mount appends to in memory, until it is full. Pure.

The disk cache stores full blocks, but an append can end inside a block. Durable bytes are added here, in the order of
their chunk. Full blocks go to the disk cache at once. The rest stays readable here. It is also written to the disk
cache from time to time (``unsaved``), so that the next mount has it after a crash.
"""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from cloudverge_client.filedata.buffers import after, before
from cloudverge_client.filedata.download.memorycache import Run
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.ids import BLOCK_BYTES

CHUNKS_MAX: Final = 16  # a mount appends to two or three at a time


class Stretch(NamedTuple):
    """Verified bytes of ``chunk`` from ``start`` on, on their way to the disk cache.

    ``start`` is the start of a block, unless the bytes are only a part of one block (see ``blockparts``). ``unused``
    has the ranges that the chunkserver has freed, and that are zeroes here.
    """

    chunk: int
    start: int
    length: int
    buffers: Sequence[Buffer]
    unused: Sequence[tuple[int, int]] = ()


class GrowingBlocks:
    """Last blocks by chunk."""

    def __init__(self) -> None:
        self._runs: OrderedDict[int, Run] = OrderedDict()
        self._unsaved: set[int] = set()

    def add(self, chunk: int, at: int, buffers: Iterable[Buffer]) -> Stretch | None:
        """Add ``buffers`` at offset ``at`` of ``chunk``. Returns the blocks that are full now."""
        known = self._runs.pop(chunk, None)
        start = at  # lies inside a block if the earlier bytes of that block were dropped
        if known is not None and known.end == at:
            start, buffers = known.start, [known.data, *buffers]
        buffers = list(buffers)
        length = sum(map(len, buffers))
        full = max(0, length - (start + length) % BLOCK_BYTES)
        self._keep(chunk, start + full, b"".join(after(buffers, full)))
        return Stretch(chunk, start, full, list(before(buffers, full))) if full else None

    def _keep(self, chunk: int, start: int, data: bytes) -> None:
        self._unsaved.discard(chunk)
        if data:
            self._runs[chunk] = Run(chunk, start, memoryview(data))
            self._unsaved.add(chunk)
        if len(self._runs) > CHUNKS_MAX:
            self._unsaved.discard(self._runs.popitem(last=False)[0])

    def get(self, chunk: int, offset: int) -> Run | None:
        """The last block of ``chunk`` if it holds the byte at ``offset``."""
        run = self._runs.get(chunk)
        return run if run is not None and run.start <= offset < run.end else None

    def of(self, chunk: int) -> Run | None:
        """The last block of ``chunk``."""
        return self._runs.get(chunk)

    def forget(self, chunk: int) -> None:
        """Drop the last block of ``chunk``."""
        self._runs.pop(chunk, None)
        self._unsaved.discard(chunk)

    def unsaved(self) -> list[Stretch]:
        """The blocks with new bytes since the last call."""
        runs = [self._runs[chunk] for chunk in self._unsaved]
        self._unsaved.clear()
        return [Stretch(run.chunk, run.start, len(run.data), [run.data]) for run in runs]
