"""Notes the open files that another device or a restore changes. A vault must not go on writing such a file."""

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.operations.openfiles import Handles
from cloudverge_protocol.touched import Touched


class ChangedOpenFiles(Subscriber):
    """``Handles.changed_elsewhere`` gives the result."""

    def __init__(self, ledger: Ledger, handles: Handles) -> None:
        self._ledger, self._handles = ledger, handles
        self._before_gap: dict[int, tuple[int, int] | None] = {}

    def missed(self, known: Touched) -> None:
        """All rows are noted next, so only a comparison tells which files have changed."""
        self._before_gap = {ino: self._stamp(ino) for ino in self._handles.open_files()} | self._before_gap

    def note(self, touched: Touched) -> None:
        """See ``Subscriber``."""
        inodes = touched.inodes
        self._handles.mark_changed(inodes - self._before_gap.keys() if self._before_gap else inodes)

    def taken_in(self) -> None:
        """A file whose row is not known counts as changed."""
        if before := self._before_gap:
            self._before_gap = {}
            self._handles.mark_changed(
                {ino for ino, was in before.items() if not was or was != self._stamp(ino)}
            )

    def _stamp(self, ino: int) -> tuple[int, int] | None:
        node = self._ledger.rows.node(ino)
        return None if node is None or node.row is None else (node.row.ctime_ns, node.row.size)
