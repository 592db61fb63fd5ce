"""Decides which bytes to fetch beyond a request, from the pattern of earlier reads. Pure.

There are four patterns:

- *Streams*: consecutive reads of a file, apart from the reordering by the kernel. The *window*, the number of bytes
  that are read ahead, doubles from ``FIRST_WINDOW`` up to a share of ``WINDOW_SUM``. The next bytes are fetched when
  half of it is used. If a long stream jumps, as when a video player seeks, read-ahead begins at once at the new
  position, with the first window.
- *Headers*: consecutive reads within the first ``HEADER_BYTES`` of a file. They get no window: the kernel reads ahead
  by itself, and a photo manager wants no more. But after a long file was read to its end, the next file counts as a
  stream at once. There is one more exception. If read-ahead has not been used for a while, it is *cold*: its
  connections must be opened, and TCP begins slowly on them. A download would stall for ten round trips after its
  header. So one header gets a single window then, which warms up the connections.
- *Starts*: a short first read at the start of a file. Usually the program reads many small files, which are in their
  chunk in the order in which they were written. The *trail* of such reads in a chunk decides how much of the chunk is
  fetched: at least ``FIRST_TRAIL``, and twice as much each time while the reads follow the trail. The next part is
  fetched in advance. Reads in another order *jump*. If two recent jumps miss the cache in the same area of a chunk, the
  program will probably read all files there.
- *Random* reads: one aligned piece of ``RANDOM_BYTES``, or what ``access`` chooses for short ones.

All tables are bounded, and drop the least recently used entry.
"""

from collections import OrderedDict
from typing import NamedTuple

from cloudverge_protocol.ids import CHUNK_BYTES, ChunkId, InodeId

KIB = 1024
MIB = 1024 * KIB
FIRST_WINDOW = 1 * MIB
LARGEST_WINDOW = 8 * MIB
HEADER_BYTES = 512 * KIB
WINDOW_SUM = 20 * MIB
# A read this far back still belongs to the stream, because the kernel reorders reads.
BACK_TOLERANCE = 2 * MIB
AHEAD_TOLERANCE = 2 * MIB
LONG_READ = 128 * KIB
SHORT_READ = 16 * KIB
CHANCE_STREAK = 3  # this many short random reads in a row can be close to each other by chance
LONG_STREAK = 8  # after this many consecutive reads, a jump counts as a seek within a stream
RANDOM_BYTES = 128 * KIB
STREAM_MISS_BYTES = 1 * MIB
FIRST_TRAIL = 256 * KIB
LARGEST_TRAIL = 2 * MIB
TRAIL_REACH = 512 * KIB
STREAMS_MAX = 4096
TRAILS_MAX = 512
AREAS_MAX = 4096
BUSY_READS = 200  # a stream counts as active until this many reads of other files have followed its last one


class Advice(NamedTuple):
    """The pattern of a read, and the file range [ahead_start, ahead_end) to read ahead."""

    pattern: str  # "stream", "header", "start" or "random"
    ahead_start: int = 0
    ahead_end: int = 0


STREAM = Advice("stream")
HEADER = Advice("header")
START = Advice("start")
RANDOM = Advice("random")


class _Stream:
    __slots__ = ("end", "streak", "tick", "until", "window")

    def __init__(self) -> None:
        self.end = -1
        self.streak = 0
        self.until = 0
        self.window = FIRST_WINDOW
        self.tick = 0


