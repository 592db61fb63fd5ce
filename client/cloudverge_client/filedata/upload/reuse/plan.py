"""Chooses which unsent bytes are *examined*, that is, looked up in the index of this device's uploads. Pure.

A *window* is a range of consecutive unsent bytes. Its contents decide where it is divided into *cuts*, so that the same
bytes give the same cuts at any offset. A cut that the index knows is a *hit*. This module also decides which hits are
reused.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_client.filedata.upload.packer import PARCEL_BYTES
from cloudverge_client.filedata.upload.pieces import Piece
from cloudverge_protocol.ids import ChunkId
from cloudverge_protocol.inodes import Extent

WINDOW_BYTES: Final = 4 * 1024 * 1024
# A shorter range is not examined, because its cuts would depend mostly on its ends.
SHORTEST_BYTES: Final = 256 * 1024
# The least average length of reused ranges; shorter extents make reading slow.
BYTES_PER_RANGE: Final = 128 * 1024
SPARE_RANGES: Final = 2

Stored = tuple[tuple[ChunkId, int, int], ...]  # chunk, offset and length of each part of a cut


class Window(NamedTuple):
    """The bytes [start, end) of a file, in ``pieces``. If ``goes_on``, more may follow, so no cut ends at ``end``."""

    start: int
    end: int
    pieces: list[Piece]
    goes_on: bool


class Cut(NamedTuple):
    """The bytes [start, end) of a file, their hash, and the place of the same bytes if the index has one."""

    start: int
    end: int
    digest: bytes
    stored: Stored


def next_window(file: DirtyFile, last_end: int, *, is_due: bool) -> Window | None:
    """Choose the next bytes to examine. Returns None if there are none, or enough examined bytes come first.

    Ranges that are too short for reuse are marked as examined. ``last_end`` is the end of the last cut of this file.
    ``is_due`` says that no byte may wait for further writes.
    """
    ready_bytes = 0
    for pieces in _ranges(file):
        start, end = pieces[0].start, pieces[-1].end
        if not pieces[0].is_examined:
            may_grow = not is_due and end == file.end
            if end - start >= SHORTEST_BYTES or start == last_end:
                is_full = end - start >= WINDOW_BYTES
                return Window(start, min(end, start + WINDOW_BYTES), pieces, is_full or may_grow)
            if may_grow:
                break
            file.mark_examined(start, end)
        ready_bytes += end - start
        if ready_bytes >= PARCEL_BYTES:
            break
    return None


def _ranges(file: DirtyFile) -> Iterator[list[Piece]]:
    """Group the unsent pieces into consecutive ranges of at most about a window, each wholly examined or wholly not."""
    pieces: list[Piece] = []
    for piece in file.unsent_pieces():
        if pieces and (
            piece.start != pieces[-1].end
            or piece.is_examined != pieces[0].is_examined
            or piece.start - pieces[0].start >= WINDOW_BYTES
        ):
            yield pieces
            pieces = []
        pieces.append(piece)
    if pieces:
        yield pieces


def worth_reusing(hits: list[Cut], window_bytes: int) -> list[Cut]:
    """Return the ``hits`` of a window, or none if reusing them would scatter the file over too many places.

    Each save scatters a file a little more. Uploading such a window whole makes it one extent again. A range that
    repeats, as zeroes do, counts less, because a reader fetches it once.
    """
    ranges = [(extent.chunk, extent.chunk_offset, extent.length) for extent in extents_of(hits)]
    most = SPARE_RANGES + window_bytes // BYTES_PER_RANGE
    return hits if len(set(ranges)) <= most and len(ranges) <= 2 * most else []


def extents_of(cuts: Iterable[Cut]) -> list[Extent]:
    """The stored places of these cuts, with neighbours joined."""
    extents: list[Extent] = []
    for offset, _, _, stored in cuts:
        for chunk, at, length in stored:
            last = extents[-1] if extents else None
            follows = last and (last.end, last.chunk, last.chunk_offset + last.length) == (offset, chunk, at)
            before = extents.pop().length if follows else 0
            extents.append(Extent(offset - before, before + length, chunk, at - before))
            offset += length
    return extents


class Uploading:
    """A cut that is being uploaded. ``seq`` is the number of the last write call in its window before hashing."""

    __slots__ = ("_at", "_end", "_seq", "digest", "stored")

    def __init__(self, cut: Cut, seq: int) -> None:
        self.digest = cut.digest
        self.stored: Stored = ()  # the places of the bytes that have landed so far
        self._at, self._end, self._seq = cut.start, cut.end, seq

    @property
    def is_stored(self) -> bool:
        """Whether all its bytes have landed unchanged."""
        return self._at == self._end

    def follow(self, file: DirtyFile) -> bool:
        """Note where the cut's bytes have landed. Returns whether more of them are still to land.

        It returns False for a cut that was overwritten meanwhile, which never becomes ``is_stored``.
        """
        for piece in file.overlapping(self._at, self._end):
            if piece.start > self._at or piece.seq > self._seq:
                break
            if not piece.chunk:
                return True
            length = min(piece.end, self._end) - self._at
            self._add(ChunkId(piece.chunk), piece.at + self._at - piece.start, length)
        return False

    def _add(self, chunk: ChunkId, at: int, length: int) -> None:
        self._at += length
        if self.stored and (last := self.stored[-1])[0] == chunk and last[1] + last[2] == at:
            self.stored = (*self.stored[:-1], (chunk, last[1], last[2] + length))
        else:
            self.stored = (*self.stored, (chunk, at, length))
