"""The ledger: the one place where a mount accepts an operation.

A system call returns before the metaserver has heard of it. Programs must see the change at once, and a crash of the
mount must not lose it. So the ledger checks the rules, writes a journal record, and changes the *rows*: the local copy
of inodes, names and extents. All of this is synchronous. No other task runs between the check and the write to the
journal, so no lock is needed, and programs see the changes in the order of the journal. An exception leaves no trace.

An accepted operation is *held* if it must wait (see ``order``). Then, or at once, it becomes an *entry* in the outbox.
In the end it is *committed* or *set aside*.

Example: Ann's editor writes report.tmp and renames it to report.odt. The Create becomes an entry at once. The Rename is
held until the bytes are durable and their Write is an entry. Her programs see the new report.odt all the time.

Every accepted operation changes the rows at once, even if it is held. So the metaserver can apply operations in another
order than the mount did. The results are equal, because the orders differ only in three cases:

- The operations have no row in common.
- They change different names of one folder. The module ``entries`` then sends the folder's times again.
- One of them is a Write, which changes the rows only when its bytes are durable. Until then, ``Ledger.pendings`` has
  the size and times of the dirty file (see ``unsavedattributes``).
"""

import itertools
import stat
from collections.abc import Callable, Iterable, Sequence

from cloudverge_client.journal.entries import Entries, attributes_of
from cloudverge_client.journal.filewrites import Writes
from cloudverge_client.journal.leasecover import LeaseCover
from cloudverge_client.journal.order import EXCLUSIVE, HELD_MAX, Held, Overlap
from cloudverge_client.journal.outbox import Item, entry_of
from cloudverge_client.journal.records import HeldRecord
from cloudverge_client.journal.segments import Journal
from cloudverge_client.journal.subscribers import Subscribers
from cloudverge_client.journal.unsavedattributes import Pending
from cloudverge_client.metadata.cache import Rows
from cloudverge_client.metadata.workingset import LocalSet
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_protocol.ids import FILE_BYTES_MAX, ROOT_INODE, InodeId
from cloudverge_protocol.operations import (
    RENAME_EXCHANGE,
    ChunkDone,
    Create,
    Entry,
    Link,
    Operation,
    PunchHole,
    Rename,
    Truncate,
    Unlink,
    Write,
)
from cloudverge_protocol.rules import apply
from cloudverge_protocol.touched import Touched, inodes_met

__all__ = ["Ledger", "made"]


