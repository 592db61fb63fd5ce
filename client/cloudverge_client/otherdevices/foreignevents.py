"""Works out what programs that watch files must be told, from how things were before and are now. Pure.

The steps in between are not known, and do not matter: a file that was saved ten times counts as written once, and one
that was created and deleted again is not mentioned.
"""

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import NamedTuple

from cloudverge_protocol.inodes import Inode


class Place(NamedTuple):
    """A name in a folder."""

    folder: int
    name: bytes


class Kind(StrEnum):
    """What has happened."""

    CREATED = "created"
    REMOVED = "removed"
    MOVED = "moved"
    REPLACED = "replaced"  # another file has the name now, and its earlier name is not known
    WRITTEN = "written"
    CHANGED = "changed"  # mode, owner or extended attributes


class Event(NamedTuple):
    """One change for watchers. For a removal, ``inode`` is the removed inode.

    For a move, ``to`` is the new place, and ``target`` is the inode that it has replaced there.
    """

    kind: Kind
    place: Place
    inode: Inode
    to: Place | None = None
    target: Inode | None = None
    successor: int = 0  # for a removal: the inode that has this name now, or 0


State = Mapping[Place, Inode | None]  # None: no such name


def events_between(before: State, now: State) -> list[Event]:
    """What has happened to these names, in an order in which it could have happened."""
    there = dict(before)
    events = []
    moves = _moves(before, now)
    moved = {move.inode.ino for move in moves}
    for move in _in_order(moves):
        assert move.to is not None
        target = there.get(move.to)
        is_gone = target is not None and target.ino not in moved and target.is_dir == move.inode.is_dir
        events.append(move._replace(target=target if is_gone else None))
        # In an exchange, another inode has been moved to the old place already.
        if _number(there[move.place]) == move.inode.ino:
            there[move.place] = None
        there[move.to] = move.inode
    for place, inode in now.items():
        was = there.get(place)
        if _number(was) != _number(inode):
            events += _changed_name(place, was, inode)
    for move in moves:
        # Its ctime is 0 if the earlier attributes were not known, and then nothing can be compared.
        was = before[move.place]
        if move.to and was and was.ctime_ns and difference(was, move.inode) == Kind.WRITTEN:
            events.append(Event(Kind.WRITTEN, move.to, move.inode))
    return events


def changes_in_place(before: State, now: State) -> Iterable[Event]:
    """What has happened to the inodes that still have these names."""
    for place, inode in now.items():
        was = before.get(place)
        if was and inode and was.ino == inode.ino and was.ctime_ns and (kind := difference(was, inode)):
            yield Event(kind, place, inode)


def difference(was: Inode, now: Inode) -> Kind | None:
    """What has happened to an inode that kept its name."""
    if was.is_file and (was.size, was.mtime_ns) != (now.size, now.mtime_ns):
        return Kind.WRITTEN
    if (was.mode, was.uid, was.gid) != (now.mode, now.uid, now.gid):
        return Kind.CHANGED
    has_other_names = (was.mtime_ns, was.nlink) != (now.mtime_ns, now.nlink)
    return Kind.CHANGED if was.ctime_ns != now.ctime_ns and not has_other_names else None


def _number(inode: Inode | None) -> int:
    return 0 if inode is None else inode.ino


def _changed_name(place: Place, was: Inode | None, inode: Inode | None) -> Iterable[Event]:
    if was is not None and inode is not None and was.is_file and inode.is_file:
        yield Event(Kind.REPLACED, place, inode, target=was)
        return
    if was is not None:
        yield Event(Kind.REMOVED, place, was, successor=_number(inode))
    if inode is not None:
        yield Event(Kind.CREATED, place, inode)
        if inode.is_file and inode.size:  # an empty file is probably about to be written
            yield Event(Kind.WRITTEN, place, inode)


def _moves(before: State, now: State) -> list[Event]:
    left = {
        inode.ino: place
        for place, inode in before.items()
        if inode is not None and _number(now.get(place)) != inode.ino
    }
    return [
        Event(Kind.MOVED, left.pop(inode.ino), inode, place)
        for place, inode in now.items()
        if inode is not None and inode.ino in left and _number(before.get(place)) != inode.ino
    ]


def _in_order(moves: list[Event]) -> Iterable[Event]:
    """Order the moves so that each place is vacated before another file moves there, unless places were exchanged."""
    waiting = {move.place: move for move in moves}
    while waiting:
        first = next((move for move in waiting.values() if move.to not in waiting), None)
        yield waiting.pop(first.place if first is not None else next(iter(waiting)))
