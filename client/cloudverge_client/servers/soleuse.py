"""The interface by which operations ask about their leases, implemented for a mount that needs none.

``Leases`` overrides it for a space that several mounts use.
"""

from collections.abc import Collection

from cloudverge_client.servers.heldleases import HeldLeases

Units = Collection[int]


class NameComing(Exception):
    """Signals that another device has changed a name, but cannot commit that before an upload ends. Not an error."""


class Leaving:
    """The set of units that are being committed for a recall: ``units``, or with ``is_all`` all but ``units``."""

    def __init__(self, units: set[int], *, is_all: bool = False) -> None:
        self.units, self.is_all = units, is_all

    def __contains__(self, unit: object) -> bool:
        return (unit in self.units) != self.is_all


class SoleUse:
    """The rights of a mount that has the space to itself, or only reads it.

    ``committed`` has the units that the running operation may read in their committed state, although another mount
    holds them (see ``acquire``).
    """

    def __init__(self) -> None:
        self.known = HeldLeases()
        self.committed: Units = ()

    def is_free(self) -> bool:
        """Whether this mount may do everything now, so that no unit has to be checked."""
        return True

    def is_valid(self) -> bool:
        """Whether the session is still valid, so that no other mount can have changed the units that it holds."""
        return True

    def has_new_lock(self) -> bool:
        """Whether a program has just got a file lock, and may be about to read the data that the lock protects."""
        return False

    def may_change(self, unit: int) -> bool:
        """Whether this mount may change a unit now."""
        return True

    def may_read(self, unit: int) -> bool:
        """Whether this mount may show the names and files of a unit now."""
        return True

    async def acquire(self, change: Units, read: Units = ()) -> Units:
        """Wait for the rights to change and read these units. Afterwards, the operation must check its rights again.

        Returns the units that their holder cannot release now. Only the operation that has waited may read them, in
        their committed state. A later operation must ask again, because the holder may have finished.

        A guest that claims a name only to look it up passes the name's unit in both arguments. That raises NameComing
        if another mount keeps the name.
        """
        return ()

    async def release(self, units: Units) -> None:
        """Return units that this mount does not use, and tell the metaserver which files are open here."""

    async def room(self) -> None:
        """Call this before taking a further unit. It waits, for a limited time, only if the mount holds very many."""

    def made(self, folder: int) -> None:
        """Note that this mount has created a folder, and so holds it."""
