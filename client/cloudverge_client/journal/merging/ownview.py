"""The space as the programs of this device see it: with their uncommitted work, and without the changes of others.

``OwnView`` reads this view from the local rows. After a start, ``Insisting`` builds these rows again, so that a mount
that was stopped reconciles like one that kept running. Nothing of this is written to the journal.

A *stand-in* is a made-up row for an inode that the uncommitted operations need, but whose earlier row this mount no
longer has. It is recognised by its creation time, ``_UNBORN_NS``.
"""

import stat
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from cloudverge_client.journal.merging.outcome import Outcome, effects
from cloudverge_client.journal.reconcile import Others, Place, Reconciler, contents_met
from cloudverge_client.journal.unsavedattributes import Pending
from cloudverge_client.metadata.cache import UNKNOWN, Rows
from cloudverge_host.caps import cap
from cloudverge_protocol.ids import FIRST_FREE_ID, ROOT_INODE, DentryId, InodeId
from cloudverge_protocol.inodes import Dentry, Inode
from cloudverge_protocol.operations import Create, Link, Operation, Rmdir
from cloudverge_protocol.workset import WorkingSet

PAGE: Final = cap(1000, tiny=3)
_UNBORN_NS: Final = -1


def stand_in(ino: int, kind: int) -> Inode:
    """A row for an inode that neither the servers nor the local database have any more."""
    mode = kind | (0o700 if stat.S_ISDIR(kind) else 0o600)
    return Inode(InodeId(ino), mode, 0, 0, 1, 0, 0, 0, 0, _UNBORN_NS, parent=ROOT_INODE)


def as_stand_in(row: Inode) -> Inode:
    """A copy of the servers' row of a file, with the creation time that makes it a stand-in.

    It is used when both this mount and another device have written the file, and this mount lacks its own earlier row.
    """
    return replace(row, btime_ns=_UNBORN_NS)


def is_stand_in(row: Inode) -> bool:
    """Whether this row is a stand-in, and so does not describe the file as this device had it.

    Where a stand-in has a hole (a range without extents), the real file may have had data. So a conflict copy that is
    made from a stand-in reports the bytes of its holes as missing.
    """
    return row.btime_ns == _UNBORN_NS


