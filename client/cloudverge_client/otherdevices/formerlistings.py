"""Finds the new names in folders when the metaserver cannot tell what has changed. Pure.

That happens to a guest whenever something is moved into its folder from outside.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from cloudverge_client.otherdevices.foreignevents import Place
from cloudverge_client.otherdevices.ownchanges import OWN_MAX


class FormerListing(NamedTuple):
    """A folder as it was. ``names`` is None if this mount did not know all of them."""

    mtime_ns: int
    names: frozenset[bytes] | None


class FormerListings:
    """The earlier listings of folders, for programs that watch these folders with inotify.

    A listing is kept until the folder's new names have been reported, or no program turns out to watch it.
    """

    def __init__(self) -> None:
        self.folders: dict[int, FormerListing] = {}
        self._own: set[Place] = set()

    def note_own(self, names: Iterable[tuple[int, bytes]]) -> None:
        """Note names that a program on this device has changed. The kernel has told the watchers of these already."""
        if len(self._own) < OWN_MAX:
            self._own.update(Place(*each) for each in names if each[0] in self.folders)

    def new_in(self, folder: int, names: set[bytes]) -> list[Place] | None:
        """Those of the present ``names`` that other devices have added; None if that is not known."""
        former = self.folders[folder].names
        if former is None:
            return None
        return sorted({Place(folder, name) for name in names - former} - self._own)

    def keep_only(self, folders: Collection[object]) -> None:
        """Forget all other folders."""
        self.folders = {folder: each for folder, each in self.folders.items() if folder in folders}
        self._own = {place for place in self._own if place.folder in self.folders}
