"""Which units of a shared space an operation needs, and whether this mount may use them now.

Operations ask before they read rows. ``Core.retry`` then waits for the missing rights and runs them again.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable

import trio

from cloudverge_mount.journal.barriers import Barriers
from cloudverge_mount.journal.outbox import entry_of
from cloudverge_mount.journal.unsavedattributes import Pending
from cloudverge_mount.metadata.cache import Rows
from cloudverge_mount.metadata.workingset import NotLoaded
from cloudverge_mount.servers.soleuse import SoleUse
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Refused, Unavailable
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.messages import UNITS_MAX, WHOLE_SPACE
from cloudverge_protocol.moments import DELETED, PRESENT_END, moment_of
from cloudverge_protocol.touched import inodes_met


class NotHeld(Exception):
    """Not an error: ``Core.retry`` waits until this mount may change and read these units, and tries again."""

    def __init__(self, change: Collection[int] = (), read: Collection[int] = ()) -> None:
        super().__init__(change, read)
        self.change = change
        self.read = read


def past_is_fixed() -> Denied:
    """The answer to all changes below a folder ``.snapshots``."""
    return Denied(
        Code.READ_ONLY, "earlier states of files cannot be changed: copy the file, or use cv restore"
    )


class LeaseChecks(Barriers):
    """The base class of ``Core`` with these questions."""

    rows: Rows
    pendings: dict[int, Pending]
    leases: SoleUse
    moved_until: int  # the number of entries up to the last move of a folder to another one
    is_doubtful: bool  # other mounts may have changed what uncommitted operations meet
    catch_up: Callable[[], Awaitable[None]]  # returns when the changes of other mounts are known
    spare_databases: Callable[[], Awaitable[None]] | None = None  # see ``RemoteChanges``
    committing: trio.CancelScope  # for another mount, which may wait for this one in doubt

    def row(self, ino: int) -> Inode:
        """The inode without the future attributes of a dirty file."""
        node = self.rows.node(ino)
        if node is None:
            raise NotLoaded(inode=ino)
        if node.row is None:
            raise Refused(Code.NOT_FOUND, f"inode {ino} does not exist any more")
        return node.row

    def above(self, row: Inode) -> Inode:
        """The row of ".." in a folder. In a deleted one, it is the folder itself.

        The folder above it may still exist. Then it is not in the trash, and the cache would remember that.
        """
        return row if not row.parent or moment_of(row.parent) == DELETED else self.row(row.parent)

    def check_writable(self, *inos: int) -> None:
        """Every attempt to change something calls this, before it reads their rows, with all inodes that it meets.

        Raises NotHeld if another mount may be using one of them.
        """
        for ino in inos:
            if ino >= PRESENT_END:
                raise past_is_fixed()
        self.check_permitted()
        if not self.leases.is_free() and not self.holds(*inos):
            raise NotHeld(self.units_of(inos))

    def check_permitted(self) -> None:
        """Refuse changes in a read-only space, and while the journal is full and the servers are away."""
        if self.rights.read_only:
            raise Denied(Code.READ_ONLY, "this space is mounted read-only")
        if self.ledger.journal.is_long and self.rights.contact.is_away:
            raise self.rights.contact.out_of("changes")

    def check_readable(self, ino: int) -> None:
        """Raise NotHeld if another mount may be changing this folder or file."""
        if not self.leases.is_free() and ino < PRESENT_END:
            units = self.units_of((ino,))
            if not all(map(self.leases.may_read, units)):
                raise NotHeld(read=units)

    def may_keep_reading(self, ino: int) -> bool:
        """Whether another mount must recall something before it can change this inode."""
        return self.leases.is_free() or all(map(self.leases.may_read, self.unit_known(ino)))

    def holds(self, *inos: int) -> bool:
        """Whether this mount may change all of these inodes now."""
        return self.leases.is_free() or all(map(self.leases.may_change, self.units_of(inos)))

    def units_of(self, inos: Iterable[int]) -> set[int]:
        """The units whose leases cover these inodes. A file without a name belongs to none, nor does the past.

        A file has a lease of its own if a mount kept it when it released the folder.
        """
        units, known = set(), self.leases.known
        for ino in inos:
            if ino >= PRESENT_END:
                continue
            if ino in known.held or ino in known.foreign:
                units.add(ino)
                continue
            row = self.row(ino)
            if row.is_dir or not row.parent:
                units.add(ino)
            elif row.nlink:
                units.add(row.parent)
        return units

    def doubt(self) -> None:
        """Operations may have been accepted without leases. Other mounts may have changed the same rows."""
        if len(self.ledger.outbox) or len(self.holding) or self.pendings:
            self.is_doubtful = True
            self.shipper.secure = self.secure
            self.committing.cancel()

    def contact_changed(self, is_away: bool) -> None:
        """While the servers are away, operations need no leases. So they must not be sent before ``secure``."""
        self.is_doubtful, self.shipper.secure = is_away, self.secure if is_away else None
        self.doubt()

    async def secure(self) -> None:
        """Get the leases for all uncommitted operations. Raises Unavailable if that is not possible now."""
        try:
            await self.catch_up()
            units = self._units_uncommitted()
            if not all(map(self.leases.may_change, units)):
                await self.leases.acquire(units)
                units = self._units_uncommitted()  # changes by others can have led to more
            if self.spare_databases is not None and units:
                await self.spare_databases()
                units = self._units_uncommitted()
        except CloudVergeError as error:
            raise Unavailable(Code.UNAVAILABLE, error.message) from None
        if not all(map(self.leases.may_change, units)):
            raise Unavailable(Code.UNAVAILABLE, "another device uses the same files")
        self.is_doubtful, self.shipper.secure = False, None

    def _units_uncommitted(self) -> set[int]:
        inos = set(self.pendings)
        for item in self.ledger.outbox:
            inos.update(inodes_met(entry_of(item).op))
        for held in self.holding.held.values():
            inos.update(held.met)
        units = {unit for ino in inos for unit in self.unit_known(ino)}
        return units if len(units) <= UNITS_MAX else {WHOLE_SPACE}

    def unit_known(self, ino: int) -> set[int]:
        """``units_of`` one inode, as far as its row is known. A mount has no uncommitted changes of unknown rows."""
        try:
            return self.units_of((ino,))
        except (NotLoaded, Refused):
            return set()

    def has_moved_folders(self) -> bool:
        """Whether a folder was moved to another one, and that is not committed."""
        return self.moved_until > self.ledger.outbox.settled
