"""The units of a space that this mount may change, and those that it may not read. Pure.

Every other unit is shared: the mount may read it, but not change it. Messages of the metaserver can overtake each
other, be lost and arrive twice. So every message about a unit carries a version, and only the newest one counts. A
recall is compared with the newest grant, never with another recall, because two recalls of one unit may arrive in the
wrong order.

With ``WHOLE_SPACE`` in ``held``, the mount has everything. With ``WHOLE_SPACE`` in ``foreign``, it may read only what
it holds: it has not asked yet, or it rests. A guest is not told which units others have. So it may read everything, or
the single folders and files that it has asked for, and each recall ends that.
"""

from collections.abc import Collection, Iterable

from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.messages import UNITS_MAX, WHOLE_SPACE


class HeldLeases:
    """What the mount knows."""

    def __init__(self) -> None:
        self.held: dict[InodeId, int] = {}  # version of the lease
        self.foreign: dict[InodeId, int] = {WHOLE_SPACE: 0}  # version at which another mount got the unit
        self.version = 0  # the mount knows all leases of others up to this version
        self.is_by_parts = False  # for a guest: others may hold files and names in its folders
        self._readable: set[InodeId] = set()  # for a guest, although it may not read the whole space
        self._granted: dict[InodeId, int] = {}  # the newest grant
        self._returned: dict[
            InodeId, int
        ] = {}  # the newest recall that was answered, or lease that was released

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
        """Whether this mount relies on units that have no lease."""
        return self.may_read(WHOLE_SPACE) or bool(self._readable)

    # --- replies -----------------------------------------------------------------------------------------

    def told(self, version: int, taken: Iterable[tuple[InodeId, int]]) -> None:
        """The reply to a request: the leases of other mounts up to ``version``. Everything else may be read."""
        for unit, since in taken:
            if since > max(self._granted.get(unit, 0), self._granted.get(WHOLE_SPACE, 0)):
                self.held.pop(unit, None)
                self.foreign[unit] = max(since, self.foreign.get(unit, 0))
        if version >= self.foreign.get(WHOLE_SPACE, 0):
            self.foreign.pop(WHOLE_SPACE, None)
            self.version = max(version, self.version)

    def granted_to_change(self, unit: InodeId, version: int) -> None:
        """The metaserver has given the unit to this mount."""
        if version <= max(self.foreign.get(unit, 0), self._returned.get(unit, 0)):
            return
        if unit == WHOLE_SPACE:
            self.held.clear()
            self.foreign.clear()
        self.held[unit] = version
        self.foreign.pop(unit, None)
        self._granted[unit] = max(version, self._granted.get(unit, 0))

    def granted_to_read(self, unit: InodeId, version: int) -> None:
        """The unit is shared."""
        if version >= self.foreign.get(unit, 0):
            self.foreign.pop(unit, None)
            self._granted[unit] = max(version, self._granted.get(unit, 0))

    def granted_part(self, ino: InodeId, version: int) -> None:
        """For a guest: no lease covers this folder or file."""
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
        """Answer a recall. ``kept``: parts of these units that the mount goes on holding.

        ``unused``: other units that the mount releases with the same answer. It keeps those with a newer lease than the
        recall, because the metaserver ignores them in the answer.
        """
        self._readable.clear()
        self.released([unit for unit in unused if self._is_older(unit, number)], number)
        self._returned[WHOLE_SPACE] = max(number, self._returned.get(WHOLE_SPACE, 0))
        if number > self.held.get(WHOLE_SPACE, number):
            del self.held[WHOLE_SPACE]
        if WHOLE_SPACE not in self.held:
            # a newer recall may have been answered already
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
        """Release units that no recall names. Returns the version up to which their leases end, at least ``known``.

        The mount does not know the version of a unit that it has kept or made, and a late grant can have that version.
        """
        versions = {unit: self.held.pop(unit, 0) for unit in units}
        newest = max((known, *versions.values()))
        for unit in versions:
            self._returned[unit] = max(newest, self._returned.get(unit, 0))
        return newest

    def rest(self, known: int = 0) -> int:
        """Release everything, and stop reading. Returns the same as ``released``."""
        newest = self.released(list(self.held), known)
        self._readable.clear()
        self.foreign.clear()
        self.foreign[WHOLE_SPACE] = self.version
        self.version = 0
        return newest

    def forget_versions(self) -> None:
        """The rights stay, but each further message counts as newer."""
        self.version = 0
        for versions in (self.held, self.foreign, self._granted, self._returned):
            versions.update(dict.fromkeys(versions, 0))

    def made(self, folder: InodeId) -> None:
        """This mount has created a folder. No other mount knows it."""
        if WHOLE_SPACE not in self.held:
            self.held[folder] = 0
