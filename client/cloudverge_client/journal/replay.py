"""Reads the journal after a start: uncommitted entries, held operations, and spilled bytes that are not uploaded.

A later record can say that an earlier one was committed, changed or set aside. So there are two passes. The first
(``Verdicts``) collects these facts. The second (``Replay``) reads the records in order, and restores the ledger, the
outbox, the held operations and the dirty bytes. The rows are rebuilt afterwards (see ``rebuild``).

``Replay.doubtful`` has the rows that may be wrong, and must be loaded again: those of committed entries that the local
database lacks, and those of changes that were set aside. ``Replay.last`` has the attributes of Writes that have
overtaken held operations (see ``entries``). The rebuild applies these operations after the Writes, so the attributes
must be set again.

After a power cut, the journal can name spilled bytes that never reached the disk. Such a record is *torn*. The file
then returns to its state before the save that contains this record, except for uploaded parts. That loses no synced
data: a sync of the local disk covers all earlier records, so none can have succeeded after the torn record.

Example: offline, Ann saves report.odt at 10:00 with an fsync. At 10:05 she overwrites a part of it, and closes it
without an fsync. The power fails, and a record of the second save is torn. After the start, report.odt is as it was at
10:00, not a mix of both saves. An ``UndoneRecord`` says that the second save is undone. Otherwise, the next start would
find the torn record again, and undo her later saves, too.

A record that a Write has replaced is never torn, because the chunkservers have its bytes. The spill may have freed them
although the journal does not know of the commit, for example because the disk was full.

A *spill record* names bytes in the spill file, and has a rising *spill number*. *Future attributes* are the size, times
and mode that a dirty file has for programs, but that no entry contains yet.
"""

import stat
from collections.abc import Callable, Mapping

from msgspec.structs import replace

from cloudverge_client.filedata.interface import FileData, Spilled
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.order import has_same_rows
from cloudverge_client.journal.outbox import Item, entry_of, item_of
from cloudverge_client.journal.reconcile import content_changed
from cloudverge_client.journal.records import (
    ACKED,
    ASIDE,
    COMING,
    ENTRY,
    FORMAT,
    HEADER,
    HELD,
    PROPOSED,
    RELEASED,
    SETTLED,
    SPILL,
    UNDONE,
    WRITE,
    AckedRecord,
    AsideRecord,
    ComingRecord,
    HeaderRecord,
    HeldRecord,
    ProposedRecord,
    ReleasedRecord,
    SettledRecord,
    SpillRecord,
    UndoneRecord,
    encode,
)
from cloudverge_client.journal.segments import Found, Journal, segment_of
from cloudverge_client.journal.unsavedattributes import Pending
from cloudverge_protocol.codec import decode
from cloudverge_protocol.errors import ChunkFault, Code, ProtocolFault
from cloudverge_protocol.ids import FILE_BYTES_MAX, InodeId
from cloudverge_protocol.operations import CloneRange, Create, Entry, Operation, PunchHole, Truncate, Write
from cloudverge_protocol.touched import inodes_met, nothing_touched


def _new_forms(aside: AsideRecord) -> list[tuple[tuple[int, int] | int, Operation]]:
    return [*(((each.incarnation, each.number), each.op) for each in aside.new_entries), *aside.new_held]


