"""The units of a space that this mount may change, and those that it may not read. Pure.

For this mount, each unit is in one of three states:

- *held*: this mount has the lease, and may read and change the unit.
- *foreign*: another mount has the lease. This mount must ask before it reads.
- *shared*: no mount is known to have the lease. This mount may read it, but not change it.

Messages of the metaserver can overtake each other, be lost and arrive twice. So every message about a unit carries a
version, and only the newest one counts. A recall's number is its version. A *grant* here is a reply that gives a right
to a unit, not a share. A recall is compared with the newest grant, never with another recall, because two recalls of
one unit may arrive in the wrong order.

Example: Ann's laptop is granted /docs with version 5, but that reply is slow. Bob wants /docs, and the laptop answers
recall 6 first. When the reply with version 5 arrives, it is ignored. Otherwise both would believe that they hold /docs.

With ``WHOLE_SPACE`` in ``held``, the mount holds everything. With ``WHOLE_SPACE`` in ``foreign``, it may read only what
it holds: it has not asked yet, or it *rests*, which means that it has returned all rights. A guest is not told which
units others have. So it may read either everything, or the single folders and files that it has asked for, and each
recall ends that right.
"""

from collections.abc import Collection, Iterable

from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.messages import UNITS_MAX, WHOLE_SPACE


class HeldLeases:
    """This mount's view of who holds which unit."""

    def __init__(self) -> None:
        self.held: dict[InodeId, int] = {}  # unit -> the version of our lease
        # Unit -> the version at which another mount got it.
        self.foreign: dict[InodeId, int] = {WHOLE_SPACE: 0}
        self.version = 0  # the mount knows all leases of others up to this version
        # True for a guest that got only single units instead of the whole space, or got a recall of a single file.
        # Other mounts may then hold single files and names inside the folders that the guest holds.
        self.is_by_parts = False
        # The single folders and files that a guest may read without the right to the whole space.
        self._readable: set[InodeId] = set()
        self._granted: dict[InodeId, int] = {}  # unit -> the version of its newest grant
        # Unit -> the version of the newest recall that was answered, or of the newest lease that was released.
        self._returned: dict[InodeId, int] = {}

    def may_change(self, unit: InodeId) -> bool:
        """Whether this mount alone has the unit."""
        return unit in self.held or WHOLE_SPACE in self.held

    def may_read(self, unit: InodeId) -> bool:
        """Whether no other mount can change the unit now."""
        if self.may_change(unit):
            return True
        return unit in self._readable if WHOLE_SPACE in self.foreign else unit not in self.foreign

    @property
    def reads(self) -> bool:
        """Whether this mount may read units that it does not hold. Others must then recall that right first."""
        return self.may_read(WHOLE_SPACE) or bool(self._readable)

    # --- replies -----------------------------------------------------------------------------------------

    def told(self, version: int, taken: Iterable[tuple[InodeId, int]]) -> None:
        """Learn from a reply which units other mounts hold, as of ``version``. All other units may be read."""
        for unit, since in taken:
            if since > max(self._granted.get(unit, 0), self._granted.get(WHOLE_SPACE, 0)):
                self.held.pop(unit, None)
                self.foreign[unit] = max(since, self.foreign.get(unit, 0))
        if version >= self.foreign.get(WHOLE_SPACE, 0):
            self.foreign.pop(WHOLE_SPACE, None)
            self.version = max(version, self.version)

    def granted_to_change(self, unit: InodeId, version: int) -> None:
        """Hold the unit, unless a newer message has taken it away already."""
        if version <= max(self.foreign.get(unit, 0), self._returned.get(unit, 0)):
            return
        if unit == WHOLE_SPACE:
            self.held.clear()
            self.foreign.clear()
        self.held[unit] = version
        self.foreign.pop(unit, None)
        self._granted[unit] = max(version, self._granted.get(unit, 0))

    def granted_to_read(self, unit: InodeId, version: int) -> None:
        """Count the unit as shared, unless a newer message has given it to another mount."""
        if version >= self.foreign.get(unit, 0):
            self.foreign.pop(unit, None)
            self._granted[unit] = max(version, self._granted.get(unit, 0))

    def granted_part(self, ino: InodeId, version: int) -> None:
        """Let a guest read this folder or file, which no lease covers."""
        if version >= self.foreign.get(WHOLE_SPACE, 0):
            if len(self._readable) >= UNITS_MAX:
                self._readable.clear()
            self._readable.add(ino)

    # --- recalls -----------------------------------------------------------------------------------------

    def recalled(
        self,
        number: int,
        units: Iterable[InodeId],
        *,
        may_read: bool,
        kept: Collection[InodeId] = (),
        unused: Iterable[InodeId] = (),
    ) -> None:
        """Give up the ``units`` of the recall ``number``, except for those in ``kept``.

        ``unused`` are other units that the mount releases with the same answer. Of these, it keeps the units whose
        lease is newer than the recall, because the metaserver ignores them in the answer.
        """
        self._readable.clear()
        self.released([unit for unit in unused if self._is_older(unit, number)], number)
        self._returned[WHOLE_SPACE] = max(number, self._returned.get(WHOLE_SPACE, 0))
        if number > self.held.get(WHOLE_SPACE, number):
            del self.held[WHOLE_SPACE]
        if WHOLE_SPACE not in self.held:
            # Do not keep a unit that the answer to a newer recall has given to another mount already.
            ours = [unit for unit in kept if unit not in self.foreign]
            self.held.update({unit: self.held.get(unit, 0) for unit in ours})
        for unit in units:
            self._returned[unit] = max(number, self._returned.get(unit, 0))
            if number > self._granted.get(unit, 0) and unit not in kept:
                self.held.pop(unit, None)
                if not may_read:
                    self.foreign[unit] = max(number, self.foreign.get(unit, 0))

    def _is_older(self, unit: InodeId, number: int) -> bool:
        return self.held.get(unit, number) < number

    def released(self, units: Iterable[InodeId], known: int = 0) -> int:
        """Release units that no recall names. Returns a version, at least ``known``: only leases up to it are released.

        ``known`` is the newest version that the mount has heard of. The mount does not know the version of a unit that
        it has created, or kept after a recall. Without ``known``, a delayed grant of such a unit would look newer than
        the release, and the mount would hold the unit again.
        """
        versions = {unit: self.held.pop(unit, 0) for unit in units}
        newest = max((known, *versions.values()))
        for unit in versions:
            self._returned[unit] = max(newest, self._returned.get(unit, 0))
        return newest

    def rest(self, known: int = 0) -> int:
        """Release all units, and stop reading. Returns the version of the release, as ``released`` does."""
        newest = self.released(list(self.held), known)
        self._readable.clear()
        self.foreign.clear()
        self.foreign[WHOLE_SPACE] = self.version
        self.version = 0
        return newest

    def forget_versions(self) -> None:
        """Keep all rights, but reset their versions to 0, so that every further message counts as newer."""
        self.version = 0
        for versions in (self.held, self.foreign, self._granted, self._returned):
            versions.update(dict.fromkeys(versions, 0))

    def made(self, folder: InodeId) -> None:
        """Hold a folder that this mount has just created. No other mount knows it yet."""
        if WHOLE_SPACE not in self.held:
            self.held[folder] = 0
