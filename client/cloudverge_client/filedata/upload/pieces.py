"""The pieces into which ``dirtyfile.DirtyFile`` divides a file's dirty bytes, and the records that its methods use."""

from typing import NamedTuple

from cloudverge_client.filedata.interface import Spilled
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.inodes import Extents

STUCK = -1  # the value of ``Piece.flight`` for a piece whose spilled bytes are lost


class Piece:
    """Dirty bytes [start, end) of a file. ``dirtyfile`` describes the states."""

    __slots__ = (
        "at", "base", "chunk", "data", "end", "flight", "floor", "is_examined", "record", "seq", "start", "weight",
    )  # fmt: skip

    def __init__(self, start: int, end: int, data: Buffer | None, base: int, seq: int, weight: int) -> None:
        self.start = start
        self.end = end
        self.data = data  # the byte at file offset ``base`` is data[0]; None: only in the spill
        self.base = base
        self.seq = seq
        self.weight = weight
        self.flight = 0
        self.chunk = 0
        self.at = 0
        self.floor = 0
        self.is_examined = False  # true once the piece may be uploaded without a further check for reuse
        self.record: Spilled | None = None

    def view(self, start: int, end: int) -> Buffer:
        """The bytes [start, end) of this piece; its data must be in RAM."""
        data, base = self.data, self.base
        assert data is not None
        if start == base and end - start == len(data):
            return data
        return memoryview(data)[start - base : end - base]

    def part(self, start: int, end: int, weight: int) -> Piece:
        """A piece of the same state for [start, end) of this one, sharing its data."""
        part = Piece(start, end, self.data, self.base, self.seq, weight)
        part.flight, part.chunk, part.floor, part.record = self.flight, self.chunk, self.floor, self.record
        part.is_examined = self.is_examined
        if self.chunk:
            part.at = self.at + start - self.start
        return part

    def trimmed(self, start: int, end: int) -> Piece:
        """The part of this piece that stays after a cut. It is copied if most of the buffer would be unused."""
        if self.data is None or (end - start) * 2 >= self.weight:
            return self.part(start, end, self.weight)
        part = self.part(start, end, end - start)
        part.data, part.base = bytes(self.view(start, end)), start
        return part


class Taken(NamedTuple):
    """A range of a file that was taken for an append. ``piece`` has its bytes as they were at that time."""

    start: int
    end: int
    piece: Piece


class Landing(NamedTuple):
    """A sent range and its offset in the chunk."""

    start: int
    end: int
    at: int


class Report(NamedTuple):
    """Landed ranges that were taken out of a ``DirtyFile``, as the arguments of ``Sink.enter_write``.

    If the journal fails, ``DirtyFile.unreport`` puts ``pieces`` back.
    """

    extents: Extents
    durable_below: int
    spilled_through: int
    pieces: list[Piece]
