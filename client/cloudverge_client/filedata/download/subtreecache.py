"""The memory cache of a mount of one granted folder. It stores runs of bytes at any offset, not full blocks.

Chunk bytes never change, so the cache is never stale. Runs may overlap. A request is a hit if the last run that
starts before it contains all its bytes. The least recently used runs are dropped first.
"""

from bisect import bisect_right, insort
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from cloudverge_protocol.ids import ChunkId

RUN_WEIGHT: Final = 512  # the memory of a run in addition to its bytes


class ExactCache:
    """Runs that together weigh at most ``limit_bytes`` (but one is always kept)."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self._runs: OrderedDict[tuple[ChunkId, int], memoryview] = OrderedDict()
        self._starts: dict[ChunkId, list[int]] = {}
        self.held_bytes = 0

    def get(self, chunk: ChunkId, start: int, end: int) -> memoryview | None:
        """The bytes [start, end) of ``chunk`` if one run holds them."""
        starts = self._starts.get(chunk, ())
        index = bisect_right(starts, start) - 1
        if index < 0:
            return None
        key = (chunk, starts[index])
        run = self._runs[key]
        if key[1] + len(run) < end:
            return None
        self._runs.move_to_end(key)
        return run[start - key[1] : end - key[1]]

    def put(self, chunk: ChunkId, start: int, data: memoryview) -> None:
        """Keep a run; one with the same start is replaced if it is shorter."""
        key = (chunk, start)
        known = self._runs.get(key)
        if known is None:
            insort(self._starts.setdefault(chunk, []), start)
            self.held_bytes += RUN_WEIGHT
        elif len(known) >= len(data):
            return
        self.held_bytes += len(data) - (len(known) if known is not None else 0)
        self._runs[key] = data
        self._runs.move_to_end(key)
        self.resize(self.limit_bytes)

    def resize(self, limit_bytes: int) -> None:
        """Set the limit, and drop runs above it."""
        self.limit_bytes = limit_bytes
        while self.held_bytes > limit_bytes and len(self._runs) > 1:
            self._drop(*next(iter(self._runs)))

    def drop(self, is_unwanted: Callable[[int, int, int], bool]) -> None:
        """Forget the runs for whose chunk, start and end this is true."""
        for (chunk, start), data in list(self._runs.items()):
            if is_unwanted(chunk, start, start + len(data)):
                self._drop(chunk, start)

    def _drop(self, chunk: ChunkId, start: int) -> None:
        data = self._runs.pop((chunk, start))
        self.held_bytes -= len(data) + RUN_WEIGHT
        starts = self._starts[chunk]
        del starts[bisect_right(starts, start) - 1]
        if not starts:
            del self._starts[chunk]

    def clear(self) -> None:
        """Forget all."""
        self._runs.clear()
        self._starts.clear()
        self.held_bytes = 0
