"""Finds the units that an operation needs, and checks that this mount may use them."""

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
    """The checks are parts of attempts (see ``runner``). ``root``: the number of this mount's root for the members."""

    def __init__(self, ledger: Ledger, view: InodeView, leases: SoleUse, root: int) -> None:
        self._ledger, self._view, self._leases, self._root = ledger, view, leases, root
        self.folder_moves = 0  # to another folder

    def check_writable(self, *inos: int) -> None:
        """Every attempt to change something calls this, before it reads their rows, with all inodes that it meets.

        Raises NotHeld if another mount may be using one of them.
        """
        for ino in inos:
            if ino >= PRESENT_END:
                raise past_is_fixed()
        self.check_permitted()
        if not self._leases.is_free() and not self.holds(*inos):
            raise NotHeld(self.units_of(inos))

    def check_parts(self, *places: tuple[int, bytes]) -> None:
        """For a guest beside an upload: raise NotHeld unless it may change these names and their folders.

        It asks for all at once, because it may lose one of them while it waits for the next.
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
            units = self.units_to_read(ino)  # the last owner of the lock may have changed them
            if not all(self._leases.known.may_read(InodeId(unit)) for unit in units):
                raise NotHeld(read=units)

    def check_unmoved(self, folder: int) -> None:
        """Raise NotHeld if another mount may be moving this folder. Beside an upload, a guest reads without a lease."""
        (self.check_writable if self._leases.known.is_by_parts else self.check_readable)(folder)

    def name_unit(self, folder: int, name: bytes) -> int:
        """The unit of one name, which a mount keeps while a rename waits (``otherdevices/lentfolders``)."""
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
        """Guests are not told which names others keep, and the last owner of their lock may have changed one."""
        leases = self._leases
        return (
            self._ledger.rights.confined and leases.has_new_lock() and not leases.known.may_read(WHOLE_SPACE)
        )

    def is_reserved(self, folder: int, name: bytes) -> bool:
        """After ``check_name``: whether the other mount has kept this name."""
        return not self._leases.is_free() and self.name_unit(folder, name) in self._leases.known.foreign

    def begin_dirty(self, ino: int) -> Pending:
        """The future attributes of a file that will be dirty. Loads its extents first."""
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
        except (NotLoaded, Refused):
            return True

    def holds(self, *inos: int) -> bool:
        """Whether this mount may change all of these inodes now."""
        return self._leases.is_free() or all(map(self._leases.may_change, self.units_of(inos)))

    def units_of(self, inos: Iterable[int]) -> set[int]:
        """The units whose leases cover these inodes. A file without a name belongs to none, nor does the past.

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
        """``units_of`` one inode. A guest names a file itself, because another mount may hold it without its folder."""
        units = self.units_of((ino,))
        if self._ledger.rights.confined and not all(self._leases.known.may_change(InodeId(u)) for u in units):
            return {ino}
        return units

    def unit_known(self, ino: int) -> set[int]:
        """``units_of`` one inode, as far as its row is known. A mount has no uncommitted changes of unknown rows."""
        try:
            return self.units_of((ino,))
        except (NotLoaded, Refused):
            return set()

    def units_uncommitted(self) -> set[int]:
        """The units that uncommitted operations and dirty files meet."""
        inos = set(self._ledger.pendings)
        for item in self._ledger.outbox:
            inos.update(inodes_met(entry_of(item).op))
        for held in self._ledger.holding.held.values():
            inos.update(held.met)
        units = {unit for ino in inos for unit in self.unit_known(ino)}
        return units if len(units) <= UNITS_MAX else {WHOLE_SPACE}

    def waiting_moves(self) -> list[Held]:
        """The moves of folders to other ones that are no entries yet."""
        waiting = self._ledger.holding.held.values()
        return [held for held in waiting if self._moves_folder(held.op)]

    def _moves_folder(self, op: Operation) -> bool:
        if type(op) is not Rename or op.parent == op.new_parent:
            return False
        row = self._ledger.entries.row(op.ino)
        return row is None or row.is_dir

    def doubt(self) -> None:
        """Operations may have been accepted without leases. Other mounts may have changed the same rows."""
        if len(self._ledger.outbox) or len(self._ledger.holding) or self._ledger.pendings:
            self._ledger.cover.lose()

    def contact_changed(self, is_away: bool) -> None:
        """While the servers are away, operations need no leases. So they must not be sent before ``secure``."""
        self._ledger.cover.follow_contact(is_away)
        self.doubt()
