"""Looks for written bytes in the index of this device's uploads, so that they can be reused. It runs in a thread.

A *window* is the range of a file that is examined at once. Its bytes are hashed as *cuts*, whose ends the bytes
themselves decide (``plan``), or more cheaply as *tiles* of 64 KiB (``tiles``). An insertion shifts the old tiles; their
offset modulo 64 KiB is their *phase*. A *landmark* is the end of a cut for which the index has the distance to the next
tile, and so reveals the phase.

A window is either *searched* or *skimmed*. A search divides all bytes into cuts, and looks for tiles where the index
knows no cuts. After ``NEW_AFTER_BYTES`` without a hit, the file is probably new, and its windows are only skimmed: they
are hashed as tiles, and only samples are divided into cuts. As soon as the index knows one of these tiles or samples,
the window is searched after all.
"""

from typing import Final, NamedTuple

from cloudverge_client.filedata.upload.reuse.index import ReuseIndex, Row
from cloudverge_client.filedata.upload.reuse.plan import Cut
from cloudverge_client.filedata.upload.reuse.tiles import (
    TILE_BYTES,
    Contents,
    fitted,
    gaps_between,
    samples_of,
    tiles_around,
    tiles_of,
)
from cloudverge_protocol.ids import ChunkId

NEW_AFTER_BYTES: Final = 8 * 1024 * 1024
PHASES_MAX: Final = 6  # the most phases that are tried for one window, because each may hash it once more
NO_CHUNK: Final = ChunkId(0)  # stands for the chunk in a landmark's row, which stores only a distance


class Progress(NamedTuple):
    """How far a file is examined: up to ``end``. Its last ``missed_bytes`` had no hit.

    ``phase`` is the phase of the last tile that was found.
    """

    end: int = -1
    missed_bytes: int = 0
    phase: int | None = None


class Findings(NamedTuple):
    """The result for a window. ``cuts`` are to be indexed. ``hits`` are stored already, sorted and without overlaps."""

    cuts: list[Cut]
    hits: list[Cut]
    progress: Progress


def look_up(
    index: ReuseIndex, scope: bytes, contents: Contents, before: Progress, *, goes_on: bool
) -> Findings:
    """Examine a window. If the file ``goes_on``, the last bytes may be left for the next window."""
    if before.end != contents.start:
        before = Progress(contents.start, 0, before.phase)
    if before.missed_bytes >= NEW_AFTER_BYTES and (tiles := _skim(index, scope, contents, goes_on=goes_on)):
        return Findings(tiles, [], Progress(tiles[-1].end, before.missed_bytes))
    cuts = index.examine(scope, contents.start, contents.buffers, goes_on=goes_on)
    hits, phase = _with_tiles(index, scope, contents, cuts, before.phase)
    if not hits:
        end = cuts[-1].end if cuts else contents.start
        return Findings(cuts, [], Progress(end, before.missed_bytes + end - contents.start, phase))
    # Leave the bytes after the last hit to the next window. They may be tiles whose end or landmark lies only there.
    end = hits[-1].end if goes_on else contents.end
    return Findings([cut for cut in cuts if cut.end <= end], hits, Progress(end, 0, phase))


def _skim(index: ReuseIndex, scope: bytes, contents: Contents, *, goes_on: bool) -> list[Cut]:
    """Hash a window as tiles, and add its landmarks to the index. Returns no tiles if the index knows any bytes."""
    tiles = tiles_of(contents, goes_on=goes_on)
    samples = list(samples_of(contents, tiles))
    landmarks = [contents.landmark(cut.end) for cut in samples]
    if any(cut.stored for cut in index.find(scope, tiles + samples + landmarks)):
        return []
    index.add([Row(scope, mark.digest, ((NO_CHUNK, -mark.end % TILE_BYTES, 0),)) for mark in landmarks])
    return tiles


def _with_tiles(
    index: ReuseIndex, scope: bytes, contents: Contents, cuts: list[Cut], last_phase: int | None
) -> tuple[list[Cut], int | None]:
    """The stored cuts with the stored tiles between them, and the phase of the last such tile."""
    hits = [cut for cut in cuts if cut.stored]
    # The landmarks in the gaps come first, because they are the most likely to have the right phase.
    landmarks = [contents.landmark(cut.end) for cut in sorted(cuts, key=lambda cut: bool(cut.stored))]
    phases = [] if last_phase is None else [last_phase]
    phases += [
        (mark.end + mark.stored[0][1]) % TILE_BYTES for mark in index.find(scope, landmarks) if mark.stored
    ]
    last_end = contents.start
    for phase in list(dict.fromkeys(phases))[:PHASES_MAX]:
        gaps = gaps_between(hits, contents.start, contents.end)
        found = list(fitted(index.find(scope, tiles_around(contents, gaps, phase)), gaps))
        hits = sorted(hits + found)
        if found and found[-1].end > last_end:
            last_end, last_phase = found[-1].end, phase
    return hits, last_phase
