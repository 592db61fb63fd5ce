"""Sums up the uncommitted operations of this mount: the names before and after them, and the changed files. Pure.

Each operation names the inodes that it expects to find. So the first operation on a name tells which inode had that
name before all of them.

A ``Place`` is a folder's inode number and a name in that folder.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from cloudverge_client.journal.reconcile import Place, content_changed
from cloudverge_protocol.operations import (
    RENAME_EXCHANGE,
    CloneRange,
    Create,
    Link,
    Operation,
    Reap,
    Removexattr,
    Rename,
    Rmdir,
    Setattr,
    Setxattr,
    Unlink,
)
from cloudverge_protocol.touched import inodes_met

# A younger file normally does not go to the trash. If it takes the name of another file, that can count as a save of
# the other file.
YOUNG_NS: Final = 60 * 10**9
# The longest pause between two steps of one save, such as moving the old file away and creating the new one.
SAVE_GAP_NS: Final = 2 * 10**9

NameChange = Create | Link | Rename | Unlink | Rmdir | Reap
AttributeChange = Setattr | Setxattr | Removexattr


def effects(op: Operation) -> tuple[tuple[Place, int, int], ...]:
    """The names that ``op`` changes, each with its inode before and afterwards.

    Inode 0 means that the name is unused.
    """
    if isinstance(op, Create | Link):
        return (((op.parent, op.name), 0, op.ino),) if op.name else ()
    if isinstance(op, Unlink | Rmdir):
        return (((op.parent, op.name), op.ino, 0),)
    if isinstance(op, Rename):
        left = op.target if op.flags & RENAME_EXCHANGE else 0
        return ((op.parent, op.name), op.ino, left), ((op.new_parent, op.new_name), op.target, op.ino)
    return ()


class Outcome:
    """The net effect of ``ops``, and of the unsent bytes of the files in ``dirty``.

    ``before`` and ``after`` map each name that the operations touch to its inode, or to 0 if the name is unused.
    """

    def __init__(self, ops: Iterable[Operation], dirty: Iterable[int]) -> None:
        self.before: dict[Place, int] = {}
        self.after: dict[Place, int] = {}
        self.created: dict[int, Create] = {}
        self.written = set(dirty)
        self.inodes = set(self.written)  # all inodes that the operations touch
        self.name_changes: list[NameChange] = []
        self.attribute_changes = defaultdict[int, list[AttributeChange]](list)
        self.clones: list[CloneRange] = []
        # Inode -> the mtime that a Setattr gave it; dropped for a folder if a name in it changes later.
        self.mtimes: dict[int, int] = {}
        for op in ops:
            self._add(op)
        self.lost = defaultdict[int, list[Place]](list)  # the names that each inode does not have any more
        self.gained = defaultdict[int, list[Place]](list)
        for place, ino in self.after.items():
            for names, each in ((self.lost, self.before[place]), (self.gained, ino)):
                if each and ino != self.before[place]:
                    names[each].append(place)

    def _add(self, op: Operation) -> None:
        self.inodes.update(inodes_met(op))
        self.written.update(content_changed(op))
        for place, before, after in effects(op):
            self.before.setdefault(place, before)
            self.after[place] = after
            self.mtimes.pop(place[0], None)
        if isinstance(op, NameChange):
            self.name_changes.append(op)
        elif isinstance(op, AttributeChange):
            self.attribute_changes[op.ino].append(op)
        if isinstance(op, Create):
            self.created[op.ino] = op
        elif isinstance(op, CloneRange):
            self.clones.append(op)
        elif isinstance(op, Setattr) and op.mtime_ns is not None:
            self.mtimes[op.ino] = op.mtime_ns
