"""The dirty map of one file: the bytes that no Write in the journal names yet. Pure: no I/O, no clock.

A program can change a file while its earlier bytes are being uploaded. The journal must then get the newer bytes.

The dirty bytes of a file are divided into *pieces*. They are sorted and never overlap. Each contains the bytes of one
write call, or a part of them. A piece is in one of these states:

- *unsent*: it is not being uploaded.
- *flying*: it was sent in the parcel (the bytes of one append) with the number ``flight``.
- *stuck*: it was flying, but its spilled bytes are lost. It can only be overwritten or dropped.
- *landed*: every replica of ``chunk`` has it on its disk (at offset ``at``), but the journal does not name it yet.

Overwriting, truncating and dropping change the map at once, even for flying pieces. When a parcel lands, it changes
only pieces that still have its flight number. So overwritten bytes never enter the journal instead of the newer ones.
The parts of a trimmed piece keep its state, and flight numbers are never reused.

*Reporting* removes landed pieces from the map, as extents for the journal. A piece beyond the size in the journal may
be reported only if all dirty bytes below it have landed, and are in this report or an earlier one. So a committed size
is never above a byte that is not durable.

Example: Ann writes [0, 100) of the new file report.odt, and parcel 7 takes these bytes. She overwrites [40, 60). When
parcel 7 lands, [0, 40) is reported. [60, 100) has landed, too, but waits until the new [40, 60) has landed.

*Spill*. A piece of a closed file has a spill ``record``, and its bytes can be dropped from memory (``data`` is None).
``floor`` is the lowest record number that a replay still needs while the journal does not name this piece. For a
spilled piece, this is the number of its own record. For newer bytes over a spilled piece, it is the number of the older
piece's record, because a crash now must restore the older bytes. So no replay needs a record below the lowest floor of
the file.

Counters: ``size`` is the number of dirty bytes, ``unsent`` the number of unsent bytes, and ``weight`` the used memory.
(A trimmed piece may keep a buffer of up to twice its length. Otherwise, its bytes are copied.)
"""

from bisect import bisect_left, bisect_right
from collections.abc import Container, Iterable, Iterator

from cloudverge_client.filedata.interface import ALL_RECORDS, Spilled
from cloudverge_client.filedata.upload.pieces import STUCK, Landing, Piece, Report, Taken
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.ids import FILE_BYTES_MAX, ChunkId, InodeId
from cloudverge_protocol.inodes import Extent


