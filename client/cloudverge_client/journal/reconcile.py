"""Collects what other devices have done since this mount last knew the space (``Others``); makes conflict names. Pure.

The package ``merging`` decides what becomes of offline work, by comparing the results of both sides. ``Reconciler`` is
a simpler method, for a start of the mount that needs no such comparison. Its ``fit`` takes the uncommitted operations
one by one, and returns the operation to do in place of each, or None.
"""

import stat
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from cloudverge_client.journal.order import Held
from cloudverge_client.journal.outbox import Item
from cloudverge_client.metadata.stalerows import StaleRows
from cloudverge_protocol.ids import NAME_MAX, ROOT_INODE, InodeId
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.operations import (
    RENAME_EXCHANGE,
    CloneRange,
    Create,
    Link,
    LogEntry,
    Operation,
    PunchHole,
    Reap,
    Removexattr,
    Rename,
    Rmdir,
    Setattr,
    Setxattr,
    Truncate,
    Unlink,
    Write,
)
from cloudverge_protocol.touched import Touched, nothing_touched
from cloudverge_protocol.workset import WorkingSet

NAMES_MAX: Final = 10_000  # conflict names that are tried

Place = tuple[int, bytes]  # folder and name


class Others:
    """What other devices have done, collected from the oplog up to ``seq``.

    If ``is_complete`` is False, the oplog could not tell all changes, and the sets below lack some.
    """

    def __init__(self, seq: int, *, is_complete: bool = True) -> None:
        self.seq, self.is_complete = seq, is_complete
        self.touched: Touched = nothing_touched()
        self.stale: StaleRows | None = None  # further touched rows, if there are very many
        self.contents: set[int] = set()  # files whose bytes were changed or deleted, and deleted folders
        self.written: set[int] = set()  # files whose bytes were changed
        self.attributed: set[int] = set()  # inodes whose attributes were set
        self.born: set[int] = set()
        self.folders: set[int] = set()  # folders that others have deleted
        self.named: dict[int, Place] = {}  # inode -> the last name that it got
        # Set if the oplog could not be used. It is a seq: an inode whose version is higher may have been changed in any
        # way.
        self.since: int | None = None
        self.placed: set[Place] = set()  # names that were made or replaced, and still exist
        self.removed: dict[int, Place] = {}  # inode -> a name that was deleted or replaced
        self.committed: dict[int, int] = {}  # incarnation -> highest number of this mount's committed entries
        self.has_purge = False

    def add(self, entry: LogEntry) -> None:
        """Record an operation of another device."""
        self.touched.add(entry.op)
        self.contents.update(content_changed(entry.op))
        op = entry.op
        self.written.update(content_changed(op))
        if isinstance(op, Create):
            self.born.add(op.ino)
        if isinstance(op, Unlink | Rmdir) or (isinstance(op, Rename) and not op.flags & RENAME_EXCHANGE):
            self.placed.discard((op.parent, op.name))
        if isinstance(op, Create | Link | Rename):
            place = (op.new_parent, op.new_name) if isinstance(op, Rename) else (op.parent, op.name)
            self.placed.add(place)
            self.named[op.ino] = place
            if isinstance(op, Rename) and op.flags & RENAME_EXCHANGE:
                self.named[op.target] = op.parent, op.name
        elif isinstance(op, Setattr | Setxattr | Removexattr):
            self.attributed.add(op.ino)
        elif isinstance(op, Rmdir):
            self.folders.add(op.ino)
        if isinstance(op, Unlink | Rmdir):
            self.contents.add(op.ino)
            self.removed[op.ino] = op.parent, op.name
        elif isinstance(op, Rename) and op.target not in (0, op.ino) and not op.flags & RENAME_EXCHANGE:
            self.contents.add(op.target)
            self.removed[op.target] = op.new_parent, op.new_name

    def is_newer(self, row: Inode) -> bool:
        """Whether a committed row can have changes of others that are not collected here."""
        if self.since is None:
            return self.is_complete and row.version > self.seq
        return row.version > self.since

    def add_own(self, entry: LogEntry) -> None:
        """Record that the oplog has this entry of our own: it is committed, even if the reply never arrived."""
        self.committed[entry.incarnation] = max(entry.number, self.committed.get(entry.incarnation, 0))

    def is_committed(self, source: Held | Item) -> bool:
        """Whether the metaserver already has this operation of this mount."""
        return isinstance(source, Item) and source.number <= self.committed.get(source.incarnation, 0)


