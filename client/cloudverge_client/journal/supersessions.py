"""The inodes whose changes a power cut could make the next start repeat. Pure.

Spilled bytes and waiting operations have no entry number, so only a later record of the journal tells that they were
sent. If a power cut takes that record, a start sends them again, over newer contents. So an fsync of such an inode also
syncs the local journal (I2). Files that are synced before they are closed or renamed never need this.
"""

from collections.abc import Iterable
from typing import Final

INODES_MAX: Final = 10_000


class Supersessions:
    """``count`` grows with each such record."""

    def __init__(self) -> None:
        self.count = 0
        self._last: dict[int, int] = {}  # by inode
        self._forgotten = 0  # any inode may have a record up to this count
        self._synced = 0

    def add(self, inodes: Iterable[int]) -> None:
        """The journal has a new record that supersedes earlier ones of these inodes."""
        self.count += 1
        for ino in inodes:
            self._last[ino] = self.count
        if len(self._last) > INODES_MAX:
            self._last, self._forgotten = {}, self.count

    def needs_sync(self, ino: int | None) -> bool:
        """Whether such a record of this inode (None: of any) may not be on the disk."""
        return (self.count if ino is None else self._last.get(ino, self._forgotten)) > self._synced

    def synced(self, count: int) -> None:
        """A sync has ended that began at this ``count``."""
        self._synced = max(self._synced, count)
