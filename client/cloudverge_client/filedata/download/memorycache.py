"""The memory cache of chunk bytes. It stores runs of bytes as they were received, and drops the least recently used.

A run stays a view of the buffer that received it, so that no bytes are copied. A run can begin and end inside a
block, and runs can overlap. Chunk bytes never change, so the cache is never stale.

Invariant: all bytes have passed their checksum on this machine, and all runs together have at most ``limit_bytes``.
"""

from collections import OrderedDict
from collections.abc import Callable

from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES
from cloudverge_protocol.messages import ReadReply

BLOCKS = CHUNK_BYTES // BLOCK_BYTES
LEAST_WEIGHT = 2048  # a shorter run counts as this many bytes, because its objects take memory, too
# The cache keeps this many of the bytes that sequential reads (*streams*) have consumed, because the kernel's reads can
# arrive out of order.
PASSED_BYTES = 8 * 1024 * 1024


def key_of(chunk: int, offset: int) -> int:
    """One number for the block of ``chunk`` that holds ``offset``."""
    return chunk * BLOCKS + offset // BLOCK_BYTES


class ChunkRange:
    """[start, end) of ``chunk``."""

    __slots__ = ("chunk", "end", "start")

    chunk: int
    start: int
    end: int

    def blocks(self) -> range:
        """The keys of its blocks."""
        return range(key_of(self.chunk, self.start), key_of(self.chunk, self.end - 1) + 1)


class RangeIndex[R: ChunkRange]:
    """Finds ranges by one of their bytes."""

    def __init__(self) -> None:
        self._blocks: dict[int, list[R]] = {}  # newest first

    def __bool__(self) -> bool:
        return bool(self._blocks)

    def at(self, chunk: int, offset: int) -> R | None:
        """The newest range with the byte at ``offset``."""
        for each in self._blocks.get(key_of(chunk, offset), ()):
            if each.start <= offset < each.end:
                return each
        return None

    def add(self, new: R) -> None:
        """Add a range, which must not change until it is removed."""
        for key in new.blocks():
            self._blocks.setdefault(key, []).insert(0, new)

    def remove(self, old: R) -> None:
        """Remove a range that was added."""
        for key in old.blocks():
            self._blocks[key].remove(old)
            if not self._blocks[key]:
                del self._blocks[key]


class Run(ChunkRange):
    """Verified bytes [start, end) of ``chunk``.

    If the chunkserver has freed unused bytes in this range, they are zeroes here, and ``cleaned`` is the server's
    reply, which lists them. Otherwise ``cleaned`` is None.
    """

    __slots__ = ("cleaned", "data")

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


class BlockCache:
    """An LRU cache of runs, up to ``limit_bytes``. Runs that a sequential read has consumed are dropped early."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.held_bytes = 0
        self._index: RangeIndex[Run] = RangeIndex()
        self._runs: OrderedDict[int, Run] = OrderedDict()  # by id
        self._passed: dict[int, Run] = {}  # the runs that a stream has read to their end, by id, oldest first
        self._passed_bytes = 0

    def get(self, chunk: int, offset: int) -> Run | None:
        """A run that holds the byte at ``offset``."""
        run = self._index.at(chunk, offset)
        if run is not None:
            self._runs.move_to_end(id(run))
        return run

    def has(self, chunk: int, offset: int) -> bool:
        """Whether a run has the byte at ``offset``. Unlike ``get``, this does not count as a use."""
        return self._index.at(chunk, offset) is not None

    def put(self, run: Run) -> None:
        """Keep ``run``."""
        if not len(run.data):
            return
        self._index.add(run)
        self._runs[id(run)] = run
        self.held_bytes += max(len(run.data), LEAST_WEIGHT)
        self.resize(self.limit_bytes)

    def passed(self, run: Run) -> None:
        """Note that a stream has read ``run`` to its end. It can go soon, because the kernel caches these bytes."""
        if id(run) not in self._runs or id(run) in self._passed:
            return
        self._passed[id(run)] = run
        self._passed_bytes += len(run.data)
        while self._passed_bytes > PASSED_BYTES:
            self._evict(self._runs.pop(next(iter(self._passed))))

    def resize(self, limit_bytes: int) -> None:
        """Set the limit, and evict runs above it. Consumed runs go first, so that unread read-ahead stays."""
        self.limit_bytes = limit_bytes
        while self.held_bytes > limit_bytes and self._runs:
            self._evict(self._runs.pop(next(iter(self._passed or self._runs))))

    def drop(self, is_unwanted: Callable[[int, int, int], bool]) -> None:
        """Forget the runs for which ``is_unwanted(chunk, start, end)`` is true."""
        for run in [run for run in self._runs.values() if is_unwanted(run.chunk, run.start, run.end)]:
            self._evict(self._runs.pop(id(run)))

    def clear(self) -> None:
        """Forget everything."""
        self._index = RangeIndex()
        self._runs.clear()
        self._passed.clear()
        self.held_bytes = self._passed_bytes = 0

    def _evict(self, run: Run) -> None:
        self.held_bytes -= max(len(run.data), LEAST_WEIGHT)
        self._index.remove(run)
        if self._passed.pop(id(run), None) is not None:
            self._passed_bytes -= len(run.data)
