"""Repairs a replica, or creates one, with blocks from other servers.

For example, block 3 of a chunk of report.odt is damaged here, and block 7 on the only other server. Neither replica is
whole, but together they have every block.

Good blocks are read from the local disk, the others from the sources in turn. If a source is unavailable or has a
damaged block, another one is asked. The copy is written to a separate file, fsynced, checked against the final length,
and renamed. The table follows. Between these two steps, the new data and the old sidecar exist together, and they
match.

The CRCs are from the sources. Each source has verified the block before sending it, and this server verifies the
received bytes against them. If this server has a complete table of its own, its CRCs must be equal, unless the chunk
was cleaned: then its copies may differ in bytes that no file uses.

After a restore, files can use bytes again that were cleaned here. So the sources are asked for those, too.

A block that no source has makes the copy fail, unless the metaserver names it as lost. The result is then a partial
copy (``sidecar``). It keeps every good block of the replica that it replaces.

Pages of zeroes are not written, so the copy of a cleaned chunk uses no more disk space than the original.

Over a slow network, a copy can take longer than its ticket to read is valid. So the next request continues the copy of
a chunk that this server does not have yet. If the disk has failed, the copy begins again: after a failed fdatasync, any
of its bytes may be missing.
"""

from array import array
from typing import Final, NamedTuple

import structlog

from cloudverge_chunkserver.blockchecks import Span, bad_in_span, plan_read, unused_in
from cloudverge_chunkserver.chunks import BrokenChunk, Chunk, OpenChunk, SealedChunk
from cloudverge_chunkserver.connections import Links
from cloudverge_chunkserver.disk import Part, fault_of
from cloudverge_chunkserver.groupcommit import Workers
from cloudverge_chunkserver.replicas import Replicas, ReplicaStatus
from cloudverge_protocol.checksum import crc32c, piece_crcs
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Denied
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES, PAGE_BYTES, ChunkId, Epoch
from cloudverge_protocol.messages import FrameType, Place, Read, ReadReply, ReplicaFetch
from cloudverge_protocol.ranges import common
from cloudverge_protocol.sidecar import (
    LOST_CRC,
    PARTIAL_LIMIT,
    Header,
    Range,
    Table,
    blocks_in,
    encode_table,
    merged_ranges,
)

log = structlog.get_logger("cloudverge.chunkserver.fetch")

PIECE_BLOCKS: Final = 16
UNFINISHED_MAX: Final = 8
_ZEROES: Final = memoryview(bytes(PAGE_BYTES))


class Piece(NamedTuple):
    """Verified bytes, one CRC per block, and the ranges of the chunk in them that no file uses."""

    data: memoryview
    crcs: list[int]
    unused: list[Range]


_Own = OpenChunk | SealedChunk | None
_Goal = tuple[Epoch, int, tuple[int, ...]]  # the epoch, the length and the lost blocks of a copy


class NoSource(ChunkFault):
    """No source has sent a block."""


def completed(own: Piece, other: Piece, span: Span) -> Piece:
    """Merge two copies of a piece: fill the ranges that were cleaned in ``own`` with the bytes of ``other``."""
    data = bytearray(own.data)
    for start, end in own.unused:
        data[start - span.start : end - span.start] = other.data[start - span.start : end - span.start]
    return Piece(memoryview(data), piece_crcs(data, span.start), common(own.unused, other.unused))


async def ask_source(links: Links, source: Place, wanted: ReplicaFetch, span: Span) -> Piece:
    """The piece from one source, cut at the seal: a longer replica's last block may hold more."""
    request = Read(wanted.read_ticket, wanted.chunk, span.start, span.size)
    reply, body = await links.to(source).begin(FrameType.READ, request)
    assert isinstance(reply, ReadReply)
    pieces = [body[at : at + BLOCK_BYTES] for at in range(0, len(body), BLOCK_BYTES)]
    if reply.start != span.start or [crc32c(piece) for piece in pieces] != list(reply.crcs):
        raise ChunkFault(Code.BAD_CHECKSUM, f"chunkserver {source.server} sent bytes that do not verify")
    if len(body) < span.size:
        raise ChunkFault(Code.DAMAGED, f"chunkserver {source.server} has a shorter copy")
    data = body[: span.size]
    crcs = [crc32c(data[at : at + BLOCK_BYTES]) for at in range(0, len(data), BLOCK_BYTES)]
    end = span.start + span.size
    return Piece(data, crcs, [(first, min(last, end)) for first, last in reply.unused if first < end])


def _usable(held: Chunk | None, wanted: ReplicaFetch) -> _Own:
    """The local replica, if the copy takes good blocks from it."""
    if held is None or isinstance(held, BrokenChunk):
        return None
    if isinstance(held, SealedChunk) and held.length == wanted.length:
        return held
    # A replica that missed its seal is copied anew, unless it may have the last copy of a block.
    return held if wanted.lost and held.header.space == wanted.space else None


