"""Follows the items of the committed names through the uncommitted operations. Pure.

A merge reaches the result of these operations with other ones, from which the metaserver decides where shares and links
go (I39). This module has the rules of its ``commit/items``, as far as a mount can know. In doubt, an item ends.
"""

from typing import NamedTuple

from cloudverge_client.journal.merging.outcome import SAVE_GAP_NS, YOUNG_NS
from cloudverge_client.journal.merging.survey import Survey
from cloudverge_client.journal.reconcile import Place
from cloudverge_protocol.operations import RENAME_EXCHANGE, RESTORE_NAME, Create, Link, Rename, Rmdir, Unlink


class Left(NamedTuple):
    """The last departure from a name. ``origin``: of the item that has left. ``to``: None if that is gone."""

    op: Unlink | Rename
    origin: Place | None
    to: Place | None


class Lineage:
    """``origins``: for the names after the operations, the committed name whose item each has. Others have a new one.

    ``restored``: the origins over whose file a restore has put a copy. Only the metaserver knows if these items end.
    """

    def __init__(self, survey: Survey) -> None:
        mine = self._mine = survey.mine
        self._theirs, self._is_file = survey.theirs, survey.is_file
        self.origins: dict[Place, Place] = {place: place for place, ino in mine.before.items() if ino}
        self.restored: set[Place] = set()
        self._left: dict[Place, Left] = {}
        self._backups: dict[Place, Rename] = {}  # the rename that has given each of these names
        for op in mine.name_changes:
            if isinstance(op, Rename):
                self._rename(op)
            elif isinstance(op, Unlink | Rmdir):
                self._depart(op, self._take((op.parent, op.name)), None)
            elif isinstance(op, Create | Link) and op.name:
                self._arrive(op, (op.parent, op.name), None)

    def _take(self, place: Place) -> Place | None:
        self._backups.pop(place, None)
        return self.origins.pop(place, None)

    def _put(self, place: Place, origin: Place | None) -> None:
        self._left.pop(place, None)
        if origin is not None:
            self.origins[place] = origin

    def _depart(self, op: Unlink | Rmdir | Rename, origin: Place | None, to: Place | None) -> None:
        if not isinstance(op, Rmdir) and self._is_file(op.ino):
            self._left[op.parent, op.name] = Left(op, origin, to)

    def _rename(self, op: Rename) -> None:
        old, new = (op.parent, op.name), (op.new_parent, op.new_name)
        own, other = self._take(old), self._take(new)
        are_files = bool(op.target) and self._is_file(op.ino) and self._is_file(op.target)
        if op.flags & RENAME_EXCHANGE:
            is_save = are_files and (self._is_new(op, op.ino, own) or self._is_new(op, op.target, other))
            self._put(old, own if is_save else other)
            self._put(new, other if is_save else own)
        elif are_files:
            self._put(new, other)
            self._depart(op, own, None)
            if other is not None and op.trashed and op.name == RESTORE_NAME % op.target:
                self.restored.add(other)
        elif op.target:
            self._put(new, own)
        else:
            follows = self._arrive(op, new, own)
            self._depart(op, own, new if follows else None)
            if follows:
                self._backups[new] = op

    def _arrive(self, op: Create | Link | Rename, place: Place, own: Place | None) -> bool:
        """A file gets a free name. Returns whether it keeps its own item."""
        left = self._left.get(place)
        if left is not None and left.op.ino == op.ino and left.to is None:  # a move is taken back
            is_same = isinstance(left.op, Rename) and op.ino not in self._mine.written
            self._put(place, left.origin if is_same else None)
        elif left is not None and self._is_save(left, op, own):
            if left.to is not None:
                self._take(left.to)
            self._put(place, left.origin)
        else:
            self._put(place, own)
            return True
        return False

    def _is_save(self, left: Left, came: Create | Link | Rename, own: Place | None) -> bool:
        if self._ends_save(left.op) or not 0 <= came.now_ns - left.op.now_ns <= SAVE_GAP_NS:
            return False
        if left.to is not None and self._backups.get(left.to) is not left.op:
            return False
        return self._is_file(came.ino) and self._is_new(came, came.ino, own)

    def _ends_save(self, op: Unlink | Rename) -> bool:
        """Earlier releases set only ``trashed``, which mounts also do when a program deletes a just saved file."""
        if op.by_user or not (isinstance(op, Unlink) and op.trashed):
            return op.by_user
        if op.ino in self._mine.created or op.ino in self._mine.written or op.ino in self._mine.mtimes:
            return False
        row = self._theirs.inode(op.ino)
        return row is None or op.now_ns - max(row.mtime_ns, row.btime_ns) >= YOUNG_NS

    def _is_new(self, op: Create | Link | Rename, ino: int, origin: Place | None) -> bool:
        """Whether this can be the temporary file of a save. One that has taken over an item is as old as that."""
        if isinstance(op, Create):
            return not op.like
        if op.by_user or (origin is not None and self._mine.before[origin] != ino):
            return False
        made = self._mine.created.get(ino)
        is_young = made is not None and not made.like and op.now_ns - made.now_ns <= YOUNG_NS
        return is_young or op.just_written == ino
