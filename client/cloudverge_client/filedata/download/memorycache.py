"""The memory cache of chunk bytes. It stores runs of blocks as they were received, and drops the least recently used.

A run stays a view of the buffer that received it, so that no bytes are copied. Each block maps to the newest run that
contains it. Chunk bytes never change, so the cache is never stale. The last block of a run can be short, because the
chunk was still growing. The bytes after it are missing here.

Invariant: all bytes have passed their checksum on this machine, and all runs together have at most ``limit_bytes``.
"""

from collections import OrderedDict
from collections.abc import Callable

from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES
from cloudverge_protocol.messages import ReadReply

BLOCKS = CHUNK_BYTES // BLOCK_BYTES


def key_of(chunk: int, offset: int) -> int:
    """One number for the block of ``chunk`` that holds ``offset``."""
    return chunk * BLOCKS + offset // BLOCK_BYTES


class Run:
    """Verified bytes [start, end) of ``chunk``; ``start`` is a block's.

    ``cleaned``: the reply that contained them, if it has zeroes in place of bytes that no file used any more.
    """

    __slots__ = ("chunk", "cleaned", "data", "end", "start")

    def __init__(self, chunk: int, start: int, data: memoryview, reply: ReadReply | None = None) -> None:
        self.chunk = chunk
        self.start = start
        self.end = start + len(data)
        self.data = data
        self.cleaned = reply if reply is not None and reply.unused else None

    @property
    def unused(self) -> tuple[tuple[int, int], ...]:
        """The ranges of the chunk that have zeroes here, because no file used them any more."""
        return () if self.cleaned is None else self.cleaned.unused

    def blocks(self) -> range:
        """The keys of its blocks."""
        first = key_of(self.chunk, self.start)
        return range(first, first + -(-len(self.data) // BLOCK_BYTES))


class BlockCache:
    """Runs within ``limit_bytes``, least recently used out first."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.held_bytes = 0
        self._blocks: dict[int, Run] = {}
        self._runs: OrderedDict[int, Run] = OrderedDict()  # by id

    def get(self, chunk: int, offset: int) -> Run | None:
        """A run that holds the byte at ``offset``."""
        run = self._blocks.get(key_of(chunk, offset))
        if run is None or offset >= run.end:
            return None
        self._runs.move_to_end(id(run))
        return run

    def has(self, chunk: int, offset: int) -> bool:
        """Whether ``get`` would find one; does not count as use."""
        run = self._blocks.get(key_of(chunk, offset))
        return run is not None and offset < run.end

    def put(self, run: Run) -> None:
        """Keep ``run``."""
        if not len(run.data):
            return
        for key in run.blocks():
            self._blocks[key] = run
        self._runs[id(run)] = run
        self.held_bytes += len(run.data)
        self.resize(self.limit_bytes)

    def resize(self, limit_bytes: int) -> None:
        """Set the limit, and evict runs above it."""
        self.limit_bytes = limit_bytes
        while self.held_bytes > limit_bytes and self._runs:
            self._evict(self._runs.popitem(last=False)[1])

    def drop(self, is_unwanted: Callable[[int, int, int], bool]) -> None:
        """Forget the runs for whose chunk, start and end this is true."""
        for run in [run for run in self._runs.values() if is_unwanted(run.chunk, run.start, run.end)]:
            self._evict(self._runs.pop(id(run)))

    def clear(self) -> None:
        """Forget everything."""
        self._blocks.clear()
        self._runs.clear()
        self.held_bytes = 0

    def _evict(self, run: Run) -> None:
        self.held_bytes -= len(run.data)
        blocks = self._blocks
        for key in run.blocks():
            if blocks.get(key) is run:
                del blocks[key]
