"""Makes a WebDAV lock of one user visible to all other users of the space.

The library WsgiDAV identifies a lock by its URL. But Ann's Team/report.odt can be Bob's "From Ann/report.odt", so Bob
could overwrite the file that Ann has locked. Here a lock is identified by its space, its folder and its name. Locks are
kept only in memory. They apply to WebDAV, apps and the page. Mounts have separate locks.
"""

from collections.abc import Callable
from typing import NamedTuple

from cloudverge_protocol.errors import Code, Refused


class Locked(Refused):
    """Another user has a lock. Its HTTP status is 423."""

    @classmethod
    def by(cls, lock: Lock, name: str) -> Locked:
        """The error for a change of this name."""
        return cls(
            Code.FENCED, f"{lock.user} has locked {name or 'this folder'}: try again when it is closed there"
        )


class Lock(NamedTuple):
    """A lock on the file ``name`` in a folder, or without a name on the folder itself.

    ``folder``: the inode number that members of the space see. ``keeper``: the object that manages the locks of one
    user at one WebDAV address.
    """

    folder: int
    name: bytes
    is_deep: bool
    is_shared: bool
    user: str
    account: str
    keeper: object
    is_held: Callable[[], bool]


def is_in_the_way(
    locked: tuple[str, ...], is_deep: bool, changed: tuple[str, ...], *, is_whole: bool
) -> bool:
    """Whether a lock forbids a change. ``is_whole``: all below ``changed`` changes, too. Pure."""
    is_above, is_below = changed[: len(locked)] == locked, locked[: len(changed)] == changed
    return (is_above and is_below) or (is_above and is_deep) or (is_below and is_whole)


class AllLocks:
    """The locks of all users. The ``keeper`` of each lock limits their number and their duration."""

    def __init__(self) -> None:
        self._held: dict[int, list[Lock]] = {}

    def add(self, space: int, lock: Lock) -> None:
        """Note a new lock."""
        self._held[space] = [*self.of(space), lock]

    def of(self, space: int) -> list[Lock]:
        """The locks that are still held in a space."""
        if held := [each for each in self._held.pop(space, ()) if each.is_held()]:
            self._held[space] = held
        return held

    def sweep(self) -> None:
        """Forget the locks that have ended."""
        for space in list(self._held):
            self.of(space)
