"""Decides when bytes are uploaded, and which bytes share an append. Pure: time and sizes are passed in.

The bytes of one append are a *parcel*. Files with unsent bytes first wait in one of two queues. *Aging* files are still
being written. *Closing* files are closed, and wait briefly so that many small files share a parcel. When its wait is
over, a file is *due*, and is ready in one of two lanes. Each lane appends to its own chunk, so that an fsync of 4 KiB
never waits behind a large file:

- ``small``: files with few bytes to send. *Urgent* files, which an fsync waits for, go first. The *preferred* files
  follow, by ``Priority``. Among them, *awaited* files, which another device or a sync needs, and *saves*, whose pending
  rename another device waits for, each get half of a parcel, so that neither kind starves the other. Of each kind, the
  file that was asked for last goes first. Then come the other files of *recalled* folders, which can be hundreds.
  When the spill is full, the files with a *loan* (``starvation``) follow, and then all others that hold *memory*.
- ``bulk``: large files, called *streams*. A file that once had ``bulk_bytes`` unsent stays in this lane until it has no
  dirty bytes, so that its bytes are in one chunk and in order. It is sent in full parcels, and the rest waits until it
  is due. The streams take turns, but the last one that another device has asked for gets every second parcel. If stream
  B can be committed only after stream A, B gives its turn to A. Otherwise B could use up the chunks that the mount may
  allocate, and leave none for A.

Closed files are due together: when the oldest has waited for ``gather_s``, or when they fill a parcel.

Invariant: a file with unsent bytes is in exactly one queue. Only ``forget`` removes it from all.
"""

import enum
from collections import OrderedDict
from collections.abc import Callable, Iterable

from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_client.filedata.upload.pieces import Taken
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.ids import InodeId

MIB = 1024 * 1024
PARCEL_BYTES = 2 * MIB
BULK_BYTES = 1 * MIB
COMPANY_BYTES = 256 * 1024  # the most bytes of other files in the parcel of an urgent file
# The part of each parcel that is reserved for preferred files, or a series of fsyncs would starve them.
SHARE_BYTES = 64 * 1024
GATHER_S = 0.06
AGE_S = 1.0
NEVER = float("inf")


class LaneName(enum.StrEnum):
    """The two lanes of uploads."""

    SMALL = "small"
    BULK = "bulk"


class Priority(enum.IntEnum):
    """The queues of preferred files, the most pressing one first."""

    AWAITED = enum.auto()
    SAVE = enum.auto()
    RECALLED = enum.auto()
    LOAN = enum.auto()
    MEMORY = enum.auto()


class Parcel:
    """The bytes of one append, as ranges of files. A file can occur twice in ``items``.

    ``hurried`` asks for receipts at once, because a task waits for the parcel, or because it ends a stream.
    """

    __slots__ = ("body", "depth", "end", "flight", "hurried", "items", "length")

    def __init__(self, flight: int) -> None:
        self.flight = flight
        self.items: list[tuple[DirtyFile, list[Taken]]] = []
        self.length = 0
        self.hurried = False
        self.body: list[Buffer] = []  # its bytes, until it is durable or lost
        self.depth: int | None = None  # its offset in a large file; None: bytes of small files
        self.end = 0  # the end offset in the chunk, once it has one


