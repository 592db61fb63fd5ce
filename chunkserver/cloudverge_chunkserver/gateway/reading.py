"""Reads blocks from a bucket with few requests: they are slow, and providers charge for each.

A chunk is read in *windows*, which stay in memory for a while, because small files that are read together lie side by
side. A reader that goes from window to window gets several with each request, and the next ones ahead of need. A
request goes on when its reader has given up, so that the next try finds its result.

Bytes never change, so the caches need no invalidation. If an object was written anew, its segments fail to decrypt
with the old salt. Then its table is read again.
"""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from itertools import groupby
from typing import Any, Final

from cachetools import LRUCache

from cloudverge_chunkserver.blockchecks import Span
from cloudverge_chunkserver.gateway.bucket import Bucket
from cloudverge_chunkserver.gateway.objectformat import Blocks, StoredChunk
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId

WINDOW_BYTES: Final = 1024 * 1024
WINDOWS_MAX: Final = 48
RUN: Final = 4  # windows of one request
AHEAD: Final = 2  # runs
HEADS_MAX: Final = 256
HEAD_KEPT_S: Final = 60.0
REQUESTS_AT_ONCE: Final = 8
WAITING_MAX: Final = 256

_Run = asyncio.Task[dict[int, Blocks]]


class Reader:
    """``bucket`` returns the bucket with its present credentials."""

    def __init__(self, bucket: Callable[[], Bucket]) -> None:
        self._bucket = bucket
        self._heads: LRUCache[ChunkId, tuple[float, asyncio.Task[StoredChunk | None]]] = LRUCache(HEADS_MAX)
        self._windows: OrderedDict[tuple[bytes, int], Blocks | _Run] = OrderedDict()
        self._turn = asyncio.Semaphore(REQUESTS_AT_ONCE)
        self._tasks: set[asyncio.Task[Any]] = set()

    def close(self) -> None:
        """End all requests."""
        for task in self._tasks:
            task.cancel()

    def forget(self, chunk: ChunkId) -> None:
        """The object may have changed."""
        self._heads.pop(chunk, None)

    async def head(self, chunk: ChunkId) -> StoredChunk | None:
        """See ``Bucket.head``."""
        at_s, task = self._heads.get(chunk, (0.0, None))
        has_failed = task is not None and task.done() and (task.exception() or not task.result())
        if task is None or has_failed or time.monotonic() > at_s + HEAD_KEPT_S:
            at_s, task = time.monotonic(), self._start(lambda: self._bucket().head(chunk))
        self._heads[chunk] = at_s, task
        return await asyncio.shield(task)

    async def read(self, stored: StoredChunk, span: Span) -> tuple[list[memoryview], list[int]]:
        """The bytes of a span, and those of its blocks that are bad."""
        end = span.start + span.size
        wanted = range(span.start // WINDOW_BYTES, -(-end // WINDOW_BYTES))
        parts, bad = list[memoryview](), list[int]()
        for index, window in zip(wanted, self._request(stored, wanted), strict=True):
            blocks = window if isinstance(window, Blocks) else (await asyncio.shield(window))[index]
            first = index * WINDOW_BYTES
            parts.append(blocks.data[max(0, span.start - first) : end - first])
            bad += [block for block in blocks.bad if span.start <= block * BLOCK_BYTES < end]
        return parts, bad

    def _request(self, stored: StoredChunk, wanted: range) -> list[Blocks | _Run]:
        """The wanted windows, or the requests that bring them."""
        version, stop = stored.version, wanted.stop
        if all((version, wanted.start - back) in self._windows for back in (1, 2)):
            stop = min(((stop - 1) // RUN + 1 + AHEAD) * RUN, -(-stored.table.length // WINDOW_BYTES))
        missing = [index for index in range(wanted.start, stop) if (version, index) not in self._windows]
        for _, run in groupby(enumerate(missing), lambda each: (each[1] - each[0], each[1] // RUN)):
            self._fetch(stored, [index for _, index in run])
        for index in range(wanted.start, stop):
            self._windows.move_to_end((version, index))
        found = [self._windows[version, index] for index in wanted]
        while len(self._windows) > WINDOWS_MAX:
            self._windows.popitem(last=False)
        return found

    def _fetch(self, stored: StoredChunk, run: list[int]) -> None:
        starts = [index * WINDOW_BYTES for index in run]
        spans = [Span(start, min(WINDOW_BYTES, stored.table.length - start)) for start in starts]

        async def read() -> dict[int, Blocks]:
            return dict(zip(run, await self._bucket().read(stored, spans), strict=True))

        def keep(task: _Run) -> None:
            found = {} if task.cancelled() or task.exception() else task.result()
            for index in run:
                if self._windows.get(key := (stored.version, index)) is not task:
                    continue
                if index in found and not found[index].bad:
                    self._windows[key] = found[index]
                else:
                    del self._windows[key]

        task = self._start(read)
        task.add_done_callback(keep)
        self._windows.update(((stored.version, index), task) for index in run)

    def _start[T](self, work: Callable[[], Coroutine[None, None, T]]) -> asyncio.Task[T]:
        if len(self._tasks) >= WAITING_MAX:
            raise Unavailable(Code.UNAVAILABLE, "this gateway has too many requests to its bucket: try again")

        async def in_turn() -> T:
            async with self._turn:
                return await work()

        task = asyncio.create_task(in_turn())
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # its readers may have given up, and asyncio would log it