class DirtyFile:
    """The dirty map of ``ino``."""

    __slots__ = (
        "_hint", "_pieces", "_starts", "_stuck", "ino", "landed_count", "size", "unsent", "unspilled",
        "weight",
    )  # fmt: skip

    def __init__(self, ino: InodeId) -> None:
        self.ino = ino
        self.size = 0
        self.unsent = 0
        self.unspilled = 0  # pieces without a record
        self.weight = 0
        self.landed_count = 0  # pieces landed and not reported
        self._pieces: list[Piece] = []
        self._starts: list[int] = []
        self._stuck = False
        self._hint = 0  # no unsent byte lies below this offset

    def __iter__(self) -> Iterator[Piece]:
        return iter(self._pieces)

    @property
    def piece_count(self) -> int:
        """The number of pieces."""
        return len(self._pieces)

    @property
    def end(self) -> int:
        """The offset just past the last dirty byte."""
        return self._pieces[-1].end if self._pieces else 0

    # --- changes by programs -----------------------------------------------------------------------------

    def write(self, offset: int, data: Buffer, seq: int) -> None:
        """Replace the bytes at ``offset`` by ``data``. ``seq``: the growing number of the write."""
        end = offset + len(data)
        piece = Piece(offset, end, data, offset, seq, len(data))
        if not self._pieces or offset >= self._pieces[-1].end:
            self._pieces.append(piece)
            self._starts.append(offset)
        else:
            piece.floor = self._replace(offset, end, [piece])
        self._count(piece)
        self._hint = min(self._hint, offset)

    def forget(self, start: int, end: int = FILE_BYTES_MAX) -> bool:
        """Drop the bytes [start, end). Returns whether a replay of spill records could restore some of them."""
        if not self._pieces or start >= self._pieces[-1].end:
            return False
        return self._replace(start, end, []) > 0

    def overlapping(self, start: int, end: int) -> list[Piece]:
        """The pieces with bytes in [start, end), in order."""
        low, high = self._span(start, end)
        return self._pieces[low:high]

    def settled_through(self, seq: int) -> bool:
        """Whether no byte of the write calls up to number ``seq`` is dirty any more."""
        return all(piece.seq > seq for piece in self._pieces)

    # --- upload ---------------------------------------------------------------------------------------

    def take(self, limit: int, flight: int) -> list[Taken]:
        """Take up to ``limit`` unsent bytes for the parcel ``flight``, lowest offsets first."""
        taken: list[Taken] = []
        index = self._span(self._hint, FILE_BYTES_MAX)[0] if self._hint else 0
        while limit > 0 and index < len(self._pieces) and self.unsent:
            piece = self._pieces[index]
            if not piece.flight and not piece.chunk:
                if piece.end - piece.start > limit:
                    self._split(index, piece.start + limit)
                    piece = self._pieces[index]
                length = piece.end - piece.start
                piece.flight = flight
                self.unsent -= length
                limit -= length
                taken.append(Taken(piece.start, piece.end, piece))
            self._hint = piece.end
            index += 1
        return taken

    def land(self, flight: int, chunk: ChunkId, landings: Iterable[Landing]) -> None:
        """Note that the parcel ``flight`` has landed in ``chunk``. Pieces that were overwritten since are not
        changed.
        """
        for start, end, at in landings:
            for piece in self.overlapping(start, end):
                if piece.flight == flight:
                    piece.flight = 0
                    piece.chunk, piece.at = chunk, at + piece.start - start
                    self.landed_count += 1

    def ground(self, flight: int, taken: Iterable[tuple[int, int]]) -> None:
        """Make the pieces of the failed parcel ``flight`` unsent again."""
        for start, end in taken:
            for piece in self.overlapping(start, end):
                if piece.flight == flight:
                    piece.flight = 0
                    self._unsend(piece)

    def strand(self, flight: int, start: int, end: int) -> None:
        """Make this range of the parcel ``flight`` stuck, because the spill file has lost its bytes."""
        for piece in self.overlapping(start, end):
            if piece.flight == flight:
                piece.flight = STUCK
                self._stuck = True

    def is_stuck(self) -> bool:
        """Whether the file has stuck bytes."""
        return self._stuck and any(piece.flight == STUCK for piece in self._pieces)

    def lift(self) -> None:
        """Make all landed pieces unsent again, because no further Write may refer to their chunk."""
        for piece in self._pieces:
            if piece.chunk:
                piece.chunk, piece.is_examined = 0, False
                self.landed_count -= 1
                self._unsend(piece)

    def lands_in(self, chunk: int) -> bool:
        """Whether a piece that has landed in ``chunk`` is not reported yet."""
        return self.landed_count > 0 and any(piece.chunk == chunk for piece in self._pieces)

    def report(self, journaled_size: int, limit: int) -> Report | None:
        """Remove the pieces that the journal may name now, at most ``limit`` extents. None if there are none."""
        if not self.landed_count:
            return None
        chosen, rest, extents = self._choose(journaled_size, limit)
        if not chosen:
            return None
        for piece in chosen:
            self._uncount(piece)
        if not rest:
            self._pieces, self._starts = [], []
            return Report(tuple(extents), FILE_BYTES_MAX, ALL_RECORDS, chosen)
        self._pieces, self._starts = rest, [piece.start for piece in rest]
        return Report(tuple(extents), rest[0].start, self.spilled_through(), chosen)

    def unreport(self, report: Report) -> None:
        """Undo ``report``, because the journal failed. No other change may come in between."""
        for piece in report.pieces:
            index = bisect_left(self._starts, piece.start)
            self._pieces.insert(index, piece)
            self._starts.insert(index, piece.start)
            self._count(piece)

    # --- reuse ----------------------------------------------------------------------------------------

    def unsent_pieces(self) -> Iterator[Piece]:
        """The unsent pieces, in the order in which ``take`` takes them."""
        first = self._span(self._hint, FILE_BYTES_MAX)[0]
        pieces = (self._pieces[index] for index in range(first, len(self._pieces)))
        return (piece for piece in pieces if not piece.flight and not piece.chunk)

    def examined_bytes(self, limit: int) -> int:
        """How many bytes ``take`` can take, up to ``limit``, before it meets one that is not examined.

        A byte is *examined* once the package ``reuse`` has looked whether the servers have it already, or need not
        look.
        """
        count = 0
        for piece in self.unsent_pieces():
            if count >= limit or not piece.is_examined:
                break
            count += piece.end - piece.start
        return min(count, limit)

    def mark_examined(self, start: int, end: int) -> None:
        """Note that ``reuse`` need not examine the unsent bytes of [start, end), so that they may be uploaded."""
        for piece in self._unsent_within(start, end):
            piece.is_examined = True

    def land_stored(self, extent: Extent, seq: int) -> None:
        """Land the range of ``extent`` without an upload, because the servers have its bytes already.

        They are the bytes that the range had after write number ``seq``, so pieces of later writes stay unsent.
        """
        for piece in self._unsent_within(extent.offset, extent.end):
            if piece.seq <= seq:
                piece.chunk, piece.at = extent.chunk, extent.chunk_offset + piece.start - extent.offset
                self.unsent -= piece.end - piece.start
                self.landed_count += 1

    def _unsent_within(self, start: int, end: int) -> list[Piece]:
        """The unsent pieces in [start, end). Pieces that cross a border of the range are split first."""
        for edge in (start, end):
            low, high = self._span(edge, edge + 1)
            if low < high and (piece := self._pieces[low]).start < edge and not (piece.flight or piece.chunk):
                self._split(low, edge)
        return [piece for piece in self.overlapping(start, end) if not piece.flight and not piece.chunk]

    # --- spill ----------------------------------------------------------------------------------------

    def to_spill(self) -> list[Piece]:
        """The pieces without a record, in order."""
        return [piece for piece in self._pieces if piece.record is None] if self.unspilled else []

    def spilled(self, pieces: Iterable[Piece], record: Spilled) -> None:
        """Note that these pieces, which form the range of ``record``, are in the spill file."""
        for piece in pieces:
            assert piece.record is None
            piece.record, piece.floor = record, record.number
            self.unspilled -= 1

    def release(self, but: Container[int] = ()) -> int:
        """Drop unsent and landed pieces from memory if they are in the spill. Returns the freed bytes.

        ``but`` has the numbers of the segments whose pieces stay.
        """
        before = self.weight
        for piece in self._pieces:
            record = piece.record
            if (
                record is not None
                and not piece.flight
                and piece.data is not None
                and record.segment not in but
            ):
                self.weight -= piece.weight
                piece.data, piece.weight = None, 0
        return before - self.weight

    def restore(self, record: Spilled) -> None:
        """Replay a record: its range is dirty, with the bytes in the spill, or is dropped."""
        self.forget(record.offset, record.end)
        if record.forgets:
            return
        piece = Piece(record.offset, record.end, None, record.offset, 0, 0)
        piece.record, piece.floor = record, record.number
        index = bisect_left(self._starts, piece.start)
        self._pieces.insert(index, piece)
        self._starts.insert(index, piece.start)
        self._count(piece)
        self._hint = min(self._hint, piece.start)

    def spilled_through(self) -> int:
        """The number up to which a replay needs none of this file's spill records."""
        return min((piece.floor for piece in self._pieces if piece.floor), default=ALL_RECORDS + 1) - 1

    # --- inside ---------------------------------------------------------------------------------------

    def _span(self, start: int, end: int) -> tuple[int, int]:
        """Indices [low, high) of the pieces that overlap [start, end)."""
        low = bisect_right(self._starts, start) - 1
        if low < 0 or self._pieces[low].end <= start:
            low += 1
        return low, max(low, bisect_left(self._starts, end, low))

    def _replace(self, start: int, end: int, new: list[Piece]) -> int:
        """Replace [start, end) by ``new``. Returns the lowest floor of the removed pieces, or 0."""
        low, high = self._span(start, end)
        gone = self._pieces[low:high]
        if not gone:
            self._pieces[low:low] = new
            self._starts[low:low] = [piece.start for piece in new]
            return 0
        kept_left, kept_right = [], []
        if gone[0].start < start:
            kept_left.append(gone[0].trimmed(gone[0].start, start))
        if gone[-1].end > end:
            kept_right.append(gone[-1].trimmed(end, gone[-1].end))
        for piece in gone:
            self._uncount(piece)
        for piece in kept_left + kept_right:
            self._count(piece)
        now = kept_left + new + kept_right
        self._pieces[low:high] = now
        self._starts[low:high] = [piece.start for piece in now]
        return min((piece.floor for piece in gone if piece.floor), default=0)

    def _split(self, index: int, at: int) -> None:
        """Split the piece at ``index`` at offset ``at``."""
        piece = self._pieces[index]
        left_weight = min(piece.weight, at - piece.start)
        halves = [
            piece.part(piece.start, at, left_weight),
            piece.part(at, piece.end, piece.weight - left_weight),
        ]
        self._uncount(piece)
        for half in halves:
            self._count(half)
        self._pieces[index : index + 1] = halves
        self._starts[index : index + 1] = [half.start for half in halves]

    def _count(self, piece: Piece) -> None:
        length = piece.end - piece.start
        self.size += length
        self.weight += piece.weight
        if piece.chunk:
            self.landed_count += 1
        elif not piece.flight:
            self.unsent += length
        if piece.record is None:
            self.unspilled += 1

    def _uncount(self, piece: Piece) -> None:
        length = piece.end - piece.start
        self.size -= length
        self.weight -= piece.weight
        if piece.chunk:
            self.landed_count -= 1
        elif not piece.flight:
            self.unsent -= length
        if piece.record is None:
            self.unspilled -= 1

    def _unsend(self, piece: Piece) -> None:
        self.unsent += piece.end - piece.start
        self._hint = min(self._hint, piece.start)

    def _choose(self, journaled_size: int, limit: int) -> tuple[list[Piece], list[Piece], list[Extent]]:
        """The landed pieces that may be reported, the remaining pieces, and the merged extents."""
        chosen: list[Piece] = []
        rest: list[Piece] = []
        runs: list[list[int]] = []  # start, end, chunk, at
        clear = True  # true while all pieces below the current one are chosen
        for piece in self._pieces:
            if not piece.chunk or not (clear or piece.end <= journaled_size):
                rest.append(piece)
                clear = False
                continue
            run = runs[-1] if runs else None
            if (
                run is not None
                and run[1] == piece.start
                and run[2] == piece.chunk
                and run[3] + run[1] - run[0] == piece.at
            ):
                run[1] = piece.end
            elif len(runs) < limit:
                runs.append([piece.start, piece.end, piece.chunk, piece.at])
            else:
                rest.append(piece)
                clear = False
                continue
            chosen.append(piece)
        return chosen, rest, [Extent(s, e - s, ChunkId(chunk), at) for s, e, chunk, at in runs]
