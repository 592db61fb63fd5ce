"""Rewrites those regions of files that consist of very many extents, so that they have few.

Random writes scatter a file over many chunks. Disk images and databases are such files. Reading them in order is slow,
and each change handles long lists of extents. So when such a region (a fixed range of the file) has been idle for a
while, the mount reads it and stores the same bytes again, one after the other. Times and contents do not change.

The bytes are read and written in pieces. A piece is skipped if a program has changed it meanwhile. Only the mount that
holds the file's lease does this, and it never asks for a lease. On a slow network, nothing is rewritten: there, the
network limits the speed, not the number of extents.

The metaserver refuses changes after which a region would have too many extents. So well before that limit, the next
write to the region waits until it is rewritten, on any network. If that fails, does not help or takes too long, the
write goes on, and programs do not wait for this region again for a while.
"""

from collections.abc import Iterator
from typing import Final

import structlog
import trio

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.rebuild import Gate
from cloudverge_client.operations.contentport import Fragments
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.runner import Runner
from cloudverge_client.waiting import Rounds
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.extents import bytes_within, meeting
from cloudverge_protocol.ids import InodeId, region_of
from cloudverge_protocol.inodes import Extents

IDLE_S: Final = 60.0
LOOK_EVERY_S: Final = 5.0
PIECE_BYTES: Final = 1024 * 1024
FAST_BYTES_PER_S: Final = 20e6
PAUSE_FACTOR: Final = 2  # after a rewrite, pause this many times as long as it took
WORTH: Final = 4  # a rewritten region must have fewer extents by this factor
PATIENCE_S: Final = 15.0  # the longest time that a write waits for a rewrite
REST_S: Final = 60.0
CROWDED: Final = 50_000  # extents of a region; the metaserver refuses more than 131,072

_log = structlog.get_logger()


class Defragment:
    """Rewrites the regions in ``fragments``, which ``ContentPort`` has noted."""

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        guard: LeaseGuard,
        content: FileData,
        gate: Gate,
        fragments: Fragments,
    ) -> None:
        self._ledger, self._runner, self._guard, self._content = ledger, runner, guard, content
        self._gate, self._fragments = gate, fragments
        self._making_room = trio.Lock()
        self._resting: dict[tuple[InodeId, int], float] = {}  # until when no program waits for these regions

    async def run(self) -> None:
        """Rewrite idle regions, one after the other; runs until cancelled."""
        async for _ in Rounds(LOOK_EVERY_S):
            for (ino, region), written_at in list(self._fragments.items()):
                if trio.current_time() < written_at + IDLE_S or not self._may_work():
                    continue
                del self._fragments[ino, region]
                began_at = trio.current_time()
                try:
                    await self._rewrite(ino, region)
                except CloudVergeError as error:
                    _log.info("a region keeps its extents", inode=ino, region=region, reason=error.message)
                except Exception:  # a bug here must not end the mount's other background tasks
                    _log.exception("a region could not be rewritten", inode=ino, region=region)
                await trio.sleep(PAUSE_FACTOR * (trio.current_time() - began_at))

    async def before_write(self, ino: InodeId, offset: int) -> None:
        """Wait if the region has so many extents that it must be rewritten first."""
        key = ino, region_of(offset)
        if key in self._fragments and self._is_crowded(*key):
            async with self._making_room:
                if self._is_crowded(*key):
                    await self._make_room(*key)

    def _is_crowded(self, ino: InodeId, region: int) -> bool:
        if self._ledger.rights.contact.is_away or trio.current_time() < self._resting.get((ino, region), 0.0):
            return False
        return len(self._ledger.rows.extents(ino, region)) > CROWDED

    async def _make_room(self, ino: InodeId, region: int) -> None:
        try:
            with trio.move_on_after(PATIENCE_S):
                await self._content.upload(ino)
                await self._rewrite(ino, region, is_urgent=True)
        except CloudVergeError as error:  # for example, older bytes of the file cannot be read now
            _log.info("a region keeps its extents", inode=ino, region=region, reason=error.message)
        if self._is_crowded(ino, region):
            now = trio.current_time()
            self._resting = {key: until for key, until in self._resting.items() if until > now}
            self._resting[ino, region] = now + REST_S

    def _may_work(self, *, is_urgent: bool = False) -> bool:
        is_connected = not self._ledger.rights.read_only and not self._ledger.rights.contact.is_away
        is_fast = is_urgent or self._content.upload_bytes_per_s > FAST_BYTES_PER_S
        return is_connected and self._runner.is_calm() and is_fast

    async def _rewrite(self, ino: InodeId, region: int, *, is_urgent: bool = False) -> None:
        extents = self._ledger.rows.extents(ino, region)
        ranges = list(joined(extents))
        for start, end in ranges if len(ranges) * WORTH < len(extents) else ():
            for at in range(start, end, PIECE_BYTES):
                if not self._may_work(is_urgent=is_urgent) or not self._guard.holds(ino):
                    return
                await self._rewrite_piece(ino, region, at, min(end, at + PIECE_BYTES))
        await self._content.upload(ino)
        self._fragments.pop((ino, region), None)

    async def _rewrite_piece(self, ino: InodeId, region: int, start: int, end: int) -> None:

        def stored() -> Extents:
            return meeting(self._ledger.rows.extents(ino, region), start, end)

        def check() -> None:
            is_same = (
                stored() == before and self._ledger.pendings.get(ino) is pending and self._guard.holds(ino)
            )
            if not is_same or self._gate.closed is not None or self._content.dirty_ranges(ino, start, end):
                raise Changed
            if bytes_within(before, start, end) != end - start:
                raise Changed  # the file was cut before the bytes were read

        pending = await self._runner.change(self._guard.begin_dirty, ino)
        pending.keeps_contents |= not self._content.is_dirty(ino)
        pending.writers += 1
        try:
            before = stored()
            data = b"".join(await self._content.views(ino, start, end - start))
            check()
            await self._content.write(ino, start, data, check)
            self._content.must_upload(ino, start, end)
        except Changed:
            _log.debug("a program has changed the piece", inode=ino, start=start)
        finally:
            pending.writers -= 1
            if self._gate.closed is None:
                self._ledger.writes.settle_if_clean(ino)


class Changed(Exception):
    """Not an error: the bytes that were read are not current any more."""


def joined(extents: Extents) -> Iterator[tuple[int, int]]:
    """The ranges of the file that these extents cover, without gaps. Pure."""
    start = end = -1
    for extent in extents:
        if extent.offset != end:
            if end > start:
                yield start, end
            start = extent.offset
        end = extent.end
    if end > start:
        yield start, end
