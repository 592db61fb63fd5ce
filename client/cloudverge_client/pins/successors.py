"""Decides where renames, saves and deletions have taken a pinned file. Pure."""

import os
import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from cloudverge_client.journal.recovery import Departure
from cloudverge_protocol.operations import Rename

_BACKUP: Final = re.compile(r"^[~#]|(~|___|\.(bak|backup|old|orig|tmp|sw.|\d{1,2}))$", re.IGNORECASE)

Place = tuple[int, bytes]  # a folder and a name


def is_backup(path: str, moved_to: str) -> bool:
    """Whether a rename looks like the first step of a save, such as that of ``thesis`` to ``thesis~``."""
    return any(map(_BACKUP.search, set(moved_to.split("/")) - set(path.split("/"))))


def places_after(ino: int, place: Place, original: Place | None, ops: Sequence[Departure]) -> list[Place]:
    """Where to look for the file that had this inode and place, the best guess first.

    ``original`` is the place of which ``place`` is a backup. ``ops`` can begin before the file had its place. They
    lack creations, so a name that was left is known to exist again only when it is left a second time.
    """
    trail = [place] if original is None else [original, place]
    is_deleted = False
    for op in ops[_first_change(ino, place, ops) if original is None else _after_arrival(ino, place, ops) :]:
        source = op.parent, op.name
        if source in trail and (is_deleted or source == trail[-1] or source in _originals(trail)):
            del trail[trail.index(source) + 1 :]
            is_deleted = not isinstance(op, Rename)
            if (target := _target(op)) is not None:
                trail.append(target)
                del trail[trail.index(target) + 1 :]
            while is_deleted and _originals(trail[-2:]):
                trail.pop()  # other files will use this temporary name, too
        elif _target(op) == trail[-1]:
            is_deleted = False
    # The first place needs no preference: ``Pin.former`` gives it its pin back.
    return [*_originals(trail[1:]), *reversed(trail if is_deleted else trail[-1:])]


def _target(op: Departure) -> Place | None:
    return (op.new_parent, op.new_name) if isinstance(op, Rename) else None


def _originals(trail: Sequence[Place]) -> list[Place]:
    """The places that were left for the name of a backup."""
    steps = pairwise(trail)
    return [old for old, new in steps if is_backup(os.fsdecode(old[1]), os.fsdecode(new[1]))]


def _first_change(ino: int, place: Place, ops: Sequence[Departure]) -> int:
    """The index of the operation that takes the place from the inode; 0 without one."""
    for index, op in enumerate(ops):
        is_replaced = isinstance(op, Rename) and (op.target, _target(op)) == (ino, place)
        if is_replaced or (op.ino, (op.parent, op.name)) == (ino, place):
            return index
    return 0


def _after_arrival(ino: int, place: Place, ops: Sequence[Departure]) -> int:
    return next((index + 1 for index, op in enumerate(ops) if (op.ino, _target(op)) == (ino, place)), 0)