def content_changed(op: Operation) -> tuple[int, ...]:
    """The file whose bytes ``op`` changes."""
    if isinstance(op, Write | Truncate | PunchHole):
        return (op.ino,)
    return (op.dst,) if isinstance(op, CloneRange) else ()


def contents_met(op: Operation) -> tuple[int, ...]:
    """The files whose bytes ``op`` needs or changes."""
    return (op.src, op.dst) if isinstance(op, CloneRange) else content_changed(op)


def conflict_name(name: bytes, label: bytes, number: int, length: int = NAME_MAX) -> bytes:
    """Make a name like ``notes (ann-laptop, 2026-12-01).txt`` for ``notes.txt``.

    A ``number`` above 1 follows the label.
    """
    stem, dot, ending = name.rpartition(b".")
    if not stem or len(ending) > NAME_MAX // 4:
        stem, dot, ending = name, b"", b""
    end = b" (" + label + b")" + (b" %d" % number if number > 1 else b"") + dot + ending
    return _shortened(stem, length - len(end)) + end


def _shortened(name: bytes, length: int) -> bytes:
    """Cut a name to at most ``length`` bytes, without splitting a UTF-8 character.

    Invalid UTF-8 is cut byte by byte.
    """
    letters = name.decode("utf-8", "surrogateescape")
    while len(name) > length:
        letters = letters[:-1]
        name = letters.encode("utf-8", "surrogateescape")
    return name


