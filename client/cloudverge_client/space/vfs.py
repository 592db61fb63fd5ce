"""The class that implements ``filesystem.FileSystem``, with its background tasks."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import structlog
import trio

from cloudverge_mount.filedata.interface import Spilled
from cloudverge_mount.journal.conflictlist import ConflictList
from cloudverge_mount.journal.order import Held
from cloudverge_mount.journal.outbox import entry_of
from cloudverge_mount.journal.rebuild import Rebase
from cloudverge_mount.journal.recovery import CatchUp
from cloudverge_mount.metadata.knownpaths import KnownPaths
from cloudverge_mount.operations.attributes import Attributes
from cloudverge_mount.operations.conflictcopies import ConflictCopies
from cloudverge_mount.operations.context import Core
from cloudverge_mount.operations.copyrange import Copying
from cloudverge_mount.operations.defragment import Defragment
from cloudverge_mount.operations.files import Files
from cloudverge_mount.operations.holes import Holes
from cloudverge_mount.operations.listing import Listing
from cloudverge_mount.operations.locking import Locking
from cloudverge_mount.operations.locktable import MountLocks
from cloudverge_mount.operations.names import Names
from cloudverge_mount.operations.recalls import KernelCaches, Recalls
from cloudverge_mount.operations.remotechanges import RemoteChanges
from cloudverge_mount.operations.sharedlocks import LockSource, SharedLocks
from cloudverge_mount.operations.successors import Successors, TranslatedCaches
from cloudverge_mount.operations.trashfolder import TrashFolder
from cloudverge_mount.operations.xattrs import Xattrs
from cloudverge_mount.servers.leases import Leases
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.operations import Entry

RETRY_EVERY_S: Final = 1.0
ROOT_NAMES_MAX: Final = 10_000
OUTDATED: Final = "files may be outdated: the changes of other devices are being read"

_log = structlog.get_logger()


class Vfs:
    """The file system. Each call is a method of the class for its family. ``open_vfs`` creates it."""

    def __init__(
        self, core: Core, rebase: Rebase, catch_up: CatchUp, conflicts: ConflictList, seq: int
    ) -> None:
        self.core = core
        self.names = names = Names(core)
        self.lookup, self.forget = names.lookup, names.forget
        self.mknod, self.mkdir, self.symlink, self.link = names.mknod, names.mkdir, names.symlink, names.link
        self.unlink, self.rmdir, self.rename = names.unlink, names.rmdir, names.rename
        self.rename_with_whiteout = names.rename_with_whiteout
        attributes = Attributes(core)
        self.getattr, self.setattr, self.readlink = (
            attributes.getattr,
            attributes.setattr,
            attributes.readlink,
        )
        self.access, self.statfs = attributes.access, attributes.statfs
        self.locking = locking = Locking(core, MountLocks())
        self.getlk, self.setlk = locking.getlk, locking.setlk
        files = Files(core, names, locking)
        self.create, self.tmpfile, self.open, self.release = (
            files.create,
            files.tmpfile,
            files.open,
            files.release,
        )
        self._defragment = Defragment(core, files)
        self.read, self.views, self.write = files.read, files.views, self._defragment.write
        self.flush, self.fsync = files.flush, files.fsync
        holes = Holes(core)
        self.lseek, self.fallocate = holes.lseek, holes.fallocate
        self.copy_file_range = Copying(core).copy_file_range
        self.listing = listing = Listing(core)
        self.opendir, self.releasedir, self.fsyncdir = listing.opendir, listing.releasedir, listing.fsyncdir
        self.readdir, self.listdir = listing.readdir, listing.listdir
        xattrs = Xattrs(core)
        self.getxattr, self.listxattr = xattrs.getxattr, xattrs.listxattr
        self.setxattr, self.removexattr = xattrs.setxattr, xattrs.removexattr
        self.rebase = rebase
        self.copies = ConflictCopies(core, files)
        self.changes = RemoteChanges(core, rebase, catch_up, self.copies, conflicts, seq)
        self.changes.expose_locks = locking.expose
        core.rights.contact.on_change(lambda is_away: locking.expose())
        core.catch_up = lambda: self.changes.until(core.rights.seq_now)
        self.leases: Leases | None = None
        self._recalls: Recalls | None = None
        self.successors = Successors(self)
        core.on_succeeded = self.successors.add

    def share(self, leases: Leases, source: LockSource) -> None:
        """Other mounts can change the space, too."""
        core = self.core
        core.leases = self.leases = leases
        self.locking.locks = locks = SharedLocks(core, leases, source)
        leases.restore_locks, leases.opened = locks.restore, core.handles.report
        locks.on_lost = self.locking.lost
        core.spare_databases = partial(self.changes.spare_databases, locks.is_used_elsewhere)
        core.rights.on_reopened(locks.report_all)
        self._recalls = Recalls(core, leases, locks, self.changes.until, self.cached_by_kernel)
        leases.take_in, leases.answer = self._recalls.take_in, self._recalls.answer
        leases.on_changes = lambda seq, changes: None if leases.has_all else self.changes.seq_is(seq, changes)
        core.rights.contact.on_change(core.contact_changed)

    def show_past(self, purge: Callable[[tuple[InodeId, ...]], Awaitable[object]]) -> None:
        """Each folder gets a folder .snapshots, and the root the trash of the desktop."""
        self.core.shows_past = True
        self.core.loader.virtual.owner = self.core.owners.uid, self.core.owners.gid
        trash = TrashFolder(self.core, self.names, self.listing, purge)
        self.create, self.open = partial(trash.create, self.create), partial(trash.open, self.open)
        self.setattr, self.write = partial(trash.setattr, self.setattr), partial(trash.write, self.write)
        self.unlink, self.rename = partial(trash.unlink, self.unlink), partial(trash.rename, self.rename)

    def use_kernel(self, kernel: KernelCaches | None) -> None:
        """The space is mounted, and these are the kernel's caches; None: it is not mounted any more."""
        kernel = None if kernel is None else TranslatedCaches(kernel, self.successors)
        self.core.aside.invalidate = None if kernel is None else kernel.drop
        if self.leases is not None and self._recalls is not None:
            self._recalls.kernel = kernel
            self.leases.on_others = self._others_changed
            if kernel is not None:
                kernel.watch(self.leases.known.foreign)

    def _others_changed(self) -> None:
        assert self.leases is not None
        assert self._recalls is not None
        if not self.leases.others and self._recalls.kernel is not None:
            self._recalls.kernel.lengthen()

    # --- background --------------------------------------------------------------------------------------

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Send changes, write the local database, and read changes by others; runs until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.core.shipper.run)
            nursery.start_soon(self.core.writer.run)
            nursery.start_soon(self.core.loader.run_ahead)
            nursery.start_soon(self._keep_trying)
            nursery.start_soon(self.changes.follow)
            nursery.start_soon(self._defragment.run)
            if self.leases is not None and self._recalls is not None:
                nursery.start_soon(self.leases.run)
                nursery.start_soon(self._recalls.run)
                nursery.start_soon(self._recalls.locks.run)
            task_status.started()

    async def _keep_trying(self) -> None:
        """Repeat failed writes to the journal."""
        while True:
            await trio.sleep(RETRY_EVERY_S)
            if self.core.shipper.old:
                self.core.shipper.wake()
            if self.core.ledger.unbuilt is not None:
                self.changes.rebuild()
            elif self.core.gate.closed is None:
                for ino in [ino for ino in self.core.pendings if self.core.rows.node(ino) is None]:
                    with suppress(CloudVergeError):  # the network went while rows were rebuilt
                        await self.core.retry(self.core.row, ino)
                try:
                    self.core.ledger.writes.retry()
                except CloudVergeError as error:
                    _log.warning("the journal still cannot be written", reason=error.message)

    def reopened(self) -> None:
        """The session has been opened again, with a new incarnation."""
        old = self.core.ledger.entries.incarnation
        self.core.ledger.entries.renumber()
        ended = {old, *self.core.rights.high_water} - {self.core.rights.incarnation}
        self.core.shipper.retire(ended, self.core.rows.orphans)
        self.core.shipper.wake()
        self.core.doubt()
        self.changes.reopened()

    def seq_is(self, seq: int) -> None:
        """A renewal says that the space is at ``seq``. Only the mounts of readers learn of changes in this way."""
        if self.core.rights.read_only:
            self.changes.seq_is(seq)

    # --- for the process ---------------------------------------------------------------------------------

    async def sync(self) -> None:
        """Wait until all changes so far are durable and committed."""
        await self.core.sync()

    def status(self) -> dict[str, Any]:
        """pending_entries, journal_bytes, open_handles, set_aside, degraded (list of reasons)."""
        core = self.core
        degraded = core.aside.open_reasons()
        shipping = "" if core.rights.contact.is_away else core.shipper.trouble  # that is the cause then
        troubles = shipping, core.writer.trouble, core.ledger.journal.trouble.reason
        degraded += [trouble for trouble in troubles if trouble]
        degraded += [OUTDATED] if self.changes.is_outdated else []
        sharing = {} if self.leases is None else self.leases.status()
        return sharing | {
            "pending_entries": len(core.ledger.outbox) + len(core.holding),
            "journal_bytes": core.ledger.journal.size_bytes,
            "open_handles": len(core.handles),
            "set_aside": core.aside.count,
            "conflicts": [conflict.in_words() for conflict in self.changes.conflicts.read()],
            "degraded": degraded,
        }

    async def ship_rest(self) -> bool:
        """After ``run`` has ended: send the rest of the journal. Returns whether nothing is left.

        Background tasks add entries until they end. A ``ChunkDone`` follows when a full chunk has been sealed.
        """
        core = self.core
        while len(core.ledger.outbox):
            await core.shipper.ship_once()
        return not len(core.holding) and not core.ledger.pendings and core.shipper.has_recorded_all()

    async def aclose(self) -> None:
        """Write all rows in memory to the local database, and close the files. Call it after ``run`` has ended."""
        try:
            await self.core.writer.write()
        finally:
            self.abandon()

    # --- after the right to the space is lost ------------------------------------------------------------

    def unsent(self) -> tuple[list[Entry], list[Held]]:
        """The journal entries that the metaserver does not have, and the operations that wait to become one."""
        core = self.core
        return [entry_of(item) for item in core.ledger.outbox], list(core.holding.held.values())

    def spilled(self) -> dict[InodeId, list[Spilled]]:
        """The records of closed bytes that may not be committed, by inode."""
        return self.core.ledger.writes.spills.records()

    def known_paths(self, inos: Iterable[InodeId]) -> KnownPaths:
        """The paths of these inodes, without asking the metaserver."""
        return KnownPaths(self.core.rows, inos)

    def cached_by_kernel(self) -> tuple[list[int], list[tuple[int, bytes]]]:
        """The inodes and names that the kernel must forget, so that no file of the space stays reachable."""
        rows = self.core.rows
        names = {name for name, entry in rows.changed_names(ROOT_INODE).items() if entry is not None}
        names.update(listed[1] for listed in rows.replica.page(ROOT_INODE, 0, ROOT_NAMES_MAX))
        return [ROOT_INODE, *self.core.handles.inodes()], [(int(ROOT_INODE), name) for name in names]

    def abandon(self) -> None:
        """Close the files as they are, without writing to them."""
        self.core.ledger.journal.close()
        self.core.rows.replica.close()