class Ledger:
    """Accepts operations, and restores them after a start."""

    def __init__(self, rows: Rows, journal: Journal, rights: Rights, clock_ns: Callable[[], int]) -> None:
        self.clock_ns = clock_ns  # for the times in operations
        self.seq = -1  # the rows include all committed changes up to this seq
        self.rows = rows
        self.journal = journal
        self.rights = rights
        self.local = LocalSet(rows)
        self.entries = Entries(rows, journal, rights)
        self.holding = self.entries.holding
        self.outbox = self.entries.outbox
        self.quota = self.entries.quota
        self.writes = Writes(self.entries, self.local, journal)
        self.pendings = self.writes.pendings
        # Rows that were dropped to be loaded again, and to which our uncommitted operations are not applied again yet
        # (see ``rebuild``).
        self.unbuilt: Touched | None = None
        self.merges = 0  # how often reconciling has added operations
        # The most recent conflict copies: inode of the original file -> inode of its copy.
        self.copies: dict[int, int] = {}
        self.cover = LeaseCover()
        self.subscribers = Subscribers()
        # Called when an accepted operation must wait.
        self.on_held: Callable[[Held], None] = lambda held: None

    def accept(self, op: Operation, newborn: int = 0, sources: tuple[int, ...] = (), growth: int = 0) -> None:
        """Check ``op``, record it in the journal, and apply it to the rows.

        ``newborn`` is the inode that it creates, or 0. ``sources`` are dirty files whose bytes must be committed before
        it; the caller has saved these bytes in the spill file. ``growth`` is the number of bytes that it adds to the
        used space.

        Raises Refused, NotLoaded (load and call again) or NoRoom (the journal's disk is full).
        """
        local, holding, spills = self.local, self.holding, self.writes.spills
        local.begin(newborn)
        apply(op, local)
        if not local.staged:
            return  # a rename of a file to another name of itself
        ended = 0 if newborn else local.ended
        item = Item(
            settles=(ended, spills.last(ended)) if ended and ended in spills else None,
            growth_bytes=growth,
            growth_inodes=1 if newborn else -1 if ended else 0,
        )
        met = self._met(op) if sources or holding.held else ()
        overlap = holding.overlap_of(op, met) if met else EXCLUSIVE
        if sources or (met and holding.blocks(op, met, overlap) and not self._makes_room(op)):
            held = self._hold_back(op, met, overlap, sources, item)
            local.commit()
            self.on_held(held)
        else:
            self.entries.enter(op, item)
            local.commit()
        if newborn and met:
            holding.created(met[0], newborn)
        self.subscribers.accepted(op)
        if self.pendings and not newborn:
            self.overtake(op)
        if ended:
            self.writes.ended(InodeId(ended))

    def _makes_room(self, op: Operation) -> bool:
        """Whether ``op`` deletes a file while the chunkservers are full, and may overtake the held operations nearby.

        Otherwise there would be a deadlock: a rename in the folder waits for an upload, the upload waits for free
        space, and the deletion that frees the space waits for the rename. Overtaking affects only the times of the
        folder: a held operation on the same name would touch the file, too, and this method checks that none does.
        """
        return type(op) is Unlink and not self.holding.meets(op.ino) and self.quota.are_servers_full

    def _hold_back(
        self, op: Operation, met: tuple[int, ...], overlap: Overlap, sources: tuple[int, ...], item: Item
    ) -> Held:
        if len(self.holding) >= HELD_MAX and self.rights.contact.is_away:
            raise self.rights.contact.out_of("renames and links of files that are not uploaded")
        if isinstance(op, Truncate | PunchHole) and self.holding.waits_for(op.ino):
            self._check_cut(op)
        waits = tuple((InodeId(ino), self.writes.spilled_through(InodeId(ino))) for ino in sources)
        held = self.entries.hold(op, met, item, waits, overlap)
        self.holding.add(held, waits)
        return held

    def _check_cut(self, op: Truncate | PunchHole) -> None:
        """Refuse a truncation or hole (a *cut*) in a file for whose dirty bytes a rename waits.

        The cut would be held behind the rename, but later Writes of the file overtake the rename. The metaserver would
        apply the cut after these Writes, and remove bytes that were written after it. A cut that removes all dirty
        bytes is allowed.
        """
        start, end = (
            (op.size, FILE_BYTES_MAX) if isinstance(op, Truncate) else (op.offset, op.offset + op.length)
        )
        dirty = self.writes.content.dirty_ranges
        if dirty(op.ino, 0, start) or dirty(op.ino, end, FILE_BYTES_MAX):
            raise self.rights.contact.out_of("cuts in a file that was changed and then renamed")

    def _met(self, op: Operation) -> tuple[int, ...]:
        met = inodes_met(op)
        if type(op) is Rename and op.parent != op.new_parent:
            return (*met, *self._chain(op))
        return met

    def _chain(self, op: Rename) -> list[int]:
        """If ``op`` moves a folder: its new parent and all folders above that, except the root.

        The check that no folder is moved into itself reads their rows.
        """
        chain: list[int] = []
        moves = [(op.ino, op.new_parent)]
        if op.flags & RENAME_EXCHANGE:
            moves.append((op.target, op.parent))
        for moved, place in moves:
            row = self.local.inode(moved)
            if row is None or not stat.S_ISDIR(row.mode):
                continue
            while place not in (ROOT_INODE, 0):
                chain.append(place)
                above = self.local.inode(place)
                place = InodeId(0) if above is None else above.parent
        return chain

    def is_marked(self, ino: int) -> bool:
        """Whether a file has an upload mark.

        A caller that replaces its contents must end the upload mark with a Truncate.
        """
        row = self.entries.row(ino)
        return row is not None and bool(row.upload)

    def wants_stored(self, ino: int) -> bool:
        """Whether dirty bytes of this file must be uploaded before any of them is cut off.

        They must be if a rename or link waits for them (I9). While the servers are away, no upload is possible, but
        users still save the same file repeatedly. Then the cut is allowed, and the rename waits for the new bytes
        instead.
        """
        return self.holding.waits_for(ino) and not self.rights.contact.is_away

    def overtake(self, op: Operation) -> None:
        """Drop the unsent times and mode of a dirty file (``pendings``) if the newer operation ``op`` replaces them."""
        for ino in (getattr(op, "ino", 0), getattr(op, "target", 0), getattr(op, "dst", 0)):
            pending = self.pendings.get(ino) if isinstance(ino, int) else None
            if pending is not None and type(op) is not Write:
                pending.overtaken(op)

    # --- replay (see ``replay``) -------------------------------------------------------------------------

    def hold_again(self, record: HeldRecord, segment: int) -> None:
        """Restore a waiting operation of the journal."""
        op, through = record.op, record.spilled_through
        settles = (op.ino, through) if through and isinstance(op, Write) else None
        item = Item(segment=segment, receipts=record.receipts, settles=settles)
        held = Held(record.hold, op, record.met, item, Overlap(record.shared, record.after))
        self.entries.keep(item)
        self.entries.skip_holds(record.hold)
        if isinstance(op, Write) and self.holding.blocks_write(op.ino):
            self.holding.add_write(held, through)
        elif isinstance(op, ChunkDone):
            self.holding.add_done(held, op.chunk)
        else:
            self.holding.add(held, record.sources)

    def show_last(self, ino: int, last: Pending) -> None:
        """After a replay, give a file the attributes of its last Write again.

        That Write has overtaken older, held operations. The replay applies these after it, so they have overwritten its
        newer times or mode.
        """
        row = self.entries.row(ino)
        if row is None or not row.nlink:
            self.entries.restate.discard(ino)
            return
        if last.ctime_ns is not None and last.ctime_ns <= row.ctime_ns:
            last.ctime_ns = None  # another device has changed the file since
        last.size = row.size
        shown = last.over(row, row.hole_bytes)
        if shown != row:
            self.local.begin()
            apply(attributes_of(shown), self.local)
            self.local.commit()
        elif not self.holding.meets(ino):
            self.entries.restate.discard(ino)

    # --- after a commit, or giving up ----------------------------------------------------------------------

    def committed(self, items: Sequence[Item]) -> None:
        """Release the journal segments and spilled bytes of these operations, which were committed or given up."""
        self.entries.drop(*items)
        for item in items:
            if item.settles is not None:
                self.writes.spill_committed(*item.settles)

    def give_up(self, held: Iterable[Held]) -> None:
        """Drop these held operations without making entries of them.

        Release the operations that waited only for them.
        """
        chosen = list(held)
        hopeless = {waiting.hold for waiting in chosen}
        ready: list[Held] = []
        for waiting in reversed(chosen):
            ready.extend(self.holding.release(waiting))
            self.committed((waiting.item,))
            self.entries.restate.difference_update(waiting.met)
        self.entries.release_all(follower for follower in ready if follower.hold not in hopeless)

    def drop_dead_spill(self) -> None:
        """After a replay, free the spilled bytes of files that are not dirty any more.

        They stay if an uncommitted operation contains them, because its commit will free them.
        """
        items = itertools.chain(self.outbox, (held.item for held in self.holding.held.values()))
        awaited = {item.settles[0] for item in items if item.settles is not None}
        writes = self.writes
        for ino in list(writes.spills):
            if ino not in awaited and ino not in self.pendings and not writes.content.is_dirty(InodeId(ino)):
                writes.spill_committed(ino, writes.spills.last(ino))

    def unsent(self) -> tuple[list[Entry], list[Held]]:
        """The journal entries that the metaserver does not have, and the held operations."""
        return [entry_of(item) for item in self.outbox], list(self.holding.held.values())

    def needs_old(self) -> bool:
        """Whether earlier incarnations must not be closed yet, because one of their Writes or Links is still held.

        Closing an incarnation releases its chunks and deletes its orphans, which such an operation may name.
        """
        return any(
            hold <= self.entries.old_hold and isinstance(held.op, Write | Link)
            for hold, held in self.holding.held.items()
        )

    def trim(self, replica_position: int) -> None:
        """Remove unneeded journal segments."""
        if self.writes.has_torn:
            return
        first = self.entries.needs.first(self.journal.segment)
        self.journal.trim(min(first, replica_position >> 32))


def made(op: Operation) -> int:
    """The inode that an operation creates, or 0."""
    return op.ino if type(op) is Create else 0
