"""The bytes that wait to be written to the disk cache. It also decides which bytes are worth writing.

The queue holds references to the bytes, at most ``QUEUE_BYTES``. Bytes that do not fit become a ``Gap``, which is
fetched again later, because a file with gaps is of little use without servers.

The first ``whole_bytes`` of a file are always admitted. Its later bytes are admitted at a bounded rate only, so that a
huge file neither wears the disk nor evicts its own beginning for nothing.
"""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import takewhile
from typing import NamedTuple

import trio

from cloudverge_client.filedata.download.growingblocks import Stretch

QUEUE_BYTES = 16 * 1024 * 1024
GAPS_MAX = 500  # the most gaps that are remembered; each has up to 2 MiB
CALM_S = 0.1  # gaps are fetched only if the queue is empty after a pause of this length
STREAM_BYTES_PER_S = 48 * 1024 * 1024
STREAM_BURST_BYTES = 96 * 1024 * 1024


class Gap(NamedTuple):
    """Bytes [start, end) of a chunk that the cache had no time to take."""

    chunk: int
    start: int
    end: int
    depth: int | None


class WriteQueue:
    """The queue: first in, first out. ``clock`` is the event loop's clock."""

    def __init__(self, whole_bytes: int, clock: Callable[[], float]) -> None:
        self.size_bytes = 0
        self.whole_bytes = whole_bytes
        self._clock = clock
        # The flag says whether the bytes belong to a large file.
        self._queue: deque[tuple[bool, Stretch]] = deque()
        self._gaps: deque[Gap] = deque(maxlen=GAPS_MAX)
        self._has_gaps = trio.Event()
        self._tokens = float(STREAM_BURST_BYTES)
        self._tokens_at = 0.0

    def __len__(self) -> int:
        return len(self._queue)

    def __iter__(self) -> Iterator[Stretch]:
        return (stretch for _, stretch in self._queue)

    def offer(self, stretch: Stretch, depth: int | None = None) -> bool:
        """Queue these bytes if they are admitted and fit. Returns whether they were queued.

        ``depth`` is their offset in a large file, or None for small files.
        """
        length = stretch.length
        if depth is not None and depth >= self.whole_bytes and not self._admits(length):
            return False
        if self.size_bytes + length > QUEUE_BYTES:
            self.missed(Gap(stretch.chunk, stretch.start, stretch.start + length, depth))
            return False
        self._queue.append((depth is not None, stretch))
        self.size_bytes += length
        return True

    def _admits(self, length: int) -> bool:
        now = self._clock()
        gained = (now - self._tokens_at) * STREAM_BYTES_PER_S
        self._tokens = min(STREAM_BURST_BYTES, self._tokens + gained)
        self._tokens_at = now
        if self._tokens < length:
            return False
        self._tokens -= length
        return True

    def first(self) -> tuple[bool, list[Stretch]]:
        """Whether the first queued bytes belong to a large file, and all ranges of that kind at the queue's front.

        The two kinds are written to different files of the cache.
        """
        is_large = self._queue[0][0]
        return is_large, [stretch for _, stretch in takewhile(lambda each: each[0] == is_large, self._queue)]

    def done(self, count: int) -> None:
        """Remove the first ``count`` ranges from the queue, because they have been written."""
        for _ in range(count):
            self.size_bytes -= self._queue.popleft()[1].length

    def clear(self) -> None:
        """Drop all that waits."""
        self._queue.clear()
        self.size_bytes = 0

    # --- gaps -------------------------------------------------------------------------------------------

    def missed(self, gap: Gap) -> None:
        """Remember a gap, so that its bytes are fetched again later."""
        self._gaps.append(gap)
        self._has_gaps.set()

    def forget_gaps(self, is_unwanted: Callable[[Gap], bool]) -> None:
        """Do not fetch these gaps."""
        self._gaps = deque((gap for gap in self._gaps if not is_unwanted(gap)), maxlen=GAPS_MAX)

    async def gap(self) -> Gap:
        """Wait until the queue is empty, and return the newest gap. The caller fetches its bytes and offers
        them again.
        """
        while self._queue or not self._gaps:
            if not self._gaps:
                self._has_gaps = trio.Event()
            await self._has_gaps.wait()
            await trio.sleep(CALM_S)
        return self._gaps.pop()
