"""Returns the clean bytes of files, cached or fetched. Holes are zeroes.

Every byte comes from a ``Run``, which contains only bytes that have passed their checksum in this process: in
``Sources`` after a transfer, or in ``DiskCache``. A block is never fetched twice at the same time. A read that needs
it waits for the fetch in progress, and asks for the block itself if that fails.

Read-ahead is bounded in bytes, and its errors are ignored: a read that needs the bytes gets the error itself. A cache
miss fetches more than is needed. If it meets damage, its blocks are fetched one by one when they are needed, now and
later. So good bytes stay readable next to damaged ones.
"""

from typing import Final

import structlog
import trio

from cloudverge_client.filedata.download.aheadgate import AheadGate, Turn
from cloudverge_client.filedata.download.diskcache import DiskCache
from cloudverge_client.filedata.download.memorycache import BlockCache, Run, key_of
from cloudverge_client.filedata.download.readahead import (
    RANDOM_BYTES,
    STREAM_MISS_BYTES,
    Advice,
    Readahead,
    Trails,
)
from cloudverge_client.filedata.download.replicas import AHEAD, IN_USE, Sources
from cloudverge_client.filedata.interface import Sink
from cloudverge_client.tasks import Task
from cloudverge_client.waiting import RetryPolicy
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Unavailable
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES, ChunkId, InodeId
from cloudverge_protocol.inodes import Extent, Extents

log = structlog.get_logger(__name__)

FETCH_BYTES = 2 * 1024 * 1024  # of one request for read-ahead
AHEAD_BYTES = 24 * 1024 * 1024  # of all read-ahead in progress
PART_BYTES = 16 * 1024  # random reads of up to this size are read from the disk cache as they are
LARGE_BYTES = 1024 * 1024  # an extent of this length belongs to a large file
DOUBTED_MAX = 32_000  # blocks
GAP_RETRY: Final = RetryPolicy(10.0)  # while no server can be reached
MOVED_TRIES = 5
MOVED_RETRY: Final = RetryPolicy(0.3, 1.05)


class _Fetch:
    """Blocks on their way; ``run`` is there when ``done`` is set and nothing failed."""

    __slots__ = ("chunk", "depth", "done", "end", "need", "run", "start", "turn")

    def __init__(self, chunk: ChunkId, start: int, end: int, need: int, depth: int | None) -> None:
        self.chunk = chunk
        self.depth = depth  # the offset in a large file; None: of small files
        self.start = start
        self.end = end
        self.need = need
        self.done = trio.Event()
        self.run: Run | None = None
        self.turn: Turn | None = None  # of read-ahead from a server


