"""Examines the bytes of a large file just before they are uploaded, and skips those that the servers have already.

Example: Ann saves disk.img again, with one changed MiB. The file is examined in *windows* of a few MiB. Each window is
divided into short *cuts*, whose hashes are looked up in the index of this device's uploads. The chunks of the hits are
pinned, and these pieces land without an upload. Only the rest is sent, and is added to the index when it has landed.

Hashing and pinning suspend, so programs can change the file meanwhile. Each write call gets a higher number than all
earlier ones; here, ``seq`` is that number. The highest one in the window is noted before hashing. A dirty range
(*piece*) with that number, or a lower one, still has the bytes that were hashed. Only such pieces are landed, and only
their places are added to the index.

A reused piece is treated like an uploaded one: it stays dirty until the journal names it.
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

UPLOADING_MAX: Final = 4096  # the most cuts of one file that are followed during their upload
UNSAVED_MAX: Final = 4096


class _Stream:
    """The cuts of a file that are being uploaded, and how far it is examined."""

    def __init__(self) -> None:
        self.uploading: deque[Uploading] = deque(maxlen=UPLOADING_MAX)
        self.progress = Progress()


class Reuser:
    """Finds and lands reusable bytes, and passes them to ``cache``.

    ``is_on`` tells whether the user wants reuse.
    """

    def __init__(
        self,
        path: Path,
        rights: Rights,
        pins: ChunkPins,
        keeper: Keeper,
        *,
        is_on: bool,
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
        """Whether there are pins of chunks to end, or rows of the index to ``save``."""
        return bool(self._unsaved or (self.pins.held and not self._rights.contact.is_away))

    async def examine(self, file: DirtyFile, *, is_due: bool) -> int:
        """Examine the next window of ``file``. Returns how many bytes have landed. Raises as ``ChunkPins.ask``."""
        progress = self.streams[file].progress if file in self.streams else Progress()
        if (window := next_window(file, progress.end, is_due=is_due)) is None:
            return 0
        # The spill file has lost bytes; leave them to the upload, which reports that.
        if (buffers := self._bytes_of(window)) is None:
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
        # Index a new cut even if some of its bytes were found by the hashes of fixed ranges (see ``tiles``). Otherwise,
        # each save would upload the changed part of that cut again.
        stream.uploading.extend(Uploading(cut, seq) for cut in cuts if cut not in known)
        return self._land(file, extents_of(hits), seq, window.start, buffers)

    def follow(self, file: DirtyFile) -> None:
        """Note where cuts of ``file`` have landed. Call this before ``DirtyFile.report`` removes the landed pieces."""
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
        """Forget all pins and progress, because the session has a new incarnation, and perhaps a restored database."""
        self.pins.reopened()
        self.streams.clear()

    def close(self) -> None:
        """Save the last rows, and close the index. No other method may be running."""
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
        """Add ``rows`` to the index, and look the window up. This runs in a thread."""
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
