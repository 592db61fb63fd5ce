"""Decides where renames, saves and deletions have taken pinned files. No I/O."""

import os
import re
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from cachetools import FIFOCache

from cloudverge_client.journal.accept import made
from cloudverge_protocol.operations import Operation, Rename, Rmdir, Unlink

NEW_FILES_MAX: Final = 20_000
PLACES_MAX: Final = 100_000
_BACKUP: Final = re.compile(r"^[~#]|(~|___|\.(bak|backup|old|orig|tmp|sw.|\d{1,2}))$", re.IGNORECASE)

Place = tuple[int, bytes]  # a folder and a name
Departure = Rename | Unlink | Rmdir  # takes a name away


def is_backup(path: str, moved_to: str) -> bool:
    """Whether a rename looks like the first step of a save, such as that of ``thesis`` to ``thesis~``."""
    return any(map(_BACKUP.search, set(moved_to.split("/")) - set(path.split("/"))))


class Trail:
    """The places at which a pinned file can be now, after a series of renames and deletions.

    The file had the inode ``ino`` at ``place``. If an editor has moved it there as a backup (thesis~), ``original`` is
    its place before that (thesis). ``names`` has the places where the file may be now, which need not exist. In doubt
    there are several, because a needless pin does less harm than a missing one. ``backups`` has the places that look
    like backups, which count only if none of ``names`` exists. Both map each place to the name from which the file
    came.
    """

    def __init__(self, ino: int, place: Place, original: Place | None) -> None:
        self._ino, self._place, self._first = ino, place, original or place
        self._began_at = 0  # the number of the operation that took the original name from the inode
        self.seq = 0  # the seq of the last committed operation at one of these places
        self._reset()

    def _reset(self) -> None:
        self.names = {self._first: self._first}
        self.backups = {} if self._place == self._first else {self._place: self._first}
        self._vacated: set[Place] = set()

    def watches(self, place: Place) -> bool:
        """Whether an operation at this place can change the trail."""
        return place in self.names or place in self.backups or place in (self._place, self._first)

    def take(self, op: Departure, number: int, created_at: int) -> list[Place]:
        """Follow an operation. Returns the places for which ``watches`` can have changed.

        ``number`` is its position in the series. ``created_at`` is the position of the operation that created the inode
        of ``op``, or 0 if that was long ago.
        """
        if not self._began_at and self._meets_inode(op):
            self._began_at = number
            self._reset()  # earlier operations were about earlier files with this name
        source = op.parent, op.name
        if not isinstance(op, Rename):
            return self._deleted(source)
        target = op.new_parent, op.new_name
        if source in self.names or source in self.backups:
            name = self.backups.pop(source, source)
            # A rename such as notes.old to notes.old~ shows that an editor is saving notes.old. So that is a real file,
            # even if its name looks like a backup.
            if op.new_name == op.name + b"~":
                self.names.setdefault(source, name)
                name = source
            if target not in self.names and is_backup(os.fsdecode(name[1]), os.fsdecode(op.new_name)):
                self.backups[target] = name
            else:
                self.names.pop(source, None)
                self.names.setdefault(target, target if target == self._first else name)
        elif target in self._vacated and target != self._first and created_at <= self._began_at:
            # The target was a temporary name of a save, and an unrelated file uses it now.
            self.names.pop(target, None)
        self._vacated -= {source, target}
        return [source, target]

    def _deleted(self, place: Place) -> list[Place]:
        self.backups.pop(place, None)
        if place not in self.names:
            return [place]
        # Keep the deleted name, because a program such as git checkout may create it again. Add the earlier names, too:
        # if this name was only a step of a save, the saved file is under an earlier one.
        earlier = [each for each in (self.names[place], self._first) if each not in self.names]
        self.names.update(dict.fromkeys(earlier, self._first))
        self._vacated.update((place, *earlier))
        return earlier

    def _meets_inode(self, op: Departure) -> bool:
        """Whether the operation takes the original name from the pinned inode."""
        if isinstance(op, Rename) and (op.target, (op.new_parent, op.new_name)) == (self._ino, self._first):
            return True
        return (op.ino, (op.parent, op.name)) == (self._ino, self._first)


class Successors:
    """Gives each operation to the trails that it concerns."""

    def __init__(self, trails: Iterable[Trail]) -> None:
        self._watchers: defaultdict[Place, set[Trail]] = defaultdict(set)
        self._new_files: FIFOCache[int, int] = FIFOCache(NEW_FILES_MAX)
        self._count = 0
        for trail in trails:
            self._watch(trail, (*trail.names, *trail.backups))

    def take(self, op: Operation, seq: int = 0) -> None:
        """Pass on the next operation. ``seq`` is 0 if it is not committed."""
        self._count += 1
        if not isinstance(op, Departure):
            self._new_files[made(op)] = self._count
            return
        places = [(op.parent, op.name), *([(op.new_parent, op.new_name)] if isinstance(op, Rename) else [])]
        for trail in {each for place in places for each in self._watchers.get(place, ())}:
            trail.seq = max(trail.seq, seq)
            self._watch(trail, trail.take(op, self._count, self._new_files.get(op.ino, 0)))

    def _watch(self, trail: Trail, places: Iterable[Place]) -> None:
        for place in places:
            watchers = self._watchers[place]
            if not trail.watches(place):
                watchers.discard(trail)
            elif len(self._watchers) <= PLACES_MAX:
                watchers.add(trail)
            if not watchers:
                del self._watchers[place]
