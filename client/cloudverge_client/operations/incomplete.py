"""Waits for closed files that the servers have only in part (invariant I28).

The device that uploads such a file gives it an upload mark (``journal/uploadmarks``). A program on another device must
not take the part for the whole file. So it waits, and it does so in open(2). The kernel holds no lock then, whereas a
waiting read would lock pages that the mount must drop whenever another part arrives.

Example: Ann copies video.mp4 into her mount, and Bob opens it a second later. His open waits as long as her laptop
sends bytes. If she shuts the lid, it fails after ``PATIENCE_S``, and the status names her laptop.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from cachetools import LRUCache

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.recovery import CatchUp
from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.journal.uploadmarks import UploadMarks
from cloudverge_client.metadata.cache import UNKNOWN
from cloudverge_client.metadata.placeholders import refuse_placeholder
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.runner import Runner
from cloudverge_client.servers.soleuse import NameComing
from cloudverge_client.waiting import Signal
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode, Upload
from cloudverge_protocol.moments import moment_of
from cloudverge_protocol.operations import Write

PATIENCE_S: Final = 20.0  # an open fails after this long without new bytes from the uploading device
ASK_EVERY_S: Final = 4.0  # how often a waiting open asks for the file; the other device then sends it first
# How many of the newest oplog entries are read, to see whether that device sends other files.
ENTRIES_READ: Final = 1000
# After a wait has failed, opens of other files of that device fail at once for this long.
STALLED_FOR_S: Final = 30.0
REPORTED_MAX: Final = 64
# A lookup waits only briefly, because the kernel locks the folder against changes meanwhile.
NAME_WITHIN_S: Final = 5.0
NAME_REPORTED_S: Final = 60.0


class CutShort(Refused):
    """The error for an earlier state of a file that was recorded in the middle of an upload."""

    def __init__(self, consequence: str) -> None:
        super().__init__(Code.DAMAGED, f"the upload of the file had not ended at that time, so {consequence}")


class IncompleteFiles(Subscriber):
    """Makes opens and lookups wait for uploads of other devices. ``progress`` grows whenever these send bytes."""

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        view: InodeView,
        guard: LeaseGuard,
        oplog: CatchUp,
    ) -> None:
        self._oplog = oplog
        self._ledger, self._runner, self._view, self._guard = ledger, runner, view, guard
        self._changed = Signal()
        self._wanted: LRUCache[int, None] = LRUCache(REPORTED_MAX)
        # Session of a stalled device -> until when it counts as stalled, and the seq of the space when it stalled.
        self._stalled: LRUCache[int, tuple[float, int]] = LRUCache(REPORTED_MAX)
        # Names for which a lookup has waited in vain -> the time of the failure, and the name's dentry then.
        self._names: LRUCache[tuple[int, bytes], tuple[float, object]] = LRUCache(REPORTED_MAX)
        self.progress = 0

    def taken_in(self) -> None:
        """See ``Subscriber``."""
        self._changed.notify()

    async def wait(self, row: Inode) -> Inode:
        """The row of this file once it is complete. Raises Unavailable if nothing arrives, Refused if it is deleted."""
        refuse_placeholder(row)
        if moment_of(row.ino):
            raise CutShort("it cannot be read: cv restore --to NEW gives the stored part")
        contact, deadline = self._ledger.rights.contact, trio.current_time() + PATIENCE_S
        first, first_size = self._view.upload_of(row), row.size
        while first is not None and (upload := self._view.upload_of(row)) is not None:
            if first.size <= row.size < upload.size and row.size > first_size:
                break  # the file keeps growing, but all that it had when this open began has arrived
            if not row.nlink:
                raise Refused(Code.NOT_FOUND, "the file was deleted before it was complete")
            self._wanted[row.ino] = None
            if trio.current_time() >= deadline:
                self._stalled[upload.session] = deadline + STALLED_FOR_S, self._ledger.seq
            stalled_until, seq = self._stalled.get(upload.session, (0.0, 0))
            if contact.is_away or (trio.current_time() < stalled_until and seq == self._ledger.seq):
                raise Unavailable(Code.UNAVAILABLE, lack_in_words(row, upload))
            seq = self._ledger.seq
            with contact.limited(0), trio.move_on_at(deadline):
                await self._changed.until(partial(self._has_ended, row.ino), ASK_EVERY_S)
            before, row = row, await self._runner.retry(self._latest, row.ino)
            if row.version != before.version or await self._has_sent_bytes(upload.session, seq):
                deadline = trio.current_time() + PATIENCE_S
                self.progress += 1
        return row

    async def _has_sent_bytes(self, session: int, since: int) -> bool:
        """Whether the device of ``session`` has committed any Write after the seq ``since``, also to other files.

        That counts as progress, because a read-only mount cannot ask the device to send one file first.
        """
        page = None
        if self._ledger.seq > since:
            with self._ledger.rights.contact.limited(0), suppress(Unavailable):
                page = await self._oplog.page_after(max(since, self._ledger.seq - ENTRIES_READ))
        return page is not None and any(
            each.session == session and type(each.op) is Write for each in page.entries
        )

    async def wait_for_name(self, lookup: Callable[[int, bytes], Inode], folder: int, name: bytes) -> Inode:
        """Repeat the lookup of a name that another device is changing by a rename that waits for an upload.

        Raises Refused(BUSY) if the rename is not committed soon.
        """
        with trio.move_on_after(NAME_WITHIN_S):
            while True:
                with trio.move_on_after(NAME_WITHIN_S / 5):
                    await self._changed.wait()
                with suppress(NameComing):
                    return await self._runner.retry(lookup, folder, name)
        if (entry := self._ledger.rows.name(folder, name)) is not UNKNOWN:
            self._names[folder, name] = trio.current_time(), entry
        raise Refused(Code.BUSY, "another device has changed this name, and is still uploading")

    def missing_names(self) -> list[tuple[int, bytes]]:
        """The names for which programs have lately waited in vain, and that have not changed since."""
        since = trio.current_time() - NAME_REPORTED_S
        return [
            place
            for place, (at, entry) in self._names.items()
            if at > since and self._ledger.rows.name(*place) == entry
        ]

    def _latest(self, ino: int) -> Inode:
        self._guard.check_readable(ino)
        return self._view.fresh_row(ino)

    def _has_ended(self, ino: int) -> bool:
        row = self._ledger.entries.row(ino)
        return row is None or not row.nlink or not row.upload

    def reasons(self) -> dict[InodeId, str]:
        """For each file that a program has tried to open and that is still incomplete, the reason in words."""
        rows = filter(None, map(self._ledger.entries.row, list(self._wanted)))
        return {
            row.ino: lack_in_words(row, upload)
            for row in rows
            if row.nlink and (upload := self._view.upload_of(row))
        }

    async def end_abandoned(self, marks: UploadMarks) -> None:
        """Remove this device's upload marks from files for which it has no bytes left to send.

        The files stay as the servers have them.
        """

        def attempt(ino: int) -> None:
            upload = self._view.row(ino).upload
            if upload and Upload.unpack(upload).session != self._ledger.rights.session:
                return marks.forget(ino)
            self._guard.check_writable(ino)
            marks.restate(ino)

        for ino in marks.abandoned():
            try:
                await self._runner.change(attempt, ino)
            except Refused:
                marks.forget(ino)


def lack_in_words(row: Inode, upload: Upload) -> str:
    """Which device has the rest of a file."""
    device = f"the device {upload.device}" if upload.device else "another device"
    if row.size >= upload.size:
        return (
            f"{device} has not uploaded all of its changes; the servers may have a mix of old and new bytes"
        )
    return f"{device} has not uploaded all of it; the servers have a part of {row.size} bytes"
