"""Turns the virtual folder ``.snapshots``, which shows earlier states, into a real one when a program writes to it.

git or rsync may copy a tree that has a folder of that name. They create only the folders that they do not find, so they
write their files into the virtual one. Programs may have it open, so its inode number then leads to the real folder
(see ``successors``).
"""

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.operations.context import past_is_fixed
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.names import Names
from cloudverge_protocol.errors import Code, Refused


class RealSnapshots:
    """Serves only the calls of a kernel. The web page, WebDAV and the API do this in ``Files.folder_for_changes``."""

    def __init__(self, ledger: Ledger, names: Names, view: InodeView) -> None:
        self._ledger, self._names, self._view = ledger, names, view

    async def make(self, virtual: int) -> None:
        """Replace the virtual folder by a real one.

        Raises Denied if a real one exists already: the program has then reached the virtual folder by its other name,
        ``.cv-snapshots``.
        """
        try:
            real = await self._names.make_real_snapshots(virtual)
        except Refused as error:
            raise (past_is_fixed() if error.code == Code.EXISTS else error) from None
        self._ledger.subscribers.succeeded({virtual: real.ino})
        # The kernel does not know that the listings of these two folders have changed.
        self._view.drop_in_kernel([virtual, real.parent], [])
        await self._view.settled(real.parent)