def _would_lose_bytes(held: Chunk, wanted: ReplicaFetch) -> bool:
    """Whether a partial copy would drop bytes of ``held`` that may be the last copy of a lost block.

    Such bytes have no usable checksums, or are the start of a lost block in which a shorter replica ends.
    """
    own = _usable(held, wanted)
    if own is None:
        return True
    last, rest = divmod(own.length, BLOCK_BYTES)
    return own.length < wanted.length and rest > 0 and last in wanted.lost


class Fetcher:
    """Copies chunks from other chunkservers."""

    def __init__(self, replicas: Replicas, workers: Workers, links: Links) -> None:
        self._replicas = replicas
        self._store = replicas.store
        self._workers = workers
        self._links = links
        # The interrupted copies, by chunk: the goal of each, and the checksums of the blocks that it already has.
        self._unfinished: dict[ChunkId, tuple[_Goal, Piece]] = {}

    async def fetch(self, wanted: ReplicaFetch) -> ReplicaStatus:
        """Make the replica of ``wanted.chunk`` complete and SEALED, except for ``wanted.lost``.

        Raises if no server has a good copy of another block.
        """
        chunk = wanted.chunk
        async with self._replicas.alone_with(chunk):
            held = self._store.find(chunk)
            if await self._is_whole(held, wanted):
                return self._replicas.status(chunk)
            self._check(held, wanted)
            if isinstance(held, OpenChunk):
                self._store.fence(held, wanted.epoch, "the metaserver has sealed it")
            own = _usable(held, wanted)
            copied = self._begun(wanted)
            try:
                await self._copy(wanted, own, copied)
                await self._adopt(wanted, copied, held)
            except BaseException as error:
                if held is None and isinstance(error, NoSource) and copied.crcs:
                    self._continue_later(wanted, copied)
                else:
                    self._store.disk.remove(chunk, Part.FETCHED)
                raise
            log.info("replica copied", chunk=chunk, length=wanted.length, lost_blocks=len(wanted.lost))
            return self._replicas.status(chunk)

    async def _is_whole(self, held: Chunk | None, wanted: ReplicaFetch) -> bool:
        if not isinstance(held, SealedChunk) or held.length < wanted.length:
            return False
        if wanted.cleaned and unused_in(held.view(), Span(0, wanted.length)):
            return False
        return not (await self._replicas.verify(wanted.chunk))[1]

    def _check(self, held: Chunk | None, wanted: ReplicaFetch) -> None:
        if not 0 <= wanted.length <= CHUNK_BYTES:
            raise ChunkFault(Code.CHUNK_FULL, f"a chunk of {wanted.length} bytes cannot be")
        if held is not None and not isinstance(held, BrokenChunk) and held.header.epoch > wanted.epoch:
            raise Denied(Code.FENCED, f"chunk {wanted.chunk} is at epoch {held.header.epoch} here")
        if wanted.lost and held is not None and _would_lose_bytes(held, wanted):
            raise ChunkFault(Code.CONFLICT, f"a partial copy does not replace chunk {wanted.chunk} here")
        store = self._store
        store.capacity.check(store.disk.room(), store.claimed_bytes(), wanted.length)

    # --- copying ----------------------------------------------------------------------------------------

    def _begun(self, wanted: ReplicaFetch) -> Piece:
        """The checksums and unused ranges of the blocks that the new file already has."""
        goal, copied = self._unfinished.pop(wanted.chunk, (None, None))
        try:
            self._store.disk.size(wanted.chunk, Part.FETCHED)
        except FileNotFoundError:
            copied = None
        if copied is not None and goal == (wanted.epoch, wanted.length, wanted.lost):
            return copied
        self._store.disk.remove(wanted.chunk, Part.FETCHED)
        return Piece(memoryview(b""), [], [])

    def _continue_later(self, wanted: ReplicaFetch, copied: Piece) -> None:
        self._unfinished[wanted.chunk] = (wanted.epoch, wanted.length, wanted.lost), copied
        if len(self._unfinished) > UNFINISHED_MAX:
            oldest = next(iter(self._unfinished))
            del self._unfinished[oldest]
            self._store.disk.remove(oldest, Part.FETCHED)

    async def _copy(self, wanted: ReplicaFetch, own: _Own, whole: Piece) -> None:
        """Write all bytes after those in ``whole`` to the new file, and add their checksums and unused ranges."""
        await self._workers.run(self._store.disk.write, wanted.chunk, Part.FETCHED, 0, b"")
        for first in range(len(whole.crcs), blocks_in(wanted.length), PIECE_BLOCKS):
            start = first * BLOCK_BYTES
            span = Span(start, min(PIECE_BLOCKS * BLOCK_BYTES, wanted.length - start))
            await self._copy_piece(wanted, own, span, whole)

    async def _copy_piece(self, wanted: ReplicaFetch, own: _Own, span: Span, whole: Piece) -> None:
        """Copy one piece, from the local replica or from one source. If none has all of it, copy it block by block."""
        piece = await self._own_piece(wanted.chunk, own, span)
        is_lost = span.size <= BLOCK_BYTES and span.start // BLOCK_BYTES in wanted.lost
        if piece is None and is_lost:
            whole.crcs.append(LOST_CRC)
            return
        if piece is None:
            piece = await self._remote_piece(wanted, span)
        elif piece.unused and wanted.cleaned:
            other = await self._remote_piece(wanted, span, piece if span.size <= BLOCK_BYTES else None)
            piece = other and completed(piece, other, span)
        if piece is not None and self._agrees(wanted, own, span, piece):
            await self._workers.run(self._write, wanted.chunk, span.start, piece.data)
            whole.crcs.extend(piece.crcs)
            whole.unused.extend(piece.unused)
            return
        if span.size <= BLOCK_BYTES:
            block = span.start // BLOCK_BYTES
            raise NoSource(Code.DAMAGED, f"chunk {wanted.chunk}: no source has a good copy of block {block}")
        for start in range(span.start, span.start + span.size, BLOCK_BYTES):
            size = min(BLOCK_BYTES, span.start + span.size - start)
            await self._copy_piece(wanted, own, Span(start, size), whole)

    def _agrees(self, wanted: ReplicaFetch, own: _Own, span: Span, piece: Piece) -> bool:
        """Whether a piece matches the local table of checksums. True if there is none that it must match."""
        if not isinstance(own, SealedChunk) or own.length != wanted.length or wanted.cleaned:
            return True
        known = own.table.crcs[span.start // BLOCK_BYTES :]
        return all(ours in (theirs, LOST_CRC) for ours, theirs in zip(known, piece.crcs, strict=False))

    async def _own_piece(self, chunk: ChunkId, own: _Own, span: Span) -> Piece | None:
        if own is None or own.length < span.start + span.size:
            return None
        view = own.view()
        blocks = plan_read(view, span.start, span.size)  # a longer replica's last block may hold more
        data = await self._workers.run(self._store.read_raw, chunk, view, blocks)
        if bad_in_span(view, blocks, data):
            return None
        data = data[: span.size]
        return Piece(data, piece_crcs(data, span.start), list(unused_in(view, span)))

    async def _remote_piece(
        self, wanted: ReplicaFetch, span: Span, if_damaged: Piece | None = None
    ) -> Piece | None:
        """The piece from the first source that has it; ``if_damaged`` if every source reports it damaged or missing."""
        for source in wanted.sources:
            try:
                return await ask_source(self._links, source, wanted, span)
            except CloudVergeError as error:
                if error.code not in (Code.DAMAGED, Code.NO_CHUNK):
                    if_damaged = None
                log.warning(
                    "a source failed",
                    chunk=wanted.chunk,
                    server=source.server,
                    start=span.start,
                    why=str(error),
                )
        return if_damaged

    def _write(self, chunk: ChunkId, offset: int, data: memoryview) -> None:
        """Write ``data`` without its pages of zeroes."""
        try:
            start = 0
            for at in range(0, len(data), PAGE_BYTES):
                if data[at : at + PAGE_BYTES] == _ZEROES[: len(data) - at]:
                    self._write_part(chunk, offset, data, start, at)
                    start = at + PAGE_BYTES
            self._write_part(chunk, offset, data, start, len(data))
        except OSError as error:
            raise fault_of(error, chunk) from None

    def _write_part(self, chunk: ChunkId, offset: int, data: memoryview, start: int, end: int) -> None:
        if start < end:
            self._store.disk.write(chunk, Part.FETCHED, offset + start, data[start:end])

    # --- taking its place -------------------------------------------------------------------------------

    async def _adopt(self, wanted: ReplicaFetch, copied: Piece, held: Chunk | None) -> None:
        limit = PARTIAL_LIMIT if wanted.lost else CHUNK_BYTES
        header = Header(wanted.chunk, wanted.space, wanted.epoch, limit)
        table = Table(header, wanted.length, array("I", copied.crcs), merged_ranges(copied.unused))
        growth = await self._workers.run(self._replace, table)
        self._store.became_sealed(SealedChunk(table), new=held is None)
        self._store.damage.forget(wanted.chunk)
        self._store.capacity.stored_bytes = max(0, self._store.capacity.stored_bytes + growth)

    def _replace(self, table: Table) -> int:
        disk, chunk = self._store.disk, table.header.chunk
        try:
            before = disk.used(chunk, Part.DATA)
        except FileNotFoundError:
            before = 0
        try:
            disk.truncate(chunk, Part.FETCHED, table.length)  # its last pages may be zeroes
            disk.sync(chunk, Part.FETCHED)
            disk.rename(chunk, Part.FETCHED, Part.DATA)
            disk.publish(chunk, Part.TABLE, encode_table(table))
            disk.remove(chunk, Part.LOG)
            disk.remove(chunk, Part.REDO)
            return disk.used(chunk, Part.DATA) - before
        except OSError as error:
            raise fault_of(error, chunk) from None
