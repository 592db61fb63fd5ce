"""Manages the uploads: passes durable bytes to the journal, and lets callers wait for them.

The life of a byte: it is written (``DirtyFile``), queued (``Packer``), and appended to an open chunk (``Chain``) by one
of two *lanes*, for small and for large files (``Lane``). It has *landed* when every replica has sent its receipt. Then
``Sink.enter_write`` adds it to the journal, unless that would extend the file's size over bytes that have not landed.
The byte stays dirty until the journal contains it. After any failure, it is sent again.

Example: Ann's editor calls fsync on report.odt. ``flush`` moves the file to the front of its lane, and waits. When the
receipts arrive, ``settle`` writes the Write to the journal, and wakes the caller. The chunk stays pinned until it is
sealed and the journal names all bytes that have landed in it.

A caller waits while bytes become durable in its lane. After ``PATIENCE_S`` without progress, it gets the last error.
Errors that will not change soon (no space, no right) are raised at the first failure after the call.
"""

from collections.abc import Callable, Iterable

import structlog
import trio

from cloudverge_client.filedata.interface import MAX_EXTENTS, Sink
from cloudverge_client.filedata.pace import Pace
from cloudverge_client.filedata.upload.appender import Keep, Lane
from cloudverge_client.filedata.upload.budget import Budget
from cloudverge_client.filedata.upload.chunksupply import ChunkYard
from cloudverge_client.filedata.upload.crashcopy import Keeper
from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_client.filedata.upload.packer import NEVER, LaneName, Packer, Priority
from cloudverge_client.filedata.upload.pieces import Report
from cloudverge_client.filedata.upload.reuse.reuser import Reuser
from cloudverge_client.servers.chunkservers import ChunkClients
from cloudverge_client.servers.chunktickets import TicketBook
from cloudverge_client.status import Problem, ProblemKind, problems
from cloudverge_client.tasks import Task
from cloudverge_client.waiting import Rounds
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Denied, Unavailable
from cloudverge_protocol.ids import ChunkId, InodeId
from cloudverge_protocol.inodes import Extents
from cloudverge_protocol.messages import Place, Receipt

log = structlog.get_logger(__name__)

# ``flush`` fails after this time without progress, before the system call's own limit of 30 s.
PATIENCE_S = 20.0
TEND_EVERY_S = 1.0
SYNC_BYTES = 8 * 1024 * 1024
UNKNOWN_BYTES_PER_S = 64e6  # the assumed speed until the upload of a large file has measured it
# Adding a Write to the journal takes longer than LONG_S for a file with very many extents. Such a file then *rests*: it
# collects landed bytes for REST times that duration before its next Write.
LONG_S = 0.005
REST = 10


