"""Makes the kernel look a path up again if another device has replaced its file since the lookup. Pure.

Linux repeats a system call once after ESTALE. If that leads to the same inode, as with a deleted current folder, the
program must get ENOENT.
"""

import errno
from typing import Final

from cachetools import LRUCache

# They follow a lookup, and ENOENT means that its inode is gone.
AFTER_A_LOOKUP: Final = frozenset(
    (
        *("open", "opendir", "getattr", "statx", "setattr", "readlink", "access", "link"),
        *("getxattr", "listxattr", "setxattr", "removexattr"),
    )
)
NEVER_OF_FOLDERS: Final = ("open", "readlink")  # so a path cannot begin at their inode
REMEMBERED_MAX: Final = 4096


class GoneInodes:
    """Which threads have been told that an inode is stale."""

    def __init__(self) -> None:
        self._told: LRUCache[tuple[int, int], None] = LRUCache(REMEMBERED_MAX)

    def answer(self, found: int, operation: str, ino: int, pid: int) -> int:
        """The errno for a request about ``ino`` that has failed with ``found``."""
        if found != errno.ENOENT or operation not in AFTER_A_LOOKUP:
            return found
        if operation not in NEVER_OF_FOLDERS and (ino, pid) in self._told:
            return found
        self._told[ino, pid] = None
        return errno.ESTALE
