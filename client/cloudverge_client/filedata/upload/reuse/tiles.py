"""Hashes a long stream of new bytes cheaply, and still lets a later save find them at any offset. Pure.

Dividing new bytes into content-defined *cuts* (``cutting``) and hashing each cut slows an upload on a fast network by a
third. *Tiles* cost much less: they begin at each multiple of 64 KiB in the file, so no byte must be read to find their
ends.

But if the next save inserts 1,000 bytes, all later tiles begin 1,000 bytes after such a multiple. This remainder is
their *phase*. To reveal it, a sample of each MiB is divided into cuts, too. Each end of a cut there is a *landmark*,
and the index remembers its distance to the next tile. The next save meets the same landmark, and so knows where to look
for tiles. A wrong phase costs only time, because a tile is reused only if its own hash is found.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Final

from blake3 import blake3

from cloudverge_client.filedata.upload.reuse.cutting import JOINED_BYTES, cut_up
from cloudverge_client.filedata.upload.reuse.plan import Cut
from cloudverge_protocol.checksum import Buffer

TILE_BYTES: Final = 64 * 1024
TILES_PER_SAMPLE: Final = 16
LANDMARK_BYTES: Final = 256
LANDMARK_KEY: Final = b"CloudVerge landmark".ljust(32)  # so that no landmark has the hash of a short cut

Gap = tuple[int, int]  # the start and end of bytes for which no place is known


class Contents:
    """The bytes [start, end) of a file, in consecutive buffers."""

    def __init__(self, start: int, buffers: Sequence[Buffer]) -> None:
        self.buffers = buffers
        self._starts = list(accumulate(map(len, buffers), initial=start))
        self.start, self.end = start, self._starts[-1]

    def between(self, start: int, end: int) -> Buffer:
        """These bytes. They are copied only if they lie in several buffers."""
        number, parts = bisect_right(self._starts, start) - 1, []
        while (at := self._starts[number]) < end:
            parts.append(memoryview(self.buffers[number])[max(0, start - at) : end - at])
            number += 1
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def hashed(self, start: int, end: int) -> Cut:
        """Hash [start, end), and return it as a cut whose stored place is not known yet."""
        return Cut(start, end, blake3(self.between(start, end)).digest(), ())

    def landmark(self, at: int) -> Cut:
        """The landmark for a cut that ends at ``at``: a keyed hash of the last bytes before that offset."""
        start = max(self.start, at - LANDMARK_BYTES)
        return Cut(start, at, blake3(self.between(start, at), key=LANDMARK_KEY).digest(), ())


def tiles_of(contents: Contents, *, goes_on: bool) -> list[Cut]:
    """The tiles of new bytes. The first may be short, and so may the last, unless the file ``goes_on``."""
    end = contents.end - contents.end % TILE_BYTES if goes_on else contents.end
    return [contents.hashed(*tile) for tile in _divided(contents.start, end, 0)]


def tiles_around(contents: Contents, gaps: Iterable[Gap], phase: int) -> list[Cut]:
    """The tiles of this phase that could hold bytes of the gaps."""
    tiles: set[tuple[int, int]] = set()
    for start, end in gaps:
        low = max(contents.start, start - (start - phase) % TILE_BYTES)
        high = min(contents.end, end + (phase - end) % TILE_BYTES)
        tiles.update(_divided(low, high, phase))
        # Also try a short tile from the start of the gap: an earlier upload may have changed from cuts to tiles there.
        tiles.add(next(_divided(start, high, phase)))
    return [contents.hashed(*tile) for tile in sorted(tiles)]


def samples_of(contents: Contents, tiles: Sequence[Cut]) -> Iterator[Cut]:
    """Divide a sample of each MiB into cuts.

    The sample begins at the tile with the lowest hash. At a fixed offset, the samples of a shifted file would never
    meet those of its original.
    """
    for number in range(0, len(tiles), TILES_PER_SAMPLE):
        at = min(tiles[number : number + TILES_PER_SAMPLE], key=lambda tile: tile.digest).start
        at = max(contents.start, min(at, tiles[-1].end - JOINED_BYTES))
        for data in cut_up([contents.between(at, min(tiles[-1].end, at + JOINED_BYTES))], goes_on=True):
            yield contents.hashed(at, at + len(data))
            at += len(data)


def gaps_between(hits: Iterable[Cut], start: int, end: int) -> list[Gap]:
    """The parts of [start, end) outside of ``hits``, which are sorted and do not overlap."""
    edges = [start, *(edge for hit in hits for edge in (hit.start, hit.end)), end]
    return [(low, high) for low, high in zip(edges[::2], edges[1::2], strict=True) if low < high]


def fitted(tiles: Sequence[Cut], gaps: Iterable[Gap]) -> Iterator[Cut]:
    """The parts of these sorted tiles that are stored and lie in the gaps. They do not overlap, and have no hash."""
    for start, end in gaps:
        at = start
        for tile in tiles:
            low, high = max(at, tile.start), min(end, tile.end)
            if tile.stored and low < high:
                yield _part(tile, low, high)
                at = high


def _part(tile: Cut, start: int, end: int) -> Cut:
    stored, offset = [], tile.start
    for chunk, at, length in tile.stored:
        low, high = max(start, offset), min(end, offset + length)
        if low < high:
            stored.append((chunk, at + low - offset, high - low))
        offset += length
    return Cut(start, end, b"", tuple(stored))


def _divided(start: int, end: int, phase: int) -> Iterator[tuple[int, int]]:
    first_end = start + TILE_BYTES - (start - phase) % TILE_BYTES
    return pairwise((start, *range(first_end, end, TILE_BYTES), end) if start < end else ())
