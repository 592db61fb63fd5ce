"""Frees spilled bytes after their commit, but syncs the journal first.

A power cut can keep the deletion of spilled bytes, and lose the journal's later records, which say that the servers
have these bytes. The replay would then take the save for incomplete, and undo all of it.

Example: offline, Ann saves 40 MiB of mail.db with an fsync. Online again, the first 2 MiB are committed. If they left
the spill file at once, a power cut could cost her the other 38 MiB.

If the sync fails, the bytes are freed anyway: ``cv status`` then reports the disk, and uploads must go on.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from cloudverge_client.filedata.interface import Spilled
from cloudverge_client.filedata.upload.spill import Spill
from cloudverge_client.waiting import Signal

# One sync of the journal serves all records of this period. It starts sooner at GATHER_BYTES, so that the kernel does
# not write bytes to the disk that are about to be deleted.
GATHER_S: Final = 1.0
GATHER_BYTES: Final = 4 * 1024 * 1024


class Reclaimer:
    """Passes records to ``Spill.free`` after a call of ``sync_journal``."""

    def __init__(self, spill: Spill, sync_journal: Callable[[], Awaitable[None]]) -> None:
        self._spill = spill
        self._sync_journal = sync_journal
        self._records: list[Spilled] = []
        self._waiting_bytes = 0
        self._changed = Signal()

    def free(self, record: Spilled) -> None:
        """Free the bytes of this record soon. The journal must already have the record that replaces this one."""
        self._records.append(record)
        self._waiting_bytes += record.length
        if len(self._records) == 1 or self._waiting_bytes >= GATHER_BYTES:
            self._changed.notify()

    async def run(self) -> None:
        """Free records until cancelled, and then the remaining ones, so that an unmount leaves no needless bytes."""
        try:
            while True:
                await self._changed.until(lambda: self._records)
                await self._changed.until(lambda: self._waiting_bytes >= GATHER_BYTES, GATHER_S)
                await self._reclaim()
        finally:
            if self._records:
                await self._reclaim()

    async def _reclaim(self) -> None:
        records, self._records, self._waiting_bytes = self._records, [], 0
        with trio.CancelScope(shield=True):
            await self._sync_journal()
        for record in records:
            with suppress(OSError):  # the next start deletes a segment that stays
                self._spill.free(record)