class Packer:
    """The queues and lanes."""

    def __init__(
        self, parcel_bytes: int = PARCEL_BYTES, bulk_bytes: int = BULK_BYTES,
        gather_s: float = GATHER_S, age_s: float = AGE_S,
        blockers: Callable[[InodeId], list[int]] = lambda _: [],
    ) -> None:  # fmt: skip
        self._parcel_bytes = parcel_bytes
        self._bulk_bytes = bulk_bytes
        self._gather_s = gather_s
        self._age_s = age_s
        self._blockers = blockers
        self._aging: dict[DirtyFile, float] = {}  # file -> time when it is due, sorted by time
        self._closing: dict[DirtyFile, tuple[float, int]] = {}  # file -> due, bytes counted
        self._closing_bytes = 0
        self._urgent: dict[DirtyFile, None] = {}
        self._preferred = {priority: OrderedDict[DirtyFile, None]() for priority in Priority}
        self._small: dict[DirtyFile, None] = {}
        self._bulk: dict[DirtyFile, bool] = {}  # file -> whether its last, partial parcel is due, too
        self._streams: set[DirtyFile] = set()
        self._awaited_stream: DirtyFile | None = None
        self._flights = 0

    # --- what happens to files --------------------------------------------------------------------------

    def wrote(self, file: DirtyFile, now: float) -> float:
        """Queue a file after a write. Returns when a lane must wake for it, or NEVER if not earlier than before."""
        if file in self._bulk or file in self._small or self._is_hurried(file):
            return NEVER
        if file.unsent >= self._bulk_bytes:
            self._streams.add(file)
            if file.unsent >= self._parcel_bytes:
                self._unqueue(file)
                self._bulk[file] = False
                return now
        if file in self._aging or file in self._closing:
            return NEVER
        due = self._aging[file] = now + self._age_s
        return due

    def closed(self, file: DirtyFile, now: float) -> float:
        """Queue a closed file, so that its bytes are sent soon. Returns when a lane must wake, as ``wrote`` does."""
        if not file.unsent or file in self._closing or file in self._small or self._is_hurried(file):
            return NEVER
        self._unqueue(file)
        if file in self._streams or file.unsent >= self._bulk_bytes:
            self._streams.add(file)
            self._bulk[file] = True
            return now
        due = now + self._gather_s
        self._closing[file] = (due, file.unsent)
        self._closing_bytes += file.unsent
        return now if self._closing_bytes >= self._parcel_bytes else due

    def hurry(self, file: DirtyFile) -> LaneName:
        """Send this file before all others, because a task waits for it. Returns its lane."""
        lane = self.lane_of(file)
        if not file.unsent:
            return lane
        self._unqueue(file)
        if lane is LaneName.BULK:
            self._bulk = {file: True, **self._bulk}
        else:
            self._urgent[file] = None
        return lane

    def prefer(self, file: DirtyFile, priority: Priority) -> LaneName:
        """Like ``hurry``, but behind the urgent files. It never lowers the priority that a file has."""
        if not file.unsent:
            return self.lane_of(file)
        if self.lane_of(file) is LaneName.BULK:
            if priority is Priority.AWAITED:
                self._awaited_stream = file
            return self.hurry(file)
        if file in self._urgent:
            return LaneName.SMALL
        at_least = (self._preferred[each] for each in Priority if each <= priority)
        queue = next((each for each in at_least if file in each), None)
        if queue is None:
            self._unqueue(file)
            queue = self._preferred[priority]
            queue[file] = None
        if priority < Priority.RECALLED:
            queue.move_to_end(file, last=False)
        return LaneName.SMALL

    def retry(self, file: DirtyFile) -> None:
        """Bytes of the file must be sent again: they are due at once."""
        if file.unsent and not self._is_hurried(file) and self._bulk.get(file) is not True:
            self._unqueue(file)
            self._make_ready(file)

    def press(self) -> None:
        """Memory is short: all files are due now."""
        for file in [*self._aging, *self._closing]:
            self._unqueue(file)
            self._make_ready(file)
        for file in self._bulk:
            self._bulk[file] = True

    def prefer_for_memory(self, file: DirtyFile) -> None:
        """Writers wait for the memory of this file, so do not send it behind all small files of a full spill."""
        if file in self._small:
            self.prefer(file, Priority.MEMORY)

    def examined(self, stream: DirtyFile, now: float) -> None:
        """Queue a stream again after a turn in which it sent nothing: its bytes were reused, or wait for more
        writes.
        """
        if stream not in self._bulk:
            if not stream.unsent:
                self._unqueue(stream)
            return
        is_due = self._bulk.pop(stream)
        if stream.unsent and (is_due or stream.unsent >= self._parcel_bytes):
            self._bulk[stream] = is_due
        elif stream.unsent:
            self._aging[stream] = now + self._age_s

    def forget(self, file: DirtyFile) -> None:
        """Remove a file that has no dirty bytes any more."""
        self._unqueue(file)
        self._streams.discard(file)
        if file is self._awaited_stream:
            self._awaited_stream = None

    # --- next work -----------------------------------------------------------------------------

    def lane_of(self, file: DirtyFile) -> LaneName:
        """The lane for the file's unsent bytes."""
        if file in self._streams or file.unsent >= self._bulk_bytes:
            return LaneName.BULK
        return LaneName.SMALL

    def is_ready(self, lane: LaneName, now: float) -> bool:
        """Whether ``fill`` would return a parcel."""
        self._promote(now)
        return (
            bool(self._bulk)
            if lane is LaneName.BULK
            else bool(self._urgent or self._has_preferred() or self._small)
        )

    def next_stream(self, now: float) -> tuple[DirtyFile, bool] | None:
        """The file with which the next bulk parcel begins, and whether all its bytes are due."""
        self._promote(now)
        if not self._bulk:
            return None
        stream = self._first_needed(next(iter(self._bulk)))
        return stream, self._bulk[stream]

    def next_due(self) -> float:
        """The time when the first waiting file is due (NEVER: there is none)."""
        aging = next(iter(self._aging.values()), NEVER)
        closing = next(iter(self._closing.values()), (NEVER, 0))[0]
        return min(aging, closing)

    def fill(self, lane: LaneName, limit: int, now: float) -> Parcel | None:
        """The next parcel of this lane, of at most ``limit`` bytes; None if nothing is ready."""
        self._promote(now)
        self._flights += 1
        parcel = Parcel(self._flights)
        if lane is LaneName.BULK:
            self._advance_awaited(self._fill_bulk(parcel, min(limit, self._parcel_bytes), now))
            parcel.depth = min((taken[0].start for _, taken in parcel.items), default=0)
        else:
            limit = min(limit, self._parcel_bytes)
            parcel.hurried = bool(self._urgent) or self._has_preferred()
            share = min(limit // 4, SHARE_BYTES) if self._has_preferred() else 0
            self._fill_from(self._urgent, parcel, limit - share)
            with_company = max(min(limit, COMPANY_BYTES), parcel.length + share)
            self._fill_preferred(parcel, with_company if parcel.length else limit)
            self._fill_from(self._small, parcel, min(limit, COMPANY_BYTES) if parcel.length else limit)
        return parcel if parcel.items else None

    # --- inside -----------------------------------------------------------------------------------------

    def _is_hurried(self, file: DirtyFile) -> bool:
        queues = self._preferred.values()
        return file in self._urgent or (any(queues) and any(file in queue for queue in queues))

    def _has_preferred(self) -> bool:
        return any(self._preferred.values())

    def _promote(self, now: float) -> None:
        while self._aging:
            file, due = next(iter(self._aging.items()))
            if due > now:
                break
            self._unqueue(file)
            self._make_ready(file)
        if self._closing:
            due = next(iter(self._closing.values()))[0]
            if due <= now or self._closing_bytes >= self._parcel_bytes:
                ready, self._closing, self._closing_bytes = self._closing, {}, 0
                self._make_all_ready(ready)

    def _make_all_ready(self, files: Iterable[DirtyFile]) -> None:
        for file in files:
            self._make_ready(file)

    def _make_ready(self, file: DirtyFile) -> None:
        if not file.unsent:
            return
        if self.lane_of(file) is LaneName.BULK:
            self._streams.add(file)
            self._bulk[file] = True
        else:
            self._small[file] = None

    def _unqueue(self, file: DirtyFile) -> None:
        self._aging.pop(file, None)
        waited = self._closing.pop(file, None)
        if waited is not None:
            self._closing_bytes -= waited[1]
        self._urgent.pop(file, None)
        for queue in self._preferred.values():
            queue.pop(file, None)
        self._small.pop(file, None)
        self._bulk.pop(file, None)

    def _fill_from(self, queue: dict[DirtyFile, None], parcel: Parcel, limit: int) -> None:
        while queue and parcel.length < limit:
            file = next(iter(queue))
            self._take(file, parcel, limit)
            if not file.unsent:
                del queue[file]

    def _fill_preferred(self, parcel: Parcel, limit: int) -> None:
        if self._preferred[Priority.AWAITED]:
            self._fill_from(self._preferred[Priority.SAVE], parcel, (parcel.length + limit) // 2)
        for queue in self._preferred.values():
            self._fill_from(queue, parcel, limit)

    def _fill_bulk(self, parcel: Parcel, limit: int, now: float) -> list[DirtyFile]:
        """Fill the parcel from the streams, in turn. Returns the streams that have had a turn."""
        turns = []
        while self._bulk and parcel.length < limit:
            turn = next(iter(self._bulk))
            turns.append(turn)
            file = self._first_needed(turn)
            all_due = self._bulk[file]
            self._take(file, parcel, limit)
            if file.unsent and (all_due or file.unsent >= self._parcel_bytes):
                if parcel.length >= limit:
                    self._bulk[turn] = self._bulk.pop(turn)  # moves the file behind the other streams
                continue
            del self._bulk[file]
            if file.unsent:
                self._aging[file] = now + self._age_s
            parcel.hurried = parcel.hurried or all_due
        return turns

    def _first_needed(self, stream: DirtyFile) -> DirtyFile:
        if not (blockers := self._blockers(stream.ino)):
            return stream
        streams: dict[int, DirtyFile] = {file.ino: file for file in self._bulk}
        return next((streams[ino] for ino in blockers if ino in streams), stream)

    def _advance_awaited(self, turns: list[DirtyFile]) -> None:
        file = self._awaited_stream
        if file is not None and file in self._bulk and file not in turns:
            self._bulk = {file: self._bulk[file], **self._bulk}

    def _take(self, file: DirtyFile, parcel: Parcel, limit: int) -> None:
        unsent = file.unsent
        taken = file.take(limit - parcel.length, parcel.flight)
        if taken:
            parcel.items.append((file, taken))
            parcel.length += unsent - file.unsent
