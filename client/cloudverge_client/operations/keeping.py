"""Makes the history keep a state that is about to be replaced, however young. Attempts for ``Core.change``."""

from contextlib import suppress
from typing import Final

import trio
from cachetools import LRUCache

from cloudverge_client.operations.context import Core, NotStored
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.operations import Setattr

YOUNG_NS: Final = 60 * 10**9  # younger files do not go to the trash
UPLOAD_WITHIN_S: Final = 5.0
SKIP_FOR_S: Final = 60.0
NAMES_MAX: Final = 10_000


def keep_state(core: Core, ino: int) -> None:
    """Keep this file as it is now. For a folder, keep all that is committed in the space."""
    core.check_writable(ino)
    check_stored(core, ino)
    core.ledger.accept(Setattr(InodeId(ino), core.row(ino).ctime_ns, preserve=True))


def check_stored(core: Core, ino: int) -> None:
    """The history has only committed bytes, so dirty bytes are uploaded first, unless the servers are away."""
    if core.content.is_dirty(InodeId(ino)) and not core.rights.contact.is_away:
        raise NotStored(ino)


class LastSaves:
    """Gets the last save of a file into the trash, if a program deletes the file soon after it."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._skip_until = float("-inf")
        self._old_names: LRUCache[tuple[int, bytes], int] = LRUCache(NAMES_MAX)  # and when a rename met them

    def renaming(self, parent: int, name: bytes) -> None:
        """A rename is about to change this name. Editors save in this way: the next file there is as old as this."""
        if self._old_file(parent, name) is not None:
            self._old_names[parent, name] = self._core.clock_ns()

    def _old_file(self, parent: int, name: bytes) -> Inode | None:
        rows, young_ns = self._core.rows, self._core.clock_ns() - YOUNG_NS
        entry = rows.name(parent, name)
        node = rows.node(entry.ino) if type(entry) is Dentry else None
        if node is None or node.row is None or not node.row.is_file:
            return None
        is_old = node.row.btime_ns <= young_ns or self._old_names.get((parent, name), young_ns) > young_ns
        return node.row if is_old else None

    async def store(self, parent: int, name: bytes) -> bool:
        """Upload the save. Returns whether there is one to keep.

        Deleting must work on full disks and slow lines, so one failure ends the waiting for a while.
        """
        core, row = self._core, self._old_file(parent, name)
        if row is None or row.nlink != 1:
            return False
        if not core.content.is_dirty(row.ino):
            return max(row.mtime_ns, row.btime_ns) > core.clock_ns() - YOUNG_NS and row.size > 0
        if core.rights.contact.is_away or trio.current_time() < self._skip_until:
            return False
        with trio.move_on_after(UPLOAD_WITHIN_S), suppress(CloudVergeError):
            await core.content.upload(row.ino)
            return True
        self._skip_until = trio.current_time() + SKIP_FOR_S
        return False