class Reader:
    """Reads by inode. ``nursery`` runs the fetches ahead of need; it is set by ``run``."""

    def __init__(self, sink: Sink, sources: Sources, cache: BlockCache, disk: DiskCache) -> None:
        self._sink = sink
        self._sources = sources
        self._cache = cache
        self._disk = disk
        self._patterns = Readahead()
        self._trails = Trails()
        self._gate = AheadGate(sources.speed)
        self._fetches: dict[int, _Fetch] = {}  # by block
        self._doubted: set[int] = set()  # blocks of fetches that have met damage
        self._ahead_bytes = 0
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        """Run read-ahead and hedged requests, for ever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._sources.hedge, nursery)
            Task.CACHE_GAPS.start(nursery, self._fill_gaps)
            await trio.sleep_forever()

    async def _fill_gaps(self) -> None:
        """Fetch the bytes again that the disk cache had no time to write."""
        while True:
            gap = await self._disk.queue.gap()
            end = min(gap.end, gap.start + self._sources.speed.of_request(FETCH_BYTES))
            try:
                run = await self._sources.read(ChunkId(gap.chunk), gap.start, end, end, AHEAD)
            except Unavailable:
                self._disk.queue.missed(gap)
                await GAP_RETRY.pause()
            except CloudVergeError as error:
                log.info("a gap of the disk cache stays", chunk=gap.chunk, error=str(error))
            else:
                self._disk.offer(run, gap.depth)
                if run.end < gap.end:
                    depth = None if gap.depth is None else gap.depth + run.end - gap.start
                    self._disk.queue.missed(gap._replace(start=run.end, depth=depth))

    async def views(self, ino: InodeId, offset: int, length: int) -> list[Buffer]:
        """The clean bytes [offset, offset + length) of ``ino`` in pieces. Holes are zeroes."""
        advice = self._patterns.note(ino, offset, length)
        if advice.pattern == "random":
            self._gate.moved(ino)
        elif advice.pattern == "stream" and self._sources.speed.of_piece(FETCH_BYTES) < length:
            # On a slow line, these bytes must not overtake earlier ones, which a program needs first.
            await self._read_ahead(ino, Advice("stream", offset, offset + length))
        if advice.ahead_end:
            await self._read_ahead(ino, advice)
        for attempt in range(MOVED_TRIES):
            extents = await self._sink.file_extents(ino, offset, length)
            try:
                return await self._read_extents(extents, offset, length, advice.pattern)
            except ChunkFault as fault:
                if fault.code != Code.MOVED or attempt == MOVED_TRIES - 1:
                    raise
                await MOVED_RETRY.pause(attempt + 1)
        raise AssertionError("unreachable")

    async def views_of(self, ino: InodeId, extent: Extent) -> list[Buffer]:
        """The bytes of one extent of ``ino`` in pieces."""
        return await self._read_extents((extent,), extent.offset, extent.length, "needed")

    async def _read_extents(self, extents: Extents, offset: int, length: int, pattern: str) -> list[Buffer]:
        end = offset + length
        views: list[Buffer] = []
        at = offset
        for extent in extents:
            start, stop = max(at, extent.offset), min(end, extent.end)
            if start >= stop:
                continue
            if start > at:
                views.append(bytes(start - at))
            views += await self._views(extent, start, stop, pattern)
            at = stop
        if at < end:
            views.append(bytes(end - at))
        return views

    async def _views(self, extent: Extent, start: int, end: int, pattern: str) -> list[memoryview]:
        """The file bytes [start, end), which ``extent`` covers."""
        chunk = extent.chunk
        at = extent.chunk_offset + start - extent.offset
        stop = at + end - start
        if pattern == "start":
            self._follow_trail(chunk, at)
        views = []
        while at < stop:
            run = self._cache.get(chunk, at)
            if run is None and pattern == "random" and stop - at <= PART_BYTES:
                part = await self._disk.part(chunk, at, stop)
                if part is not None:
                    views.append(part)
                    at += len(part)
                    continue
            if run is None and self._disk.has_part(chunk, at):
                run = await self._disk.range(chunk, at, stop)
            if run is None:
                run = await self._fetched(extent, at, stop, pattern)
            taken = min(stop, run.end)
            if run.cleaned is not None and not run.cleaned.has_all(at, taken):
                run = await self._asked_again(chunk, at)
                taken = min(stop, run.end, *(first for first, _ in run.unused if first > at))
            views.append(run.data[at - run.start : taken - run.start])
            at = taken
        return views

    # --- misses -----------------------------------------------------------------------------------------

    async def _fetched(self, extent: Extent, at: int, stop: int, pattern: str) -> Run:
        """A run that holds the byte at ``at``; the caller needs bytes up to ``stop``."""
        chunk = extent.chunk
        while True:
            under_way = self._fetches.get(key_of(chunk, at))
            if under_way is None:
                is_doubted = key_of(chunk, at) in self._doubted
                if is_doubted:  # each replica may have other good blocks
                    stop = min(stop, at - at % BLOCK_BYTES + BLOCK_BYTES)
                most = self._sources.speed.of_miss(FETCH_BYTES)
                start, end = _miss_range(extent, at, stop, "needed" if is_doubted else pattern, most)
                start, end = self._start_alike(chunk, start, at), self._end_alike(chunk, at, end)
                fetch = _Fetch(chunk, start, end, min(stop, end), _depth(extent, at))
                try:
                    return await self._fetch(fetch, "read")
                except ChunkFault as fault:
                    if fault.code != Code.DAMAGED or is_doubted:
                        raise
                self._doubt(fetch)
                continue
            if under_way.turn is not None:
                under_way.turn.is_awaited = True
            await under_way.done.wait()
            run = under_way.run
            if run is not None and run.start <= at < run.end:
                return run
            cached = self._cache.get(chunk, at)
            if cached is not None:
                return cached

    async def _asked_again(self, chunk: ChunkId, at: int) -> Run:
        """The block with a byte that counts as unused here, from a replica that has this byte.

        The disk cache knows only whole pages, and after a restore, some replicas can have bytes that others lack.
        """
        start = at - at % BLOCK_BYTES
        run = await self._sources.read(chunk, start, start + BLOCK_BYTES, at + 1, IN_USE)
        self._cache.put(run)
        return run

    def _doubt(self, fetch: _Fetch) -> None:
        if len(self._doubted) >= DOUBTED_MAX:
            self._doubted.clear()
        self._doubted.update(key_of(fetch.chunk, at) for at in range(fetch.start, fetch.end, BLOCK_BYTES))

    def _start_alike(self, chunk: ChunkId, start: int, at: int) -> int:
        """From where on, at ``start`` or later, the blocks up to that of ``at`` can be had together."""
        block, is_on_disk = at - at % BLOCK_BYTES, self._disk.has(chunk, at)
        while block > start and self._is_alike(chunk, block - BLOCK_BYTES, is_on_disk):
            if is_on_disk and not self._disk.has(chunk, block - 1):
                break  # the end of that block was evicted
            block -= BLOCK_BYTES
        return block

    def _end_alike(self, chunk: ChunkId, at: int, end: int) -> int:
        """Up to where, ``end`` at most, the blocks from that of ``at`` on can be had together."""
        block, is_on_disk = at - at % BLOCK_BYTES + BLOCK_BYTES, self._disk.has(chunk, at)
        while block < end and self._is_alike(chunk, block, is_on_disk):
            block += BLOCK_BYTES
        return min(block, end)

    def _is_alike(self, chunk: ChunkId, block: int, is_on_disk: bool) -> bool:
        """Whether the block is missing in RAM, and lies on disk or not as others do: one fetch goes to one place.

        Otherwise bytes that are here would wait for bytes that a server has, and fail with them when it is away.
        """
        return not self._is_near(chunk, block) and self._disk.has(chunk, block) == is_on_disk

    def _is_near(self, chunk: ChunkId, block: int) -> bool:
        """Whether the block is cached in RAM, under way, or only fetched alone."""
        key = key_of(chunk, block)
        return key in self._fetches or key in self._doubted or self._cache.has(chunk, block)

    async def _fetch(self, fetch: _Fetch, purpose: str) -> Run:
        first = key_of(fetch.chunk, fetch.start)
        keys = range(first, first + (fetch.end - fetch.start + BLOCK_BYTES - 1) // BLOCK_BYTES)
        for key in keys:
            self._fetches[key] = fetch
        try:
            run = await self._from_disk(fetch)
            if run is None:
                if fetch.turn is not None and not await self._gate.passed(fetch.turn):
                    raise Unavailable(Code.UNAVAILABLE, "the program reads elsewhere now")
                run = await self._sources.read(fetch.chunk, fetch.start, fetch.end, fetch.need, purpose)
                self._disk.offer(run, fetch.depth)
            self._cache.put(run)
            fetch.run = run
            return run
        finally:
            for key in keys:
                if self._fetches.get(key) is fetch:
                    del self._fetches[key]
            fetch.done.set()

    async def _from_disk(self, fetch: _Fetch) -> Run | None:
        run = await self._disk.range(fetch.chunk, fetch.start, fetch.end)
        return None if run is None or run.end < fetch.need else run

    # --- ahead of need ----------------------------------------------------------------------------------

    def _follow_trail(self, chunk: ChunkId, at: int) -> None:
        piece = self._trails.note(chunk, at)
        if piece is not None:
            start = piece.start - piece.start % BLOCK_BYTES
            self._ahead(-chunk, chunk, start, piece.end, None)

    async def _read_ahead(self, ino: InodeId, advice: Advice) -> None:
        start, end = advice.ahead_start, advice.ahead_end
        for extent in await self._sink.file_extents(ino, start, end - start):
            low, high = max(start, extent.offset), min(end, extent.end)
            if low < high:
                at = extent.chunk_offset + low - extent.offset
                stop = at + high - low
                self._ahead(ino, extent.chunk, at - at % BLOCK_BYTES, stop, extent)

    def _ahead(self, stream: int, chunk: ChunkId, start: int, end: int, extent: Extent | None) -> None:
        """Fetch what of [start, end) is not here yet; without an ``extent`` it may not exist."""
        speed = self._sources.speed
        while start < end and self._nursery is not None:
            if self._is_near(chunk, start):
                start += BLOCK_BYTES
                continue
            is_on_disk = self._disk.has(chunk, start)
            most = FETCH_BYTES if is_on_disk else speed.of_piece(FETCH_BYTES)
            stop = self._end_alike(chunk, start, min(end, start + min(most, speed.of_request(FETCH_BYTES))))
            if self._ahead_bytes + stop - start > speed.ahead(AHEAD_BYTES):
                return
            need, depth = (stop, _depth(extent, start)) if extent else (start, None)
            fetch = _Fetch(chunk, start, stop, need, depth)
            fetch.turn = None if is_on_disk else self._gate.enter(stream, stop - start)
            first = key_of(chunk, start)
            for key in range(first, first + (stop - start + BLOCK_BYTES - 1) // BLOCK_BYTES):
                self._fetches[key] = fetch  # now, not when the task starts: the next read must see it
            self._ahead_bytes += stop - start
            self._nursery.start_soon(self._fetch_ahead, fetch)
            start = stop

    async def _fetch_ahead(self, fetch: _Fetch) -> None:
        try:
            await self._fetch(fetch, AHEAD)
        except CloudVergeError as error:
            log.debug("nothing came ahead of need", chunk=fetch.chunk, error=str(error))
        except Exception as error:
            log.error("a fetch ahead of need failed", chunk=fetch.chunk, exc_info=error)
        finally:
            self._ahead_bytes -= fetch.end - fetch.start
            if fetch.turn is not None:
                self._gate.leave(fetch.turn)


def _depth(extent: Extent, at: int) -> int | None:
    """Where in its file the byte at ``at`` of the chunk lies; None for small files."""
    return extent.offset + at - extent.chunk_offset if extent.length >= LARGE_BYTES else None


def _miss_range(extent: Extent, at: int, stop: int, pattern: str, most_bytes: int) -> tuple[int, int]:
    """What of the chunk to fetch for a miss at ``at``: whole blocks up to ``stop``, and more if that pays.

    For the start of a file it does not: the trail brings its neighbours, and of a large one nobody may want the rest.
    ``most_bytes``: what the line brings soon.
    """
    start = at - at % BLOCK_BYTES
    extent_end = extent.chunk_offset + extent.length
    if pattern == "random":
        start = at - at % RANDOM_BYTES
        start = max(start, extent.chunk_offset - extent.chunk_offset % BLOCK_BYTES)
        end = min(start + RANDOM_BYTES, extent_end)
    elif pattern == "stream":
        end = min(start + min(STREAM_MISS_BYTES, most_bytes), extent_end)
    else:
        end = start
    end = max(end, min(stop, start + most_bytes))
    return start, min(CHUNK_BYTES, end + -end % BLOCK_BYTES)
