"""Returns the *clean* bytes of files, those that are not dirty, from a cache or a server. Holes are zeroes.

Every byte comes from a ``Run``, which contains only bytes that have passed their checksum in this process: in
``Sources`` after a transfer, or in ``DiskCache``. A read whose bytes are being fetched waits for that fetch, and asks
for them itself if it fails. ``Access`` says which ranges may be fetched, and ``readahead`` recognises the *pattern* of
a read, such as "stream" or "random".

Read-ahead is bounded in bytes, and its errors are ignored: a read that needs the bytes gets the error itself. A cache
miss fetches more than is needed. If such a fetch meets damage, its blocks become *doubted*: from then on, each is
fetched alone, and only when it is needed. So good bytes stay readable next to damaged ones.
"""

import math
from typing import Final

import structlog
import trio

from cloudverge_client.filedata.download.access import Access, Wanted
from cloudverge_client.filedata.download.aheadgate import AheadGate, Turn
from cloudverge_client.filedata.download.diskcache import DiskCache
from cloudverge_client.filedata.download.localchunks import LocalRun
from cloudverge_client.filedata.download.longreads import LongReads
from cloudverge_client.filedata.download.memorycache import BlockCache, ChunkRange, RangeIndex, Run, key_of
from cloudverge_client.filedata.download.readahead import (
    FIRST_TRAIL,
    LONG_READ,
    SHORT_READ,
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
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId, InodeId
from cloudverge_protocol.inodes import Extent, Extents

log = structlog.get_logger(__name__)

FETCH_BYTES = 2 * 1024 * 1024  # the largest single request
AHEAD_BYTES = 24 * 1024 * 1024  # the limit for all read-ahead in progress
LARGE_BYTES = 1024 * 1024  # an extent of this length belongs to a large file
# After this time without read-ahead, the next reads at the start of a file get read-ahead once. That opens the
# connections early, in case a download follows.
COLD_AFTER_S = 120.0
DOUBTED_MAX = 32_000  # the most doubted blocks that are remembered
GAP_RETRY: Final = RetryPolicy(10.0)  # the pause of ``_fill_gaps`` while no server can be reached


class _Fetch(ChunkRange):
    """A fetch in progress. When ``done`` is set, ``run`` has its bytes, or is None after a failure."""

    __slots__ = ("done", "is_on_disk", "run", "turn", "wanted")

    def __init__(self, wanted: Wanted, start: int, end: int, is_on_disk: bool) -> None:
        self.chunk = wanted.extent.chunk
        self.start = start
        self.end = end
        # The bytes that must arrive; the rest of the range may lie beyond the chunk's end.
        self.wanted = wanted
        self.is_on_disk = is_on_disk
        self.done = trio.Event()
        self.run: Run | None = None
        self.turn: Turn | None = None  # its place in the ``AheadGate``, if it is read-ahead from a server


class Reader:
    """Reads clean bytes by inode. Read-ahead works only while ``run`` is running."""

    def __init__(
        self, sink: Sink, sources: Sources, access: Access, cache: BlockCache, disk: DiskCache
    ) -> None:
        self._sink = sink
        self._sources = sources
        self._access = access
        self._cache = cache
        self._disk = disk
        self._patterns = Readahead()
        self._trails = Trails()
        self._long = LongReads()
        self._gate = AheadGate(sources.speed)
        self._fetches: RangeIndex[_Fetch] = RangeIndex()
        self._doubted: set[int] = set()  # blocks of fetches that have met damage
        self._ahead_bytes = 0
        self._cold_at = -math.inf
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        """Run read-ahead, and the requests to a second replica when the first is late, for ever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._sources.hedge, nursery)
            if not self._access.is_confined:
                Task.CACHE_GAPS.start(nursery, self._fill_gaps)
            await trio.sleep_forever()

    async def _fill_gaps(self) -> None:
        """Fetch the bytes again that the disk cache had no time to write."""
        while True:
            gap = await self._disk.queue.gap()
            end = min(gap.end, gap.start + self._sources.speed.of_request(FETCH_BYTES))
            try:
                run = await self._sources.read(
                    ChunkId(gap.chunk), *self._access.rounded(gap.start, end), end, AHEAD
                )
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
        await self._disk.scanned()
        is_nearby, is_cold = self._sources.speed.is_nearby, trio.current_time() >= self._cold_at
        advice = self._patterns.note(ino, offset, length, is_nearby=is_nearby, is_cold=is_cold)
        if advice.pattern == "random":
            self._gate.moved(ino)
        elif advice.pattern == "stream" and self._sources.speed.of_piece(FETCH_BYTES) < length:
            # On a slow network, queue this read with the read-ahead. Otherwise it would overtake earlier bytes, which
            # the program needs first.
            await self._read_ahead(ino, Advice("stream", offset, offset + length))
        if advice.ahead_end and (reached := await self._read_ahead(ino, advice)) < advice.ahead_end:
            self._patterns.cut_short(ino, reached)
        return await self._access.retrying(self._read, ino, offset, length, advice.pattern)

    async def _read(self, ino: InodeId, offset: int, length: int, pattern: str) -> list[Buffer]:
        extents = await self._sink.file_extents(ino, offset, length)
        if pattern in ("header", "stream") and extents and LONG_READ < extents[-1].end <= offset + length:
            self._patterns.reached_end()
        return await self._read_extents(ino, extents, offset, length, pattern)

    async def views_of(self, ino: InodeId, extent: Extent) -> list[Buffer]:
        """The bytes of one extent of ``ino`` in pieces."""
        await self._disk.scanned()
        return await self._read_extents(ino, (extent,), extent.offset, extent.length, "needed")

    async def _read_extents(
        self, ino: InodeId, extents: Extents, offset: int, length: int, pattern: str
    ) -> list[Buffer]:
        end = offset + length
        views: list[Buffer] = []
        at = offset
        for extent in extents:
            start, stop = max(at, extent.offset), min(end, extent.end)
            if start >= stop:
                continue
            if start > at:
                views.append(bytes(start - at))
            views += await self._views(ino, extent, start, stop, pattern)
            at = stop
        if at < end:
            views.append(bytes(end - at))
        return views

    async def _views(
        self, ino: InodeId, extent: Extent, start: int, end: int, pattern: str
    ) -> list[memoryview]:
        """The file bytes [start, end), which ``extent`` covers."""
        chunk = extent.chunk
        at = extent.chunk_offset + start - extent.offset
        stop = at + end - start
        if pattern == "start" and extent.length <= FIRST_TRAIL and not self._access.is_confined:
            self._follow_trail(ino, extent, at)
        views = []
        while at < stop:
            run = self._cache.get(chunk, at)
            if run is None and pattern == "random" and stop - at <= SHORT_READ:
                part = await self._disk.part(chunk, at, stop)
                if part is None:
                    part = await self._sources.local_part(chunk, at, stop)
                if part is not None:
                    views.append(part)
                    at += len(part)
                    continue
            # Two kinds of bytes come straight from the disk cache: parts of blocks, and files longer than a block that
            # are read from their start. These would only displace other files from the memory cache.
            if run is None and (
                self._disk.has_part(chunk, at) or (pattern == "start" and stop - at > BLOCK_BYTES)
            ):
                run = await self._disk.range(chunk, at, stop)
            if run is None:
                run = await self._fetched(Wanted(ino, extent, at, stop), pattern)
            taken = min(stop, run.end)
            if run.cleaned is not None and not run.cleaned.has_all(at, taken):
                run = await self._asked_again(Wanted(ino, extent, at, stop))
                taken = min(stop, run.end, *(first for first, _ in run.unused if first > at))
            views.append(run.data[at - run.start : taken - run.start])
            if pattern == "stream" and taken == run.end and extent.length >= LARGE_BYTES:
                self._cache.passed(run)
            at = taken
        return views

    # --- misses -----------------------------------------------------------------------------------------

    async def _fetched(self, wanted: Wanted, pattern: str) -> Run:
        """A run that holds the first wanted byte."""
        chunk, at = wanted.extent.chunk, wanted.start
        while True:
            under_way = self._fetches.at(chunk, at)
            run = await (
                self._missed(wanted, pattern) if under_way is None else self._joined(under_way, wanted)
            )
            if run is not None and run.start <= at < run.end:
                return run
            cached = self._cache.get(chunk, at)
            if cached is not None:
                return cached

    async def _joined(self, fetch: _Fetch, wanted: Wanted) -> Run | None:
        """Wait for a fetch in progress, unless the disk cache has the wanted bytes. Returns None if the fetch fails."""
        if not fetch.is_on_disk and (run := await self._disk.range(fetch.chunk, wanted.start, wanted.end)):
            return run
        if fetch.turn is not None:
            fetch.turn.is_awaited = True
        await fetch.done.wait()
        return fetch.run

    async def _missed(self, wanted: Wanted, pattern: str) -> Run | None:
        """Fetch the first wanted bytes after a cache miss. Returns None if the caller must try again."""
        ino, extent, at, stop = wanted
        chunk = extent.chunk
        # A doubted block is fetched alone, because each replica may have different good blocks.
        is_doubted = key_of(chunk, at) in self._doubted
        most = BLOCK_BYTES if is_doubted else self._sources.speed.of_miss(FETCH_BYTES)
        stop = min(stop, at - at % BLOCK_BYTES + most)
        start, end = await self._access.range_for(
            Wanted(ino, extent, at, stop), "needed" if is_doubted else pattern
        )
        # Another task has begun to fetch these bytes while we waited for a ticket.
        if self._fetches.at(chunk, at) or self._cache.has(chunk, at):
            return None
        is_on_disk = self._disk.has(chunk, at)
        start = self._start_alike(chunk, start, at, is_on_disk)
        end = self._end_alike(chunk, at, end, min(end, extent.chunk_offset + extent.length), is_on_disk)
        fetch = _Fetch(Wanted(ino, extent, at, min(stop, end)), start, end, is_on_disk)
        self._fetches.add(fetch)
        try:
            return await self._fetch(fetch, "read")
        except ChunkFault as fault:
            # A guest's request fails as a whole (MOVED) if the chunkserver has freed any byte of its range. After a
            # restore, that can be a byte of a neighbouring file, which was only fetched along. Handle that like damage,
            # so that the next try asks only for the needed bytes.
            is_gap = fault.code == Code.MOVED and self._access.is_confined
            if is_doubted or not (is_gap or fault.code == Code.DAMAGED):
                raise
        self._doubt(fetch)
        return None

    async def _asked_again(self, wanted: Wanted) -> Run:
        """Fetch a block again from a replica that has the wanted byte, because our copy lists that byte as freed.

        That can succeed, because after a restore some replicas can have bytes that others have freed.
        """
        at = wanted.start
        start, end = self._access.rounded(at, min(wanted.end, _next_block(at)))
        run = await self._access.read(wanted._replace(end=at + 1), start, end, IN_USE)
        self._cache.put(run)
        return run

    def _doubt(self, fetch: _Fetch) -> None:
        if len(self._doubted) >= DOUBTED_MAX:
            self._doubted.clear()
        self._doubted.update(fetch.blocks())

    def _start_alike(self, chunk: ChunkId, start: int, at: int, is_on_disk: bool) -> int:
        """Extend a fetch backwards from the block of ``at``, at most to ``start``, over blocks that are
        ``_is_alike``.
        """
        block = at - at % BLOCK_BYTES
        while block > start and self._is_alike(chunk, block - BLOCK_BYTES, block, is_on_disk):
            block -= BLOCK_BYTES
        return max(block, start)

    def _end_alike(self, chunk: ChunkId, at: int, end: int, need: int, is_on_disk: bool) -> int:
        """Extend a fetch forwards from the block of ``at``, at most to ``end``, over blocks that are ``_is_alike``."""
        block = _next_block(at)
        while block < end and self._is_alike(chunk, block, need, is_on_disk):
            block += BLOCK_BYTES
        return min(block, end)

    def _is_alike(self, chunk: ChunkId, block: int, need: int, is_on_disk: bool) -> bool:
        """Whether a block can join a fetch: it is not in memory, and has the same source, disk cache or server.

        If a fetch mixed sources, cached bytes would wait for a server, and would fail while that server is away.
        """
        last = _last_needed(block, need)
        return not self._is_near(chunk, block, last) and self._disk.has(chunk, last) == is_on_disk

    def _is_near(self, chunk: ChunkId, first: int, last: int) -> bool:
        """Whether a fetch should leave this block out: both given bytes are in memory or coming, or it is doubted."""
        for at in (first, last):
            if not (self._fetches.at(chunk, at) or self._cache.has(chunk, at)):
                return key_of(chunk, at) in self._doubted
        return True

    async def _fetch(self, fetch: _Fetch, purpose: str) -> Run:
        """Carry out a fetch that is listed in ``_fetches``."""
        try:
            run = await self._disk.range(fetch.chunk, fetch.start, fetch.end)
            if run is None or run.end < fetch.wanted.end:
                if fetch.turn is not None and not await self._gate.passed(fetch.turn):
                    raise Unavailable(Code.UNAVAILABLE, "the program reads elsewhere now")
                run = await self._access.read(fetch.wanted, fetch.start, fetch.end, purpose)
                depth = _depth(fetch.wanted)
                if depth is None or self._is_worth_caching(run, depth, purpose):
                    self._disk.offer(run, depth)
            self._cache.put(run)
            fetch.run = run
            return run
        finally:
            self._fetches.remove(fetch)
            fetch.done.set()

    def _is_worth_caching(self, run: Run, depth: int, purpose: str) -> bool:
        """Whether fetched bytes of a large file should go to the disk cache."""
        if isinstance(run, LocalRun):
            return False
        return purpose != AHEAD or not self._long.bypasses(run, depth, trio.current_time())

    # --- read-ahead -------------------------------------------------------------------------------------

    def _follow_trail(self, ino: InodeId, extent: Extent, at: int) -> None:
        chunk = extent.chunk
        is_jump = self._trails.is_jump(chunk, at)
        is_miss = is_jump and not (self._disk.has(chunk, at) or self._is_near(chunk, at, at))
        piece = self._trails.note(chunk, at)
        if piece is not None:
            self._ahead(-chunk, Wanted(ino, extent, *piece), need=0, loads_disk=not is_jump)
        # Fetch the surrounding area only for short files. Of longer ones, the program may want only the headers.
        if is_miss and extent.length <= LONG_READ and self._sources.speed.is_fast:
            area = self._trails.missed(chunk, at, self._disk.queue.whole_bytes)
            if area is not None:
                self._ahead(-chunk, Wanted(ino, extent, *area), need=0, loads_disk=False)

    async def _read_ahead(self, ino: InodeId, advice: Advice) -> int:
        """Start the advised read-ahead, as far as its bound allows. Returns the file offset that it reaches."""
        start, end = advice.ahead_start, advice.ahead_end
        for extent in await self._sink.file_extents(ino, start, end - start):
            low, high = max(start, extent.offset), min(end, extent.end)
            if low < high:
                at = extent.chunk_offset + low - extent.offset
                stop = at + high - low
                reached = self._ahead(ino, Wanted(ino, extent, at, stop), need=stop)
                if reached < stop:
                    return low + max(0, reached - at)
        return end

    def _ahead(self, stream: int, wanted: Wanted, need: int, *, loads_disk: bool = True) -> int:
        """Start read-ahead for the missing bytes of ``wanted``. The chunk may end anywhere from ``need`` on.

        With ``loads_disk``, bytes of the disk cache are loaded into memory, because they will probably be read next.
        Returns the chunk offset that the read-ahead reaches, which is below ``wanted.end`` if the bound has stopped it.
        """
        speed, chunk = self._sources.speed, wanted.extent.chunk
        start, end = self._access.rounded(wanted.start, wanted.end)
        while start < end and self._nursery is not None:
            last = _last_needed(start, need)
            is_on_disk = self._disk.has(chunk, last)
            if (is_on_disk and not loads_disk) or self._is_near(chunk, start, last):
                start = _next_block(start)
                continue
            most = speed.of_request(FETCH_BYTES) if is_on_disk else speed.of_piece(FETCH_BYTES)
            stop = self._end_alike(
                chunk, start, min(end, start - start % BLOCK_BYTES + most), need, is_on_disk
            )
            # Count a guest's fetch with its full possible size. That limits the number of tiny fetches, each of which
            # may ask for a ticket.
            weight = most if self._access.is_confined else stop - start
            if self._ahead_bytes + weight > speed.ahead(AHEAD_BYTES):
                break
            piece = Wanted(wanted.ino, wanted.extent, start, max(start, min(stop, need)))
            fetch = _Fetch(piece, start, stop, is_on_disk)
            # A trail runs through many files, whose offsets cannot be compared, so its fetches keep their order.
            offset = piece.offset if stream == wanted.ino else 0
            fetch.turn = None if is_on_disk else self._gate.enter(stream, offset, stop - start)
            self._fetches.add(fetch)  # now, not when the task starts: the next read must see it
            self._ahead_bytes += weight
            self._cold_at = trio.current_time() + COLD_AFTER_S
            self._nursery.start_soon(self._fetch_ahead, fetch, weight)
            start = stop
        return start

    async def _fetch_ahead(self, fetch: _Fetch, weight: int) -> None:
        try:
            await self._fetch(fetch, AHEAD)
        except CloudVergeError as error:
            log.debug("nothing came ahead of need", chunk=fetch.chunk, error=str(error))
        except Exception as error:
            log.error("a fetch ahead of need failed", chunk=fetch.chunk, exc_info=error)
        finally:
            self._ahead_bytes -= weight
            if fetch.turn is not None:
                self._gate.leave(fetch.turn)


def _depth(wanted: Wanted) -> int | None:
    """The offset of the bytes in a large file. None for a small file, and for read-ahead of its neighbours."""
    return wanted.offset if wanted.extent.length >= LARGE_BYTES and wanted.start < wanted.end else None


def _next_block(at: int) -> int:
    return at - at % BLOCK_BYTES + BLOCK_BYTES


def _last_needed(at: int, need: int) -> int:
    """The last byte of the block of ``at`` that is below ``need``, but at least ``at``.

    Callers look this byte up in the caches, because a cache may have only the beginning of a block.
    """
    return max(at, min(_next_block(at), need) - 1)
