"""Returns the clean bytes of files for a mount of one granted folder or of a reader.

It fetches only the bytes of files that the user may read now. A block can also contain bytes of other files. So the
memory cache stores runs of bytes instead of blocks, and the disk cache also gets parts of blocks.

Each fetch is within one range with a ticket. It is a part of an extent, cut where the offset in the chunk is a
multiple of ``PIECE_BYTES``, or of a block on a slow line. For a small file that is read from its start, the fetch also
includes the bytes around it in the ticket's range. They belong to other small files that the user may read.

Every byte has passed its checksum in this process (in ``Sources``). Bytes that are being fetched are not fetched
twice. If there is no right to an extent yet, because our own Write is not committed, the extent is requested again,
as after a chunk has moved. After a server has refused a ticket or lacks the bytes, the request is repeated with a new
ticket.
"""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

import structlog
import trio

from cloudverge_client.filedata.download.aheadgate import AheadGate, Turn
from cloudverge_client.filedata.download.diskcache import DiskCache
from cloudverge_client.filedata.download.memorycache import Run
from cloudverge_client.filedata.download.rangetickets import RangeBook, Right
from cloudverge_client.filedata.download.readahead import LONG_READ, Advice, Readahead
from cloudverge_client.filedata.download.replicas import Sources
from cloudverge_client.filedata.download.subtreecache import ExactCache
from cloudverge_client.filedata.interface import Sink
from cloudverge_client.waiting import RetryPolicy, is_unavailable
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code
from cloudverge_protocol.extents import clip
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId, InodeId
from cloudverge_protocol.inodes import Extent, Extents

log = structlog.get_logger(__name__)

PIECE_BYTES: Final = 1024 * 1024
AHEAD_PIECES: Final = 8  # of read-ahead in progress
SLOW_BYTES_PER_S: Final = 8e6
PATIENCE_S: Final = 10.0
RETRY: Final = RetryPolicy(0.3, 1.0, retries=lambda error: is_unavailable(error) or error.code in MAY_PASS)
MAY_PASS: Final[Collection[Code]] = (Code.MOVED, Code.UNAUTHORIZED, Code.NO_CHUNK)


class _Piece(NamedTuple):
    """Bytes [start, end) of a chunk, which ``ino`` has from ``offset`` on."""

    chunk: ChunkId
    start: int
    end: int
    ino: InodeId
    offset: int
    is_short: bool  # not cut from a long range


class _Fetch:
    """Bytes [start, end) of a chunk that are under way."""

    __slots__ = ("done", "end", "start", "turn")

    def __init__(self, start: int, end: int) -> None:
        self.start, self.end = start, end
        self.done = trio.Event()
        self.turn: Turn | None = None  # of read-ahead


