"""What a mount may fetch of a chunk, and how. Only this differs between the reads of members and of guests.

A member may read every chunk of its space. A *guest*, here a mount of one granted folder or of a user with the role
reader, may read only the ranges of its tickets, because a block can also contain bytes of other files.

Example: Ann's report.odt and salary.ods share a block, and she has shared only the report with Bob. Her own mount
fetches the whole block. Bob's mount gets a range ticket for the bytes of the report, and fetches only those.

A ``pattern`` says how the program reads, such as "stream" or "random" (see ``readahead``). With the pattern "needed",
nothing is fetched in advance. A *miss* is a read whose bytes are not cached.
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, Protocol

from cloudverge_client.filedata.download.diskcache import DiskCache
from cloudverge_client.filedata.download.memorycache import Run
from cloudverge_client.filedata.download.rangetickets import RangeBook, Right
from cloudverge_client.filedata.download.readahead import (
    FIRST_TRAIL,
    LONG_READ,
    RANDOM_BYTES,
    SHORT_READ,
    STREAM_MISS_BYTES,
)
from cloudverge_client.filedata.download.replicas import Sources
from cloudverge_client.servers.contact import Contact
from cloudverge_client.waiting import RetryPolicy, is_unavailable
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId, InodeId
from cloudverge_protocol.inodes import Extent

AREA_BYTES: Final = 1024 * 1024
# After this many misses in one area of AREA_BYTES in a chunk, the program will probably read the rest of the area, too.
EXACT_MISSES: Final = 8
AREAS_MAX: Final = 8192
MOVED_TRIES: Final = 5
MOVED_RETRY: Final = RetryPolicy(0.3, 1.05)
NEIGHBOURS_BYTES: Final = 1024 * 1024
# Below this speed, fetching extra bytes delays a read more than further requests would.
SLOW_BYTES_PER_S: Final = 4 * RANDOM_BYTES
GUEST_PATIENCE_S: Final = 10.0
MAY_PASS: Final = (Code.MOVED, Code.UNAUTHORIZED, Code.NO_CHUNK)


class Wanted(NamedTuple):
    """The bytes [start, end) of the chunk of ``extent``, which belongs to ``ino``."""

    ino: InodeId
    extent: Extent
    start: int
    end: int

    @property
    def offset(self) -> int:
        """Where ``start`` is in the file."""
        return self.extent.offset + self.start - self.extent.chunk_offset


class Access(Protocol):
    """The rules for fetching. ``is_confined`` is true for guests, who can fetch only the bytes of their files."""

    is_confined: bool

    def rounded(self, start: int, end: int) -> tuple[int, int]:
        """Extend the range to whole blocks, if this mount may read them."""

    async def range_for(self, wanted: Wanted, pattern: str) -> tuple[int, int]:
        """Choose the range to fetch when ``wanted`` is not in memory: these bytes, and more if that pays."""

    async def read(self, wanted: Wanted, start: int, end: int, purpose: str) -> Run:
        """Fetch and verify [start, end) from a server. The result contains at least the bytes of ``wanted``."""

    async def retrying[T](self, read: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Call ``read``, and repeat it after errors that may pass, such as those from outdated extents or tickets."""


class _Pieces:
    """Chooses how much a short random read fetches."""

    def __init__(self, sources: Sources, disk: DiskCache) -> None:
        self._sources = sources
        self._disk = disk
        # The number of misses in each area of a chunk.
        self._misses: OrderedDict[tuple[ChunkId, int], int] = OrderedDict()

    def _piece_for(self, extent: Extent, at: int) -> int | None:
        """Count the miss of a short read. Returns the size of the aligned piece to fetch, or None to fetch only the
        requested bytes.
        """
        speed = self._sources.speed
        if not speed.is_nearby or not self._disk.wants_parts or self._disk.has(extent.chunk, at):
            return RANDOM_BYTES
        area = extent.chunk, at // AREA_BYTES
        count = self._misses[area] = self._misses.get(area, 0) + 1
        if len(self._misses) > AREAS_MAX:
            self._misses.popitem(last=False)
        if count <= EXACT_MISSES:
            return None
        if min(extent.length, speed.of_piece(AREA_BYTES)) < AREA_BYTES:
            return RANDOM_BYTES
        # Count anew, or each read of a file that is larger than the caches would fetch a whole area.
        del self._misses[area]
        return AREA_BYTES


