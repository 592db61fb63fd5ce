"""Keeps the changes of this device out of the comparison that finds those of other devices. Pure.

The kernel has told the programs that watch files (*watchers*) of this device's changes already. So they are applied to
the *former state*, which is the state from before the foreign changes, and the comparison finds no difference for them.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from cloudverge_client.otherdevices.foreignevents import Place
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import CloneRange, Operation, PunchHole, Setattr, Truncate, Write

# Beyond this many names or inodes, watchers may hear of a change of this device a second time.
OWN_MAX: Final = 10_000
WRITTEN: Final = ("size", "mtime_ns", "ctime_ns")


def attributes_set_by(op: Operation) -> tuple[str, ...]:
    """The attributes that an operation sets.

    Only these are applied to the former state, so that a chmod on this device does not hide a write on another one.
    """
    if isinstance(op, Write | Truncate | PunchHole | CloneRange):
        return WRITTEN
    if isinstance(op, Setattr):
        return (
            "ctime_ns",
            *(name for name in ("mode", "uid", "gid", "mtime_ns") if getattr(op, name) is not None),
        )
    return ("ctime_ns", "nlink")


class OwnChanges:
    """What this device has changed since the last ``clear``."""

    def __init__(self) -> None:
        self._names: set[Place] = set()
        self._attributes: dict[int, dict[str, int]] = {}

    def note_names(self, names: Iterable[tuple[int, bytes]]) -> None:
        """These names were created, removed or replaced."""
        if len(self._names) < OWN_MAX:
            self._names.update(Place(*each) for each in names)

    def note_inode(self, inode: Inode, attributes: Iterable[str]) -> None:
        """These attributes of the inode are the result of a change."""
        if len(self._attributes) < OWN_MAX:
            self._attributes.setdefault(inode.ino, {}).update(
                (name, getattr(inode, name)) for name in attributes
            )

    def apply_to(self, names: dict[Place, Inode | None], inodes: dict[int, Inode]) -> None:
        """Update a former state."""
        for place in self._names & names.keys():
            del names[place]
        if self._attributes:
            # An inode without times is a placeholder for one whose row was not known. Leave it so.
            names |= {place: self._updated(was) for place, was in names.items() if was and was.ctime_ns}
            inodes |= {ino: self._updated(inodes[ino]) for ino in self._attributes.keys() & inodes.keys()}

    def _updated(self, was: Inode) -> Inode:
        return replace(was, **self._attributes[was.ino]) if was.ino in self._attributes else was

    def clear(self) -> None:
        """Forget the noted changes. Call it when all former states have been updated."""
        self._names, self._attributes = set(), {}