class Uploader:
    """Runs both lanes. ``files`` has every file with dirty bytes, and is shared with ``Content``."""

    def __init__(
        self,
        files: dict[InodeId, DirtyFile],
        yard: ChunkYard,
        reuser: Reuser,
        tickets: TicketBook,
        clients: ChunkClients,
        keeper: Keeper,
        budget: Budget,
        sink: Sink,
        *,
        keep: Keep,
        pace: Pace,
    ) -> None:
        self.packer = Packer(blockers=sink.blockers)
        self._files = files
        self._budget = budget
        self._sink = sink
        self._yard, self._reuser = yard, reuser
        self._lanes: dict[LaneName, Lane] = {
            name: Lane(
                name,
                self.packer,
                self._yard,
                clients,
                tickets,
                keeper,
                keep=keep,
                settle=self.settle,
                trouble=self._trouble,
                sync_bytes=min(SYNC_BYTES, budget.limit_bytes // 4),
                pace=pace,
                reuser=reuser if name is LaneName.BULK else None,
            )
            for name in LaneName
        }
        self._both = tuple(self._lanes.values())
        self._waiting: dict[DirtyFile, trio.Event] = {}
        self._held: set[DirtyFile] = set()  # files with landed bytes that cannot be added to the journal yet
        self._rests: dict[DirtyFile, float] = {}  # file -> the end of its rest (see ``LONG_S``)

    async def run(self) -> None:
        """Run all uploads, for ever."""
        async with trio.open_nursery() as nursery:
            for lane in self._both:
                nursery.start_soon(lane.run)
            Task.SPARE_CHUNKS.start(nursery, self._yard.keep_spares)
            Task.SEALING.start(nursery, self._seal_retired)
            Task.MISSING_COPIES.start(nursery, self._yard.recheck)
            Task.TENDING.start(nursery, self._tend)

    @property
    def bytes_per_s(self) -> float:
        """The estimated bandwidth for large files."""
        lane = self._lanes[LaneName.BULK]
        return lane.bytes_per_s if lane.is_speed_known else UNKNOWN_BYTES_PER_S

    # --- what happens to files --------------------------------------------------------------------------

    def wrote(self, file: DirtyFile) -> None:
        """Queue ``file`` for upload after a write."""
        self._wake(self.packer.wrote(file, trio.current_time()))

    def closed(self, file: DirtyFile) -> None:
        """``file`` was closed: upload its bytes soon."""
        self._wake(self.packer.closed(file, trio.current_time()))

    def forgot(self, file: DirtyFile) -> None:
        """Call this after dirty bytes of ``file`` were dropped. Landed bytes above them may enter the journal now."""
        if file.landed_count or not file.size:
            self.settle((file,))

    def press(self) -> None:
        """Memory is short: send all bytes now."""
        self.packer.press()
        for lane in self._both:
            lane.wake()

    def hurry(self, file: DirtyFile) -> Lane:
        """Send the file's bytes at once. Returns their lane."""
        return self._send(file, self.packer.hurry(file))

    def prefer(self, file: DirtyFile, priority: Priority = Priority.RECALLED) -> Lane:
        """Like ``hurry``, but behind the files that an fsync waits for. See ``Packer.prefer``."""
        return self._send(file, self.packer.prefer(file, priority))

    def _send(self, file: DirtyFile, name: LaneName) -> Lane:
        lane = self._lanes[name]
        if file.unsent:
            lane.wake()
        else:
            for each in self._both:
                each.ask_sync()
        return lane

    def want_chunk(self) -> None:
        """Allocate a chunk in the background if no lane has one, because bytes will soon be sent."""
        if self._lanes[LaneName.SMALL].chain is None and self._lanes[LaneName.BULK].chain is None:
            self._yard.want()

    def _wake(self, due: float) -> None:
        if due < NEVER:
            for lane in self._both:
                lane.wake(due)

    def reopened(self) -> None:
        """The session has a new incarnation. Chunks of the old one are never appended to or named again."""
        for lane in self._both:
            lane.chain = None
        self._reuser.reopened()
        for chain in self._yard.reset():
            self._both[0].ground(chain, Unavailable(Code.FENCED, "the session was opened again"))
        for file in self._held:
            file.lift()
            self.packer.retry(file)
        self._held.clear()
        self._wake(0.0)

    # --- waiting ----------------------------------------------------------------------------------------

    async def flush(
        self,
        file: DirtyFile,
        seq: int,
        *,
        may_give_up: bool = False,
        is_enough: Callable[[DirtyFile], bool] | None = None,
    ) -> None:
        """Wait until the journal names all bytes of ``file`` up to write number ``seq``. Raises the reason if not.

        ``is_enough`` is asked whenever more bytes of the file have landed, and can end the wait earlier.
        """
        if self._rests.pop(file, 0):
            self.settle((file,))
        hurry: Callable[[DirtyFile], Lane] = self.prefer if may_give_up else self.hurry
        lane = hurry(file)
        refusals, progress = self.refusals, lane.progress
        # A caller that may give up must not send the append itself, because cancelling an append breaks its chunk.
        if file.unsent and lane.name is LaneName.SMALL and not may_give_up:
            await lane.ship_now()
        deadline = trio.current_time() + PATIENCE_S
        while not (file.settled_through(seq) or (is_enough is not None and is_enough(file))):
            self._raise_if_hopeless(file, lane, refusals)
            lane = hurry(file)
            if lane.progress != progress:
                progress, deadline = lane.progress, trio.current_time() + PATIENCE_S
            with trio.move_on_at(deadline) as waited:
                await self._waiting.setdefault(file, trio.Event()).wait()
            if waited.cancelled_caught and lane.progress == progress and not file.settled_through(seq):
                raise self._why(lane)

    @property
    def refusals(self) -> int:
        """The number of upload failures that a retry would meet again, such as a missing right."""
        return sum(lane.refusals for lane in self._both)

    @property
    def progress(self) -> int:
        """Grows whenever bytes have become durable."""
        return sum(lane.progress for lane in self._both)

    @property
    def troubles(self) -> list[Problem]:
        """The current problems of uploads, for the user."""
        found = [
            f"the storage servers that can be reached lack bytes of chunk {chunk}: start the others again"
            for chunk in self._yard.incomplete
        ]
        stalled = "" if self.stall is None else f"uploads do not succeed: {self.stall.message}"
        return problems(ProblemKind.OTHER, *found) + problems(ProblemKind.UPLOAD, stalled)

    @property
    def stall(self) -> CloudVergeError | None:
        """The error that blocks waiting bytes, or None."""
        small, bulk = self._both
        return (small.stall or bulk.stall) if self._files else None

    def last_error(self) -> CloudVergeError:
        """The last known reason for a blocked upload."""
        for lane in self._both:
            if lane.last_error is not None:
                return self._why(lane)
        return Unavailable(
            Code.TIMEOUT, "no chunkserver has accepted bytes in time; they stay in the cache folder"
        )

    def _raise_if_hopeless(self, file: DirtyFile, lane: Lane, refusals: int) -> None:
        if file.is_stuck():
            raise ChunkFault(Code.DAMAGED, f"bytes of inode {file.ino} are lost from this mount's spill")
        if self.refusals > refusals:
            raise self._why(lane)

    def _why(self, lane: Lane) -> CloudVergeError:
        error = lane.last_error
        if error is None:
            return Unavailable(
                Code.TIMEOUT, "no chunkserver has accepted these bytes in time; they will be sent again"
            )
        if isinstance(error, Denied) and error.code not in (Code.FORBIDDEN, Code.READ_ONLY):
            return Unavailable(Code.UNAVAILABLE, f"the session is being renewed: {error.message}")
        return type(error)(
            error.code, f"bytes are not on the servers yet, but stay in the cache folder: {error.message}"
        )

    def _trouble(self) -> None:
        self._stir(list(self._waiting))
        self._budget.wake_all()

    def _stir(self, files: Iterable[DirtyFile]) -> None:
        for file in files:
            event = self._waiting.pop(file, None)
            if event is not None:
                event.set()

    # --- durable bytes ---------------------------------------------------------------------------------------

    def settle(self, files: Iterable[DirtyFile]) -> None:
        """Bytes of these files may have landed: add them to the journal if possible."""
        for file in files:
            before = file.weight
            try:
                if file in self._reuser.streams:
                    self._reuser.follow(file)
                if file not in self._rests or not self._is_resting(file):
                    self._enter(file)
            except Exception as error:
                log.error("settling failed", ino=file.ino, exc_info=error)
            self._budget.charge(file.weight - before)
            if file.landed_count:
                self._held.add(file)
            else:
                self._held.discard(file)
            if not file.size:
                self._clean(file)
            if file in self._waiting:
                self._stir((file,))
        self._end_pins()

    def _is_resting(self, file: DirtyFile) -> bool:
        """Whether ``file`` should collect more bytes first, because each of its Writes is slow, whatever its length."""
        is_urgent = file in self._waiting or self._budget.held_bytes > self._budget.limit_bytes // 2
        return not is_urgent and trio.current_time() < self._rests[file]

    def _clean(self, file: DirtyFile) -> None:
        self.packer.forget(file)
        self._rests.pop(file, None)
        if file in self._reuser.streams:
            del self._reuser.streams[file]
        if self._files.get(file.ino) is file:
            del self._files[file.ino]
            self._sink.content_settled(file.ino)
        if not self._files:
            for lane in self._both:
                lane.calm()

    def _enter(self, file: DirtyFile) -> None:
        if not file.landed_count:
            return
        began_at = trio.current_time()
        while file.landed_count and (report := file.report(self._sink.journaled_size(file.ino), MAX_EXTENTS)):
            try:
                self._sink.enter_write(
                    file.ino,
                    report.extents,
                    self._receipts(report),
                    report.durable_below,
                    report.spilled_through,
                )
            except Exception as error:
                file.unreport(report)
                if isinstance(error, CloudVergeError):  # ``_tend`` tries again
                    log.info("durable bytes are not in the journal yet", ino=file.ino, reason=error.message)
                else:
                    log.error("durable bytes could not be journaled", ino=file.ino, exc_info=error)
                return
        took_s = trio.current_time() - began_at
        if took_s > LONG_S:
            self._rests[file] = began_at + REST * took_s

    def _receipts(self, report: Report) -> tuple[Receipt, ...]:
        chains, first = self._yard.chains, report.extents[0].chunk
        # Return the chain's own tuple, not a copy. The code that collects the receipts for a batch skips a tuple that
        # is the same object as the one before.
        if len(report.extents) == 1 and first in chains:
            return chains[first].receipts
        receipts: list[Receipt] = []
        for chunk in dict.fromkeys(extent.chunk for extent in report.extents):
            if chunk not in self._reuser.pins.held or chunk in chains:  # a reused chunk needs no receipts
                receipts += chains[chunk].receipts
        return tuple(receipts)

    async def _seal_retired(self) -> None:
        while True:
            chunk = await self._yard.seal_next()
            if chunk in self._yard.incomplete:
                self._send_again(chunk)
            self._end_pins()

    def _send_again(self, chunk: ChunkId) -> None:
        """Upload the bytes again that have landed in this chunk and are not in the journal yet."""
        for file in self._landed_in(chunk):
            file.lift()
            self.packer.retry(file)
        self._wake(0.0)

    def _end_pins(self) -> None:
        """End the pins of sealed chunks whose durable bytes are all in the journal."""
        for chunk, chain in list(self._yard.chains.items()):
            is_reused = chunk in self._reuser.pins.held
            if chain.sealed and not chain.parcels and not is_reused and not self._landed_in(chunk):
                try:
                    self._sink.chunk_done(chunk)
                except CloudVergeError as error:  # the journal is full: ``_tend`` tries again
                    log.info("a chunk stays pinned", chunk=chunk, reason=error.message)
                    return
                del self._yard.chains[chunk]

    def _landed_in(self, chunk: ChunkId) -> list[DirtyFile]:
        """The files with durable bytes in this chunk that are not in the journal."""
        return [file for file in self._held if file.lands_in(chunk)]

    def extents_in_flight(self, file: DirtyFile) -> Extents:
        """See ``FileData``."""
        chain = self._lanes[LaneName.SMALL].chain
        return () if chain is None else chain.extents_in_flight(file)

    def places_of(self, chunk: ChunkId) -> tuple[Place, ...]:
        """The replicas of a chunk that this mount writes, else empty."""
        chain = self._yard.chains.get(chunk)
        return () if chain is None or chain.broken is not None else chain.grant.places

    async def _tend(self) -> None:
        async for _ in Rounds(
            TEND_EVERY_S, has_work=lambda: self._files or self._held or self._reuser.has_work
        ):
            if self._reuser.has_work:
                await self._tend_reuse()
            self.settle(list(self._held))
            if not self._files:
                self._rest(trio.current_time())

    async def _tend_reuse(self) -> None:
        pins = self._reuser.pins
        # Chunks that are pinned for reuse count against the quota, and may block new chunks. So stop using them.
        if self.stall is not None and self.stall.code == Code.QUOTA:
            for chunk in pins.held.keys() - self._yard.chains.keys():
                self._send_again(chunk)
        try:
            pins.end_unused(self._landed_in)
        except CloudVergeError as error:  # the journal is full
            log.info("a reused chunk stays pinned", reason=error.message)
        await self._reuser.save()

    def _rest(self, now: float) -> None:
        had_chunk = any(lane.chain is not None for lane in self._both)
        for lane in self._both:
            lane.rest(now)
        if had_chunk and all(lane.chain is None for lane in self._both):
            self._yard.rest()
