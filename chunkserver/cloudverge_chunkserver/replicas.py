"""Requests of the metaserver about a replica: stop appends, seal, verify, delete.

A seal has these steps. The log gets a fence record (in memory at once, so nothing is acknowledged after it). Data and
log are fsynced. The table is written next to the log. The log is removed. After a crash between any two steps, either
the log or the complete table exists, and both prove the same bytes.

A seal covers only verified bytes. Bytes that this process did not verify when they arrived are read again. Requests
about one chunk run one after another.
"""

import asyncio
import time
from array import array
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final, NamedTuple

from cloudverge_chunkserver.appendrules import no_chunk
from cloudverge_chunkserver.blockchecks import Span, bad_in_span, unused_in
from cloudverge_chunkserver.chunks import BrokenChunk, OpenChunk, SealedChunk, State, View
from cloudverge_chunkserver.digesting import Digesting
from cloudverge_chunkserver.disk import Part, fault_of
from cloudverge_chunkserver.groupcommit import Commits, Workers
from cloudverge_chunkserver.redo import FILE_BYTES, replay
from cloudverge_chunkserver.store import ChunkStore
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Denied, ProtocolFault
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES, ChunkId, Epoch
from cloudverge_protocol.messages import Digest, ReplicaDigest
from cloudverge_protocol.sidecar import Crcs, Header, Table, blocks_in, encode_table, merged_ranges

VERIFY_BYTES: Final = 1024 * 1024


class ReplicaStatus(NamedTuple):
    """State, epoch and verified length of one replica.

    For a DAMAGED replica, ``length`` ends at the first damaged block, and ``held_length`` is the whole length.
    """

    chunk: ChunkId
    state: State
    epoch: Epoch
    length: int
    held_length: int = 0


