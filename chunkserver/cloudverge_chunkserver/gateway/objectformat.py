"""The object of a chunk: one stream of ``cipher``, whose associated data names the cluster and the chunk. Pure.

size of the table u32 (little-endian) | the table (``sidecar``) | the chunk's bytes without its unused ranges
"""

import mmap
from array import array
from bisect import bisect_right
from itertools import accumulate
from typing import Final, NamedTuple

from cloudverge_chunkserver.blockchecks import Span, bad_in_span, unused_in
from cloudverge_chunkserver.chunks import SealedChunk
from cloudverge_chunkserver.fetching import Piece
from cloudverge_chunkserver.gateway import cipher
from cloudverge_protocol.bucketfile import BucketFile
from cloudverge_protocol.ids import BLOCK_BYTES
from cloudverge_protocol.sidecar import (
    Header,
    Range,
    SidecarDamaged,
    Table,
    encode_table,
    merged_ranges,
    parse_table,
)

_SIZE_BYTES: Final = 4
# A table has 4 KiB, and 8 bytes for each unused range. Purges can add up to 100,000 ranges, and a restore as many.
TABLE_BYTES_MAX: Final = 2 * 1024 * 1024


class Blocks(NamedTuple):
    """Whole blocks of a chunk, with zeroes in unused ranges. ``bad``: the numbers of those that must not be used."""

    data: memoryview
    bad: list[int]


class TooShort(Exception):
    """The table goes on after the bytes that were given."""


def associated_data(access: BucketFile, subject: object) -> bytes:
    """What binds a stream to its name."""
    return f"cloudverge 1 {access.cluster} {subject}".encode()


def _used_in(span: Span, unused: list[Range] | tuple[Range, ...]) -> list[Range]:
    edges = [span.start, *(edge for each in unused for edge in each), span.start + span.size]
    return [(start, end) for start, end in zip(edges[::2], edges[1::2], strict=True) if start < end]


class ObjectWriter:
    """Takes all pieces of a chunk in their order, and makes its object."""

    def __init__(self, header: Header, length: int) -> None:
        self._header, self._length = header, length
        self._crcs, self._unused = array("I"), list[Range]()
        self._plain = mmap.mmap(-1, TABLE_BYTES_MAX + length)
        self._plain.seek(TABLE_BYTES_MAX)

    def add(self, span: Span, piece: Piece) -> None:
        """The next piece."""
        self._crcs.extend(piece.crcs)
        self._unused += piece.unused
        for start, end in _used_in(span, piece.unused):
            self._plain.write(piece.data[start - span.start : end - span.start])

    def finish(self, access: BucketFile) -> mmap.mmap:
        """The object."""
        table = encode_table(Table(self._header, self._length, self._crcs, merged_ranges(self._unused)))
        start = TABLE_BYTES_MAX - _SIZE_BYTES - len(table)
        self._plain[start:TABLE_BYTES_MAX] = len(table).to_bytes(_SIZE_BYTES, "little") + table
        plain = memoryview(self._plain)[start : self._plain.tell()]
        return cipher.encrypt(access.key, associated_data(access, self._header.chunk), plain)


class StoredChunk:
    """One version of an object, as its beginning describes it.

    Raises SidecarDamaged if ``beginning`` is not authentic, and TooShort if it ends within the table.
    """

    def __init__(self, access: BucketFile, chunk: int, beginning: memoryview, stored_bytes: int) -> None:
        associated = associated_data(access, chunk)
        stream = cipher.stream_of(access.key, associated, beginning, cipher.plain_size(stored_bytes))
        if stream is None:
            raise SidecarDamaged("the object has no header")
        self._first = _SIZE_BYTES + int.from_bytes(_authentic(stream, beginning, 0, _SIZE_BYTES), "little")
        if len(beginning) < min(stored_bytes, stream.stored_range(0, self._first)[1]):
            raise TooShort
        self.table = parse_table(_authentic(stream, beginning, _SIZE_BYTES, self._first))
        self.view, self.stored_bytes = SealedChunk(self.table).view(), stored_bytes
        unused = self.table.unused
        sizes = (end - start for start, end in zip(unused[::2], unused[1::2], strict=True))
        self._left_out = array("I", accumulate(sizes, initial=0))  # before each unused range
        # The table tells the true size, so the rest of an object that was cut short stays readable.
        self._stream = cipher.Stream(access.key, associated, stream.header, self._position(self.table.length))

    @property
    def version(self) -> bytes:
        """Differs for each PUT."""
        return self._stream.header

    @property
    def is_cut_short(self) -> bool:
        """Whether its end is missing."""
        return self.stored_bytes < cipher.stored_size(self._stream.plain_bytes)

    def _position(self, offset: int) -> int:
        """Where the first used byte from this offset of the chunk on is in the plaintext."""
        ranges, is_inside = divmod(bisect_right(self.table.unused, offset), 2)
        return self._first + (self.table.unused[2 * ranges] if is_inside else offset) - self._left_out[ranges]

    def stored_range(self, span: Span) -> Range | None:
        """The bytes of the object that ``blocks`` needs; None if all of the span is unused."""
        start, end = self._position(span.start), self._position(span.start + span.size)
        return self._stream.stored_range(start, end) if start < end else None

    def blocks(self, span: Span, stored: memoryview, at: int) -> Blocks:
        """Decrypt and verify a span. ``stored`` begins at byte ``at`` of the object."""
        start, end = self._position(span.start), span.start + span.size
        plain, forged = self._stream.decrypt(stored, at, start, self._position(end))
        data = memoryview(plain)
        if unused := unused_in(self.view, span):
            data = memoryview(bytearray(span.size))
            for first, last in _used_in(span, unused):
                position = self._position(first) - start
                data[first - span.start : last - span.start] = plain[position : position + last - first]
        bad = set(bad_in_span(self.view, span, data))
        for offset in range(span.start, end, BLOCK_BYTES) if forged else ():
            first, last = self._position(offset), self._position(min(end, offset + BLOCK_BYTES))
            if any(max(first, low) < min(last, high) for low, high in forged):
                bad.add(offset // BLOCK_BYTES)
        return Blocks(data, sorted(bad))


def _authentic(stream: cipher.Stream, beginning: memoryview, start: int, end: int) -> bytes:
    plain, forged = stream.decrypt(beginning, 0, start, end)
    if forged or len(plain) != end - start:
        raise SidecarDamaged("the beginning of the object is not authentic")
    return plain
