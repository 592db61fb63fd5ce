"""The order of operations: decides which ones must wait, and for what. Pure: no I/O, no clock.

Names are committed at once, but bytes only after their upload, which can take minutes. If a rename were committed
before the bytes of its file, a crash would leave an empty or partial file in place of a good one. But small work must
not wait behind unrelated uploads either (I29).

So an operation is *held* if it must wait, *ready* when nothing is left to wait for, and then it becomes an entry. Most
operations become entries at once. The exceptions:

- A rename or link of a dirty file waits for the bytes that the file has at that time (I9).
- An operation that touches a row of a held operation waits for that operation (I1). Operations that change different
  names of one folder only *share* the folder, and do not wait for each other (I29).
- But a file is deleted, replaced or moved out of its folder only after the operations there that were accepted since
  its creation. It may be the old version of a file whose new version still waits for its rename.
- A Write is made late, when its bytes are durable. It overtakes the operations that wait for these bytes, and all
  operations behind them. It stays behind a held operation on its file that was accepted before the first of these.

Example: Ann's editor writes report.tmp, renames it to report.odt, and deletes the old backup report.bak. The rename
waits for the upload. The deletion waits for the rename, so a crash cannot lose both versions. A new notes.txt in the
same folder waits for nothing.

The held operations form a graph without cycles: each edge leads to a later operation, and a Write comes immediately
before the first operation that waits for its file. The functions return operations that are ready. The caller makes
them entries in that order and calls ``release`` for each, which can make others ready.

Rows are identified by their inode (see ``touched``), and an operation *meets* an inode if it touches one of its rows. A
*spill number* numbers the bytes saved in the spill file (see ``retention``). A ChunkDone, by which the mount gives up
its pin of a chunk, waits for the held Writes that name its chunk.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from cloudverge_client.journal.outbox import PLAIN, Item
from cloudverge_protocol.operations import (
    ChunkDone,
    Create,
    Link,
    Operation,
    Rename,
    Rmdir,
    Setattr,
    Unlink,
    Write,
)
from cloudverge_protocol.touched import inodes_met, names_met

HELD_MAX: Final = 20_000  # waiting operations at a time
# New files whose creation is remembered; the others count as older than all held operations.
BIRTHS_MAX: Final = 20_000

Key = int | tuple[int, bytes]  # an inode, or a name in a folder


class Overlap(NamedTuple):
    """The folders that an operation only shares with others, because they change different names there.

    ``after`` is set if the operation must still wait for some held operations in these folders: for those with a number
    above ``after``.
    """

    folders: tuple[int, ...] = ()
    after: int | None = None


EXCLUSIVE: Final = Overlap()


class Held:
    """A held operation with the number ``hold``.

    It waits for the operations in ``preds``, and for the bytes of the files in ``sources``. ``keys`` are the inodes and
    names that it touches and does not merely share. ``is_lent`` says that another mount may have the leases of the
    folders that it shares.
    """

    __slots__ = (
        "followers",
        "hold",
        "is_lent",
        "item",
        "keys",
        "locked",
        "met",
        "op",
        "overlap",
        "preds",
        "sources",
    )

    def __init__(
        self, hold: int, op: Operation, met: tuple[int, ...], item: Item = PLAIN, overlap: Overlap = EXCLUSIVE
    ) -> None:
        self.overlap, self.keys, self.is_lent = overlap, _keys(op, met, overlap), False
        # Files with a file lock, whose leases the mount keeps while their folder is lent
        # (``LentFolders._keep_locked``).
        self.locked: tuple[int, ...] = ()
        self.hold = hold
        self.op = op
        self.met = met
        self.item = item
        self.preds: set[Held] = set()
        self.followers: list[Held] = []
        # Inode -> spill number of the awaited bytes; 0 if not all are spilled.
        self.sources: dict[int, int] = {}

    @property
    def is_ready(self) -> bool:
        """Whether it can become an entry now."""
        return not self.preds and not self.sources


class Holding:
    """All waiting operations, in their order."""

    def __init__(self) -> None:
        self.held: dict[int, Held] = {}
        # Inode or name -> the last held operation that has it among its ``keys``.
        self._last: dict[Key, Held] = {}
        self._inside: dict[int, dict[Held, None]] = {}  # folder -> the operations that share it, in order
        # New file -> the number of the last held operation in its folder when it was created.
        self._births: dict[int, int] = {}
        self._waiting: dict[int, list[Held]] = {}  # inode -> operations that wait for its bytes, in order
        # Inode -> the held operation on it that precedes the first one in ``_waiting``.
        self._before: dict[int, Held | None] = {}
        self._writes: dict[int, set[Held]] = {}  # chunk -> waiting Writes that name it
        self._setattrs: dict[int, int] = {}  # inode -> number of its waiting Setattrs

    def __len__(self) -> int:
        return len(self.held)

    # --- questions ------------------------------------------------------------------------------------------

    def overlap_of(self, op: Operation, met: tuple[int, ...]) -> Overlap:
        """Which folders a new operation only shares, and which of the held operations in them it must still follow."""
        if type(op) is Setattr and op.ino in self._inside and (op.mode, op.uid, op.gid) == (None, None, None):
            return Overlap((op.ino,), 0)  # rsync sets the times of a folder after its renames
        if not isinstance(op, Create | Link | Unlink | Rmdir | Rename):
            return EXCLUSIVE
        own, leaving = [op.ino], [op.ino] if type(op) is Unlink else []
        if type(op) is Rename:
            own.append(op.target)
            leaving = own if op.parent != op.new_parent else [op.target]
        after = min([self._births.get(ino, 0) for ino in leaving if ino], default=None) if leaving else None
        return Overlap(tuple({ino: None for ino in met if ino not in own}), after)

    def blocks(self, op: Operation, met: tuple[int, ...], overlap: Overlap = EXCLUSIVE) -> bool:
        """Whether a new operation must wait."""
        return any(self._earlier(op, _keys(op, met, overlap), overlap))

    def _earlier(self, op: Operation, keys: tuple[Key, ...], overlap: Overlap) -> Iterator[Held]:
        """The held operations for which a new one waits directly. Those for which these wait may be left out."""
        yield from filter(None, map(self._last.get, (*keys, *overlap.folders)))
        for key in keys:
            if type(key) is int and key in self._inside:
                yield from self._inside_after(key, self._last[key].hold if key in self._last else 0)
        if overlap.after is not None:
            for folder in self._inside.keys() & _losing(op):
                yield from self._inside_after(folder, overlap.after)

    def _inside_after(self, folder: int, hold: int) -> Iterator[Held]:
        for held in reversed(self._inside[folder]):
            if held.hold <= hold:
                return
            yield held
            if held.overlap.after is not None and held.overlap.after <= hold and folder in _losing(held.op):
                return  # this operation already waits for the remaining ones

    def blocks_write(self, ino: int) -> bool:
        """Whether a new Write of this file must wait."""
        if ino in self._waiting:
            return self._before[ino] is not None
        return ino in self._last

    def blockers(self, ino: int) -> list[int]:
        """The files whose bytes a new Write of this file waits for, the earliest first."""
        before = self._before[ino] if ino in self._waiting else self._last.get(ino)
        earlier = sorted(with_earlier([before]), key=lambda held: held.hold) if before else []
        return [file for held in earlier for file in held.sources]

    def blocks_done(self, chunk: int) -> bool:
        """Whether a waiting Write names ``chunk``."""
        return chunk in self._writes

    def waits_for(self, ino: int) -> bool:
        """Whether an operation waits for this file's bytes, which must not be dropped then."""
        return ino in self._waiting

    def sets_attributes(self, ino: int) -> bool:
        """Whether a waiting operation will set the mode, owner or times of this file."""
        return ino in self._setattrs

    def waiting_for(self) -> list[int]:
        """The inodes with bytes that operations wait for."""
        return list(self._waiting)

    def meets(self, ino: int) -> bool:
        """Whether a waiting operation touches this inode."""
        return ino in self._last or ino in self._inside

    def is_changed_inside(self, folder: int) -> bool:
        """Whether a waiting operation that shares this folder will set its times."""
        return any(folder in inodes_met(held.op) for held in self._inside.get(folder, ()))

    def holds(self, held: Held) -> bool:
        """Whether this operation still waits."""
        return self.held.get(held.hold) is held

    def before(self, ino: int) -> list[Held]:
        """The operations that must become entries so that all current changes of ``ino`` are entries."""
        return with_earlier(
            filter(None, (self._last.get(ino), self._before.get(ino), *self._inside.get(ino, ())))
        )

    def behind(self, files: Iterable[int]) -> set[Held]:
        """The operations that wait for bytes of these files, directly or through others."""
        found, todo = set[Held](), [held for ino in files for held in self._waiting.get(ino, ())]
        while todo:
            if (held := todo.pop()) not in found:
                found.add(held)
                todo += held.followers
        return found

    def waiting_since(self, ino: int, number: int) -> list[Held]:
        """The operations that wait for bytes of this file with the spill number ``number`` or higher.

        Operations that wait for bytes without a spill number are always included.
        """
        return [
            held for held in self.held.values() if ino in held.sources and not 0 < held.sources[ino] < number
        ]

    def after(self, met: Collection[int]) -> list[Held]:
        """The waiting operations that touch these inodes, directly or through others, in order."""
        rows, found = set(met), []
        for held in self.held.values():
            if not rows.isdisjoint(held.met):
                rows.update(held.met)
                found.append(held)
        return found

    # --- adding -----------------------------------------------------------------------------------------

    def add(self, held: Held, sources: Iterable[tuple[int, int]] = ()) -> None:
        """Add an operation. ``sources``: the dirty files that it waits for, with the spill number of their bytes."""
        for ino, number in sources:
            held.sources[ino] = number
            if ino not in self._waiting:
                self._waiting[ino] = []
                self._before[ino] = self._last.get(ino)
            self._waiting[ino].append(held)
        for before in self._earlier(held.op, held.keys, held.overlap):
            self._link(before, held)
        self._last.update(dict.fromkeys(held.keys, held))
        for folder in held.overlap.folders:
            self._inside.setdefault(folder, {})[held] = None
        if type(held.op) is Setattr:
            self._setattrs[held.op.ino] = self._setattrs.get(held.op.ino, 0) + 1
        # After a start, a held Write comes here instead of to ``add_write`` if the operations before it are no longer
        # in the journal. Its chunks must still be noted.
        self._name_chunks(held)
        self.held[held.hold] = held

    def created(self, folder: int, ino: int) -> None:
        """Note that the new file ``ino`` is younger than the operations that are held in ``folder`` at present."""
        if folder in self._inside and len(self._births) < BIRTHS_MAX:
            self._births[ino] = next(reversed(self._inside[folder])).hold

    def add_done(self, held: Held, chunk: int) -> None:
        """Add a ChunkDone, which waits for the held Writes that name its chunk."""
        for write in self._writes.get(chunk, ()):
            self._link(write, held)
        self.held[held.hold] = held

    def add_write(self, held: Held, through: int) -> None:
        """Add a Write that replaces the spill records of its file up to ``through``."""
        op = held.op
        assert isinstance(op, Write)
        ino = op.ino
        self._name_chunks(held)
        self.held[held.hold] = held
        if ino not in self._waiting:
            self._link(self._last[ino], held)
            self._last[ino] = held
            return
        before = self._before[ino]
        assert before is not None
        self._link(before, held)
        self._before[ino] = held
        self._satisfy(ino, through)

    def _name_chunks(self, held: Held) -> None:
        if isinstance(held.op, Write):
            for chunk in {extent.chunk for extent in held.op.extents}:
                self._writes.setdefault(chunk, set()).add(held)

    def write_passed(self, ino: int, through: int) -> list[Held]:
        """Note that a Write of this file has become an entry without waiting.

        Returns the operations that are ready as a result.
        """
        return self._satisfy(ino, through) if ino in self._waiting else []

    def spilled_over(self, ino: int, number: int) -> None:
        """Note that spilled bytes of this file were overwritten, and spilled again with the spill number ``number``.

        The overwritten bytes may never be uploaded. So the operations that waited for them must wait for the newer
        bytes.
        """
        for waiter in self._waiting.get(ino, ()):
            if waiter.sources[ino]:
                waiter.sources[ino] = max(number, waiter.sources[ino])

    def settled(self, ino: int) -> list[Held]:
        """Note that this file has no dirty bytes left. Returns the operations that are ready as a result."""
        return self._satisfy(ino, None) if ino in self._waiting else []

    def _satisfy(self, ino: int, through: int | None) -> list[Held]:
        """End the waits for this file's bytes up to the spill number ``through``. None means all of its bytes.

        If the Write with these bytes is itself held (``_before``), the operations wait for that Write instead. Returns
        the operations that are ready.
        """
        ready, rest = [], []
        before = self._before[ino]
        for waiter in self._waiting[ino]:
            number = waiter.sources[ino]
            if through is not None and not 0 < number <= through:
                rest.append(waiter)
                continue
            del waiter.sources[ino]
            if before is not None:
                self._link(before, waiter)
            if waiter.is_ready:
                ready.append(waiter)
        if rest:
            self._waiting[ino] = rest
        else:
            del self._waiting[ino], self._before[ino]
        return ready

    def _link(self, before: Held, after: Held) -> None:
        if before not in after.preds:
            after.preds.add(before)
            before.followers.append(after)

    # --- releasing --------------------------------------------------------------------------------------

    def release(self, held: Held) -> list[Held]:
        """Remove ``held``, which has become an entry or was set aside.

        Returns the operations that are ready as a result. Operations that are set aside must be released in reverse
        order.
        """
        del self.held[held.hold]
        self._unregister(held)
        ready = []
        for follower in held.followers:
            follower.preds.discard(held)
            if follower.is_ready and self.holds(follower):
                ready.append(follower)
        held.followers = []
        return ready

    def replace(self, changed: Mapping[int, Operation]) -> None:
        """Replace the held operations with these numbers by new ones, which can touch more rows.

        If any of them touches other rows than before, the edges of the graph may be too few. Then all held operations
        are chained in their present order, and none shares a folder. Writes and ChunkDones stay out of the chain: a
        Write must be able to precede the operations that wait for its bytes.
        """
        has_other_rows = not all(has_same_rows(op, self.held[hold].op) for hold, op in changed.items())
        for hold, op in changed.items():
            self.held[hold].op = op
            self.held[hold].met = tuple({*self.held[hold].met, *inodes_met(op)})
        before: Held | None = None
        for held in self.held.values() if has_other_rows else ():
            if not isinstance(held.op, Write | ChunkDone):
                if before is not None:
                    self._link(before, held)
                self._leave_folders(held)
                held.keys = tuple({*held.keys, *held.met})
                self._last.update(dict.fromkeys(held.met, held))
                before = held

    def bypass(self, held: Held) -> None:
        """Prepare to give up ``held`` alone: let the operations after it wait for those before it."""
        for before in held.preds:
            for after in held.followers:
                self._link(before, after)

    def _unregister(self, held: Held) -> None:
        for ino in held.sources:
            self._waiting[ino].remove(held)
            if not self._waiting[ino]:
                del self._waiting[ino], self._before[ino]
        self._leave_folders(held)
        for key in held.keys:
            if self._last.get(key) is held:
                before = _previous(held, key)
                if before is None:
                    del self._last[key]
                else:
                    self._last[key] = before
        for ino in held.met:
            if self._before.get(ino) is held:
                self._before[ino] = _previous(held, ino)
        if type(held.op) is Setattr:
            left = self._setattrs.pop(held.op.ino) - 1
            if left:
                self._setattrs[held.op.ino] = left
        if isinstance(held.op, Write):
            for chunk in {extent.chunk for extent in held.op.extents}:
                writes = self._writes[chunk]
                writes.discard(held)
                if not writes:
                    del self._writes[chunk]

    def _leave_folders(self, held: Held) -> None:
        for folder in self._inside.keys() & held.overlap.folders:
            self._inside[folder].pop(held, None)
            if not self._inside[folder]:
                del self._inside[folder]
        if not self._inside:
            self._births.clear()

    def all_ready(self) -> list[Held]:
        """All operations that are ready, in order; for the end of a replay."""
        return [held for held in self.held.values() if held.is_ready]