class Replicas:
    """Handles the chunks of ``store``."""

    def __init__(self, store: ChunkStore, commits: Commits, workers: Workers) -> None:
        self.store = store
        self._commits = commits
        self._workers = workers
        self._locks: dict[ChunkId, asyncio.Lock] = {}

    @asynccontextmanager
    async def alone_with(self, chunk: ChunkId) -> AsyncIterator[None]:
        """Lock ``chunk``, so that no other seal, copy, repair, cleaning or deletion of it runs during the block."""
        lock = self._locks.setdefault(chunk, asyncio.Lock())
        try:
            async with lock:
                yield
        finally:
            if not lock.locked() and not getattr(lock, "_waiters", None):
                self._locks.pop(chunk, None)

    # --- looking ----------------------------------------------------------------------------------------

    def status(self, chunk: ChunkId) -> ReplicaStatus:
        """The state without reading the data. Only fsynced bytes count."""
        found = self.store.find(chunk)
        if found is None:
            return ReplicaStatus(chunk, State.ABSENT, Epoch(0), 0)
        if isinstance(found, BrokenChunk):
            return ReplicaStatus(chunk, State.DAMAGED, Epoch(0), 0)
        sealed = isinstance(found, SealedChunk)
        length = found.length if isinstance(found, SealedChunk) else found.durable
        epoch = found.epoch if isinstance(found, OpenChunk) else found.header.epoch
        state = State.SEALED if sealed else State.OPEN
        if bad := self.store.known_bad(chunk):
            return ReplicaStatus(chunk, State.DAMAGED, epoch, min(length, bad[0] * BLOCK_BYTES), length)
        return ReplicaStatus(chunk, state, epoch, length)

    async def verify(self, chunk: ChunkId) -> tuple[int, list[int]]:
        """Read every block; returns the length and the damaged blocks, and updates the list of damaged blocks."""
        found = self.store.find(chunk)
        if found is None:
            return 0, []
        if isinstance(found, BrokenChunk):
            return 0, [0]
        view = found.view()
        bad = await self.bad_blocks(chunk, view)
        if bad and (self.store.find(chunk) is None or self._has_changed_since(chunk, view)):
            return await self.verify(chunk)
        if {*bad} - {*(found.table.lost_blocks() if isinstance(found, SealedChunk) else ())}:
            # Forget the blocks that can be read again, or repair could give them up as lost.
            if {*self.store.damage.blocks(chunk)} - {*bad}:
                self.store.damage.forget(chunk)
            self.store.report_bad(chunk, bad)
        else:
            self.store.damage.forget(chunk)
            self.store.disk.mark(chunk, Part.TABLE, time.time())
        return view.length, bad

    async def digest(self, wanted: ReplicaDigest) -> Digest:
        """The digest of a replica. Raises ChunkFault(NO_CHUNK) if there is no copy with checksums."""
        found = self.store.find(wanted.chunk)
        if found is None or isinstance(found, BrokenChunk):
            raise no_chunk()
        view = found.view()
        digesting = Digesting(found.header.space, view, wanted.length, wanted.unused)
        for span in digesting.spans:
            digesting.add(span, await self._workers.run(self.store.read_raw, wanted.chunk, view, span))
        return digesting.finish()

    def verified_at_s(self, chunk: ChunkId) -> float:
        """When all blocks of a sealed chunk were verified last, in seconds since the epoch; 0: unknown."""
        try:
            return self.store.disk.marked_at_s(chunk, Part.TABLE)
        except OSError:
            return 0.0

    def _has_changed_since(self, chunk: ChunkId, view: View) -> bool:
        """Whether the chunk was cleaned, or has got blocks that it lacked."""
        found = self.store.find(chunk)
        if not isinstance(found, SealedChunk):
            return False
        return found.table.unused != view.unused or found.table.crcs != view.all_crcs()

    async def bad_blocks(self, chunk: ChunkId, view: View) -> list[int]:
        """The damaged blocks of ``view``, read in pieces in a thread."""
        bad: list[int] = []
        for start in range(0, view.length, VERIFY_BYTES):
            span = Span(start, min(VERIFY_BYTES, view.length - start))
            bad += await self._workers.run(self._bad_in, chunk, view, span)
        return bad

    def _bad_in(self, chunk: ChunkId, view: View, span: Span) -> list[int]:
        return bad_in_span(view, span, self.store.read_raw(chunk, view, span))

    # --- sealing ----------------------------------------------------------------------------------------

    async def seal(self, chunk: ChunkId, epoch: Epoch, length: int) -> ReplicaStatus:
        """Stop appends. If ``length`` is not negative, also make it the final length.

        Returns the length that is verified and fsynced. A chunk that is shorter than ``length`` is not sealed.
        """
        async with self.alone_with(chunk):
            found = self.store.find(chunk)
            if found is None:
                await self.store.fences.add_sealed(chunk, self._workers)
            elif isinstance(found, SealedChunk):
                _check_epoch(found.header.epoch, epoch, chunk)
            elif isinstance(found, OpenChunk):
                await self._stop(found, epoch)
                if 0 <= length <= found.length:
                    await self._publish_seal(found, length)
            else:
                # The chunk is broken. It needs a fence, too, because a later start may be able to open it.
                await self._fence_without_log(chunk)
            return self.status(chunk)

    async def _fence_without_log(self, chunk: ChunkId) -> None:
        """Store a fence in ``Fences`` for a chunk whose log cannot take one, and ignore a failure.

        If the seal failed instead, repair could never copy a last replica off a failing disk. The reply reports the
        failure with ``lacks_fence``.
        """
        with suppress(CloudVergeError):
            await self.store.fences.add_sealed(chunk, self._workers)

    async def _stop(self, chunk: OpenChunk, epoch: Epoch) -> None:
        number = chunk.header.chunk
        _check_epoch(chunk.epoch, epoch, number)
        self.store.fence(chunk, epoch, "the metaserver is sealing it")
        is_synced = False  # without a sync, ``status`` reports the bytes that were durable before
        with suppress(CloudVergeError):
            await self._commits.durable(chunk, chunk.length, chunk.log_end)
            is_synced = True
        if not is_synced or chunk.lacks_fence:
            await self._fence_without_log(number)
        if is_synced and not chunk.verified:
            chunk.verified = not (await self.verify(number))[1]

    async def _publish_seal(self, chunk: OpenChunk, length: int) -> None:
        number = chunk.header.chunk
        if length > chunk.durable:
            return
        if chunk.redo.used_bytes:  # the last sync has failed, so only the redo file may have some bytes
            await self._workers.run(self._replay, number)
        crcs = await self._crcs_up_to(chunk, length)
        if crcs is None:
            return
        header = chunk.header
        table = Table(type(header)(number, header.space, chunk.epoch, header.limit), length, crcs)
        await self._workers.run(self.publish, table)
        surplus = chunk.length - length
        self.store.became_sealed(SealedChunk(table))
        await self._workers.run(self._tidy, table, surplus)
        self.store.capacity.freed(surplus)

    def _replay(self, chunk: ChunkId) -> None:
        try:
            replay(self.store.disk, chunk, self.store.disk.read(chunk, Part.REDO, 0, FILE_BYTES))
        except OSError as error:
            raise fault_of(error, chunk) from None

    async def _crcs_up_to(self, chunk: OpenChunk, length: int) -> Crcs | None:
        """One CRC per block of [0, length); None if the last block is damaged."""
        view = chunk.view()
        whole = view.all_crcs()
        last = length // BLOCK_BYTES
        if length == view.length or length % BLOCK_BYTES == 0:
            return whole[: -(-length // BLOCK_BYTES)]
        span = Span(last * BLOCK_BYTES, view.bytes_of(last))
        data = await self._workers.run(self.store.read_raw, chunk.header.chunk, view, span)
        bad = bad_in_span(view, span, data)
        if bad:
            self.store.report_bad(chunk.header.chunk, bad)
            return None
        return whole[:last] + array("I", [crc32c(data[: length - span.start])])

    def publish(self, table: Table) -> None:
        """Write the table of a sealed chunk. Waits for the disk."""
        try:
            self.store.disk.publish(table.header.chunk, Part.TABLE, encode_table(table))
        except OSError as error:
            raise fault_of(error, table.header.chunk) from None

    def _tidy(self, table: Table, surplus: int) -> None:
        """Remove the log, the redo file and surplus bytes of a chunk that was just sealed.

        Errors are ignored, because the seal is complete. The next start removes a remaining log and redo file.
        """
        disk, chunk = self.store.disk, table.header.chunk
        try:
            disk.remove(chunk, Part.LOG)
            disk.remove(chunk, Part.REDO)
            if surplus:
                disk.truncate(chunk, Part.DATA, table.length)
            elif disk.preallocated(chunk, Part.DATA):
                # Free preallocated space. XFS would keep up to another chunk's size for minutes.
                disk.truncate(chunk, Part.DATA, disk.size(chunk, Part.DATA))
        except OSError:
            pass

    async def restore_table(self, chunk: ChunkId, epoch: Epoch, digest: Digest) -> ReplicaStatus:
        """Replace a damaged sidecar by the checksums of ``digest``. Raises if no block of the data fits them."""
        if not 0 < digest.length <= CHUNK_BYTES or len(digest.crcs) != blocks_in(digest.length):
            raise ProtocolFault(Code.BAD_REQUEST, f"this is no digest of {digest.length} bytes")
        async with self.alone_with(chunk):
            if isinstance(self.store.find(chunk), BrokenChunk):
                header = Header(chunk, digest.space, epoch, CHUNK_BYTES)
                sealed = SealedChunk(
                    Table(header, digest.length, array("I", digest.crcs), merged_ranges(digest.unused))
                )
                view = sealed.view()
                bad = await self.bad_blocks(chunk, view)
                if not _has_used_bytes(view, {*range(len(digest.crcs))}.difference(bad)):
                    raise ChunkFault(Code.CONFLICT, f"chunk {chunk} has other contents here")
                await self._workers.run(self.publish, sealed.table)
                self.store.became_sealed(sealed)
                self.store.damage.forget(chunk)
                self.store.report_bad(chunk, bad)
            return self.status(chunk)

    # --- deleting ---------------------------------------------------------------------------------------

    async def delete(self, chunk: ChunkId) -> None:
        """Remove the replica. The sidecars go first, so that the chunk is gone at once."""
        async with self.alone_with(chunk):
            found = self.store.find(chunk)
            self.store.fences.add_deleted(chunk)
            if found is None:
                self.store.disk.remove(chunk, Part.FETCHED)
                self.store.disk.remove(chunk, Part.REDO)
                return
            if isinstance(found, OpenChunk):
                self.store.fence(found, found.epoch, "it has been deleted")
            try:
                # without an await, so that no other task finds the chunk again after it is forgotten
                for part in (Part.TABLE, Part.LOG, Part.REDO):
                    self.store.disk.remove(chunk, part)
                self.store.forget(chunk)
                self.store.capacity.freed(await self._workers.run(self._remove_data, chunk))
            except OSError as error:
                raise fault_of(error, chunk) from None

    def _remove_data(self, chunk: ChunkId) -> int:
        disk = self.store.disk
        try:
            freed = disk.used(chunk, Part.DATA)
        except FileNotFoundError:
            freed = 0
        disk.remove(chunk, Part.DATA)
        disk.sync_names(chunk)
        return freed


def _has_used_bytes(view: View, blocks: set[int]) -> bool:
    spans = (Span(block * BLOCK_BYTES, view.bytes_of(block)) for block in blocks)
    return any(unused_in(view, span) != ((span.start, span.start + span.size),) for span in spans)


def _check_epoch(held: Epoch, given: Epoch, chunk: ChunkId) -> None:
    if given < held:
        raise Denied(Code.FENCED, f"chunk {chunk} is at epoch {held} here, the request at {given}")
