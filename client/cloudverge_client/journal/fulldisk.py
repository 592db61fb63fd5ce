"""The state of a mount whose batches are refused because the disk of the metaserver's database is full.

The refused entries stay in the outbox. The user can free space by deleting files, but a deletion is sent only after
these entries. The servers accept such entries on the way to a deletion, but only as long as a small reserve of disk
space lasts (see ``cloudverge_protocol.fulldisk``). So programs get ENOSPC for new files and attributes, which keeps
such entries few.
"""

from collections.abc import Set

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.outbox import Outbox, entry_of
from cloudverge_protocol.errors import Code, NoRoom
from cloudverge_protocol.fulldisk import ADVICE, FULL, through_last_deletion
from cloudverge_protocol.touched import inodes_met


def is_unsent(ledger: Ledger, inodes: Set[int]) -> bool:
    """Whether an uncommitted operation touches one of these inodes."""
    return any(map(ledger.holding.meets, inodes)) or any(
        not inodes.isdisjoint(inodes_met(entry_of(item).op)) for item in ledger.outbox
    )


class FullDisk:
    """Tracks whether the batches of an outbox are refused for a full disk, and whether a deletion waits in it."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        # How many entries had been added (``Outbox.pushed``) at the last search for a deletion.
        self._searched = -1
        # How many entries will have left the outbox (``Outbox.settled``) after the last known deletion.
        self._deleted_at = 0
        self.is_full = False
        self.refusals = 0  # since the start

    def deletes_after(self, count: int) -> bool:
        """Whether a deletion is known to wait behind the first ``count`` entries."""
        return self._deleted_at > self._outbox.settled + count

    def search(self) -> None:
        """Find the last deletion. This reads the whole outbox, so it is done only after a refusal."""
        outbox = self._outbox
        if self._searched != outbox.pushed:
            self._searched = outbox.pushed
            self._deleted_at = outbox.settled + through_last_deletion(entry_of(item).op for item in outbox)

    def refused(self) -> None:
        """Note that a batch was refused, and that sending it again at once would not help."""
        self.is_full = True
        self.refusals += 1

    def accepted(self) -> None:
        """Note that a batch was accepted. If a deletion still waits behind it, the disk goes on counting as full."""
        self.is_full = self.is_full and self.deletes_after(0)

    def error(self) -> NoRoom:
        """The error for programs and commands."""
        if self.deletes_after(0):
            return NoRoom(
                Code.NO_SPACE,
                f"{FULL}, and deletions on this device wait behind changes that do not fit. All of them are sent "
                "later: delete other files in the browser or on another device, or have the administrator free "
                "space (cv backups lists what holds it)",
            )
        return NoRoom(Code.NO_SPACE, f"{FULL}. Changes stay on this device and are sent later: {ADVICE}")
