"""Notes the open files that another device or a restore changes. A vault must not go on writing such a file."""

from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.operations.openfiles import Handles
from cloudverge_protocol.touched import Touched


class ChangedOpenFiles(Subscriber):
    """``Handles.changed_elsewhere`` gives the result."""

    def __init__(self, handles: Handles) -> None:
        self._handles = handles

    def note(self, touched: Touched) -> None:
        """See ``Subscriber``."""
        self._handles.mark_changed(touched.inodes)
