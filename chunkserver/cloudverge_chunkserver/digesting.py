"""Makes the digest of a copy on a disk or in a bucket, so that it can be compared with another one. Pure."""

from cloudverge_chunkserver.blockchecks import Span, bad_in_span, unused_in
from cloudverge_chunkserver.chunks import View
from cloudverge_protocol.checksum import Buffer, crc32c
from cloudverge_protocol.digests import by_block
from cloudverge_protocol.errors import Code, ProtocolFault
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES, SpaceId
from cloudverge_protocol.messages import Digest
from cloudverge_protocol.sidecar import LOST_CRC, Range, blocks_in, merged_ranges


class Digesting:
    """The digest of ``view``, as if it ended at ``length`` and the ranges in ``unused`` were freed, too.

    Read each of ``spans``, give it to ``add``, and then call ``finish``. Most copies need no reading at all.
    """

    def __init__(self, space: SpaceId, view: View, length: int, unused: tuple[Range, ...]) -> None:
        if not 0 <= length <= CHUNK_BYTES or not all(0 <= start < end <= length for start, end in unused):
            raise ProtocolFault(Code.BAD_REQUEST, f"a digest of {length} bytes with these ranges cannot be")
        self._space, self._view, self._length = space, view, min(length, view.length)
        self._crcs = list(view.all_crcs()[: blocks_in(self._length)])
        own = unused_in(view, Span(0, view.length))
        self._unused = by_block(sorted((*own, *unused)), self._length)
        before = by_block(own, view.length)
        self.spans: list[Span] = []
        for block in range(len(self._crcs)):
            start, end = self._range_of(block)
            if self._unused.get(block) == [(start, end)]:
                self._leave_out(block)
            elif (
                self._unused.get(block) != before.get(block)
                or end - start != view.bytes_of(block)
                or self._crcs[block] == LOST_CRC  # ``add`` leaves it out if this copy lacks it
            ):
                self.spans.append(Span(start, view.bytes_of(block)))

    def _range_of(self, block: int) -> Range:
        return block * BLOCK_BYTES, min((block + 1) * BLOCK_BYTES, self._length)

    def _leave_out(self, block: int) -> None:
        start, end = self._range_of(block)
        self._unused[block], self._crcs[block] = [(start, end)], crc32c(bytes(end - start))

    def add(self, span: Span, data: Buffer) -> None:
        """The bytes of one of ``spans``, with zeroes in the copy's own unused ranges."""
        block = span.start // BLOCK_BYTES
        if bad_in_span(self._view, span, data):  # damage is no sign of other contents
            self._leave_out(block)
            return
        kept = bytearray(memoryview(data)[: self._length - span.start])
        for start, end in self._unused.get(block, ()):
            kept[start - span.start : end - span.start] = bytes(end - start)
        self._crcs[block] = crc32c(kept)

    def finish(self) -> Digest:
        """The result."""
        edges = merged_ranges(each for ranges in self._unused.values() for each in ranges)
        unused = tuple(zip(edges[::2], edges[1::2], strict=True))
        return Digest(self._space, self._length, tuple(self._crcs), unused)
