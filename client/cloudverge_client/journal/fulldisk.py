"""The state of a mount whose batches are refused because the disk of the database is full.

The refused entries stay in the outbox. They may precede a deletion only as far as the servers' reserve lasts (see
``cloudverge_protocol.fulldisk``). So programs get ENOSPC for new files and attributes, which keeps their number small.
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
    """Follows the answers to the batches of one outbox."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._searched = -1  # ``pushed`` at the last search for a deletion
        self._deleted_at = 0  # the value of ``settled`` after the last deletion that it has found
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
        """A batch was refused, and sending it again at once would not help."""
        self.is_full = True
        self.refusals += 1

    def accepted(self) -> None:
        """A batch was answered. If it passed only because of a later deletion, the disk may still be full."""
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