def with_earlier(held: Iterable[Held]) -> list[Held]:
    """These operations and all for which they wait, directly or through others."""
    seen: dict[int, Held] = {}
    todo = list(held)
    while todo:
        one = todo.pop()
        if one.hold not in seen:
            seen[one.hold] = one
            todo.extend(one.preds)
    return list(seen.values())


def has_same_rows(new: Operation, old: Operation) -> bool:
    """Whether one operation can take the place of another in the order."""
    return (type(new), *inodes_met(new), *names_met(new)) == (type(old), *inodes_met(old), *names_met(old))


def _losing(op: Operation) -> tuple[int, ...]:
    """The folders that lose a file by ``op``. There it must wait for the held operations after ``Overlap.after``."""
    if type(op) is Rename and op.target:
        return op.parent, op.new_parent
    return inodes_met(op)[:1]


def _keys(op: Operation, met: tuple[int, ...], overlap: Overlap) -> tuple[Key, ...]:
    if not overlap.folders:
        return met
    return (*[ino for ino in met if ino not in overlap.folders], *names_met(op))


def _previous(held: Held, key: Key) -> Held | None:
    """The held operation directly before ``held`` on this row. There can be one only if ``held`` is being set aside."""
    if not held.preds:
        return None
    before = [pred for pred in held.preds if key in pred.keys]
    last = [one for one in before if not any(one in other.preds for other in before)]
    return max(last, key=lambda one: one.hold, default=None)