class Reconciler:
    """Fits this mount's uncommitted operations to the changes of others, one by one.

    ``label`` is the device and date for conflict names. ``above`` maps each folder to its parent, as this mount knew
    it.
    """

    def __init__(
        self,
        others: Others,
        own: Iterable[Operation],
        label: bytes,
        above: Mapping[int, int],
    ) -> None:
        self.is_committed = others.is_committed
        self._contents, self._placed = others.contents, others.placed
        self._label, self._above = label, above
        # A name that this mount has used -> the conflict name that its file got instead.
        self._moved: dict[Place, bytes] = {}
        # Own new folder -> the folder of the same name that another device has made.
        self._merged: dict[int, int] = {}
        self._staying, self._moving = _staying(own, others.contents)
        # The entries that were changed or dropped; see ``amend``.
        self.entries: dict[tuple[int, int], Operation | None] = {}
        self.held: dict[int, Operation | None] = {}
        self.renamed: list[tuple[Place, Place]] = []  # pairs of the wanted name and the conflict name
        self.kept: list[Place] = []  # names that this mount has deleted, but others have changed

    def may_drop(self, op: Operation) -> bool:
        """Whether this refused operation can be dropped without losing a file or any bytes."""
        return isinstance(op, Rename | Unlink | Rmdir | Setattr | Setxattr | Removexattr | Reap)

    def changed(self, source: Held | Item, op: Operation | None) -> None:
        """Note that ``op`` replaces the uncommitted operation ``source``. None drops that operation."""
        if isinstance(source, Item):
            self.entries[source.incarnation, source.number] = op
        else:
            self.held[source.hold] = op

    def fit(self, op: Operation, ws: WorkingSet) -> Operation | None:
        """The operation to do in place of ``op``, or None to drop it. If ``ws`` raises, nothing has changed."""
        if isinstance(op, Create | Link):
            return self._fit_new(op, ws)
        if isinstance(op, Rename):
            return self._fit_rename(op, ws)
        if isinstance(op, Unlink | Rmdir):
            return self._fit_removal(op, ws)
        if isinstance(op, Setattr | Setxattr | Removexattr) and ws.inode(op.ino) is None:
            return None
        if isinstance(op, Reap) and not ws.is_orphan(op.ino):
            return None  # the file has a name again, so it must not be deleted
        return op

    def _fit_new(self, op: Create | Link, ws: WorkingSet) -> Operation | None:
        parent = self._folder(op.parent, ws)
        if not op.name:
            return replace(op, parent=parent)
        if isinstance(op, Link) and _is_gone(op.ino, ws):
            return None
        there = ws.dentry(parent, self._moved.get((op.parent, op.name), op.name))
        if there is not None and there.ino == op.ino:
            return None  # it has this name already
        if there is not None and isinstance(op, Create) and self._merges(op, there):
            self._merged[op.ino] = there.ino
            return None
        return replace(
            op, parent=parent, name=self._settle((op.parent, op.name), parent, there is not None, ws)
        )

    def _merges(self, op: Create, there: Dentry) -> bool:
        return stat.S_ISDIR(op.mode) and stat.S_ISDIR(there.kind) and op.ino not in self._moving

    def _fit_rename(self, op: Rename, ws: WorkingSet) -> Operation | None:
        parent, new_parent = self._folder(op.parent, ws), self._folder(op.new_parent, ws)
        name = self._moved.get((op.parent, op.name), op.name)
        new_name = self._moved.get((op.new_parent, op.new_name), op.new_name)
        here, there = ws.dentry(parent, name), ws.dentry(new_parent, new_name)
        if here is None or here.ino != op.ino or op.ino in self._staying:
            return None
        target = 0 if there is None else there.ino
        if op.flags & RENAME_EXCHANGE:
            if not target or target != op.target:
                return None
        elif target and (target != op.target or self._has_changed(there, target)):
            new_name, target = self._settle((op.new_parent, op.new_name), new_parent, True, ws), 0
        return replace(
            op, parent=parent, name=name, new_parent=new_parent, new_name=new_name, target=InodeId(target)
        )

    def _fit_removal(self, op: Unlink | Rmdir, ws: WorkingSet) -> Operation | None:
        parent = self._folder(op.parent, ws)
        name = self._moved.get((op.parent, op.name), op.name)
        here, row = ws.dentry(parent, name), ws.inode(op.ino)
        if (
            here is None
            or here.ino != op.ino
            or self._has_changed(here, op.ino)
            or (row is not None and row.entries)
        ):
            if here is not None and here.ino == op.ino:
                self.kept.append((parent, name))
            return None
        return replace(op, parent=parent, name=name)

    def _has_changed(self, there: Dentry | None, ino: int) -> bool:
        """Whether others have changed this file, or have moved it to this name, which may then be its only one."""
        return ino in self._contents or (there is not None and (there.parent, there.name) in self._placed)

    def _settle(self, wanted: Place, parent: InodeId, is_taken: bool, ws: WorkingSet) -> bytes:
        """The name in ``parent`` for what this mount has put at ``wanted``."""
        if not is_taken:
            return self._moved.get(wanted, wanted[1])
        for number in range(1, NAMES_MAX):
            name = conflict_name(wanted[1], self._label, number)
            if ws.dentry(parent, name) is None:
                break
        self._moved[wanted] = name
        self.renamed.append((wanted, (parent, name)))
        return name

    def _folder(self, ino: int, ws: WorkingSet) -> InodeId:
        """The folder to use in place of one that this mount knew.

        If others have deleted it, the nearest folder above it.
        """
        ino = self._merged.get(ino, ino)
        while ino != ROOT_INODE and _is_gone(ino, ws):
            ino = self._above.get(ino, ROOT_INODE)
        return InodeId(ino)


def _is_gone(ino: int, ws: WorkingSet) -> bool:
    row = ws.inode(InodeId(ino))
    return row is None or (not row.nlink and not ws.is_orphan(InodeId(ino)))


def _staying(own: Iterable[Operation], changed: set[int]) -> tuple[set[int], set[int]]:
    """Two sets of inodes: the files that must keep their names, and all that this mount moves or deletes.

    Some editors save by renaming the old file, and writing a new one with its name. If others have changed the old file
    (``changed``), it must keep its name.
    """
    staying, moving = set[int](), set[int]()
    left: dict[Place, int] = {}  # name -> the changed file that this mount has moved away from it
    for op in own:
        if isinstance(op, Create | Link | Rename):
            place = (op.new_parent, op.new_name) if isinstance(op, Rename) else (op.parent, op.name)
            staying.update({left[place]} if place in left else ())
        if isinstance(op, Rename):
            moving.add(op.ino)
            if op.ino in changed:
                left[op.parent, op.name] = op.ino
            staying.update({op.target} & changed)
        elif isinstance(op, Unlink | Rmdir):
            moving.add(op.ino)
            staying.update({op.ino} & changed)
    return staying, moving
