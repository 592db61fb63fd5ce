"""Deletes a file or folder so that the trash has all of it, or refuses.

The trash has only committed contents. Deleting a file drops its unsent bytes, and reconciling does not save them in a
conflict copy either. So while the servers are away, a file with unsent contents is refused, and so is a folder with
one.
"""

import contextlib
from collections.abc import Collection
from typing import Final

import trio

from cloudverge_client.history.trashpolicy import TrashPolicy
from cloudverge_client.history.trashreturns import TrashReturns
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.reconcile import content_changed
from cloudverge_client.journal.sender import Shipper
from cloudverge_client.operations.barriers import Barriers
from cloudverge_client.operations.listing import Listing
from cloudverge_client.operations.names import Names
from cloudverge_client.operations.removal import Removal
from cloudverge_client.pacing import Pace
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import Operation, Rename

LISTED_S: Final = 5.0  # to wait until the metaserver lists the file in the trash


class Trashing:
    """The "move to trash" of file managers."""

    def __init__(
        self,
        ledger: Ledger,
        barriers: Barriers,
        shipper: Shipper,
        names: Names,
        listing: Listing,
        policy: TrashPolicy,
        returns: TrashReturns,
    ) -> None:
        self._ledger, self._barriers, self._shipper = ledger, barriers, shipper
        self._names, self._listing, self._policy, self._returns = names, listing, policy, returns

    async def run(self, parent: int, name: bytes, inode: Inode) -> None:
        """Delete this name of ``inode``, with all that is in it."""
        contact = self._ledger.rights.contact
        await self._policy.check()
        if not inode.is_dir:
            await self._barriers.fsync(inode.ino)
        elif not contact.is_away:
            await self._barriers.sync(await self._uploads_outside(inode.ino))
        if contact.is_away:
            await self._check_tree(inode)
        deletion = self._returns.trashed(inode.ino)
        # ``deletion`` records the deleted names for an undo. With unsent renames, the servers may see other names
        # deleted: reconciling can turn "rename a to b, delete b" into "delete a", while only b is recorded.
        deletion.may_lack_names |= contact.is_away and any(isinstance(op, Rename) for op in self._unsent())
        with trio.CancelScope(shield=True):  # a time limit must not leave half of a folder
            await Removal(
                self._names, self._listing, trashed=True, check=self._check_sent, deletion=deletion
            ).run(parent, name)
        with trio.move_on_after(LISTED_S), contact.limited(0), contextlib.suppress(CloudVergeError):
            await self._shipper.barrier()

    def _unsent(self) -> tuple[Operation, ...]:
        entries, held = self._ledger.unsent()
        return (*(entry.op for entry in entries), *(each.op for each in held))

    async def _check_tree(self, top: Inode) -> None:
        """Raise Refused, before anything is deleted, if a file in this tree has unsent contents.

        This also fails for a folder whose names this device does not know.
        """
        written = {ino for op in self._unsent() for ino in content_changed(op)}
        todo, pace = [top], Pace()
        while todo:
            inode = todo.pop()
            self._check_sent(inode.ino, written)
            if inode.is_dir:
                todo += [child async for _, child in self._listing.children(inode.ino)]
            await pace.give_way()

    def _check_sent(self, ino: int, written: Collection[int] = ()) -> None:
        if ino in written or (ino in self._ledger.pendings and self._ledger.rights.contact.is_away):
            raise Refused(
                Code.BUSY, "a file is not uploaded yet: move it to the trash when the servers are back"
            )

    async def _uploads_outside(self, folder: int) -> set[int]:
        """The dirty files that no change at or below this folder depends on.

        The deletion of the folder does not wait for their uploads (I29).
        """
        files, folders, pace = set(self._ledger.pendings), [folder], Pace()
        while folders:
            if files.isdisjoint(self._ledger.pendings):
                return set()
            files -= self._needed_by(folders[-1])
            try:
                async for _, inode in self._listing.children(folders.pop()):
                    files -= self._needed_by(inode.ino)
                    if inode.is_dir:
                        folders.append(inode.ino)
                    await pace.give_way()
            except Refused:  # another device is changing the tree
                return set()
        return files

    def _needed_by(self, ino: int) -> set[int]:
        """The files whose bytes must be stored before all changes of this inode can be committed."""
        return {ino}.union(*(held.sources for held in self._ledger.holding.before(ino)))
