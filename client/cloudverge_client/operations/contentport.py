"""Gives the code for file contents (``filedata``) its access to the metadata and the journal: it implements ``Sink``.

It also notes which regions of files consist of many extents, for ``defragment``. A *region* is a fixed range of a file
whose extents are stored together.
"""

from typing import Final

import trio

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.rebuild import Gate
from cloudverge_client.journal.records import Receipts
from cloudverge_client.operations.runner import Runner
from cloudverge_protocol import extents as arithmetic
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.ids import InodeId, region_of
from cloudverge_protocol.inodes import Extents

MANY_EXTENTS: Final = 1000
FRAGMENTS_MAX: Final = 10_000

Fragments = dict[tuple[InodeId, int], float]  # regions with many extents, and when they were written


class ContentPort:
    """The ``Sink`` of the file contents, built on the ledger.

    While rows are being loaded again (``journal/rebuild``), no Write can be made: the bytes stay dirty, and
    ``filedata`` tries again later.
    """

    def __init__(self, ledger: Ledger, runner: Runner, gate: Gate, fragments: Fragments) -> None:
        self._ledger, self._runner, self._gate, self._fragments = ledger, runner, gate, fragments
        self.log_spill, self.chunk_done = ledger.writes.log_spill, ledger.entries.chunk_done
        self.ending_chunks, self.sync_journal = ledger.entries.ending_chunks, ledger.journal.sync_in_thread

    async def file_extents(self, ino: InodeId, offset: int, length: int) -> Extents:
        """See ``Sink``."""
        if self._gate.closed is None:
            node = self._ledger.rows.node(ino)
            if node is not None and node.row is not None and node.row.size == 0:
                return ()
        return await self._runner.retry(self._file_extents, ino, offset, length)

    def _file_extents(self, ino: InodeId, offset: int, length: int) -> Extents:
        local = self._ledger.local
        first, last = region_of(offset), region_of(max(offset, offset + length - 1))
        if first == last:
            extents = local.extents(ino, first)
            if len(extents) > MANY_EXTENTS and len(self._fragments) < FRAGMENTS_MAX:
                self._fragments.setdefault((ino, first), trio.current_time())
            return arithmetic.meeting(extents, offset, offset + length)
        found: list[Extents] = [local.extents(ino, region) for region in range(first, last + 1)]
        return tuple(e for part in found for e in arithmetic.meeting(part, offset, offset + length))

    def enter_write(
        self, ino: InodeId, extents: Extents, receipts: Receipts, durable_below: int, spilled_through: int
    ) -> None:
        """See ``Sink``."""
        if not self._are_rows_whole():
            raise Unavailable(Code.UNAVAILABLE, "the local view is being rebuilt")
        self._ledger.writes.enter_write(ino, extents, receipts, durable_below, spilled_through)
        self._ledger.subscribers.written(ino)
        for region in {region_of(extent.offset) for extent in extents}:
            is_known = (ino, region) in self._fragments or len(self._fragments) < FRAGMENTS_MAX
            if is_known and len(self._ledger.rows.extents(ino, region)) > MANY_EXTENTS:
                self._fragments[ino, region] = trio.current_time()

    def content_settled(self, ino: InodeId) -> None:
        """See ``Sink``. While rows are being rebuilt, this is skipped, and ``Writes.retry`` makes up for it later."""
        if self._are_rows_whole():
            self._ledger.writes.content_settled(ino)

    def _are_rows_whole(self) -> bool:
        return self._gate.closed is None and self._ledger.unbuilt is None

    def blockers(self, ino: InodeId) -> list[int]:
        """See ``Sink``."""
        return self._ledger.holding.blockers(ino)

    def journaled_size(self, ino: InodeId) -> int:
        """See ``Sink``."""
        node = self._ledger.rows.node(ino)
        return 0 if node is None or node.row is None else node.row.size
