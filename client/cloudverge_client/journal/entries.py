"""Writes operations to the journal: as numbered entries for the outbox, or as held operations.

Every function first writes one journal record, and then changes memory. If it raises, it has changed nothing, except
that it may have withdrawn a proposal (see ``earlycommit``).

One effect of the order (see ``order``) needs a correction. A Write overtakes the held operations that wait for its
bytes. When the metaserver applies these operations later, they overwrite the Write's ctime, or its mode and times, with
older values.

Example: Ann renames the dirty file report.tmp to report.odt at 10:00, and appends to it at 10:01. The metaserver gets
the Write first and the Rename second, so the ctime would end as 10:00.

So the mount *restates* the file's attributes: it sends them again after the last of these operations. It also restates
the times of a folder in which one operation has overtaken another.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import msgspec
import structlog
import trio
from msgspec.structs import replace

from cloudverge_client.journal.order import EXCLUSIVE, Held, Holding, Overlap
from cloudverge_client.journal.outbox import ITEMS_MAX, PLAIN, Item, Outbox, entry_of
from cloudverge_client.journal.quota import Quota
from cloudverge_client.journal.records import (
    ENTRY,
    HELD,
    PROPOSED,
    RELEASED,
    WRITE,
    HeldRecord,
    ProposedRecord,
    ReleasedRecord,
    WriteRecord,
    encode,
)
from cloudverge_client.journal.retention import Needs
from cloudverge_client.journal.segments import Journal
from cloudverge_client.journal.supersessions import Supersessions
from cloudverge_client.metadata.cache import Rows
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ChunkId, EntryNumber, Incarnation, InodeId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import ChunkDone, Entry, Operation, Setattr, Write
from cloudverge_protocol.touched import inodes_met

_log = structlog.get_logger()


@dataclass(slots=True)
class Proposal:
    """A Write that is sent as the expected next entry, before that entry is in the journal: see ``earlycommit``."""

    entry: Entry
    before: Inode
    segment: int  # the journal segment with the proposal's record
    on_withdrawal: Callable[[Proposal], None]
    decided: trio.Event = field(default_factory=trio.Event)
    is_entered: bool = False


class Entries:
    """The uncommitted operations, and their numbers."""

    # Set by ``LentFolders``: whether the mount has regained the leases for an operation in a lent folder.
    may_enter: Callable[[Held], bool]

    def __init__(self, rows: Rows, journal: Journal, rights: Rights) -> None:
        self._rows = rows
        self._journal = journal
        self._rights = rights
        self.quota = Quota(rights, self._is_settled, lambda: rights.contact.is_away)
        self.holding = Holding()
        self.outbox = Outbox(journal.scan)
        self.needs = Needs()
        self.supersessions = Supersessions()
        self.restate: set[int] = set()  # files whose attributes must be sent again
        self.incarnation = Incarnation(0)  # of new entries
        self.number = 0  # of the last entry
        self.old_hold = 0  # the number of the last held operation of earlier incarnations
        self._hold = 0
        self._proposal: Proposal | None = None
        # Inode -> the journal segment with the record of its last withdrawn proposal.
        self._withdrawn: dict[int, int] = {}
        self.renumber()

    def _is_settled(self) -> bool:
        return not len(self.outbox) and not self.holding.held

    def renumber(self) -> None:
        """Use the current incarnation of the session for new entries."""
        if self._rights.incarnation != self.incarnation:
            self.incarnation, self.number = self._rights.incarnation, 0
            self.old_hold = self._hold

    @property
    def last_hold(self) -> int:
        """The highest number of a waiting operation so far."""
        return self._hold

    def skip_holds(self, hold: int) -> None:
        """Make sure that new held operations get numbers above ``hold``."""
        self._hold = self.old_hold = max(self._hold, hold)

    def row(self, ino: int) -> Inode | None:
        """The row of an inode in memory or in the local database."""
        node = self._rows.node(ino)
        return None if node is None else node.row

    def is_known(self, ino: int) -> bool:
        """Whether the mount knows this inode's row, or that it is deleted.

        Even the row of a file in use can be unknown, if the network failed while it was loaded again (``rebuild``).
        """
        return self._rows.node(ino) is not None

    # --- writing ----------------------------------------------------------------------------------------

    def enter(self, op: Operation, item: Item = PLAIN, kind: int = ENTRY, hold: int = 0) -> None:
        """Make ``op`` the next entry. If it was held, ``hold`` is the number that it had then."""
        if self._proposal is not None and self._proposal.entry != self._next_entry(op):
            self.withdraw()
        number = EntryNumber(self.number + 1)
        raw = payload = encode(Entry(self.incarnation, number, op))
        if kind == WRITE:
            payload = encode(WriteRecord(msgspec.Raw(raw), item.receipts, _replaced(op, item)))
        elif kind == RELEASED:
            payload = encode(ReleasedRecord(hold, msgspec.Raw(raw), item.receipts, _replaced(op, item)))
        position = self._journal.end
        segment = self._journal.append(kind, payload)
        self.number = number
        item = replace(
            item,
            incarnation=self.incarnation,
            number=number,
            raw=raw,
            segment=segment,
            ino=getattr(op, "ino", 0),
        )
        self.keep(item)
        self.outbox.push(item, position)
        if (proposal := self._proposal) is not None:
            self._proposal, proposal.is_entered = None, True
            self.needs.drop(proposal.segment)
            proposal.decided.set()

    def _next_entry(self, op: Operation) -> Entry:
        return Entry(self.incarnation, EntryNumber(self.number + 1), op)

    def propose(self, op: Write, before: Inode, on_withdrawal: Callable[[Proposal], None]) -> Proposal:
        """Reserve the next number for ``op``. ``before`` is the file's row without it.

        The caller must call ``withdraw`` before the next batch is sent, and before rows are rebuilt.
        """
        entry = self._next_entry(op)
        segment = self._journal.append(
            PROPOSED, encode(ProposedRecord(entry.incarnation, entry.number, op.ino))
        )
        self.needs.add(segment)
        self._proposal = Proposal(entry, before, segment, on_withdrawal)
        return self._proposal

    def withdraw(self) -> None:
        """End a proposal that has not become an entry. The servers may have committed it, so its number is not reused.

        A new entry restores the earlier size and times. Otherwise the servers could keep the proposed size after a
        program has cut those bytes off, because a truncation of only dirty bytes has no entry of its own.
        """
        proposal, self._proposal = self._proposal, None
        if proposal is None:
            return
        self.number += 1
        self.keep_withdrawn(proposal.before.ino, proposal.segment)
        self.needs.drop(proposal.segment)
        proposal.decided.set()
        proposal.on_withdrawal(proposal)
        op = replace(attributes_of(proposal.before), mode=None)
        try:
            self.enter(op)
        except CloudVergeError as error:
            # Later entries rely on the restored size, so this entry is sent even though the journal lacks it.
            _log.warning("the journal cannot store the size of a file", inode=op.ino, reason=error.message)
            raw, self.number = encode(self._next_entry(op)), self.number + 1
            item = Item(self.incarnation, self.number, raw, proposal.segment, ino=op.ino)
            self.keep(item)
            self.outbox.push(item, self._journal.end)

    def note_spilled(self, proposal: Proposal) -> None:
        """Record that the spill file has the bytes of this withdrawn proposal, so that they outlast a kill."""
        entry = proposal.entry
        record = ProposedRecord(entry.incarnation, entry.number, proposal.before.ino, is_spilled=True)
        self._journal.append(PROPOSED, encode(record))

    def keep_withdrawn(self, ino: int, segment: int) -> None:
        """Keep the journal segment with the record of a withdrawn proposal for this file.

        The servers may have extents of the file that its local row lacks. Only this record tells that to the next
        start.
        """
        self.needs.add(segment)
        if ino in self._withdrawn:
            self.needs.drop(self._withdrawn[ino])
        self._withdrawn[ino] = segment

    def release_withdrawn(self, is_dirty: Callable[[InodeId], bool]) -> None:
        """After a commit, release the records of withdrawn proposals whose files have no dirty bytes.

        The entries of such a file replace all that was proposed for it.
        """
        for ino in [ino for ino in self._withdrawn if not is_dirty(InodeId(ino))]:
            self.needs.drop(self._withdrawn.pop(ino))

    def hold(
        self,
        op: Operation,
        met: tuple[int, ...],
        item: Item = PLAIN,
        waits: tuple[tuple[InodeId, int], ...] = (),
        overlap: Overlap = EXCLUSIVE,
    ) -> Held:
        """Record that ``op`` waits. The caller adds the result to ``holding``."""
        hold = self._hold + 1
        record = HeldRecord(hold, op, met, waits, item.receipts, _replaced(op, item), *overlap)
        item = replace(item, segment=self._journal.append(HELD, encode(record)))
        self._hold = hold
        self.keep(item)
        return Held(hold, op, met, item, overlap)

    def chunk_done(self, chunk: ChunkId) -> None:
        """Add a ChunkDone, which ends this mount's pin of a chunk. It waits for held Writes that name the chunk."""
        op = ChunkDone(chunk)
        if self.holding.blocks_done(chunk):
            self.holding.add_done(self.hold(op, ()), chunk)
        else:
            self.enter(op)

    def ending_chunks(self, chunks: Iterable[ChunkId]) -> set[ChunkId]:
        """The chunks among ``chunks`` for which a ChunkDone (see ``chunk_done``) may still be uncommitted."""
        # Only ITEMS_MAX entries are in memory. Reading the others from the journal would take too long, so all chunks
        # are returned.
        if len(self.outbox) > ITEMS_MAX:
            return set(chunks)
        ops = [entry_of(item).op for item in self.outbox if not item.ino]
        ops += (held.op for held in self.holding.held.values())
        return {op.chunk for op in ops if type(op) is ChunkDone}.intersection(chunks)

    def keep(self, item: Item) -> None:
        """Keep the operation's journal segment, and count its growth for the quota, until ``drop``."""
        self.needs.add(item.segment)
        self.quota.entered_bytes += item.growth_bytes
        self.quota.entered_inodes += item.growth_inodes

    def drop(self, *items: Item) -> None:
        """Undo ``keep`` for operations that are committed or set aside, or that have got a newer journal record."""
        segments = []
        for item in items:
            segments.append(item.segment)
            self.quota.entered_bytes -= item.growth_bytes
            self.quota.entered_inodes -= item.growth_inodes
        self.needs.drop(*segments)

    # --- after waiting ----------------------------------------------------------------------------------

    def release_all(self, ready: Iterable[Held]) -> None:
        """Make entries of these held operations, and of all that become ready as a result.

        If the journal cannot be written, the remaining operations stay held.
        """
        todo = deque(sorted(ready, key=lambda held: held.hold))
        try:
            while todo:
                held = todo.popleft()
                if held.hold in self.holding.held and (not held.is_lent or self.may_enter(held)):
                    self.enter(held.op, held.item, RELEASED, held.hold)
                    self.drop(held.item)
                    self.supersessions.add(held.met)
                    todo.extend(self.holding.release(held))
                    self._restate_after(held.met)
                    self._restate_folders(held)
        except CloudVergeError as error:
            _log.error("operations keep waiting, because the journal cannot be written", reason=error.message)

    def _restate_after(self, met: tuple[int, ...]) -> None:
        for ino in met:
            if ino in self.restate and not self.holding.meets(ino):
                row = self.row(ino)
                if row is not None:
                    self.enter(attributes_of(row))
                self.restate.discard(ino)

    def _restate_folders(self, held: Held) -> None:
        for folder in set(held.overlap.folders).intersection(inodes_met(held.op)):
            row = None if self.holding.is_changed_inside(folder) else self.row(folder)
            now_ns = getattr(held.op, "now_ns", 0)
            if row is not None and (row.mtime_ns, row.ctime_ns) != (
                getattr(held.op, "mtime_ns", now_ns),
                now_ns,
            ):
                self.enter(Setattr(row.ino, row.ctime_ns, mtime_ns=row.mtime_ns))

    def restate_due(self) -> None:
        """Send the attributes that are still to be restated because an earlier write to the journal failed."""
        try:
            self._restate_after(tuple(self.restate))
        except CloudVergeError as error:
            _log.error("the attributes of a file will be sent later", reason=error.message)


def _replaced(op: Operation, item: Item) -> int:
    """The number of the last record of spilled bytes that a Write makes unnecessary. 0 for any other operation."""
    return item.settles[1] if item.settles and isinstance(op, Write) else 0


def attributes_of(row: Inode) -> Write:
    """A Write with the attributes of this row, and without bytes."""
    return Write(row.ino, (), row.size, row.mtime_ns, row.ctime_ns, row.mode & 0o7777)
