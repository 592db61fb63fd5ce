"""Frees the disk space of ranges that no file uses any more (``ReplicaClean``).

The chunk keeps its length, and all other bytes keep their places. So nothing that refers to the chunk changes, and
readers notice nothing.

1. The checksums of the blocks are calculated with zeroes in the unused ranges.
2. The new table is published. It names the ranges, which read as zeroes from now on.
3. The disk frees their space. Where a range has only a part of a page, the filesystem writes zeroes there.

After a crash between these steps, the table on the disk matches the bytes, old or new. The metaserver then repeats the
request.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence

from cloudverge_chunkserver.blockchecks import Span, without_unused
from cloudverge_chunkserver.chunks import SealedChunk, View
from cloudverge_chunkserver.disk import Part, fault_of
from cloudverge_chunkserver.groupcommit import Workers
from cloudverge_chunkserver.replicas import Replicas
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.errors import Code, ProtocolFault, Refused
from cloudverge_protocol.ids import BLOCK_BYTES, PAGE_BYTES, ChunkId
from cloudverge_protocol.sidecar import Crcs, Range, Table, merged_ranges


class Cleaner:
    """Cleans the sealed chunks of ``replicas``."""

    def __init__(self, replicas: Replicas, workers: Workers) -> None:
        self._replicas, self._store, self._workers = replicas, replicas.store, workers

    async def clean(self, chunk: ChunkId, unused: Sequence[Range]) -> None:
        """Free these ranges. Raises ChunkFault(DAMAGED) if a block that files still use is damaged."""
        async with self._replicas.alone_with(chunk):
            held = self._store.find(chunk)
            if not isinstance(held, SealedChunk):
                raise Refused(Code.STALE, f"chunk {chunk} is not sealed here")
            _check_inside(unused, held.length)
            merged = merged_ranges([*_pairs(held.table.unused), *unused])
            if merged != held.table.unused:
                table = await self._workers.run(self._table, held, unused, merged)
                verified_at_s = self._replicas.verified_at_s(chunk)
                await self._workers.run(self._replicas.publish, table)
                # Keep the time of the last full verification, because cleaning has read only some blocks.
                self._store.disk.mark(chunk, Part.TABLE, verified_at_s)
                self._store.became_sealed(SealedChunk(table))
            if (freed := await self._workers.run(self._free, chunk, merged, held.length)) is not None:
                self._store.capacity.freed(freed)

    def _table(self, held: SealedChunk, unused: Sequence[Range], merged: Crcs) -> Table:
        before, crcs = held.view(), held.table.crcs[:]
        after = before._replace(unused=merged)
        lost = {*held.table.lost_blocks()}
        for block in _blocks_of(unused):
            if block not in lost or _covers(merged, Span(block * BLOCK_BYTES, before.bytes_of(block))):
                crcs[block] = self._crc(held.header.chunk, before, after, block)
        return Table(held.header, held.length, crcs, merged)

    def _crc(self, chunk: ChunkId, before: View, after: View, block: int) -> int:
        """The new checksum of a block. Bytes that files use are verified with the old one."""
        span = Span(block * BLOCK_BYTES, before.bytes_of(block))
        if _covers(after.unused, span):
            return crc32c(bytes(span.size))
        return crc32c(without_unused(after, span, self._store.read_checked(chunk, before, span)))

    def _free(self, chunk: ChunkId, unused: Crcs, length: int) -> int | None:
        """Punch holes for the unused ranges. Returns the freed bytes, or None if the filesystem cannot do that.

        Only a range at the chunk's end is extended to a whole page. After any other range, a file's bytes can follow.
        """
        disk, last = self._store.disk, length + -length % PAGE_BYTES
        try:
            before = disk.used(chunk, Part.DATA)
            ranges = [(start, last if end == length else end) for start, end in _pairs(unused)]
            return before - disk.used(chunk, Part.DATA) if disk.free(chunk, Part.DATA, ranges) else None
        except OSError as error:
            raise fault_of(error, chunk) from None


def _pairs(unused: Crcs) -> list[Range]:
    return list(zip(unused[::2], unused[1::2], strict=True))


def _blocks_of(ranges: Iterable[Range]) -> list[int]:
    return sorted({at for start, end in ranges for at in range(start // BLOCK_BYTES, -(-end // BLOCK_BYTES))})


def _covers(unused: Crcs, span: Span) -> bool:
    at = bisect_right(unused, span.start)
    return at % 2 == 1 and unused[at] >= span.start + span.size


def _check_inside(unused: Sequence[Range], length: int) -> None:
    """Raise ProtocolFault unless all ranges lie within the chunk."""
    for start, end in unused:
        if not 0 <= start < end <= length:
            raise ProtocolFault(Code.BAD_REQUEST, f"range {start} to {end} of a chunk with {length} bytes")