class OwnView:
    """Answers questions about the names and inodes that this device's programs see. Valid until the rows change."""

    def __init__(self, rows: Rows, pendings: Mapping[int, Pending], mine: Outcome, others: Others) -> None:
        self._rows, self._pendings, self._mine, self._others = rows, pendings, mine, others
        self._untouched: dict[int, list[Place]] = {ino: [] for ino in (ROOT_INODE, *mine.created)}
        self._placed = defaultdict[int, list[Place]](list)
        for place, ino in mine.after.items():
            self._placed[ino].append(place)

    def learn(self, inos: Iterable[int]) -> None:
        """Find the names of these inodes, and of the folders above them.

        Pass many at once: a search reads all names.
        """
        while level := set(inos) - self._untouched.keys():
            found = set(self._rows.replica.all_names_of(level))
            for changes in (self._rows.being_written, self._rows.changes):
                entries = (entry for names in changes.names.values() for entry in names.values())
                found.update((e.ino, e.parent, e.name) for e in entries if e is not None and e.ino in level)
            self._untouched.update({ino: [] for ino in level})
            for ino, parent, name in sorted(found):
                if (parent, name) not in self._mine.after and self.at((parent, name)) == ino:
                    self._untouched[ino].append((parent, name))
            inos = [folder for ino in level for folder, _ in self.names(ino)]

    def names(self, ino: int) -> list[Place]:
        """The known names of an inode."""
        if ino not in self._untouched:
            self.learn((ino,))
        found = [*self._placed.get(ino, ()), *self._untouched[ino]]
        # A name that others have deleted; used if no local name is known.
        last = self._others.removed.get(ino)
        if found or last is None or last in self._mine.after or ino in self._mine.lost:
            return found
        return [last]

    def path(self, folder: int) -> list[bytes]:
        """The names of the folders down to this one, as far as they are known."""
        found: dict[int, bytes] = {}
        while folder not in found and (names := self.names(folder)):
            found[folder], folder = names[0][1], names[0][0]
        return list(reversed(found.values()))

    def has_name(self, ino: int) -> bool:
        """Whether the inode has a name, even an unknown one."""
        row = self.row(ino)
        return bool(self.names(ino)) or (row is not None and row.nlink > 0)

    def at(self, place: Place) -> int | None:
        """The inode with this name. Returns 0 if the name is unused, and None if that is unknown."""
        if place in self._mine.after:
            return self._mine.after[place]
        entry = self._rows.name(*place)
        if not isinstance(entry, Dentry):
            return None if entry is UNKNOWN else 0
        return None if self._is_theirs(entry) else entry.ino

    def _is_theirs(self, entry: Dentry) -> bool:
        """Whether this name must be hidden, because another device has made or changed its file.

        Such a name can be in the local rows if its folder was listed after that change.
        """
        if entry.ino in self._mine.inodes or stat.S_ISDIR(entry.kind):
            return False
        row = self.row(entry.ino)
        return entry.ino in self._others.born or (row is not None and self._others.is_newer(row))

    def row(self, ino: int) -> Inode | None:
        """The inode as programs see it, with the size and times of its dirty bytes.

        None if it is unknown or deleted.
        """
        node, pending = self._rows.node(ino), self._pendings.get(ino)
        row = None if node is None else node.row
        return row if row is None or pending is None else pending.over(row, row.hole_bytes)

    def xattrs(self, ino: int) -> Mapping[bytes, bytes]:
        """The known extended attributes."""
        return self._rows.xattrs(ino)

    def children(self, folder: int) -> Iterator[tuple[Place, int]]:
        """The known names in a folder, with their inodes."""
        after = 0
        while page := self._rows.page(folder, after, PAGE):
            yield from (((folder, name), ino) for _, name, ino, *_ in page)
            after = page[-1][0]


class Insisting(Reconciler):
    """Applies the uncommitted operations to the rows again, without adapting them to the changes of others.

    Unlike its base class, it changes no operation. Instead, it changes the rows to what each operation expects to find.
    """

    def __init__(self, others: Others, mine: Outcome, rows: Rows) -> None:
        super().__init__(others, (), b"", {})
        self._rows = rows
        self._folders = {folder for folder, _ in mine.after}
        self._folders.update(op.ino for op in mine.name_changes if isinstance(op, Rmdir))

    def may_drop(self, op: Operation) -> bool:
        """Never drop an operation. See ``Reconciler``."""
        return False

    def fit(self, op: Operation, ws: WorkingSet) -> Operation | None:
        """Add or remove the rows and names that would make the rules refuse ``op``, and return ``op`` unchanged."""
        rows, changes = self._rows, effects(op)
        for ino in (op.ino,) if isinstance(op, Link) else contents_met(op):
            self._existing(ino, ws)
        for folder in (op.parent,) if isinstance(op, Create) else (place[0] for place, _, _ in changes):
            self._folders.add(folder)
            row = self._existing(folder, ws)
            if row.nlink < 2:
                rows.put_inode(replace(row, nlink=2))
        staying = {after for _, _, after in changes}
        for (folder, name), before, _ in changes:
            there = ws.dentry(InodeId(folder), name)
            if not before:
                if there is not None:
                    rows.drop_name(folder, name)
                continue
            row = self._existing(before, ws)
            if there is None or there.ino != before:
                dentry = DentryId(max(before, FIRST_FREE_ID))  # inodes and names share one range of ids
                rows.put_name(Dentry(InodeId(folder), name, row.ino, stat.S_IFMT(row.mode), dentry))
            if row.entries and before not in staying:
                rows.put_inode(replace(row, entries=0))
        return op

    def _existing(self, ino: int, ws: WorkingSet) -> Inode:
        row = ws.inode(InodeId(ino))
        if row is None:
            row = stand_in(ino, stat.S_IFDIR if ino in self._folders else stat.S_IFREG)
            self._rows.put_inode(row)
        return row
