"""Inodes without a name (orphans): kept for as long as something needs them, and then deleted (*reaped*).

An inode that loses its last name stays while it is open, while the kernel knows it, and while an operation waits for
its bytes. ``openfiles`` counts these reasons.
"""

from collections.abc import Iterable

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.operations.openfiles import KNOWN, WAITED, Handles
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.operations import Reap


class Orphans:
    """Keeps and reaps orphans.

    ``kernel_forgets`` is set if a kernel uses this client, and reports by FUSE's FORGET when it drops an inode.
    """

    def __init__(self, ledger: Ledger, handles: Handles) -> None:
        self._ledger, self._handles = ledger, handles
        self.kernel_forgets = False
        ledger.writes.on_freed = self.freed

    def must_outlive_name(self, ino: int) -> bool:
        """Whether this inode must stay when it loses its last name."""
        return self.kernel_forgets or self._handles.keeps(ino) or self._ledger.holding.waits_for(ino)

    def pin_nameless(self, ino: int) -> None:
        """If this inode has no name now, keep it for as long as it is needed."""
        if ino in self._ledger.rows.orphans:
            if self.kernel_forgets:
                self._handles.pin(ino, KNOWN)
            if self._ledger.holding.waits_for(ino):
                self._handles.pin(ino, WAITED)

    def reap(self, ino: int) -> None:
        """Nothing needs this inode any more: delete it if it has no name."""
        if ino in self._ledger.rows.orphans:
            try:
                self._ledger.accept(Reap(InodeId(ino)))
            except CloudVergeError:
                pass  # the metaserver reaps it when this incarnation is closed

    def deleted_elsewhere(self, inos: Iterable[int]) -> None:
        """Find among ``inos`` the inodes that another mount has deleted, and that the servers keep for this mount.

        They become our orphans, and are reaped at once unless they are still open here.
        """
        for ino in inos:
            node = self._ledger.rows.node_in_memory(ino)
            if (
                node is not None
                and node.row is not None
                and not node.row.nlink
                and self._handles.must_reap(ino)
            ):
                self._ledger.rows.add_orphan(ino)
                if self._handles.keeps(ino):
                    self.pin_nameless(ino)
                else:
                    self.reap(ino)

    def freed(self, ino: int) -> None:
        """Note that no operation waits for this inode's bytes any more, and reap it if nothing else needs it."""
        gone = self._handles.unpin(ino, WAITED)
        if gone:
            self.reap(gone)
