"""The questions that operations ask about their rights, and the answers for a mount that nobody disturbs."""

from collections.abc import Collection

from cloudverge_client.servers.heldleases import HeldLeases

Units = Collection[int]


class NameComing(Exception):
    """Not an error: another device has changed a name, but that waits for an upload."""


class Leaving:
    """The units that are being committed for other mounts: these, or with ``is_all`` everything but these."""

    def __init__(self, units: set[int], *, is_all: bool = False) -> None:
        self.units, self.is_all = units, is_all

    def __contains__(self, unit: object) -> bool:
        return (unit in self.units) != self.is_all


class SoleUse:
    """The rights of a mount that has the space to itself, or only reads it.

    ``committed``: units that the current attempt of an operation may read as they are committed (``acquire``).
    """

    def __init__(self) -> None:
        self.known = HeldLeases()
        self.committed: Units = ()

    def is_free(self) -> bool:
        """Whether this mount may do everything now, so that no unit has to be checked."""
        return True

    def is_valid(self) -> bool:
        """Whether no other mount can have changed what this one holds."""
        return True

    def has_new_lock(self) -> bool:
        """Whether a program has just got a lock, and may be about to read what that protects."""
        return False

    def may_change(self, unit: int) -> bool:
        """Whether this mount may change a unit now."""
        return True

    def may_read(self, unit: int) -> bool:
        """Whether this mount may show the names and files of a unit now."""
        return True

    async def acquire(self, change: Units, read: Units = ()) -> Units:
        """Wait for these rights. Then the operation must ask again.

        Returns the units that their holder cannot release now. Only the operation that has waited may read them, as
        they are committed. A later one must ask again, because the holder may have finished.

        A guest claims a name that it only looks up, and gives it in both arguments. That raises NameComing if another
        mount keeps the name.
        """
        return ()

    async def release(self, units: Units) -> None:
        """Return units that this mount does not use, and tell the metaserver which files are open here."""

    async def room(self) -> None:
        """The mount is about to hold a further unit. Suspends only if it holds very many, and for a limited time."""

    def made(self, folder: int) -> None:
        """This mount has created a folder."""
