"""Tracks the inodes whose changes a power cut could make the next start repeat. Pure.

The metaserver recognises a repeated entry by its number. Spilled bytes and held operations have no such number yet, so
if they are sent twice, they are applied twice. Only a later record of the journal, which *supersedes* theirs, tells
that they were sent. If a power cut loses that record, the next start sends them again, over newer contents. So an fsync
of such an inode also syncs the local journal (I2).

Example: Ann saves report.odt, and the bytes are spilled, uploaded and committed. She overwrites them and calls fsync.
If the journal lost its end now, the next start would upload the first version over the synced one.

A file that is synced before it is closed or renamed usually needs no such sync of the journal: its bytes are normally
not spilled, and its rename does not wait for them.
"""

from collections.abc import Iterable
from typing import Final

INODES_MAX: Final = 10_000


class Supersessions:
    """Tells which inodes have a superseding record that may not be on the disk yet. ``count`` numbers these records."""

    def __init__(self) -> None:
        self.count = 0
        self._last: dict[int, int] = {}  # inode -> the ``count`` of its last superseding record
        self._forgotten = 0  # an inode that ``_last`` lacks may still have a record up to this count
        self._synced = 0

    def add(self, inodes: Iterable[int]) -> None:
        """Note a new journal record that supersedes earlier records of these inodes."""
        self.count += 1
        for ino in inodes:
            self._last[ino] = self.count
        if len(self._last) > INODES_MAX:
            self._last, self._forgotten = {}, self.count

    def needs_sync(self, ino: int | None) -> bool:
        """Whether a superseding record of this inode may not be on the disk. With None, of any inode."""
        return (self.count if ino is None else self._last.get(ino, self._forgotten)) > self._synced

    def synced(self, count: int) -> None:
        """Note that a sync of the journal has succeeded.

        ``count`` is the value that ``self.count`` had when it began.
        """
        self._synced = max(self._synced, count)
