"""Works out which item each name has after the uncommitted operations. Pure.

Shares and links belong to items (I39), and the metaserver decides from the operations which file gets which item.
Reconciling (a *merge*) replaces this device's offline operations by others that lead to the same names. The new
operations must move the items as the original ones would have done. Otherwise a share could end, or reach a file that
was never shared.

Example: offline, Ann's editor renames report.odt to report.odt~ and writes a new report.odt. That is a save, so the new
file has the item of the old one. If she deletes report.odt, and creates another one an hour later, that is a new item.

This module repeats the rules of the metaserver's ``commit/items``, as far as a mount has the facts. In doubt, an item
ends: no file inherits its shares. A ``Place`` is a folder and a name in it. The *origin* of an item is the place that
it had before the uncommitted operations.
"""

from typing import NamedTuple

from cloudverge_client.journal.merging.outcome import SAVE_GAP_NS, YOUNG_NS
from cloudverge_client.journal.merging.survey import Survey
from cloudverge_client.journal.reconcile import Place
from cloudverge_protocol.operations import RENAME_EXCHANGE, RESTORE_NAME, Create, Link, Rename, Rmdir, Unlink


class Left(NamedTuple):
    """The last operation by which a file has left a name.

    ``origin`` is the origin of the item that has left. ``to`` is the item's new place, or None if the item has ended.
    """

    op: Unlink | Rename
    origin: Place | None
    to: Place | None


class Lineage:
    """The items of all names that the uncommitted operations touch.

    ``origins`` maps a name after the operations to the origin of its item. A name that is missing there has a new item.
    ``restored`` has the origins whose file a restore has replaced by a copy. Only the metaserver knows if these items
    end.
    """

    def __init__(self, survey: Survey) -> None:
        mine = self._mine = survey.mine
        self._theirs, self._is_file = survey.theirs, survey.is_file
        self.origins: dict[Place, Place] = {place: place for place, ino in mine.before.items() if ino}
        self.restored: set[Place] = set()
        self._left: dict[Place, Left] = {}
        # Name -> the rename that has moved a file there, perhaps as the backup of a save.
        self._backups: dict[Place, Rename] = {}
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
        """Assign an item to a file that gets an unused name. Returns whether the file keeps its own item."""
        left = self._left.get(place)
        # The first case is a file that returns to the name that it has left.
        if left is not None and left.op.ino == op.ino and left.to is None:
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
        """Whether a user has removed the name on purpose, so that the next file with this name is a new item.

        ``by_user`` says so. Operations from earlier releases lack it, and have only ``trashed``, which asks to keep the
        file in the trash. That flag alone is no proof: mounts also set it when a program deletes a file that was just
        saved. So the file must also be old and unchanged.
        """
        if op.by_user or not (isinstance(op, Unlink) and op.trashed):
            return op.by_user
        if op.ino in self._mine.created or op.ino in self._mine.written or op.ino in self._mine.mtimes:
            return False
        row = self._theirs.inode(op.ino)
        return row is None or op.now_ns - max(row.mtime_ns, row.btime_ns) >= YOUNG_NS

    def _is_new(self, op: Create | Link | Rename, ino: int, origin: Place | None) -> bool:
        """Whether ``ino`` can be the temporary file of a save. A file that has taken over an older item cannot."""
        if isinstance(op, Create):
            return not op.like
        if op.by_user or (origin is not None and self._mine.before[origin] != ino):
            return False
        made = self._mine.created.get(ino)
        is_young = made is not None and not made.like and op.now_ns - made.now_ns <= YOUNG_NS
        return is_young or op.just_written == ino
