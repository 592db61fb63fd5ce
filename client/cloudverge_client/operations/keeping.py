"""Makes the history keep a state that is about to be replaced, however young. Attempts for ``Runner.change``."""

from contextlib import suppress
from typing import Final

import trio
from cachetools import LRUCache

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.operations.context import NotStored
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.operations import Setattr

YOUNG_NS: Final = 60 * 10**9  # younger files do not go to the trash
UPLOAD_WITHIN_S: Final = 5.0
SKIP_FOR_S: Final = 60.0
NAMES_MAX: Final = 10_000


class Preserver:
    """It also gets the last save of a file into the trash, if a program deletes the file soon after it."""

    def __init__(self, ledger: Ledger, view: InodeView, guard: LeaseGuard, content: FileData) -> None:
        self._ledger, self._view, self._guard, self._content = ledger, view, guard, content
        self._skip_until = float("-inf")
        self._old_names: LRUCache[tuple[int, bytes], int] = LRUCache(NAMES_MAX)  # and when a rename met them

    def renaming(self, parent: int, name: bytes) -> None:
        """A rename is about to change this name. Editors save in this way: the next file there is as old as this."""
        if self._old_file(parent, name) is not None:
            self._old_names[parent, name] = self._ledger.clock_ns()

    def _old_file(self, parent: int, name: bytes) -> Inode | None:
        rows, young_ns = self._ledger.rows, self._ledger.clock_ns() - YOUNG_NS
        entry = rows.name(parent, name)
        node = rows.node(entry.ino) if type(entry) is Dentry else None
        if node is None or node.row is None or not node.row.is_file:
            return None
        is_old = node.row.btime_ns <= young_ns or self._old_names.get((parent, name), young_ns) > young_ns
        return node.row if is_old else None

    async def store_last_save(self, parent: int, name: bytes) -> bool:
        """Upload the save. Returns whether there is one to keep.

        Deleting must work on full disks and slow lines, so one failure ends the waiting for a while.
        """
        row = self._old_file(parent, name)
        if row is None or row.nlink != 1:
            return False
        if not self._content.is_dirty(row.ino):
            return max(row.mtime_ns, row.btime_ns) > self._ledger.clock_ns() - YOUNG_NS and row.size > 0
        if self._ledger.rights.contact.is_away or trio.current_time() < self._skip_until:
            return False
        with trio.move_on_after(UPLOAD_WITHIN_S), suppress(CloudVergeError):
            await self._content.upload(row.ino)
            return True
        self._skip_until = trio.current_time() + SKIP_FOR_S
        return False

    def keep_state(self, ino: int) -> None:
        """Keep this file as it is now. For a folder, keep all that is committed in the space."""
        self._guard.check_writable(ino)
        self.check_stored(ino)
        self._ledger.accept(Setattr(InodeId(ino), self._view.row(ino).ctime_ns, preserve=True))

    def check_stored(self, ino: int) -> None:
        """The history has only committed bytes, so dirty bytes are uploaded first, unless the servers are away."""
        if self._content.is_dirty(InodeId(ino)) and not self._ledger.rights.contact.is_away:
            raise NotStored(ino)
