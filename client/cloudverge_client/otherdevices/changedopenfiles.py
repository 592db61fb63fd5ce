"""Notes the open files that another device or a restore changes. A vault must not go on writing such a file."""

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.operations.openfiles import Handles
from cloudverge_protocol.touched import Touched


class ChangedOpenFiles(Subscriber):
    """Marks the handles of such files. ``Handles.changed_elsewhere`` lists them."""

    def __init__(self, ledger: Ledger, handles: Handles) -> None:
        self._ledger, self._handles = ledger, handles
        self._before_gap: dict[int, tuple[int, int] | None] = {}

    def missed(self, known: Touched) -> None:
        """Remember the ctime and size of the open files, because a part of the oplog could not be read.

        After such a gap, all rows are reported as changed. Only a comparison tells which files really have.
        """
        self._before_gap = {ino: self._stamp(ino) for ino in self._handles.open_files()} | self._before_gap

    def note(self, touched: Touched) -> None:
        """See ``Subscriber``."""
        inodes = touched.inodes
        self._handles.mark_changed(inodes - self._before_gap.keys() if self._before_gap else inodes)

    def taken_in(self) -> None:
        """After a gap, mark the open files whose ctime or size differs, or whose row is not known."""
        if before := self._before_gap:
            self._before_gap = {}
            self._handles.mark_changed(
                {ino for ino, was in before.items() if not was or was != self._stamp(ino)}
            )

    def _stamp(self, ino: int) -> tuple[int, int] | None:
        node = self._ledger.rows.node(ino)
        return None if node is None or node.row is None else (node.row.ctime_ns, node.row.size)
