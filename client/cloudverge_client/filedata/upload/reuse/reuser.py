"""Examines the bytes of a stream just before they are uploaded, and lands those that the servers have already.

Hashing and pinning suspend, so programs can change the file meanwhile. Each write has a higher ``seq`` than all
earlier ones, so a piece with the ``seq`` of the window, or a lower one, still has the bytes that were hashed. Only such
pieces are landed, and only their places are added to the index.

A landed piece is the same as one that was uploaded: it stays dirty until the journal names it.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

import trio

from cloudverge_client.filedata.buffers import after, before
from cloudverge_client.filedata.upload.crashcopy import Keeper
from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_client.filedata.upload.reuse.chunkpins import ChunkPins
from cloudverge_client.filedata.upload.reuse.index import ReuseIndex, Row
from cloudverge_client.filedata.upload.reuse.plan import (
    Cut,
    Uploading,
    Window,
    extents_of,
    next_window,
    worth_reusing,
)
from cloudverge_client.filedata.upload.reuse.search import Findings, Progress, look_up
from cloudverge_client.filedata.upload.reuse.tiles import Contents
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.inodes import Extent

UPLOADING_MAX: Final = 4096  # cuts of one file
UNSAVED_MAX: Final = 4096


class _Stream:
    """The cuts of a file that are being uploaded, and how far it is examined."""

    def __init__(self) -> None:
        self.uploading: deque[Uploading] = deque(maxlen=UPLOADING_MAX)
        self.progress = Progress()


class Reuser:
    """``is_on``: whether the user wants reuse, and the metaserver can pin. ``cache`` gets the reused bytes."""

    def __init__(
        self,
        path: Path,
        rights: Rights,
        pins: ChunkPins,
        keeper: Keeper,
        *,
        is_on: Callable[[], bool],
        cache: Callable[[Extent, Iterable[Buffer]], None],
    ) -> None:
        self._rights, self.pins, self._keeper = rights, pins, keeper
        self.is_on, self._cache = is_on, cache
        self._index = ReuseIndex(path)
        self._index_turn = trio.Lock()
        self.streams: dict[DirtyFile, _Stream] = {}
        self._unsaved: deque[Row] = deque(maxlen=UNSAVED_MAX)
        self.reused_bytes = 0

    @property
    def has_work(self) -> bool:
        """Whether there are pins to end, or rows to ``save``."""
        return bool(self._unsaved or (self.pins.held and not self._rights.contact.is_away))

    async def examine(self, file: DirtyFile, *, is_due: bool) -> int:
        """Examine the next window of ``file``. Returns how many bytes have landed. Raises as ``ChunkPins.ask``."""
        progress = self.streams[file].progress if file in self.streams else Progress()
        if (window := next_window(file, progress.end, is_due=is_due)) is None:
            return 0
        if (buffers := self._bytes_of(window)) is None:  # the upload reports the loss
            file.mark_examined(window.start, window.end)
            return 0
        seq, scope = max(piece.seq for piece in window.pieces), self._scope()
        async with self._index_turn:
            cuts, hits, progress = await trio.to_thread.run_sync(
                self._look_up, scope, window, buffers, progress, self._take_unsaved()
            )
        hits = worth_reusing(hits, window.end - window.start)
        await self.pins.ask({chunk for cut in hits for chunk, _, _ in cut.stored})
        if progress.end == window.start or not file.size or scope != self._scope():
            return 0
        hits = [cut for cut in hits if self._is_usable(cut)]
        file.mark_examined(window.start, progress.end)
        stream, known = self.streams.setdefault(file, _Stream()), set(hits)
        stream.progress = progress
        # A cut that tiles cover gets a row, too. Otherwise, each save would upload its changed part again.
        stream.uploading.extend(Uploading(cut, seq) for cut in cuts if cut not in known)
        return self._land(file, extents_of(hits), seq, window.start, buffers)

    def follow(self, file: DirtyFile) -> None:
        """Bytes of a file in ``streams`` may have landed. Call this before they are reported."""
        uploading, scope = self.streams[file].uploading, self._scope()
        while uploading and not uploading[0].follow(file):
            if (cut := uploading.popleft()).is_stored:
                self._unsaved.append(Row(scope, cut.digest, cut.stored))

    async def save(self) -> None:
        """Add the places of the cuts that have landed to the index."""
        async with self._index_turn:
            if rows := self._take_unsaved():
                await trio.to_thread.run_sync(self._index.add, rows)

    def reopened(self) -> None:
        """The session has a new incarnation, and perhaps another history."""
        self.pins.reopened()
        self.streams.clear()

    def close(self) -> None:
        """Call this when no other method runs any more."""
        if rows := self._take_unsaved():
            self._index.add(rows)
        self._index.close()

    def _scope(self) -> bytes:
        rights = self._rights
        return f"{rights.cluster} {rights.history} {rights.space} {rights.session}".encode()

    def _take_unsaved(self) -> list[Row]:
        rows = list(self._unsaved)
        self._unsaved.clear()
        return rows

    def _bytes_of(self, window: Window) -> list[Buffer] | None:
        buffers = []
        for piece in window.pieces:
            if (data := self._keeper.bytes_of(piece, piece.start, min(piece.end, window.end))) is None:
                return None
            buffers.append(data)
        return buffers

    def _look_up(
        self, scope: bytes, window: Window, buffers: Sequence[Buffer], progress: Progress, rows: Sequence[Row]
    ) -> Findings:
        """Runs in a thread."""
        if rows:
            self._index.add(rows)
        return look_up(self._index, scope, Contents(window.start, buffers), progress, goes_on=window.goes_on)

    def _is_usable(self, cut: Cut) -> bool:
        return all(at + length <= self.pins.usable_bytes(chunk) for chunk, at, length in cut.stored)

    def _land(
        self, file: DirtyFile, extents: list[Extent], seq: int, start: int, buffers: Sequence[Buffer]
    ) -> int:
        unsent = file.unsent
        for extent in extents:
            file.land_stored(extent, seq)
        for extent in {(each.chunk, each.chunk_offset, each.length): each for each in extents}.values():
            self._cache(extent, before(after(buffers, extent.offset - start), extent.length))
        self.reused_bytes += unsent - file.unsent
        return unsent - file.unsent
