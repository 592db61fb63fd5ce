"""Makes the object of a chunk from its replicas, with good blocks from any of them.

The replicas go once the object is verified. So the object gets every byte that one of them has: where the first has an
unused range, all others are asked, too. After a restore, files can use bytes again that only some have kept.
"""

import asyncio
import mmap

from cloudverge_chunkserver.blockchecks import Span
from cloudverge_chunkserver.connections import Links
from cloudverge_chunkserver.fetching import PIECE_BLOCKS, NoSource, Piece, ask_source, completed
from cloudverge_chunkserver.gateway.objectformat import ObjectWriter
from cloudverge_protocol.bucketfile import BucketFile
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES
from cloudverge_protocol.messages import ReplicaFetch
from cloudverge_protocol.sidecar import Header


async def make_object(links: Links, wanted: ReplicaFetch, access: BucketFile) -> mmap.mmap:
    """Raises unless the sources have a good copy of each block."""
    if not 0 <= wanted.length <= CHUNK_BYTES:
        raise ChunkFault(Code.CHUNK_FULL, f"a chunk of {wanted.length} bytes cannot be")
    writer = ObjectWriter(Header(wanted.chunk, wanted.space, wanted.epoch, CHUNK_BYTES), wanted.length)
    todo = _split(Span(0, wanted.length), PIECE_BLOCKS * BLOCK_BYTES)
    while todo:
        span = todo.pop(0)
        if (piece := await _piece(links, wanted, span)) is not None:
            writer.add(span, piece)
        elif span.size > BLOCK_BYTES:
            todo[:0] = _split(span, BLOCK_BYTES)
        else:
            block = span.start // BLOCK_BYTES
            raise NoSource(Code.DAMAGED, f"chunk {wanted.chunk}: no source has a good copy of block {block}")
    return await asyncio.to_thread(writer.finish, access)


def _split(span: Span, size: int) -> list[Span]:
    end = span.start + span.size
    return [Span(start, min(size, end - start)) for start in range(span.start, end, size)]


async def _piece(links: Links, wanted: ReplicaFetch, span: Span) -> Piece | None:
    """None: no source has all of it, or a damaged one may have more in some of its blocks."""
    found, failure, is_damaged = None, None, False
    for source in wanted.sources:
        try:
            piece = await ask_source(links, source, wanted, span)
        except ChunkFault as fault:
            is_damaged |= fault.code != Code.NO_CHUNK
        except CloudVergeError as error:
            failure = error
        else:
            found = piece if found is None else completed(found, piece, span)
            if not found.unused:
                return found
    if failure is not None:
        raise failure
    return None if is_damaged and span.size > BLOCK_BYTES else found