class Readahead:
    """Follows the reads of each file, to recognise their pattern."""

    def __init__(self) -> None:
        self._streams: OrderedDict[InodeId, _Stream] = OrderedDict()
        self._tick = 0
        self._expects_stream = False

    def note(
        self, ino: InodeId, offset: int, length: int, *, is_nearby: bool = False, is_cold: bool = False
    ) -> Advice:
        """Note a read of [offset, offset + length), and return its pattern.

        ``is_nearby`` says that round trips to the servers are very short, and ``is_cold`` that read-ahead was long
        unused.
        """
        stream = self._stream_of(ino)
        self._tick += 1
        stream.tick = self._tick
        end = offset + length
        if stream.end < 0 and offset == 0:
            stream.end, stream.streak = end, 1
            if length < LONG_READ:
                return START
        elif stream.end >= 0 and stream.end - BACK_TOLERANCE <= offset <= stream.end + AHEAD_TOLERANCE:
            stream.streak += 1
            is_jump = offset != stream.end and length <= SHORT_READ and not stream.until
            stream.end = max(stream.end, end)
            if is_nearby and is_jump and stream.streak <= CHANCE_STREAK:
                return RANDOM
        else:
            is_seek = stream.streak >= LONG_STREAK
            stream.end, stream.streak, stream.until, stream.window = end, 0, 0, FIRST_WINDOW
            return self._ahead(stream)._replace(pattern="random") if is_seek else RANDOM
        if stream.end <= HEADER_BYTES and not stream.until:
            if not self._expects_stream:
                return Advice("header", stream.end, stream.end + FIRST_WINDOW) if is_cold else HEADER
            self._expects_stream = False
        return self._ahead(stream)

    def cut_short(self, ino: InodeId, at: int) -> None:
        """Note that the advised read-ahead was started only up to the file offset ``at``, so the next one begins there.

        Otherwise the stream would have a gap, and the program would wait for that gap behind all later read-ahead: up
        to four seconds on a slow network. The window shrinks to what has fitted, so that the following reads do not
        look up extents that cannot be fetched yet.
        """
        stream = self._streams.get(ino)
        if stream is not None and at < stream.until:
            stream.until, stream.window = at, max(FIRST_WINDOW, at - stream.end)

    def reached_end(self) -> None:
        """Note that a long file or extent was read to its end, so that the next file counts as a stream at once."""
        self._expects_stream = True

    def forget(self, ino: InodeId) -> None:
        """Forget a deleted file."""
        self._streams.pop(ino, None)

    def _ahead(self, stream: _Stream) -> Advice:
        if stream.until >= stream.end + stream.window // 2:
            return STREAM
        window = min(stream.window, self._share())
        if stream.until >= stream.end + window // 2:
            return STREAM
        start = max(stream.until, stream.end)
        stream.until = stream.end + window
        stream.window = min(stream.window * 2, LARGEST_WINDOW)
        return Advice("stream", start, stream.until)

    def _share(self) -> int:
        """The largest window of one stream, if all active streams share ``WINDOW_SUM``."""
        active = 0
        for stream in reversed(self._streams.values()):
            if stream.tick < self._tick - BUSY_READS:
                break
            active += stream.streak > 1
        return max(FIRST_WINDOW, WINDOW_SUM // max(1, active))

    def _stream_of(self, ino: InodeId) -> _Stream:
        stream = self._streams.get(ino)
        if stream is None:
            stream = self._streams[ino] = _Stream()
            if len(self._streams) > STREAMS_MAX:
                self._streams.popitem(last=False)
        else:
            self._streams.move_to_end(ino)
        return stream


class Range(NamedTuple):
    """A range of a chunk."""

    start: int
    end: int


class _Trail:
    __slots__ = ("end", "size", "start")

    def __init__(self, start: int) -> None:
        self.start = start
        self.size = FIRST_TRAIL
        self.end = min(CHUNK_BYTES, start + FIRST_TRAIL)


class Trails:
    """The last reads of small files in each chunk."""

    def __init__(self) -> None:
        self._trails: OrderedDict[ChunkId, _Trail] = OrderedDict()
        # The areas in which a jump has missed once, by chunk and start.
        self._missed: OrderedDict[tuple[ChunkId, int], bool] = OrderedDict()

    def is_jump(self, chunk: ChunkId, at: int) -> bool:
        """Whether a small file that starts here is off the trail."""
        trail = self._trails.get(chunk)
        return trail is None or not trail.start <= at <= trail.end + TRAIL_REACH

    def missed(self, chunk: ChunkId, at: int, room_bytes: int) -> Range | None:
        """Note that a jump has missed the caches. Returns the area around it if that is worth fetching.

        Only as many areas are remembered as fit ``room_bytes`` of the cache. So the files of a much larger data set are
        fetched one by one: their neighbours would be evicted before they are read.
        """
        start = at - at % LARGEST_TRAIL
        if self._missed.pop((chunk, start), False):
            return Range(start, start + LARGEST_TRAIL)
        self._missed[chunk, start] = True
        while len(self._missed) > min(AREAS_MAX, room_bytes // LARGEST_TRAIL):
            self._missed.popitem(last=False)
        return None

    def note(self, chunk: ChunkId, at: int) -> Range | None:
        """A small file starts at ``at`` of ``chunk``. Returns the next part of the trail if it must be fetched now."""
        if self.is_jump(chunk, at):
            trail = self._trails[chunk] = _Trail(at)
            if len(self._trails) > TRAILS_MAX:
                self._trails.popitem(last=False)
            return Range(at, trail.end)
        trail = self._trails[chunk]
        self._trails.move_to_end(chunk)
        if at < trail.end - trail.size // 2 or trail.end >= CHUNK_BYTES:
            return None
        start = max(trail.end, at)
        trail.size = min(trail.size * 2, LARGEST_TRAIL)
        trail.start, trail.end = at, min(CHUNK_BYTES, start + trail.size)
        return Range(start, trail.end)
