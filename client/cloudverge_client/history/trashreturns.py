"""Distinguishes a file manager's "undo" of a move to the trash from other restores out of ``.Trash-UID``.

Deleting a file or folder ends its shares, and only an undo revives them. An undo brings an item back to its own place,
through the mount that moved it to the trash, within ``UNDO_S``. It covers only the names that this move deleted: what
was deleted in a folder shortly before stays in the trash.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

import trio

from cloudverge_client.history.restorejob import Spared
from cloudverge_client.operations.removal import Deletion
from cloudverge_client.scratch import ScratchList, ScratchMap
from cloudverge_client.servers.lease import boottime
from cloudverge_protocol.inodes import Inode

UNDO_S: Final = 600.0


class Return(NamedTuple):
    """One restore.

    ``made`` maps each new inode to the deleted one that it copies. For an undo, ``undone`` has the names that the move
    to the trash had deleted. ``spared`` has what other deletions had removed from a restored folder.
    """

    made: ScratchMap[int, Inode]
    undone: Deletion | None
    spared: ScratchList[Spared] | tuple[()] = ()


class TrashReturns:
    """Remembers the recent moves to the trash, and the restores from it.

    ``waiting`` has the restores whose shares have not been checked yet, the oldest first, and each sets ``arrived``.
    The ``clock`` must run while the machine sleeps, or a restore on the next morning would count as an undo.
    """

    def __init__(self, clock: Callable[[], float] = boottime) -> None:
        self._clock = clock
        self._moves: dict[int, tuple[float, Deletion]] = {}  # by the inode of the item, the oldest first
        self._wanted: dict[int, Deletion] = {}
        self.waiting: list[Return] = []
        self.arrived: trio.Event | None = None  # None while no task reads ``waiting``

    @contextmanager
    def recording(self, item: int, deletion: Deletion) -> Iterator[None]:
        """Within this block, a move of the item to the trash fills ``deletion``.

        For callers that offer their own undo.
        """
        self._wanted[item] = deletion
        try:
            yield
        finally:
            self._wanted.pop(item, None)

    def trashed(self, item: int) -> Deletion:
        """Note that a move to the trash begins. Returns the ``Deletion`` to which the caller adds each deleted name.

        If an earlier move of this folder stopped halfway, its names are left out. The folder may have been shared
        since, and an undo must not show these files to the receivers.
        """
        self._expire()
        deletion = self._wanted.get(item) or Deletion()
        deletion.may_lack_names |= self._moves.pop(item, None) is not None
        if self.arrived is not None:
            self._moves[item] = self._clock(), deletion
        return deletion

    def may_be_undone(self, ino: int) -> bool:
        """Whether a move that can still be undone has deleted this inode."""
        self._expire()
        return any(ino in deleted for _, deleted in self._moves.values())

    def undone_by(self, item: int) -> Deletion | None:
        """The names that a recent move of this item to the trash has deleted, or None if there is no move to undo."""
        self._expire()
        return self._moves[item][1] if item in self._moves else None

    def returned(self, restore: Return) -> None:
        """An item has been restored, perhaps only in part."""
        if self.arrived is not None:
            self.waiting.append(restore)
            self.arrived.set()

    def _expire(self) -> None:
        while self._moves and self._moves[item := next(iter(self._moves))][0] + UNDO_S < self._clock():
            del self._moves[item]
