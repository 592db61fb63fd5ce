"""The chunks of one server: find, create, append, read. Everything here is synchronous.

A chunk has a data file and a *sidecar* with its checksums. While the chunk is OPEN, the sidecar is a *log* with one
record for each append. Sealing replaces it by a *table*. A chunk whose sidecar cannot be read is *broken*. A *fence* is
a record that ends all appends to a chunk.

The state and checksums of all OPEN chunks are in memory. Each of them reserves disk space, which limits their number.
Of SEALED chunks, the most recently used tables are in memory, up to a number of bytes. There is no list of all chunks;
the names of the files are the list.

An append has two steps without an await between them, so that the caller can forward it in between: ``prepare`` decides
(and reads overlapping bytes), ``commit`` writes. Data is written before its log record, and the chunk in memory changes
only after both. If a write fails in between, its bytes have no record, and the next append overwrites them.
"""

import errno
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final, NamedTuple

import structlog
from cachetools import LRUCache

from cloudverge_chunkserver.appendrules import Plan, check_body, no_chunk, plan_append
from cloudverge_chunkserver.blockchecks import (
    Span,
    bad_in_span,
    damaged,
    plan_read,
    read_blocks,
    without_unused,
)
from cloudverge_chunkserver.capacity import Capacity
from cloudverge_chunkserver.chunks import BrokenChunk, Chunk, OpenChunk, SealedChunk, View
from cloudverge_chunkserver.damage import DamageList
from cloudverge_chunkserver.disk import UNREADABLE, Disk, Part, Stored, fault_of
from cloudverge_chunkserver.fences import Fences
from cloudverge_chunkserver.recovery import recover
from cloudverge_chunkserver.redo import readable_part, replay
from cloudverge_protocol.checksum import Buffer, piece_crcs
from cloudverge_protocol.errors import ChunkFault, Code, Denied
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES, ChunkId, Epoch, SpaceId
from cloudverge_protocol.sidecar import (
    HEADER_BYTES,
    LOG_BYTES_MAX,
    Header,
    SidecarDamaged,
    begin_log,
    parse_log,
    parse_table,
)

log = structlog.get_logger("cloudverge.chunkserver.store")

TABLES_BYTES: Final = 32 * 1024 * 1024
_TABLE_OVERHEAD: Final = 400
_SIDECAR_BYTES_MAX: Final = 2 * LOG_BYTES_MAX


class Appending(NamedTuple):
    """A prepared append: what its ticket allows, the plan, and the bytes."""

    right: Header
    plan: Plan
    body: Buffer
    crcs: tuple[int, ...]


def _memory_of(chunk: SealedChunk) -> int:
    return _TABLE_OVERHEAD + 4 * (len(chunk.table.crcs) + len(chunk.table.unused))


