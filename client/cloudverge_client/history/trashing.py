"""Deletes a file or folder so that the trash has all of it, however young, and also what is not uploaded yet."""

import contextlib
from typing import Final

import trio

from cloudverge_client.history.trashpolicy import TrashPolicy
from cloudverge_client.history.trashreturns import TrashReturns
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.sender import Shipper
from cloudverge_client.operations.barriers import Barriers
from cloudverge_client.operations.listing import Listing
from cloudverge_client.operations.names import Names
from cloudverge_client.operations.removal import Removal
from cloudverge_client.pacing import Pace
from cloudverge_protocol.errors import CloudVergeError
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
        if contact.is_away:
            await self._check_tree(inode)
        deletion = self._returns.trashed(inode.ino)
        # ``deletion`` records the deleted names for an undo. With unsent renames, the servers may see other names
        # deleted: reconciling can turn "rename a to b, delete b" into "delete a", while only b is recorded.
        deletion.may_lack_names |= contact.is_away and any(isinstance(op, Rename) for op in self._unsent())
        with trio.CancelScope(shield=True):  # a time limit must not leave half of a folder
            await Removal(self._names, self._listing, trashed=True, deletion=deletion).run(parent, name)
        # The file manager offers an undo at once, which needs the entry in the trash. That follows the upload.
        with trio.move_on_after(LISTED_S), contact.limited(0), contextlib.suppress(CloudVergeError):
            await self._barriers.entered(self._ledger.holding.before(inode.ino), waits_for_leases=False)
            await self._shipper.barrier()

    def _unsent(self) -> tuple[Operation, ...]:
        entries, held = self._ledger.unsent()
        return (*(entry.op for entry in entries), *(each.op for each in held))

    async def _check_tree(self, top: Inode) -> None:
        """Raise, before anything is deleted, if this device does not know all names in this tree."""
        folders, pace = [top] if top.is_dir else [], Pace()
        while folders:
            folders += [child async for _, child in self._listing.children(folders.pop().ino) if child.is_dir]
            await pace.give_way()
