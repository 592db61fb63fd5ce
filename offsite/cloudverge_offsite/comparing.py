"""Compares copies of a chunk outside of the servers: by checksums if those say enough, else by bytes. Pure."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable

from cloudverge_chunkserver.blockchecks import Span
from cloudverge_chunkserver.chunks import View
from cloudverge_chunkserver.digesting import Digesting
from cloudverge_protocol import digests
from cloudverge_protocol.checksum import Buffer, crc32c
from cloudverge_protocol.ids import BLOCK_BYTES, SpaceId
from cloudverge_protocol.messages import Digest, ReadReply
from cloudverge_protocol.ranges import Ranges, common, merged, without


def digest_like(expected: Digest, space: SpaceId, view: View, read: Callable[[Span], Buffer]) -> Digest:
    """Compute the digest of a copy over the same ranges as ``expected``, so that the two can be compared."""
    digesting = Digesting(space, view, expected.length, expected.unused)
    for span in digesting.spans:
        digesting.add(span, read(span))
    return digesting.finish()


def proves(expected: Digest, found: Digest, ranges: Ranges) -> bool:
    """Whether the checksums alone show that a copy has the expected bytes in all these ranges."""
    blocks = digests.comparable_blocks(expected, found)
    compared = without(merged((at * BLOCK_BYTES, (at + 1) * BLOCK_BYTES) for at in blocks), found.unused)
    return not digests.differ(expected, found) and not without(ranges, compared)


def reply_differs(expected: Digest, reply: ReadReply, size: int) -> bool:
    """Whether the checksums in a server's reply of ``size`` bytes contradict the ``expected`` digest."""
    before = expected.crcs[: reply.start // BLOCK_BYTES]
    return digests.differ(
        expected, Digest(expected.space, reply.start + size, before + reply.crcs, reply.unused)
    )


def parts_differ(expected: Digest, parts: Iterable[tuple[int, memoryview]]) -> bool:
    """Whether ``parts`` (offsets with bytes) contain a whole block whose checksum contradicts ``expected``."""
    cleaned = digests.by_block(expected.unused, expected.length)
    for start, data in parts:
        for block in range(-(-start // BLOCK_BYTES), len(expected.crcs)):
            first, last = block * BLOCK_BYTES - start, min((block + 1) * BLOCK_BYTES, expected.length) - start
            if last > len(data):
                break
            if block not in cleaned and crc32c(data[first:last]) != expected.crcs[block]:
                return True
    return False


class Image:
    """Some bytes of one chunk, in memory."""

    def __init__(self, parts: Iterable[tuple[int, memoryview]]) -> None:
        self._data, found = bytearray(), []
        for start, data in parts:
            self._data += bytes(max(0, start - len(self._data)))
            self._data[start : start + len(data)] = data
            found.append((start, start + len(data)))
        self.ranges = merged(found)

    def contradicts(self, parts: Iterable[tuple[int, memoryview]]) -> bool:
        """Whether these parts differ from the image at any offset that both contain."""
        for start, data in parts:
            end = start + len(data)
            near = self.ranges[
                max(0, bisect_right(self.ranges, (start,)) - 1) : bisect_left(self.ranges, (end,))
            ]
            for first, last in common(near, [(start, end)]):
                if self._data[first:last] != bytes(data[first - start : last - start]):
                    return True
        return False


def parts_of(ranges: Ranges, data: Buffer) -> list[tuple[int, memoryview]]:
    """Split ``data``, which has these ranges one after the other, into pairs of an offset and its bytes."""
    parts, rest = [], memoryview(data)
    for start, end in ranges:
        parts.append((start, rest[: end - start]))
        rest = rest[end - start :]
    return parts