class Verdicts:
    """Which entries were committed, changed or set aside, according to the journal and the metaserver.

    ``high_water`` is the highest entry number that the metaserver has committed for each incarnation.
    """

    def __init__(self, high_water: Mapping[int, int]) -> None:
        self._acked = (0, 0)
        self._high_water = dict(high_water)
        self.aside: set[tuple[int, int]] = set()
        self.aside_holds: set[int] = set()
        self._new_entries: dict[tuple[int, int], Entry] = {}
        self._new_held: dict[int, Operation] = {}
        # Entry, or number of a held operation -> the journal position of its last change.
        self.amended_at: dict[tuple[int, int] | int, int] = {}
        self.seen = -1  # the mount knew all changes of the space up to this seq; -1: unknown
        self.last_number: dict[int, int] = {}  # incarnation -> its highest entry number in the journal
        # The proposals that have not become entries: (incarnation, number) -> (inode, segment of the record)
        self.proposed: dict[tuple[int, int], tuple[int, int]] = {}
        self.spilled_proposals: set[tuple[int, int]] = set()  # those of them whose bytes are in the spill
        # Inode -> the entries that contain its spilled bytes, as (incarnation, number, highest spill number).
        self._settles: dict[int, list[tuple[int, int, int]]] = {}
        self._spilled: dict[InodeId, list[SpillRecord]] = {}
        # Inode -> its undone saves, as (first spill number, position of the ``UndoneRecord``).
        self._undone: dict[InodeId, list[tuple[int, int]]] = {}

    def learn(self, found: Found) -> None:
        """First pass: read one record."""
        if found.kind == ACKED:
            acked = decode(AckedRecord, found.payload)
            self._acked = max(self._acked, (acked.incarnation, acked.number))
        elif found.kind == HEADER:
            header = decode(HeaderRecord, found.payload)
            if header.format > FORMAT:
                raise ProtocolFault(
                    Code.VERSION,
                    f"the journal has format {header.format}, but this version only supports {FORMAT}: use a newer one",
                )
            self.seen = max(self.seen, header.seen)
        elif found.kind == ASIDE:
            aside = decode(AsideRecord, found.payload)
            self.aside.update(aside.entries)
            self.aside_holds.update(aside.held)
            self._new_entries.update(
                ((entry.incarnation, entry.number), entry) for entry in aside.new_entries
            )
            self._new_held.update(aside.new_held)
            for dropped in aside.dropped:
                self._spilled.pop(dropped, None)
            self.amended_at.update((key, found.position) for key, _ in _new_forms(aside))
        elif found.kind == SPILL:
            record = decode(SpillRecord, found.payload)
            if not record.spilled.forgets:
                self._spilled.setdefault(record.spilled.ino, []).append(record)
            elif record.spilled.offset == 0 and record.spilled.end >= FILE_BYTES_MAX:
                # All bytes of the file were dropped, so the spill file need not have them.
                self._spilled.pop(record.spilled.ino, None)
        elif found.kind == UNDONE:
            self._learn_undone(decode(UndoneRecord, found.payload), found.position)
        elif found.kind == PROPOSED:
            proposed = decode(ProposedRecord, found.payload)
            self.proposed[proposed.incarnation, proposed.number] = proposed.ino, segment_of(found.position)
            if proposed.is_spilled:
                self.spilled_proposals.add((proposed.incarnation, proposed.number))
        elif (item := item_of(found)) is not None:
            self.proposed.pop((item.incarnation, item.number), None)
            last = self.last_number.get(item.incarnation, 0)
            self.last_number[item.incarnation] = max(item.number, last)
            if item.settles is not None:
                ino, through = item.settles
                self._settles.setdefault(ino, []).append((item.incarnation, item.number, through))

    def _learn_undone(self, record: UndoneRecord, position: int) -> None:
        for ino, began in record.saves:
            self._undone.setdefault(ino, []).append((began, position))
            # The undone bytes may be those of a withdrawn proposal, which the servers can have committed.
            self.spilled_proposals -= {key for key, (each, _) in self.proposed.items() if each == ino}
            if earlier := [each for each in self._spilled.pop(ino, ()) if each.spilled.number < began]:
                self._spilled[ino] = earlier

    def is_committed(self, incarnation: int, number: int) -> bool:
        """Whether the metaserver has this entry."""
        if number <= self._high_water.get(incarnation, 0):
            return True
        return (incarnation, number) <= self._acked

    def may_have_unsent(self) -> bool:
        """After the first pass: whether there are uncommitted entries, or spilled bytes that may be unsent."""
        return bool(self._spilled) or not all(self.is_committed(*last) for last in self.last_number.items())

    def files_with_uncommitted_bytes(self) -> set[InodeId]:
        """After the first pass: the files with spilled bytes that no committed entry contains."""
        return {
            ino
            for ino, records in self._spilled.items()
            if records[-1].spilled.number > self._replaced_through(ino, self.is_committed)
        }

    def torn(self, is_whole: Callable[[Spilled], bool]) -> dict[InodeId, int]:
        """For each file with a torn record: the first spill number of the save with this record."""
        torn: dict[InodeId, int] = {}
        for ino, records in self._spilled.items():
            began, saved, replaced = 0, None, self._replaced_through(ino)
            for record in records:
                if (record.size, record.mtime_ns, record.ctime_ns) != saved:
                    began, saved = record.spilled.number, (record.size, record.mtime_ns, record.ctime_ns)
                if record.spilled.number > replaced and not is_whole(record.spilled):
                    torn[ino] = began
                    break
        self._spilled.clear()
        return torn

    def is_undone(self, record: Spilled, position: int) -> bool:
        """Whether an earlier start has undone the spill record at this position of the journal."""
        return any(
            record.number >= began and position < end for began, end in self._undone.get(record.ino, ())
        )

    def _replaced_through(self, ino: InodeId, counts: Callable[[int, int], bool] = lambda *_: True) -> int:
        """The highest spill number of this file that an entry replaces. ``counts`` chooses the entries."""
        entries = self._settles.get(ino, ())
        return max(
            (through for incarnation, number, through in entries if counts(incarnation, number)), default=0
        )

    def final(self, item: Item) -> Item:
        """The entry as it will be sent."""
        new = self._new_entries.get((item.incarnation, item.number))
        return item if new is None else replace(item, raw=encode(new))

    def replaced(self) -> dict[tuple[int, int], bytes]:
        """The entries that will be sent in a changed form."""
        return {key: encode(entry) for key, entry in self._new_entries.items()}

    def final_held(self, record: HeldRecord) -> HeldRecord:
        """The waiting operation as it will be sent."""
        new = self._new_held.get(record.hold)
        if new is None:
            return record
        if has_same_rows(new, record.op):
            return replace(record, op=new)
        return replace(record, op=new, met=tuple({*record.met, *inodes_met(new)}), shared=(), after=None)

    def is_aside(self, incarnation: int, number: int) -> bool:
        """Whether this entry was set aside."""
        return (incarnation, number) in self.aside


