"""Reads from the oplog what each name and inode was before a device changed it. Pure.

Operations name the inodes that they meet, so the earlier state of a name is always known. That of an inode is known
only if a moment was recorded while it lasted. An older moment will not do: it lacks changes that must stay.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from cloudverge_protocol.ids import ID_MAX, InodeId
from cloudverge_protocol.operations import (
    RENAME_EXCHANGE,
    CloneRange,
    Create,
    Link,
    Operation,
    PunchHole,
    Removexattr,
    Rename,
    Rmdir,
    Setattr,
    Setxattr,
    Truncate,
    Unlink,
    Write,
    sets_only_mtime,
)
from cloudverge_protocol.retention import LOG_ENDINGS

Name = tuple[InodeId, bytes]
NONE: Final = InodeId(0)


class Changes(NamedTuple):
    """What an undo is to reverse. The *earlier state* of a name or inode is the one before the changes to undo."""

    # Each changed name: its folder, the name, and the inode that it had earlier (0: none).
    before: tuple[tuple[InodeId, bytes, InodeId], ...]
    name_seqs: tuple[int, ...]  # for each of ``before``, the seq of its first change to undo
    # Each inode concerned, the moment with its earlier state (0: none), and whether its contents or attributes were
    # changed.
    states: tuple[tuple[InodeId, int, bool], ...]
    # For each of ``states``, the seqs that began and ended the earlier state (0: it has not ended).
    spans: tuple[tuple[int, int], ...]
    created: tuple[InodeId, ...]
    theirs: tuple[InodeId, ...]  # the files that other devices have changed later
    moved: tuple[InodeId, ...]  # the inodes whose names other devices have changed later
    # The earlier mtimes of folders; None: the mtime is that of the folder's state in ``states``.
    mtimes: tuple[tuple[InodeId, int | None], ...]
    # The new log files of users' databases (such as SQLite's ``-wal``) that no operation has written to, except those
    # to undo.
    blank_logs: tuple[InodeId, ...]
    # The names from which any device has removed a log file that is not one of these. Each has that file's inode (0:
    # other devices have changed the file) and the seq of the removal.
    ended_logs: tuple[tuple[InodeId, bytes, InodeId, int], ...]


class UndoLog:
    """Gets the operations in their order. If the device and others take turns, only its last turn is undone."""

    def __init__(self) -> None:
        self.before: dict[Name, InodeId] = {}
        self.first: dict[Name, int] = {}  # the seq of the first change to undo
        self.spans: dict[InodeId, tuple[int, int]] = {}  # the seqs that began and ended the earlier state
        self.created: set[InodeId] = set()
        self.mtimes: dict[InodeId, int | None] = {}  # of folders; None: older than the operations
        self.theirs: set[InodeId] = set()  # others have edited them later
        self.moved: set[InodeId] = set()  # others have changed their names later
        self.ended_logs: dict[Name, tuple[InodeId, int]] = {}  # the last removal of one that was not blank
        self.blank_logs: set[InodeId] = set()  # created since, and written by no operation that stays
        self._edited: dict[InodeId, int] = {}
        self._mtimes: dict[InodeId, int] = {}
        self._turns: dict[InodeId, bool] = {}  # of folders: whether the last change of a name is undone

    def add(self, op: Operation, seq: int, *, is_undone: bool) -> None:
        """The next operation."""
        edited, names = edited_by(op), changed_names(op)
        if isinstance(op, Setattr) and sets_only_mtime(op) and self._turns.get(edited) == is_undone:
            edited = NONE  # it is a part of those changes
        self._turns.pop(edited, None)
        self._turns.update((folder, is_undone) for folder, _ in names)
        self._follow_logs(op, seq, names, is_undone=is_undone)
        if is_undone:
            self._undone(op, seq, edited, names)
        else:
            self._staying(edited, names)
        if edited:
            self._edited[edited] = seq
        if isinstance(op, Create):
            self._edited[op.ino] = seq
        if isinstance(op, Create | Link | Unlink | Rmdir | Rename):
            self._mtimes.update({parent: op.now_ns for parent, _ in names})
        elif isinstance(op, Setattr) and op.mtime_ns is not None:
            self._mtimes[op.ino] = op.mtime_ns

    def add_to_folders(self, op: Operation, *, is_undone: bool) -> None:
        """The next operation, if another log follows its files. This log has the times of their folders."""
        if not isinstance(op, Create | Link | Unlink | Rmdir | Rename):
            return
        folders = {folder for folder, _ in changed_names(op)}
        for folder in folders:
            self._turns[folder] = is_undone
            if is_undone:
                self.mtimes.setdefault(folder, self._mtimes.get(folder))
                self._meet(folder, ID_MAX)
            else:
                self.mtimes.pop(folder, None)
            self._mtimes[folder] = op.now_ns

    def _follow_logs(
        self, op: Operation, seq: int, names: dict[Name, tuple[InodeId, InodeId]], *, is_undone: bool
    ) -> None:
        """Any device can remove a log after the undone one has moved its rows into the database."""
        if isinstance(op, Create) and op.name.endswith(LOG_ENDINGS):
            self.blank_logs.add(op.ino)
        elif isinstance(op, Write | CloneRange) and not is_undone:
            self.blank_logs.discard(edited_by(op))
        for name, (old, _) in names.items():
            if old in self.blank_logs:
                self.blank_logs.remove(old)
            elif old and old not in self.created and name[1].endswith(LOG_ENDINGS):
                # The earlier state can show that a log was empty, unless others have written it since.
                self.ended_logs[name] = NONE if old in self.theirs and not is_undone else old, seq

    def _undone(
        self, op: Operation, seq: int, edited: InodeId, names: dict[Name, tuple[InodeId, InodeId]]
    ) -> None:
        if isinstance(op, Create):
            self.created.add(op.ino)
        for name, (old, new) in names.items():
            self.before.setdefault(name, old)
            self.first.setdefault(name, seq)
            self.mtimes.setdefault(name[0], self._mtimes.get(name[0]))
            self.moved -= {old, new}
            for ino in (name[0], old, new):
                self._meet(ino, ID_MAX)
        if edited and not isinstance(op, Write):
            self.mtimes.setdefault(edited, self._mtimes.get(edited))
        if isinstance(op, Rmdir):
            self.mtimes.setdefault(op.ino, self._mtimes.get(op.ino))
        self._meet(edited, seq)

    def _meet(self, ino: InodeId, end: int) -> None:
        if not ino or ino in self.created:
            return
        if ino in self.theirs or ino not in self.spans:
            self.theirs.discard(ino)
            self.spans[ino] = self._edited.get(ino, 0), end
        else:
            self._end(ino, end)

    def _end(self, ino: InodeId, seq: int) -> None:
        if ino in self.spans:
            low, high = self.spans[ino]
            self.spans[ino] = low, min(high, seq)

    def _staying(self, edited: InodeId, names: dict[Name, tuple[InodeId, InodeId]]) -> None:
        if edited in self.spans or edited in self.created:
            self.theirs.add(edited)
            self.created.discard(edited)
            self.mtimes.pop(edited, None)
        for name, inos in names.items():
            self.mtimes.pop(name[0], None)
            self.first.pop(name, None)
            if displaced := self.before.pop(name, NONE):
                self.moved.add(displaced)
            for ino in inos:
                if ino in self.spans or ino in self.created:
                    self.moved.add(ino)
                    self.created.discard(ino)

    def is_edited(self, ino: InodeId) -> bool:
        """Whether the device has changed its contents or attributes."""
        return self.spans[ino][1] < ID_MAX

    def moment_with(self, ino: InodeId, seqs: Sequence[int]) -> int | None:
        """The index of the first moment that can have the earlier state. None of ``seqs`` is before the operations."""
        low, high = self.spans[ino]
        index = bisect_left(seqs, low)
        return index if index < len(seqs) and seqs[index] < high else None

    def moment_numbers(self, moments: Iterable[tuple[int, int]]) -> dict[InodeId, int]:
        """The moment with the earlier state of each inode; 0: none. ``moments``: their seqs and numbers, in order."""
        numbers = dict(moments)
        seqs = list(numbers)
        found = {ino: self.moment_with(ino, seqs) for ino in self.spans}
        return {ino: 0 if index is None else numbers[seqs[index]] for ino, index in found.items()}

    def changes(self, moments: Iterable[tuple[int, int]]) -> Changes:
        """The result of all operations so far. ``moments``: their seqs and numbers, in order."""
        return Changes(
            theirs=tuple(self.theirs),
            before=tuple((*name, ino) for name, ino in self.before.items()),
            states=tuple(
                (ino, number, self.is_edited(ino)) for ino, number in self.moment_numbers(moments).items()
            ),
            name_seqs=tuple(self.first[name] for name in self.before),
            spans=tuple((low, high if self.is_edited(ino) else 0) for ino, (low, high) in self.spans.items()),
            ended_logs=tuple((*name, *end) for name, end in self.ended_logs.items()),
            blank_logs=tuple(self.blank_logs),
            created=tuple(self.created),
            moved=tuple(self.moved),
            mtimes=tuple(each for each in self.mtimes.items() if each[0] not in self.created),
        )


def edited_by(op: Operation) -> InodeId:
    """The inode whose contents or attributes an operation changes; 0: none."""
    if isinstance(op, CloneRange):
        return op.dst
    if isinstance(op, Setattr):
        return NONE if (op.mode, op.uid, op.gid, op.mtime_ns) == (None,) * 4 else op.ino
    return op.ino if isinstance(op, Write | Truncate | PunchHole | Setxattr | Removexattr) else NONE


def changed_names(op: Operation) -> dict[Name, tuple[InodeId, InodeId]]:
    """The inode of each changed name, before and after."""
    if isinstance(op, Rename):
        left = op.target if op.flags & RENAME_EXCHANGE else NONE
        return {(op.parent, op.name): (op.ino, left), (op.new_parent, op.new_name): (op.target, op.ino)}
    if isinstance(op, Create | Link) and op.name:
        return {(op.parent, op.name): (NONE, op.ino)}
    return {(op.parent, op.name): (op.ino, NONE)} if isinstance(op, Unlink | Rmdir) else {}
