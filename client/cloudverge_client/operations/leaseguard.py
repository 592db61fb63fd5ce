"""Finds the units that an operation needs, and checks that this mount may use them.

A mount changes and reads its local rows without asking the servers. That is only right while no other mount changes the
same rows. So each attempt (see ``runner``) checks its leases here first. If one is missing, NotHeld names the units,
and the runner gets them and repeats the attempt. While ``is_free()`` is true, no unit has to be checked.

The unit of a file is normally its home folder. But a mount can release a folder while a rename in it waits for an
upload. It then keeps the leases of single files and names (``otherdevices/lentfolders``). Members learn of these as
*foreign* units. Guests are not told of them, so once other mounts may hold such single files and names, a guest works
*by parts*: it asks for each file and name that it changes, besides the folder.

Example: Ann's laptop holds docs/, where her rename of report.tmp to report.odt waits for an upload. Bob creates
docs/notes.txt, so the folder is recalled and he gets it. If he renames another file to report.odt, he must wait,
because her laptop has kept that name.
"""

import hashlib
from collections.abc import Iterable
from contextlib import suppress

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.order import Held
from cloudverge_client.journal.outbox import entry_of
from cloudverge_client.journal.unsavedattributes import Pending
from cloudverge_client.metadata.database import EXTENTS
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_client.operations.context import NotHeld, past_is_fixed
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.servers.soleuse import SoleUse
from cloudverge_protocol.errors import Code, Denied, Refused
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.messages import UNITS_MAX, WHOLE_SPACE
from cloudverge_protocol.messages.leases import NAME_UNITS
from cloudverge_protocol.moments import PRESENT_END
from cloudverge_protocol.operations import Operation, Rename
from cloudverge_protocol.touched import inodes_met


