"""The class that implements ``filesystem.FileSystem``, with its background tasks."""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import structlog
import trio

from cloudverge_client.filedata.interface import Spilled
from cloudverge_client.history.trashfolder import TrashFolder
from cloudverge_client.journal.conflictlist import ConflictList
from cloudverge_client.journal.order import Held
from cloudverge_client.journal.outbox import entry_of
from cloudverge_client.journal.rebuild import Rebase
from cloudverge_client.journal.recovery import CatchUp
from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.metadata.knownpaths import KnownPaths
from cloudverge_client.operations.attributes import Attributes
from cloudverge_client.operations.context import Core
from cloudverge_client.operations.copyrange import Copying
from cloudverge_client.operations.defragment import Defragment
from cloudverge_client.operations.files import Files
from cloudverge_client.operations.holes import Holes
from cloudverge_client.operations.listing import Listing
from cloudverge_client.operations.locking import Locking
from cloudverge_client.operations.locktable import MountLocks
from cloudverge_client.operations.names import Names
from cloudverge_client.operations.xattrs import Xattrs
from cloudverge_client.pins.listings import Listings
from cloudverge_client.servers.leases import Leases
from cloudverge_client.sharing.conflictcopies import ConflictCopies
from cloudverge_client.sharing.recalls import KernelCaches, Recalls
from cloudverge_client.sharing.remotechanges import RemoteChanges
from cloudverge_client.sharing.securing import secure
from cloudverge_client.sharing.sharedlocks import LockSource, SharedLocks
from cloudverge_client.sharing.successors import Successors, TranslatedCaches
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.operations import Entry

RETRY_EVERY_S: Final = 1.0
ROOT_NAMES_MAX: Final = 10_000
OUTDATED: Final = "files may be outdated: the changes of other devices are being read"

_log = structlog.get_logger()


class Vfs:
    """The file system. Each call is a method of the class for its family. ``open_vfs`` creates it.

    ``shared`` is None if no other mount can change the space. ``purge`` removes inodes from the history.
    """

    def __init__(
        self,
        core: Core,
        rebase: Rebase,
        catch_up: CatchUp,
        conflicts: ConflictList,
        seq: int,
        shared: tuple[Leases, LockSource] | None,
        purge: Callable[[tuple[InodeId, ...]], Awaitable[object]],
    ) -> None:
        self.core, self.rebase = core, rebase
        self.leases = shared[0] if shared else None
        self._locks = shared and SharedLocks(core, *shared, lambda key, owner: self.locking.lost(key, owner))
        self.locking: Locking = Locking(core, self._locks or MountLocks())
        self.names = names = Names(core)
        self.listing = listing = Listing(core)
        self._defragment = Defragment(core)
        attributes, files = Attributes(core), Files(core, names, self.locking, self._defragment)
        trash = TrashFolder(core, names, attributes, files, listing, purge) if core.shows_past else None
        self._offer_names(names, attributes, listing, trash)
        self._offer_files(files, trash)
        self.copies = ConflictCopies(core, files)
        self.changes = RemoteChanges(core, rebase, catch_up, self.copies, conflicts, seq, self.locking.expose)
        self.recalls: Recalls | None = None
        if self.leases is not None and self._locks is not None:
            self.recalls = Recalls(core, self.leases, self._locks, self.changes, self.cached_by_kernel)
        self.successors = Successors(self)
        self.listings = Listings(core)
        core.subscribers.add(self.changes)
        core.subscribers.add(self.listings)
        core.rights.contact.on_change(lambda is_away: self.locking.expose())

    def _offer_names(
        self, names: Names, attributes: Attributes, listing: Listing, trash: TrashFolder | None
    ) -> None:
        self.lookup, self.forget = names.lookup, names.forget
        self.mknod, self.mkdir, self.symlink, self.link = names.mknod, names.mkdir, names.symlink, names.link
        self.unlink, self.rename = (trash or names).unlink, (trash or names).rename
        self.rmdir, self.rename_with_whiteout = names.rmdir, names.rename_with_whiteout
        self.getattr, self.setattr = attributes.getattr, (trash or attributes).setattr
        self.readlink, self.access, self.statfs = attributes.readlink, attributes.access, attributes.statfs
        self.opendir, self.releasedir, self.fsyncdir = listing.opendir, listing.releasedir, listing.fsyncdir
        self.readdir, self.listdir = listing.readdir, listing.listdir
        self.xattrs = xattrs = Xattrs(self.core)
        self.getxattr, self.listxattr = xattrs.getxattr, xattrs.listxattr
        self.setxattr, self.removexattr = xattrs.setxattr, xattrs.removexattr

    def _offer_files(self, files: Files, trash: TrashFolder | None) -> None:
        self.create, self.open = (trash or files).create, (trash or files).open
        self.tmpfile, self.release = files.tmpfile, files.release
        self.read, self.views, self.write = files.read, files.views, files.write
        self.flush, self.fsync = files.flush, files.fsync
        self.getlk, self.setlk = self.locking.getlk, self.locking.setlk
        holes = Holes(self.core)
        self.lseek, self.fallocate = holes.lseek, holes.fallocate
        self.copy_file_range = Copying(self.core).copy_file_range

    def recovered(self) -> None:
        """The state in the cache folder is restored. From now on, operations need leases."""
        core = self.core
        core.recovered()
        if self.leases is not None and self._locks is not None:
            core.rights.on_reopened(self.leases.reset)
            core.rights.on_reopened(self._locks.report_all)
            core.rights.contact.on_change(core.contact_changed)

    async def secure(self) -> None:
        """Get the leases for all uncommitted operations. Raises Unavailable if that is not possible now."""
        await secure(self.core, self.changes, self._locks)

    def subscribe(self, subscriber: Subscriber) -> None:
        """Tell it of all changes from now on."""
        self.core.subscribers.add(subscriber)

    @contextmanager
    def mounted(self, kernel: KernelCaches, *, has_acls: bool) -> Iterator[None]:
        """A kernel with these caches uses ``successors.for_kernel()`` within this block."""
        caches = TranslatedCaches(kernel, self.successors)
        self.core.mounted(has_acls=has_acls)
        self.subscribe(self.successors)
        self.subscribe(caches)
        if self.recalls is not None:
            self.recalls.use_kernel(caches)
        try:
            yield
        finally:
            self.core.subscribers.remove(caches)
            if self.recalls is not None:
                self.recalls.use_kernel(None)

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
            if self.leases is not None and self.recalls is not None:
                nursery.start_soon(self.leases.run)
                nursery.start_soon(self.recalls.run)
                nursery.start_soon(self.recalls.locks.run)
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
