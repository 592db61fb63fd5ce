"""Plans the system call that repeats an event, and what the calling process must see during it. Pure.

Usually it sees the real inodes, so that programs which watch a file itself hear of it, too. Some calls would harm a
real inode in the kernel. They get a *simulated* one with the same attributes:

- The removal of a name whose inode still exists. A folder would count as deleted for ever.
- The move of a folder to another one. The kernel refuses it if a program has already found the folder there.
- Writing to a program. It could not be started at that moment.

A file that replaces another one comes from *nowhere*: a folder that exists only in the answers. So watchers of the name
get the one event that programs cause when they save a file by a rename.
"""

import os
import stat
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from cloudverge_client.otherdevices.foreignevents import Event, Kind, Place
from cloudverge_mount.process.eventcalls import NOWHERE
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.inodes import Inode

_NOWHERE: Final = Place(ROOT_INODE, NOWHERE.encode())
_ANY_X: Final = stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH

Way = list[tuple[Place, Inode]]  # the folders from the root to a folder
Names = dict[tuple[int, bytes], Inode | None]


class Scene(NamedTuple):
    """One call. ``names`` are those that the process finds until it has made its change, and ``then`` afterwards."""

    call: dict[str, Any]
    names: Names
    then: Names


def scene(
    event: Event, way: Way | None, way_to: Way | None, numbers: Iterator[int], *, is_alive: bool
) -> Scene | None:
    """Plan an event. None if it cannot be repeated.

    ``way`` leads to the folder of the event, and ``way_to`` to the one into which something was moved; None: it does
    not exist any more. ``numbers`` are those of simulated inodes. ``is_alive``: the inode still exists.
    """
    if event.kind == Kind.REPLACED:
        event, way, way_to = event._replace(to=event.place), None, way
    nowhere = replace(event.inode, ino=InodeId(next(numbers)), mode=stat.S_IFDIR | 0o777)
    if event.to is not None and way is None:
        event, way = event._replace(place=Place(nowhere.ino, b"file")), [(_NOWHERE, nowhere)]
    if way is None or way_to is None:
        return None
    shown = event.inode
    if _needs_simulation(event, is_alive=is_alive):
        shown = replace(shown, ino=InodeId(next(numbers)))
    return _scene(event, way, way_to, shown, (_NOWHERE, nowhere))


def _needs_simulation(event: Event, *, is_alive: bool) -> bool:
    if event.kind == Kind.REMOVED:
        return is_alive
    if event.kind == Kind.WRITTEN:
        return bool(event.inode.mode & _ANY_X)
    return event.to is not None and event.inode.is_dir and event.to.folder != event.place.folder


def _scene(event: Event, way: Way, way_to: Way, shown: Inode, nowhere: tuple[Place, Inode]) -> Scene:
    call = {"kind": event.kind, "path": _path(way, event.place), "mode": shown.mode, "rdev": shown.rdev}
    names: Names = dict([nowhere, *way, *way_to])
    then = dict(names)
    names[event.place] = None if event.kind == Kind.CREATED else shown
    then[event.place] = None if event.kind == Kind.REMOVED or event.to is not None else shown
    if event.to is not None:
        call |= {"kind": Kind.MOVED, "to": _path(way_to, event.to)}
        names[event.to], then[event.to] = event.target, event.inode
    return Scene(call, names, then)


def _path(way: Way, place: Place) -> list[str]:
    return [os.fsdecode(name) for _, name in (*(above for above, _ in way), place)]