class ChunkStore:
    """The store. Call ``load`` first."""

    def __init__(
        self, disk: Disk, capacity: Capacity, damage: DamageList, fences: Fences | None = None
    ) -> None:
        self.disk = disk
        self.capacity = capacity
        self.damage = damage
        self.fences = fences or Fences()
        self.chunks = 0
        self.last_loaded = 0  # the highest id of a chunk at the start
        self._open: dict[ChunkId, OpenChunk] = {}
        self._broken: dict[ChunkId, BrokenChunk] = {}
        self._sealed: LRUCache[ChunkId, SealedChunk] = LRUCache(
            TABLES_BYTES,
            getsizeof=_memory_of,
        )

    # --- start ------------------------------------------------------------------------------------------

    def load(self) -> None:
        """List the files on disk and recover OPEN chunks."""
        self.disk.remove_leftovers()
        for chunk, files in groupby(self.disk.stored(), key=lambda stored: stored.chunk):
            self.last_loaded = max(self.last_loaded, chunk)
            self._load_chunk(chunk, {stored.part: stored for stored in files})

    def _load_chunk(self, chunk: ChunkId, files: dict[Part, Stored]) -> None:
        if Part.FETCHED in files:
            self.disk.remove(chunk, Part.FETCHED)
        if Part.TABLE in files:
            if Part.LOG in files:  # the seal was complete except for this step
                self.disk.remove(chunk, Part.LOG)
            if Part.REDO in files:
                self.disk.remove(chunk, Part.REDO)
        elif Part.LOG in files and files[Part.LOG].size_bytes >= HEADER_BYTES:
            if Part.REDO not in files or self._redo(chunk, files):
                self._recover(chunk, files)
        else:  # its creation was interrupted: no byte of it was ever durable
            self._set_aside(chunk, files)
            return
        self.chunks += 1
        self.capacity.stored_bytes += files[Part.DATA].used_bytes if Part.DATA in files else 0

    def _set_aside(self, chunk: ChunkId, files: dict[Part, Stored]) -> None:
        for part in (Part.DATA, Part.LOG, Part.REDO):
            if part in files and files[part].size_bytes:
                log.warning("file without a sidecar is set aside", chunk=chunk, part=str(part))
                self.disk.set_aside(chunk, part)
            else:
                self.disk.remove(chunk, part)

    def _redo(self, chunk: ChunkId, files: dict[Part, Stored]) -> bool:
        """Replay the redo file. If that fails, the chunk counts as damaged until a later start.

        A redo file with a bad sector stays, and so does its entry in ``files``: a later start may be able to read all
        of it.
        """
        try:
            records, is_whole = readable_part(self.disk, chunk)
            replay(self.disk, chunk, records)
        except OSError as error:
            log.error(
                "the last appends of a chunk cannot be written: make room on the disk or check it, and restart",
                chunk=chunk,
                reason=str(error),
            )
            self._broken[chunk] = BrokenChunk(chunk, str(error))
            self.damage.add(chunk, [0])
            return False
        if is_whole:
            self.disk.remove(chunk, files.pop(Part.REDO).part)
        else:
            log.error(
                "the last appends of a chunk may be unreadable: check the disk, and restart", chunk=chunk
            )
        with suppress(FileNotFoundError):
            size_bytes = self.disk.size(chunk, Part.DATA)
            files[Part.DATA] = Stored(chunk, Part.DATA, size_bytes, size_bytes)
        return True

    def _recover(self, chunk: ChunkId, files: dict[Part, Stored]) -> None:
        data_bytes = files[Part.DATA].size_bytes if Part.DATA in files else 0
        try:
            parsed = parse_log(self._sidecar(chunk, Part.LOG))
        except SidecarDamaged as error:
            log.error("the sidecar of an open chunk is damaged", chunk=chunk, reason=str(error))
            self._broken[chunk] = BrokenChunk(chunk, str(error))
            self.damage.add(chunk, [0])
            return
        found = recover(parsed, data_bytes, lambda offset, size: self._bytes(chunk, offset, size))
        opened = self._open[chunk] = OpenChunk.recovered(parsed, found)
        # Change no file of this chunk: the next start replays the redo file again, and its records must still fit.
        if Part.REDO in files:
            opened.closed, opened.loggable = "its redo file cannot be read", False
        elif chunk in self.fences:
            opened.closed = opened.closed or "it was closed before a restart"
        if found.damaged:
            log.error("fsynced bytes of an open chunk are missing", chunk=chunk, length=found.length)
            self.damage.add(chunk, [data_bytes // BLOCK_BYTES])
        elif opened.loggable and data_bytes > found.length:
            self.disk.truncate(chunk, Part.DATA, found.length)
            files[Part.DATA] = Stored(chunk, Part.DATA, found.length, found.length)
        self._sync(opened)

    def _sync(self, chunk: OpenChunk) -> None:
        """Make all recovered bytes durable now.

        Receipts may exist for some of them, but the log does not tell for which. Without this sync, they would all
        count as lost if a later sync failed.
        """
        try:
            self.disk.sync(chunk.header.chunk, Part.DATA, Part.LOG)
            self.disk.sync_names(chunk.header.chunk)
        except OSError as error:
            log.error("a recovered chunk cannot be synced", chunk=chunk.header.chunk, reason=str(error))
            chunk.sync_fault = error
            return
        chunk.durable, chunk.log_durable = chunk.length, chunk.log_end
        chunk.named = chunk.length > 0  # an empty one has no data file yet

    def _sidecar(self, chunk: ChunkId, part: Part) -> memoryview:
        try:
            return self.disk.read(chunk, part, 0, _SIDECAR_BYTES_MAX)
        except OSError as error:
            if error.errno in UNREADABLE:
                raise SidecarDamaged(f"the disk cannot read it: {error.strerror}") from None
            raise

    def _bytes(self, chunk: ChunkId, offset: int, size: int) -> memoryview:
        """The bytes on disk, or none if there are none or the disk cannot read them."""
        try:
            return self.disk.read(chunk, Part.DATA, offset, size)
        except OSError as error:
            if error.errno in (errno.ENOENT, *UNREADABLE):
                return memoryview(b"")
            raise

    # --- finding ----------------------------------------------------------------------------------------

    def find(self, chunk: ChunkId) -> Chunk | None:
        """The chunk in any state; None if it is not here."""
        held = self._open.get(chunk) or self._sealed.get(chunk) or self._broken.get(chunk)
        return held if held is not None else self._find_sealed(chunk)

    def _find_sealed(self, chunk: ChunkId) -> Chunk | None:
        try:
            table = parse_table(self._sidecar(chunk, Part.TABLE))
            if table.header.chunk != chunk:
                raise SidecarDamaged("the sidecar is another chunk's")
        except FileNotFoundError:
            return None
        except OSError as error:
            raise fault_of(error, chunk) from None
        except SidecarDamaged as error:
            log.error("the sidecar of a sealed chunk is damaged", chunk=chunk, reason=str(error))
            self.damage.add(chunk, [0])
            broken = self._broken[chunk] = BrokenChunk(chunk, str(error))
            return broken
        sealed = self._sealed[chunk] = SealedChunk(table)
        return sealed

    def open_chunks(self) -> list[OpenChunk]:
        """All OPEN chunks."""
        return list(self._open.values())

    def claimed_bytes(self) -> int:
        """The bytes by which OPEN chunks may still grow."""
        return sum(chunk.claim_bytes for chunk in self._open.values())

    def free_bytes(self) -> int:
        """The free bytes for new chunks."""
        return self.capacity.free_bytes(self.disk.room(), self.claimed_bytes())

    # --- append -----------------------------------------------------------------------------------------

    def prepare(self, right: Header, offset: int, body: Buffer, crcs: tuple[int, ...]) -> Appending:
        """Decide about an append. Raises all refusals except those of a failing disk."""
        check_body(offset, body, crcs)
        chunk = self.find(right.chunk)
        if chunk is None:
            self._check_new(right, offset)
        plan = plan_append(chunk, right, offset, len(body))
        if plan.compare:
            assert isinstance(chunk, OpenChunk)
            self._compare(chunk, offset, memoryview(body)[: plan.compare])
        return Appending(right, plan, body, crcs)

    def _check_new(self, right: Header, offset: int) -> None:
        if right.chunk in self.fences:
            raise Denied(Code.FENCED, f"chunk {right.chunk} has been sealed or deleted")
        if not 0 < right.limit <= CHUNK_BYTES:
            raise ChunkFault(Code.CHUNK_FULL, f"a chunk of {right.limit} bytes cannot be")
        if offset == 0:
            self.capacity.check(self.disk.room(), self.claimed_bytes(), right.limit)

    def _compare(self, chunk: OpenChunk, offset: int, sent: memoryview) -> None:
        """Compare resent bytes with the stored ones.

        If they differ, the writer is faulty: close the chunk, and raise.
        """
        number = chunk.header.chunk
        span = plan_read(chunk.view(), offset, len(sent))
        stored = self.read_checked(number, chunk.view(), span)
        if bytes(stored[offset - span.start : offset - span.start + len(sent)]) != bytes(sent):
            self.fence(chunk, chunk.epoch, "an append met different bytes")
            conflict = ChunkFault(
                Code.CONFLICT, f"chunk {number} has other bytes at {offset}; it is closed at {chunk.length}"
            )
            conflict.suspicious = True
            raise conflict

    def commit(self, appending: Appending) -> OpenChunk:
        """Write the bytes that ``prepare`` allowed. The length of the chunk is then acknowledged."""
        right, plan, body, crcs = appending
        chunk = self._open.get(right.chunk) or self._create(right)
        if not plan.write:
            return chunk
        new: Buffer = memoryview(body)[plan.compare :] if plan.compare else body
        growth = chunk.growth(new, piece_crcs(new, chunk.length) if plan.compare else crcs)
        record, crc = chunk.record_of(growth)
        try:
            self.disk.write(right.chunk, Part.DATA, chunk.length, new)
            self.disk.write(right.chunk, Part.LOG, chunk.log_end, record)
        except OSError as error:
            self._give_back(chunk, error)
            raise fault_of(error, right.chunk) from None
        chunk.unsynced.add(Part.DATA, chunk.length, new)
        chunk.unsynced.add(Part.LOG, chunk.log_end, record)
        chunk.logged(record, crc)
        chunk.grow(growth)
        self.capacity.stored_bytes += len(new)
        return chunk

    def _create(self, right: Header) -> OpenChunk:
        head, crc = begin_log(right)
        try:
            # Remove a stale redo file, which a sync can have written while an earlier copy was being deleted.
            self.disk.remove(right.chunk, Part.REDO)
            self.disk.write(right.chunk, Part.LOG, 0, head)
        except OSError as error:
            self.disk.remove(right.chunk, Part.LOG)
            raise fault_of(error, right.chunk) from None
        chunk = self._open[right.chunk] = OpenChunk(right, HEADER_BYTES, crc, right.epoch)
        self.chunks += 1
        return chunk

    def _give_back(self, chunk: OpenChunk, error: OSError) -> None:
        """Clean up after a failed write: on a full disk, free its bytes; after any other error, close the chunk."""
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            chunk.closed = "its disk failed to write"
            return
        try:
            self.disk.truncate(chunk.header.chunk, Part.DATA, chunk.length)
            self.disk.truncate(chunk.header.chunk, Part.LOG, chunk.log_end)
        except OSError:
            pass  # the next append overwrites these bytes

    def fence(self, chunk: OpenChunk, epoch: Epoch, reason: str) -> None:
        """Accept no more appends, and record that in the log. If it cannot be recorded, set ``chunk.lacks_fence``."""
        chunk.lacks_fence |= not chunk.loggable
        if chunk.closed and epoch <= chunk.epoch:
            return
        chunk.closed = chunk.closed or reason
        chunk.epoch = max(chunk.epoch, epoch)
        if not chunk.loggable:
            return
        record, crc = chunk.fence_record(chunk.epoch)
        try:
            self.disk.write(chunk.header.chunk, Part.LOG, chunk.log_end, record)
        except OSError as error:
            log.error("a fence could not be written", chunk=chunk.header.chunk, reason=str(error))
            chunk.lacks_fence = True
            return
        chunk.logged(record, crc)

    # --- read -------------------------------------------------------------------------------------------

    def view(self, chunk: ChunkId, space: SpaceId) -> View:
        """The part of ``chunk`` that ``space`` may read. Missing chunks and those of other spaces get the same
        answer.
        """
        found = self.find(chunk)
        if found is None or isinstance(found, BrokenChunk) or found.header.space != space:
            raise no_chunk()
        return found.view()

    def read_checked(self, chunk: ChunkId, view: View, span: Span) -> memoryview:
        """The verified bytes of ``span``. Waits for the disk."""
        return self.checked(chunk, view, span, self.read_raw(chunk, view, span))

    def read_raw(self, chunk: ChunkId, view: View, span: Span) -> memoryview:
        """The bytes of ``span`` without verification. May be called from any thread."""
        if not span.size:
            return memoryview(b"")
        try:
            return without_unused(view, span, read_blocks(partial(self._bytes, chunk), span))
        except OSError as error:
            raise fault_of(error, chunk) from None

    def checked(self, chunk: ChunkId, view: View, span: Span, data: memoryview) -> memoryview:
        """``data`` if every block is correct. Otherwise remember the damaged ones and raise."""
        bad = bad_in_span(view, span, data)
        if bad:
            self.report_bad(chunk, bad)
            raise damaged(chunk, bad)
        return data

    def report_bad(self, chunk: ChunkId, bad: list[int]) -> None:
        """Remember and log damaged blocks. Those that a partial copy has never had are no fault of this disk."""
        bad = sorted({*bad} - {*self._lost_blocks(chunk)})
        if bad and self.damage.add(chunk, bad):
            log.error("blocks fail their checksum", chunk=chunk, blocks=bad[:32])

    def known_bad(self, chunk: ChunkId) -> list[int]:
        """The blocks that are known to be damaged or lost, in order. No data is read."""
        return sorted({*self._lost_blocks(chunk), *self.damage.blocks(chunk)})

    def _lost_blocks(self, chunk: ChunkId) -> list[int]:
        found = self.find(chunk)
        return found.table.lost_blocks() if isinstance(found, SealedChunk) else []

    # --- for replicas -----------------------------------------------------------------------------------

    def became_sealed(self, chunk: SealedChunk, *, new: bool = False) -> None:
        """Record that a chunk's table has been written. ``new``: the chunk did not exist here before."""
        number = chunk.header.chunk
        self._open.pop(number, None)
        self._broken.pop(number, None)
        self._sealed[number] = chunk
        self.chunks += new

    def forget(self, chunk: ChunkId) -> None:
        """Remove a chunk from memory after its files were deleted."""
        self._open.pop(chunk, None)
        self._broken.pop(chunk, None)
        self._sealed.pop(chunk, None)
        self.damage.forget(chunk)
        self.chunks -= 1