class ExactReader:
    """Reads by inode, as ``Reader`` does."""

    def __init__(
        self, sink: Sink, sources: Sources, ranges: RangeBook, cache: ExactCache, disk: DiskCache
    ) -> None:
        self._sink = sink
        self._sources = sources
        self._disk = disk
        self._ranges = ranges
        self._cache = cache
        self._under_way: dict[ChunkId, list[_Fetch]] = {}
        self._patterns = Readahead()
        self._gate = AheadGate(sources.speed)
        self._ahead_bytes = 0
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        """Run read-ahead and hedged requests, for ever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._sources.hedge, nursery)
            await trio.sleep_forever()

    def clear(self) -> None:
        """Forget all bytes."""
        self._cache.clear()

    async def views(self, ino: InodeId, offset: int, length: int) -> list[Buffer]:
        """The clean bytes [offset, offset + length) of ``ino`` in pieces; what no extent covers is zeroes."""
        advice = self._patterns.note(ino, offset, length)
        if advice.pattern == "random":
            self._gate.moved(ino)
        if self._piece_bytes() < min(length, PIECE_BYTES) and advice.pattern != "start":
            # Otherwise each piece would take a round trip.
            await self._read_ahead(ino, Advice("stream", offset, offset + length))
        if advice.ahead_end:
            await self._read_ahead(ino, advice)

        async def read() -> list[Buffer]:
            return await self._read(ino, await self._sink.file_extents(ino, offset, length), offset, length)

        return await RETRY.within(PATIENCE_S).call(read)

    def _piece_bytes(self) -> int:
        """There are only two sizes, because a piece is not found in the memory cache as several smaller ones."""
        return BLOCK_BYTES if self._sources.speed.usable < SLOW_BYTES_PER_S else PIECE_BYTES

    async def views_of(self, ino: InodeId, extent: Extent) -> list[Buffer]:
        """The bytes of one extent of ``ino`` in pieces."""
        return await self._read(ino, (extent,), extent.offset, extent.length)

    async def _read(self, ino: InodeId, extents: Extents, offset: int, length: int) -> list[Buffer]:
        end = offset + length
        parts: list[Buffer] = []
        at = offset
        for extent in clip(extents, offset, end):
            for piece in _pieces(ino, extent, at, end, self._piece_bytes()):
                low = max(at, piece.offset)
                high = min(end, piece.offset + piece.end - piece.start)
                parts += [bytes(low - at)] if low > at else []
                try:
                    parts.append((await self._bytes_of(piece))[low - piece.offset : high - piece.offset])
                except ChunkFault as fault:
                    if fault.code not in (Code.DAMAGED, Code.MOVED):  # MOVED: a restore can leave gaps
                        raise
                    parts += await self._by_blocks(ino, extent, low, high)
                at = high
        return [*parts, bytes(end - at)] if at < end else parts

    async def _by_blocks(self, ino: InodeId, extent: Extent, low: int, high: int) -> list[memoryview]:
        """The file bytes [low, high) without their neighbours. Each replica may have other good blocks."""
        parts = []
        for piece in _pieces(ino, extent, low, high, BLOCK_BYTES):
            data = await self._bytes_of(piece._replace(is_short=False))
            parts.append(data[max(0, low - piece.offset) : high - piece.offset])
        return parts

    async def _bytes_of(self, piece: _Piece) -> memoryview:
        while True:
            known = self._cache.get(piece.chunk, piece.start, piece.end)
            if known is not None:
                return known
            other = self._covering(piece)
            if other is not None:
                if other.turn is not None:
                    other.turn.is_awaited = True
                await other.done.wait()
            elif (data := await self._fetch(piece, self._begin(piece))) is not None:
                return data

    def _covering(self, piece: _Piece, besides: _Fetch | None = None) -> _Fetch | None:
        for fetch in self._under_way.get(piece.chunk, ()):
            if fetch.start <= piece.start and piece.end <= fetch.end and fetch is not besides:
                return fetch
        return None

    def _begin(self, piece: _Piece) -> _Fetch:
        """List a fetch, so that from now on nothing else asks for these bytes; ``_fetch`` has to follow."""
        fetch = _Fetch(piece.start, piece.end)
        self._under_way.setdefault(piece.chunk, []).append(fetch)
        return fetch

    async def _fetch(self, piece: _Piece, fetch: _Fetch) -> memoryview | None:
        """The bytes of ``piece``; None if a later fetch brings them, or a seek has dropped this one."""
        try:
            kept = await self._disk.range(piece.chunk, piece.start, piece.end)
            data = memoryview(b"") if kept is None or kept.cleaned is not None else kept.data
            if len(data) != piece.end - piece.start:
                if fetch.turn is not None and not await self._gate.passed(fetch.turn):
                    return None
                right = await self._ranges.right(piece.ino, piece.offset, piece.chunk, piece.start, piece.end)
                if right is None:
                    raise ChunkFault(Code.MOVED, f"no right to these bytes of chunk {piece.chunk} yet")
                if self._is_near(piece, besides=fetch):
                    return None
                fetch.start, fetch.end = _window(piece, right, self._sources.speed.of_request(PIECE_BYTES))
                data = await self._ask(piece.chunk, fetch, right)
                self._disk.offer(Run(piece.chunk, fetch.start, data), piece.offset or None)
            self._cache.put(piece.chunk, fetch.start, data)
        finally:
            self._under_way[piece.chunk].remove(fetch)
            if not self._under_way[piece.chunk]:
                del self._under_way[piece.chunk]
            fetch.done.set()
        return data[piece.start - fetch.start : piece.end - fetch.start]

    async def _ask(self, chunk: ChunkId, fetch: _Fetch, right: Right) -> memoryview:
        try:
            return await self._sources.read_exactly(chunk, fetch.start, fetch.end, right.ticket, right.places)
        except CloudVergeError:
            self._ranges.forget(chunk, right.ticket)  # it or the places may be outdated
            raise

    # --- ahead of need ----------------------------------------------------------------------------------

    async def _read_ahead(self, ino: InodeId, advice: Advice) -> None:
        start, end = advice.ahead_start, advice.ahead_end
        most = self._sources.speed.ahead(AHEAD_PIECES * PIECE_BYTES)
        for extent in clip(await self._sink.file_extents(ino, start, end - start), start, end):
            for piece in _pieces(ino, extent, start, end, self._piece_bytes()):
                if self._nursery is None or self._ahead_bytes + self._piece_bytes() > most:
                    return
                if not self._is_near(piece):
                    fetch, weight = self._begin(piece), self._piece_bytes()
                    turn = fetch.turn = self._gate.enter(ino, piece.end - piece.start)
                    self._ahead_bytes += weight
                    self._nursery.start_soon(self._fetch_ahead, piece, fetch, turn, weight)

    def _is_near(self, piece: _Piece, besides: _Fetch | None = None) -> bool:
        known = self._cache.get(piece.chunk, piece.start, piece.end)
        return known is not None or self._covering(piece, besides) is not None

    async def _fetch_ahead(self, piece: _Piece, fetch: _Fetch, turn: Turn, weight: int) -> None:
        try:
            await self._fetch(piece, fetch)
        except CloudVergeError as error:
            log.debug("nothing came ahead of need", chunk=piece.chunk, error=str(error))
        except Exception as error:
            log.error("a fetch ahead of need failed", chunk=piece.chunk, exc_info=error)
        finally:
            self._ahead_bytes -= weight
            self._gate.leave(turn)


def _pieces(ino: InodeId, extent: Extent, low: int, high: int, size: int = PIECE_BYTES) -> Iterator[_Piece]:
    """The extent cut at multiples of ``size`` of its chunk: what meets [low, high) of the file."""
    low, high = max(low, extent.offset), min(high, extent.end)
    if low >= high:
        return
    shift = extent.chunk_offset - extent.offset
    first = low + shift
    at = max(extent.chunk_offset, first - first % size)
    while at < high + shift:
        stop = min(extent.chunk_offset + extent.length, at - at % size + size)
        yield _Piece(extent.chunk, at, stop, ino, at - shift, extent.length < LONG_READ)
        at = stop


def _window(piece: _Piece, right: Right, most: int) -> tuple[int, int]:
    """What to fetch for ``piece``: with a short read at a file's start also what lies around it, if we may read it.

    A long read is not widened: what follows it is already being fetched ahead of need.
    """
    if piece.offset or not piece.is_short:
        return piece.start, piece.end
    floor = piece.start - piece.start % most
    return max(right.start, floor), min(right.end, max(piece.end, floor + most))
