"""Decides whether bytes may be appended, and which of them are new. Pure.

The order of the checks matters. An old epoch comes first, because a writer that was replaced must always learn this.
Then comes a chunk that accepts no more bytes, then the position. A writer that has lost an answer sends its bytes
again. Bytes that the chunk already has are compared, and the rest is written.
"""

from typing import NamedTuple

from cloudverge_chunkserver.chunks import BrokenChunk, Chunk, SealedChunk
from cloudverge_chunkserver.disk import fault_of
from cloudverge_protocol.checksum import Buffer, piece_crcs
from cloudverge_protocol.errors import ChunkFault, Code, Denied, ProtocolFault
from cloudverge_protocol.ids import MAX_APPEND_BYTES
from cloudverge_protocol.sidecar import LOG_BYTES_MAX, Header


class Plan(NamedTuple):
    """The chunk already has the first ``compare`` of the sent bytes; ``write`` new ones follow."""

    compare: int
    write: int


def no_chunk() -> ChunkFault:
    """The one answer for chunks that do not exist and for chunks of other spaces."""
    return ChunkFault(Code.NO_CHUNK, "no such chunk here")


def check_body(offset: int, body: Buffer, crcs: tuple[int, ...]) -> None:
    """Refuse a body that is too long or does not match its checksums."""
    if len(body) > MAX_APPEND_BYTES or offset < 0:
        raise ProtocolFault(Code.BAD_REQUEST, f"an append of {len(body)} bytes at {offset}")
    if piece_crcs(body, offset) != list(crcs):
        raise ChunkFault(
            Code.BAD_CHECKSUM, "the bytes received do not match their checksums; send them again"
        )


def plan_append(chunk: Chunk | None, right: Header, offset: int, size: int) -> Plan:
    """Decide about ``size`` bytes at ``offset`` under ``right``; raises the refusal.

    ``chunk`` is None if it does not exist yet. An append at 0 then creates it.
    """
    length, limit = 0, right.limit
    if isinstance(chunk, BrokenChunk):
        raise ChunkFault(Code.DAMAGED, f"chunk {chunk.chunk}: {chunk.reason}")
    if chunk is not None:
        _check_open(chunk, right)
        length, limit = chunk.length, min(limit, chunk.header.limit)  # space is reserved for no more
    if offset > length:
        raise ChunkFault(
            Code.GAP, f"chunk {right.chunk} has {length} bytes here, the append begins at {offset}"
        )
    if offset + size > limit:
        raise ChunkFault(Code.CHUNK_FULL, f"chunk {right.chunk} may not grow past {limit} bytes")
    compare = min(size, length - offset)
    return Plan(compare, size - compare)


def _check_open(chunk: Chunk, right: Header) -> None:
    assert not isinstance(chunk, BrokenChunk)
    if chunk.header.space != right.space:
        raise no_chunk()
    epoch = chunk.header.epoch if isinstance(chunk, SealedChunk) else chunk.epoch
    # The ticket's epoch cannot be the higher one: the right to append never passes to another session.
    if right.epoch != epoch:
        raise Denied(Code.FENCED, f"chunk {right.chunk} is at epoch {epoch}, the ticket at {right.epoch}")
    if isinstance(chunk, SealedChunk):
        raise ChunkFault(Code.SEALED, f"chunk {right.chunk} is sealed at {chunk.length} bytes")
    if chunk.closed:
        raise ChunkFault(Code.SEALED, f"chunk {right.chunk} takes no more: {chunk.closed}")
    if chunk.sync_fault is not None:
        raise fault_of(chunk.sync_fault, right.chunk)
    if chunk.log_end >= LOG_BYTES_MAX:
        raise ChunkFault(Code.CHUNK_FULL, f"chunk {right.chunk} has had too many small appends")
