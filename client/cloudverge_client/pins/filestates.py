"""The attribute ``user.cloudverge.state``: tells file managers whether a file's bytes are on this device.

Reading it never needs the servers.
"""

from contextlib import suppress
from typing import Final

import trio

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.outbox import entry_of
from cloudverge_client.journal.rebuild import Gate
from cloudverge_client.journal.unsavedattributes import Pending
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_client.pins import walking
from cloudverge_client.pins.fetching import Fetcher, Source
from cloudverge_client.pins.keeper import Keeper
from cloudverge_client.pins.store import KeptStore
from cloudverge_client.pins.tables import WHOLE
from cloudverge_client.pins.walking import Walker
from cloudverge_protocol.errors import CloudVergeError, Refused
from cloudverge_protocol.extents import bytes_in
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import Reap
from cloudverge_protocol.touched import inodes_met

STATE: Final = b"user.cloudverge.state"
UNSENT, FETCHING, PINNED, CACHED, PARTIAL, ONLINE = (
    "unsent",
    "fetching",
    "pinned",
    "cached",
    "partial",
    "online",
)
# With more uncommitted changes than this, the list of unsent files is cached for FRESH_S.
FEW: Final = 200
FRESH_S: Final = 1.0


class FileStates:
    """Finds the state of an inode: the first that applies, in the order of the constants above.

    A folder that is not pinned is either UNSENT or ONLINE.
    """

    def __init__(
        self,
        ledger: Ledger,
        content: FileData,
        gate: Gate,
        walker: Walker,
        source: Source,
        store: KeptStore,
        keeper: Keeper,
        fetcher: Fetcher,
    ) -> None:
        self._ledger, self._content, self._gate, self._walker = ledger, content, gate, walker
        self._source, self._store, self._keeper, self._fetcher = source, store, keeper, fetcher
        self._unsent: set[int] = set()
        self._unsent_at = float("-inf")

    async def attribute(self, ino: int) -> bytes:
        """The value of the attribute."""
        return (await self.of(ino)).encode()

    async def of(self, ino: int) -> str:
        """The state of an inode."""
        await self._gate.passed()
        node = self._ledger.rows.node(ino)
        if ino in self._unsent_inodes():
            return UNSENT
        if node is None or node.row is None:
            return ONLINE
        is_pinned = self._keeper.pin_over(ino) is not None
        if node.row.is_file:
            return await self._of_file(ino, is_pinned)
        if not is_pinned:
            return ONLINE if node.row.is_dir else CACHED
        return PINNED if not node.row.is_dir or self._is_complete(node.row) else FETCHING

    def _is_complete(self, folder: Inode) -> bool:
        is_lacking = any(self._keeper.is_within(each, folder.ino) for each in self._fetcher.left)
        return self._keeper.is_unchanged(folder.ino) and not is_lacking

    async def _of_file(self, ino: int, is_pinned: bool) -> str:
        states: dict[bytes, int] = {}
        if not self._store.is_empty:
            with suppress(CloudVergeError):
                states = await self._store.read(lambda tables: tables.digests_of(ino))
        is_pinned = is_pinned or bool(states)
        try:
            row, extents = self._walker.stored_state(ino)
        except NotLoaded, Refused:
            return FETCHING if is_pinned else ONLINE
        if states and states.get(walking.digest_of(row, extents)) == WHOLE:
            return PINNED
        if is_pinned:
            return FETCHING
        cached = self._source.cached_bytes(extents)
        return CACHED if cached == bytes_in(extents) else PARTIAL if cached else ONLINE

    def _unsent_inodes(self) -> set[int]:
        """The inodes with uncommitted changes, and the folders above them."""
        now = trio.current_time()
        count = len(self._ledger.outbox) + len(self._ledger.holding) + len(self._ledger.pendings)
        if count <= FEW or now > self._unsent_at + FRESH_S:
            ops = [entry_of(item).op for item in self._ledger.outbox] + [
                each.op for each in self._ledger.holding.held.values()
            ]
            met = {ino for op in ops if not isinstance(op, Reap) for ino in inodes_met(op)}
            met.update(
                ino for ino, pending in self._ledger.pendings.items() if self._is_changed(ino, pending)
            )
            self._unsent = met.union(*(self._walker.known_above(ino) for ino in met))
            self._unsent_at = trio.current_time()
        return self._unsent

    def _is_changed(self, ino: int, pending: Pending) -> bool:
        node = self._ledger.rows.node(ino)
        is_dirty = self._content.is_dirty(InodeId(ino))
        return is_dirty or node is None or node.row is None or pending.differs(node.row)