class Replay:
    """The second pass over the journal. The local database includes all records before ``position``."""

    def __init__(
        self,
        ledger: Ledger,
        content: FileData,
        verdicts: Verdicts,
        position: int,
        torn: dict[InodeId, int] | None = None,
    ) -> None:
        self._ledger = ledger
        self._content = content
        self._verdicts = verdicts
        self._position = position
        self.doubtful = nothing_touched()
        self.unsaved: list[Operation] = []  # committed changes of contents that the local database lacks
        self.last: dict[int, Pending] = {}
        self.incarnations: set[int] = set()  # incarnations with uncommitted entries
        self.torn = torn or {}  # the result of ``Verdicts.torn``

    def take(self, found: Found) -> None:
        """Second pass: restore one record."""
        if found.kind in (ENTRY, WRITE, RELEASED):
            item = item_of(found)
            assert item is not None
            if (final := self._verdicts.final(item)) is not item:
                self._doubt_replaced((item.incarnation, item.number), entry_of(item).op)
            self._take_entry(final, found)
        elif found.kind == HELD:
            self._take_held(decode(HeldRecord, found.payload), found)
        elif found.kind == ASIDE:
            aside = decode(AsideRecord, found.payload)
            # Never reuse these numbers: at the next start, this record would also apply to the new operations.
            self._ledger.entries.skip_holds(max((0, *aside.held, *(hold for hold, _ in aside.new_held))))
            for record in aside.added:
                self._take_held(record, found)
            for key, op in _new_forms(aside):
                self._doubt_replaced(key, op)  # a later record may have replaced it again
            for ino in aside.dropped:
                self._content.drop(ino)
                self._ledger.pendings.pop(ino, None)
        elif found.kind == SPILL:
            self._take_spill(decode(SpillRecord, found.payload), found.position)
        elif found.kind == COMING:
            coming = decode(ComingRecord, found.payload)
            self._take_coming(coming.ino, coming)
            self._content.cut(coming.ino, coming.size)
            self._ledger.writes.spills.resized(coming.ino, coming.size)
        elif found.kind == SETTLED:
            self._ledger.holding.settled(decode(SettledRecord, found.payload).ino)

    def _doubt_replaced(self, key: tuple[int, int] | int, op: Operation) -> None:
        """Note the rows of ``op`` for loading if reconciling has amended it after the local database was written.

        The local database can then contain names from the operation's earlier form, which the servers never get.
        """
        if self._verdicts.amended_at[key] >= self._position:
            self.doubtful.add(op)

    def _take_entry(self, item: Item, found: Found) -> None:
        ledger, op = self._ledger, entry_of(item).op
        if found.kind == RELEASED:
            self._unhold(decode(ReleasedRecord, found.payload).hold)
        else:
            # A Write that only restates the row's attributes (see ``entries``) leaves the future attributes as they
            # are.
            if found.kind == WRITE or not isinstance(op, Write) or op.extents:
                self._shown(op)
            if isinstance(op, Write):
                self._entered(op, found.kind, item.settles[1] if item.settles else 0)
        if self._verdicts.is_aside(item.incarnation, item.number):
            self._take_aside(op)
            self._give_up_spill(item)
        elif not self._verdicts.is_committed(item.incarnation, item.number):
            ledger.entries.keep(item)
            ledger.outbox.push(item, found.position)
            self.incarnations.add(item.incarnation)
        else:
            if found.position >= self._position:
                self.doubtful.add(op)
                self._note_unsaved(op)
            self._give_up_spill(item)

    def _note_unsaved(self, op: Operation) -> None:
        if isinstance(op, Create) and stat.S_ISREG(op.mode) and not op.like:
            self.unsaved.append(Truncate(op.ino, 0, op.now_ns))
        elif content_changed(op):
            self.unsaved.append(op)

    def _take_aside(self, op: Operation) -> None:
        self.doubtful.add(op)
        for ino in inodes_met(op):
            self._said(ino)

    def _said(self, ino: int) -> None:
        """Note that the attributes of this file do not have to be sent again."""
        self._ledger.entries.restate.discard(ino)
        self.last.pop(ino, None)

    def _unhold(self, hold: int) -> None:
        held = self._ledger.holding.held.get(hold)
        if held is not None:
            self._ledger.holding.release(held)
            self._ledger.entries.drop(held.item)
            self._ledger.entries.supersessions.add(held.met)

    def _entered(self, op: Write, kind: int, through: int) -> None:
        """Restore a Write that did not wait. Separate records release the operations that waited for it."""
        if kind == WRITE:
            self._ledger.writes.spills.entered(op.ino, through)
            self._passing(op)
            self._ledger.holding.write_passed(op.ino, through)
        else:  # this Write restates the attributes, so that is not due any more
            self._said(op.ino)

    def _passing(self, op: Write) -> None:
        """If this Write overtakes held operations, remember to send its attributes again: they will overwrite them."""
        holding = self._ledger.holding
        if holding.waits_for(op.ino):
            self._ledger.entries.restate.add(op.ino)
            last = self.last.setdefault(op.ino, Pending(op.size))
            last.ctime_ns = op.ctime_ns
            if holding.sets_attributes(op.ino):
                last.mtime_ns = op.mtime_ns
                last.mode = op.mode if op.mode is not None else last.mode

    def _give_up_spill(self, item: Item) -> None:
        if item.settles is not None:
            self._ledger.writes.spill_committed(*item.settles)

    def _take_held(self, accepted: HeldRecord, found: Found) -> None:
        if (record := self._verdicts.final_held(accepted)) is not accepted:
            self._doubt_replaced(accepted.hold, accepted.op)
        self._shown(record.op)
        if isinstance(record.op, Write):
            self._ledger.writes.spills.entered(record.op.ino, record.spilled_through)
            self._passing(record.op)
        if record.hold in self._verdicts.aside_holds:
            self._take_aside(record.op)
            self._ledger.entries.skip_holds(record.hold)
        else:
            self._ledger.hold_again(record, segment_of(found.position))

    def _shown(self, op: Operation) -> None:
        """Repeat the effects of an operation on dirty bytes and future attributes."""
        pending = self._ledger.pendings.get(getattr(op, "ino", 0))
        if isinstance(op, Write):
            self._content.rewritten(op.ino, op.extents)
            if pending is not None:
                pending.entered()
        elif isinstance(op, Truncate):
            self._content.cut(op.ino, op.size)
            self._ledger.writes.spills.resized(op.ino, op.size)
            if pending is not None:
                pending.size = op.size
                pending.entered()
        else:
            if isinstance(op, PunchHole):
                self._content.cut(op.ino, op.offset, op.offset + op.length)
            self._ledger.overtake(op)
        changed = (op.dst,) if isinstance(op, CloneRange) else inodes_met(op)
        for ino in changed if self.last else ():
            if ino in self.last:
                self.last[ino].overtaken(op)

    def _take_spill(self, record: SpillRecord, position: int) -> None:
        spilled = record.spilled
        if spilled.number >= self.torn.get(spilled.ino, spilled.number + 1):
            return
        if self._verdicts.is_undone(spilled, position):
            return
        self._content.restore(spilled)
        self._ledger.writes.spilled(spilled, segment_of(position), record.size, record.written_ns)
        if record.size >= 0:
            self._take_coming(spilled.ino, record)
        elif spilled.forgets:
            self._ledger.pendings.pop(spilled.ino, None)  # the bytes were dropped

    def _take_coming(self, ino: InodeId, record: SpillRecord | ComingRecord) -> None:
        pending = self._ledger.pendings.setdefault(ino, Pending(record.size))
        pending.size = record.size
        pending.mtime_ns, pending.ctime_ns = record.mtime_ns, record.ctime_ns
        pending.mode = record.mode


def torn_save(ino: int) -> ChunkFault:
    """The error for a file whose last save was undone, because a power cut has lost some of its spilled bytes."""
    return ChunkFault(
        Code.DAMAGED,
        f"inode {ino} is as before its last save, except for uploaded parts, "
        "because the local disk lacks some of its bytes",
    )


def read_journal(journal: Journal, verdicts: Verdicts) -> None:
    """Run the first pass."""
    for found in journal.replay():
        verdicts.learn(found)