class LeaseGuard:
    """The checks of leases. ``root`` is the inode number that this mount's root folder has in the whole space."""

    def __init__(self, ledger: Ledger, view: InodeView, leases: SoleUse, root: int) -> None:
        self._ledger, self._view, self._leases, self._root = ledger, view, leases, root
        self.folder_moves = 0  # counts the moves of folders into another folder

    def check_writable(self, *inos: int) -> None:
        """Raise NotHeld if another mount may be using one of these inodes.

        Every attempt to change something calls this with all inodes that it touches, before it reads their rows.
        """
        for ino in inos:
            if ino >= PRESENT_END:
                raise past_is_fixed()
        self.check_permitted()
        if not self._leases.is_free() and not self.holds(*inos):
            raise NotHeld(self.units_of(inos))

    def check_parts(self, *places: tuple[int, bytes]) -> None:
        """For a guest that works by parts: raise NotHeld unless it may change these names and their folders.

        The guest asks for all of them at once, because it could lose one while it waits for the next.
        """
        names = [self.name_unit(folder, name) for folder, name in places if name]
        folders = [folder for folder, _ in places]
        with suppress(NotHeld):
            self.check_writable(*folders)
            if self._leases.is_free() or all(map(self._leases.may_change, names)):
                return
        raise NotHeld((*folders, *names))

    def check_permitted(self) -> None:
        """Refuse changes in a read-only space, and while the journal is full and the servers are away."""
        if self._ledger.rights.read_only:
            raise Denied(Code.READ_ONLY, "this space is read-only for you")
        if self._ledger.rights.contact.is_away and self._ledger.journal.is_long:
            raise self._ledger.rights.contact.out_of("changes")

    def check_readable(self, ino: int) -> None:
        """Raise NotHeld if another mount may be changing this folder or file."""
        if not self._leases.is_free() and ino < PRESENT_END:
            units = self.units_to_read(ino)
            if not all(map(self._leases.may_read, units)):
                raise NotHeld(read=units)
        elif self._ledger.rights.contact.is_failing_over and self._leases.has_new_lock():
            # During a failover, a program here has just got a file lock. Its previous owner, on another device, may
            # have changed this inode, so the leases are checked after all.
            units = self.units_to_read(ino)
            if not all(self._leases.known.may_read(InodeId(unit)) for unit in units):
                raise NotHeld(read=units)

    def check_unmoved(self, folder: int) -> None:
        """Raise NotHeld if another mount may be moving this folder.

        For most mounts, the right to read the folder rules that out. But a guest that works by parts can read a folder
        without its lease, so it must ask for the right to change the folder.
        """
        (self.check_writable if self._leases.known.is_by_parts else self.check_readable)(folder)

    def name_unit(self, folder: int, name: bytes) -> int:
        """The unit number of one name. A mount keeps it while a rename waits (``otherdevices/lentfolders``)."""
        place = b"%d/%s" % (self._root if folder == ROOT_INODE else folder, name)
        return NAME_UNITS | int.from_bytes(hashlib.blake2b(place, digest_size=7).digest())

    def check_name(self, folder: int, name: bytes, *, changes: bool) -> None:
        """Raise NotHeld if a waiting operation of another mount may be about to change this name."""
        leases = self._leases
        if leases.is_free():
            return
        unit = self.name_unit(folder, name)
        must_claim = leases.known.is_by_parts if changes else self._may_miss_rename()
        if must_claim and folder < PRESENT_END and not leases.may_change(unit):
            raise NotHeld((folder, unit), read=() if changes else (unit,))
        if unit in leases.known.foreign:
            if changes:
                raise NotHeld((unit,))
            if not leases.may_read(unit):
                raise NotHeld(read=(unit,))

    def _may_miss_rename(self) -> bool:
        """Whether this is a guest that has just got a file lock, and could miss a rename by the lock's previous owner.

        Guests are not told which names other mounts keep, so they must claim each name that they look up then.
        """
        leases = self._leases
        return (
            self._ledger.rights.confined and leases.has_new_lock() and not leases.known.may_read(WHOLE_SPACE)
        )

    def is_reserved(self, folder: int, name: bytes) -> bool:
        """Whether another mount has kept this name for a rename that waits. Call ``check_name`` first."""
        return not self._leases.is_free() and self.name_unit(folder, name) in self._leases.known.foreign

    def begin_dirty(self, ino: int) -> Pending:
        """Prepare a file for dirty bytes, and return its unsent attributes.

        Raises NotLoaded if its extents are unknown.
        """
        self.check_writable(ino)
        pending = self._ledger.pendings.get(ino)
        if pending is None:
            row = self._view.row(ino)
            node = self._ledger.rows.node(ino)
            if row.size and node is not None and not node.known & EXTENTS:
                raise NotLoaded(extents=ino)
            pending = self._ledger.pendings[ino] = Pending(row.size)
        return pending

    def may_keep_reading(self, ino: int) -> bool:
        """Whether another mount must recall something before it can change this inode."""
        try:
            return self._leases.is_free() or all(map(self._leases.may_read, self.units_to_read(ino)))
        except NotLoaded, Refused:
            return True

    def holds(self, *inos: int) -> bool:
        """Whether this mount may change all of these inodes now."""
        return self._leases.is_free() or all(map(self._leases.may_change, self.units_of(inos)))

    def units_of(self, inos: Iterable[int]) -> set[int]:
        """The units whose leases cover these inodes. Files without a name and earlier states belong to no unit.

        A file has a lease of its own if a mount kept it when it released the folder.
        """
        units, known = set(), self._leases.known
        for ino in inos:
            if ino >= PRESENT_END:
                continue
            if ino in known.held or ino in known.foreign:
                units.add(ino)
                continue
            row = self._view.row(ino)
            if row.is_dir or not row.parent:
                units.add(ino)
            elif row.nlink:
                units.update((row.parent, ino) if known.is_by_parts else (row.parent,))
        return units

    def units_to_read(self, ino: int) -> set[int]:
        """The units needed to read an inode.

        A guest asks for the file itself, which another mount may hold separately.
        """
        units = self.units_of((ino,))
        if self._ledger.rights.confined and not all(self._leases.known.may_change(InodeId(u)) for u in units):
            return {ino}
        return units

    def unit_known(self, ino: int) -> set[int]:
        """The units of one inode, or none if its row is unknown. A mount has no uncommitted changes of unknown rows."""
        try:
            return self.units_of((ino,))
        except NotLoaded, Refused:
            return set()

    def units_uncommitted(self) -> set[int]:
        """The units that uncommitted operations and dirty files touch. If there are too many, the whole space."""
        inos = set(self._ledger.pendings)
        for item in self._ledger.outbox:
            inos.update(inodes_met(entry_of(item).op))
        for held in self._ledger.holding.held.values():
            inos.update(held.met)
        units = {unit for ino in inos for unit in self.unit_known(ino)}
        return units if len(units) <= UNITS_MAX else {WHOLE_SPACE}

    def waiting_moves(self) -> list[Held]:
        """The held renames that move a folder into another folder."""
        waiting = self._ledger.holding.held.values()
        return [held for held in waiting if self._moves_folder(held.op)]

    def _moves_folder(self, op: Operation) -> bool:
        if type(op) is not Rename or op.parent == op.new_parent:
            return False
        row = self._ledger.entries.row(op.ino)
        return row is None or row.is_dir

    def doubt(self) -> None:
        """Declare any uncommitted work doubtful (see ``journal/leasecover``), because it may lack its leases."""
        if len(self._ledger.outbox) or len(self._ledger.holding) or self._ledger.pendings:
            self._ledger.cover.lose()

    def contact_changed(self, is_away: bool) -> None:
        """Note that the servers have gone or returned.

        While they are away, operations are accepted without leases. These must not be sent before ``LeaseCover.secure``
        has got the leases.
        """
        self._ledger.cover.follow_contact(is_away)
        self.doubt()