class MemberAccess(_Pieces):
    """Fetches whole blocks, except for scattered short reads from a nearby server."""

    is_confined = False

    def rounded(self, start: int, end: int) -> tuple[int, int]:
        """See ``Access``."""
        return start - start % BLOCK_BYTES, end + -end % BLOCK_BYTES

    async def range_for(self, wanted: Wanted, pattern: str) -> tuple[int, int]:
        """See ``Access``. With the patterns "start" and "header", a read is extended at most to whole blocks.

        More is not needed there: ``readahead.Trails`` fetches the neighbours of a small file, and the program may not
        want the rest of a large file.
        """
        _, extent, start, end = wanted
        extent_end = extent.chunk_offset + extent.length
        if pattern == "random":
            size = self._piece_for(extent, start) if end - start <= SHORT_READ else RANDOM_BYTES
            if size is None:
                return start, end
            first = start - start % size
            start, end = max(first, extent.chunk_offset), max(end, min(first + size, extent_end))
        elif pattern in ("header", "start") and extent.length > FIRST_TRAIL and self._disk.wants_parts:
            # Do not round down beyond the start of the extent: the bytes before it belong to another file.
            return max(start - start % BLOCK_BYTES, extent.chunk_offset), end + -end % BLOCK_BYTES
        elif pattern == "stream":
            start -= start % BLOCK_BYTES
            end = max(end, min(start + self._sources.speed.of_miss(STREAM_MISS_BYTES), extent_end))
        return self.rounded(start, end)

    async def read(self, wanted: Wanted, start: int, end: int, purpose: str) -> Run:
        """See ``Access``."""
        return await self._sources.read(wanted.extent.chunk, start, end, wanted.end, purpose)

    async def retrying[T](self, read: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Retry only after the error MOVED, which says that the file's extents are outdated.

        Other errors need no retry here, because ``Sources`` itself waits for servers and renews tickets.
        """
        for failures in range(1, MOVED_TRIES):
            try:
                return await read(*arguments)
            except ChunkFault as fault:
                if fault.code != Code.MOVED:
                    raise
            await MOVED_RETRY.pause(failures)
        return await read(*arguments)


class GuestAccess(_Pieces):
    """Fetches exact ranges, each within one range ticket."""

    is_confined = True

    def __init__(self, sources: Sources, disk: DiskCache, ranges: RangeBook, contact: Contact) -> None:
        super().__init__(sources, disk)
        self._ranges = ranges
        self._contact = contact
        self._retry = RetryPolicy(0.3, 1.0, GUEST_PATIENCE_S, self._may_pass)

    def _may_pass(self, error: CloudVergeError) -> bool:
        return not self._contact.is_isolated and (is_unavailable(error) or error.code in MAY_PASS)

    def rounded(self, start: int, end: int) -> tuple[int, int]:
        """See ``Access``."""
        return start, end

    async def range_for(self, wanted: Wanted, pattern: str) -> tuple[int, int]:
        """See ``Access``. A short read also gets the bytes around it, as far as its ticket covers them."""
        _, extent, start, end = wanted
        if end - start >= LONG_READ or pattern == "needed" or self._disk.has(extent.chunk, start):
            return start, end
        # Fetch nothing extra, because reads have a short time limit while the servers are away.
        if self._contact.is_away:
            return start, end
        most: int | None = None
        if not wanted.offset and extent.length <= FIRST_TRAIL:
            most = self._sources.speed.of_request(NEIGHBOURS_BYTES)
        elif pattern == "random" and self._sources.speed.usable >= SLOW_BYTES_PER_S:
            most = self._piece_for(extent, start)
        if most is None:
            return start, end
        right = await self._right(wanted)
        first = start - start % most
        return max(right.start, first), min(right.end, max(end, first + most))

    async def read(self, wanted: Wanted, start: int, end: int, purpose: str) -> Run:
        """See ``Access``."""
        chunk, right = wanted.extent.chunk, await self._right(wanted)
        # The ticket may be newer than the one that ``range_for`` saw, and cover another range.
        start, end = (
            max(start, right.start),
            min(end, right.end),
        )
        try:
            return await self._sources.read_exactly(chunk, start, end, purpose, right)
        except CloudVergeError:
            # While the metaserver is away, no new ticket could replace this one.
            if not self._contact.is_away:
                self._ranges.forget(chunk, right.ticket)  # the ticket or its list of replicas may be outdated
            raise

    async def _right(self, wanted: Wanted) -> Right:
        chunk = wanted.extent.chunk
        right = await self._ranges.right(wanted.ino, wanted.offset, chunk, wanted.start, wanted.end)
        if right is None:  # perhaps our own Write of these bytes is not committed yet
            raise ChunkFault(Code.MOVED, f"no right to these bytes of chunk {chunk} yet")
        return right

    async def retrying[T](self, read: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """See ``Access``."""
        return await self._retry.call(read, *arguments)
