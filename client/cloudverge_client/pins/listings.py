"""Loads the names in folders in the background, so that these folders can be used without the servers.

It loads the root, and each folder whose names were all known until ``journal/rebuild`` forgot its rows.
"""

from collections.abc import Collection
from itertools import islice
from typing import Final

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.pins.walking import Walker
from cloudverge_client.waiting import Rounds
from cloudverge_protocol.errors import CloudVergeError, Refused
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.moments import PRESENT_END

FOLDERS_MAX: Final = 2000
LOOKED_AT_MAX: Final = 50_000  # of the rows that are forgotten at once, at most this many are checked
EVERY_S: Final = 1.0
REST: Final = 10  # pause this many times as long as the last round took


class Listings(Subscriber):
    """Notes the fully loaded folders whose rows are forgotten. Only ``run`` and ``restore`` load them again."""

    def __init__(self, ledger: Ledger, loader: Loader, walker: Walker) -> None:
        self._ledger, self._loader, self._walker = ledger, loader, walker
        self._todo: set[int] = {ROOT_INODE}

    def forgetting(self, inodes: Collection[int]) -> None:
        """See ``Subscriber``."""
        for ino in islice(inodes, LOOKED_AT_MAX):
            if len(self._todo) < FOLDERS_MAX and ino < PRESENT_END and self._was_listed(ino):
                self._todo.add(ino)

    def _was_listed(self, ino: int) -> bool:
        node, unbuilt = self._ledger.rows.node(ino), self._ledger.unbuilt
        if node is None or node.row is None or not node.row.is_dir:
            return False
        return self._loader.is_listed(ino) or (unbuilt is not None and ino in unbuilt.inodes)

    async def run(self) -> None:
        """Runs until cancelled."""
        async for _ in Rounds(EVERY_S, rest=REST, at_once=True, has_work=lambda: self._todo):
            await self.restore()

    async def restore(self) -> None:
        """List the noted folders now, as far as that is possible."""
        if not self._loader.is_listed(ROOT_INODE):
            self._todo.add(ROOT_INODE)
        while self._todo and not self._ledger.rights.contact.is_away and self._ledger.unbuilt is None:
            folder = self._todo.pop()
            try:
                async for page in self._walker.pages(folder):
                    del page
            except Refused:
                pass  # the folder was deleted
            except CloudVergeError:
                self._todo.add(folder)
                return
