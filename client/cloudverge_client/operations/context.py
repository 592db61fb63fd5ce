"""The parts that all operations share, and the function that runs an operation again after it was missing something.

Each operation is a synchronous attempt that either does everything or raises. After ``NotLoaded`` the missing rows
are loaded, after ``NotHeld`` another device returns the space, after ``OutOfIds`` more ids are fetched, and after
``NotStored`` dirty bytes are uploaded. Then the operation runs again, and reads everything anew. Usually the first
attempt succeeds, and nothing suspends.

``fsync`` and ``sync`` are barriers: they wait until changes are safe (invariant I2). With servers, a barrier ends when
its changes are durable on R chunkservers and committed. While the servers are away, an fsync makes the same changes
durable on the local disk instead, and a sync of the whole mount fails.
"""

import socket
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Final, NamedTuple, TypeVar

import trio

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.order import HELD_MAX, Held, with_earlier
from cloudverge_client.journal.outbox import entry_of
from cloudverge_client.journal.quota import Spent
from cloudverge_client.journal.rebuild import Gate
from cloudverge_client.journal.refused import Aside
from cloudverge_client.journal.sender import Shipper
from cloudverge_client.journal.unsavedattributes import Pending
from cloudverge_client.localdisk import LocalDisk
from cloudverge_client.metadata.cache import CROWDED
from cloudverge_client.metadata.database import EXTENTS
from cloudverge_client.metadata.databasewriter import ReplicaWriter
from cloudverge_client.metadata.folderpages import FolderPages
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_client.operations.appends import Appends
from cloudverge_client.operations.openfiles import Handles
from cloudverge_client.servers.sessioninfo import Rights
from cloudverge_client.servers.soleuse import SoleUse
from cloudverge_protocol.errors import Code, Denied, NoRoom, Refused, Unavailable
from cloudverge_protocol.extents import bytes_within
from cloudverge_protocol.ids import InodeId, region_of
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.messages import UNITS_MAX, WHOLE_SPACE
from cloudverge_protocol.moments import DELETED, PRESENT_END, VIRTUAL_START, moment_of
from cloudverge_protocol.touched import inodes_met

T = TypeVar("T")

RESTART_S: Final = 12.0  # a lease that cannot be renewed ends earlier
ASK_AGAIN_S: Final = 0.2
ROOM_PATIENCE_S: Final = 25.0
PIECES_COMPARED: Final = 50  # dirty pieces of a file that are compared with its stored bytes
IDS_AT_ONCE: Final = 2  # the most that one operation needs
PROMISE_PAUSE_S: Final = 0.25
PROMISE_WAIT_S: Final = 5.5  # until then, other mounts have renewed and returned unused parts of the quota
STARVED_S: Final = 30.0  # after an unsuccessful wait, the next calls ask once and do not wait
TRIES_MAX: Final = 1000  # each attempt has loaded something
ROUNDS_MAX: Final = 20
SYNC_GRACE_S: Final = 1.5  # the servers may be returning, because a user connects the network and then syncs


class OwnerPolicy(NamedTuple):
    """The shown owner of the files: the stored one (``preserve``), or this user for all of them."""

    preserve: bool
    uid: int
    gid: int


class NotHeld(Exception):
    """Not an error: ``Core.retry`` waits until this mount may change and read these units, and tries again."""

    def __init__(self, change: Collection[int] = (), read: Collection[int] = ()) -> None:
        super().__init__(change, read)
        self.change = change
        self.read = read


class Behaviour(NamedTuple):
    """The choices of the user for one open space."""

    device_name: str = ""  # in the names of conflict copies; the host name by default
    is_strict: bool = False  # an fsync always needs the servers
    shows_past: bool = False  # each folder has a folder .snapshots, and the root the trash of the desktop
    is_resumable: bool = False  # the next start may have no servers, also after a power cut


def past_is_fixed() -> Denied:
    """The answer to all changes below a folder ``.snapshots``."""
    return Denied(
        Code.READ_ONLY, "earlier states of files cannot be changed: copy the file, or use cv restore"
    )


class Core:
    """Made by ``startup``. ``leases`` count from ``recovered`` on: until then, nothing could ask for one."""

    content: FileData  # needs this object as its ``Sink``, so ``startup`` sets it

    def __init__(
        self,
        ledger: Ledger,
        loader: Loader,
        writer: ReplicaWriter,
        shipper: Shipper,
        aside: Aside,
        gate: Gate,
        handles: Handles,
        leases: SoleUse,
        owners: OwnerPolicy,
        behaviour: Behaviour,
        clock_ns: Callable[[], int] = time.time_ns,
    ) -> None:
        self.ledger = ledger
        self.rows = ledger.rows
        self.holding = ledger.holding
        self.pendings = ledger.pendings
        self.loader = loader
        self.writer = writer
        self.shipper = shipper
        self.aside = aside
        self.gate = gate
        self.owners = owners
        self.clock_ns = clock_ns
        self.handles = handles
        self.appends = Appends()
        self.cover = ledger.cover
        self.subscribers = ledger.subscribers
        self.pages = FolderPages(ledger.rows)
        self.disk = LocalDisk(
            (lambda: self.content.spill_files(), ledger.journal.files), lambda: ledger.journal.sync_fault
        )
        self.device_name = behaviour.device_name or socket.gethostname()
        self.is_strict, self.shows_past = behaviour.is_strict, behaviour.shows_past
        self.has_acls = False  # the kernel checks access control lists, and leaves umasks to this mount
        self.kernel_forgets = False  # the kernel sends FORGET for every inode that it was shown
        self.leases, self._later_leases = SoleUse(), leases
        self.moved_until = 0  # the number of entries up to the last move of a folder to another one
        self.fragments: dict[
            tuple[InodeId, int], float
        ] = {}  # regions with many extents: when they were written
        self._dropping: dict[int, trio.Event] = {}  # inodes that the kernel is about to forget
        self._starved_until = 0.0

    def recovered(self) -> None:
        """The state in the cache folder is restored, and programs may begin."""
        self.leases = self._later_leases

    def mounted(self, *, has_acls: bool) -> None:
        """The programs are those of a kernel."""
        self.has_acls, self.kernel_forgets = has_acls, True

    # --- trying ------------------------------------------------------------------------------------------

    def is_calm(self) -> bool:
        """Whether a change can run now: the gate is open, and the buffers have room."""
        return (
            self.gate.closed is None
            and len(self.rows.changes.nodes) < CROWDED
            and len(self.holding.held) < HELD_MAX
        )

    async def change(self, attempt: Callable[..., T], *arguments: object) -> T:
        """``retry`` for an operation that changes something. It first waits for room in the buffers."""
        if not self.is_calm():
            await self.room()
        return await self.retry(attempt, *arguments)

    async def retry(self, attempt: Callable[..., T], *arguments: object) -> T:
        """Run ``attempt(*arguments)``, and again after it was missing something. Suspends only in that case."""
        give_up_at: float | None = None
        stored = 0
        committed, was_granted = set[int](), False  # see ``SoleUse.acquire``
        for _ in range(TRIES_MAX):
            if self.gate.closed is not None:
                await self.gate.passed()
            try:
                return self._reading(committed, attempt, *arguments) if committed else attempt(*arguments)
            except Spent:
                give_up_at = await self._ask_promise(give_up_at)
            except NotLoaded as missing:
                with self.cover.preparing() if was_granted else nullcontext():
                    await self._patiently(self.loader.load, missing)
            except NotHeld as missing:
                committed.update(
                    await self._patiently(self.leases.acquire, missing.change, missing.read) or ()
                )
                was_granted = True
            except NotFresh as waiting:
                await waiting.event.wait()
            except OutOfIds:
                if self.rights.contact.is_away:
                    raise self.rights.contact.out_of("new files") from None
                await self._patiently(self.rights.ensure_ids, IDS_AT_ONCE)
            except NotStored as waiting:
                stored += 1
                if stored > ROUNDS_MAX:
                    raise Unavailable(Code.TIMEOUT, "programs keep writing to the file") from None
                with self.rights.contact.limited(0):  # after that, the attempt runs without the upload
                    await self._stored(waiting.ino)
        raise Unavailable(Code.INTERNAL, "the rows of an operation could not be brought together")

    async def _patiently(self, ask: Callable[..., Awaitable[T]], *arguments: object) -> T | None:
        """Ask the metaserver, and again while it or its database restarts.

        Returns None if the servers go away meanwhile. Then the operation must see whether it needs them.
        """
        contact, failed_at = self.rights.contact, float("inf")
        was_away = contact.is_away
        while True:
            try:
                return await ask(*arguments)
            except Unavailable as error:
                if contact.is_away and not was_away:
                    return None
                failed_at = min(failed_at, trio.current_time())
                is_over = trio.current_time() > failed_at + RESTART_S
                if was_away or is_over or error.code == Code.INTERNAL:
                    raise
                await trio.sleep(max(ASK_AGAIN_S, error.retry_after_s))

    def _reading(self, committed: set[int], attempt: Callable[..., T], *arguments: object) -> T:
        self.leases.committed = committed
        try:
            return attempt(*arguments)
        finally:
            self.leases.committed = ()

    async def _stored(self, ino: int) -> None:
        """Wait until the current dirty bytes of this file are in the journal, and no operation waits for them."""
        await self.content.upload(InodeId(ino))
        if self.holding.waits_for(ino) and not self.content.is_dirty(InodeId(ino)):
            await self.gate.passed()
            self.ledger.writes.retry()  # the journal failed to record that the file is clean

    async def _ask_promise(self, give_up_at: float | None) -> float:
        """Ask for more of a shared quota. Returns the time limit for further tries; raises NoRoom after it."""
        now = trio.current_time()
        if self.rights.contact.is_away:
            raise self.rights.contact.out_of("than its share of the quota allows", Code.QUOTA)
        if give_up_at is None:
            give_up_at = now if now < self._starved_until else now + PROMISE_WAIT_S
        elif now >= give_up_at:
            self._starved_until = now + STARVED_S
            raise NoRoom(Code.QUOTA, "the owner's quota is used up, or others are using it up")
        else:  # give accepted operations time to be committed
            self.shipper.hurry()
            await trio.sleep(PROMISE_PAUSE_S)
        await self._patiently(self.rights.ask_promise)
        return give_up_at

    async def room(self) -> None:
        """Wait for the gate and for room in the buffers. Raises Unavailable if that takes too long."""
        await self.gate.passed()
        await self.writer.relief()
        with trio.move_on_after(ROOM_PATIENCE_S) as patience:
            while len(self.holding.held) >= HELD_MAX and not self.rights.contact.is_away:  # see ``Ledger``
                self.shipper.hurry()
                await trio.sleep(0.05)
        if patience.cancelled_caught:
            raise Unavailable(Code.TIMEOUT, "too many renames wait for bytes that cannot be stored")

    def take_id(self) -> int:
        """One id. Raises OutOfIds, after which ``retry`` fetches more."""
        try:
            return self.rights.take_id()
        except Unavailable:
            raise OutOfIds from None

    def begin_dirty(self, ino: int) -> Pending:
        """The future attributes of a file that will be dirty. Loads its extents first."""
        self.check_writable(ino)
        pending = self.pendings.get(ino)
        if pending is None:
            row = self.row(ino)
            node = self.rows.node(ino)
            if row.size and node is not None and not node.known & EXTENTS:
                raise NotLoaded(extents=ino)
            pending = self.pendings[ino] = Pending(row.size)
        return pending

    def wants_stored(self, ino: int) -> bool:
        """Whether dirty bytes of this file must be uploaded before any of them is cut off.

        They must be if a rename or link waits for them (I9). This is impossible while the servers are away, when
        users still save the same file repeatedly. Then the rename waits for the new bytes of the file instead.
        """
        return self.holding.waits_for(ino) and not self.rights.contact.is_away

    # --- changes by others -------------------------------------------------------------------------------

    def drop_in_kernel(self, inodes: Collection[int], names: Collection[tuple[int, bytes]]) -> None:
        """Make the kernel forget what others have changed. Until it has, ``fresh_row`` waits."""
        event = trio.Event()
        self._dropping.update(dict.fromkeys(inodes, event))

        def done() -> None:
            for ino in inodes:
                if self._dropping.get(ino) is event:
                    del self._dropping[ino]
            event.set()

        self.subscribers.outdated(list(inodes), list(names), done)

    def fresh_row(self, ino: int) -> Inode:
        """``row`` for a reply with attributes. Raises NotFresh while the kernel has outdated pages of the file."""
        if ino >= VIRTUAL_START and not self.loader.virtual.is_fresh(ino):
            raise NotLoaded(inode=ino)
        if self._dropping and ino in self._dropping:
            raise NotFresh(self._dropping[ino])
        return self.row(ino)

    async def settled(self, ino: int) -> None:
        """Wait until the kernel has no outdated pages of the file."""
        while ino in self._dropping:
            await self._dropping[ino].wait()

    # --- rows --------------------------------------------------------------------------------------------

    def shown(self, row: Inode) -> Inode:
        """The inode as programs see it: with its future attributes, and the owner by the ``OwnerPolicy``."""
        pending = self.pendings.get(row.ino)
        if pending is not None:
            row = pending.over(row, self._hole_bytes(row, pending.size))
        owners = self.owners
        if owners.preserve or (row.uid == owners.uid and row.gid == owners.gid):
            return row
        return Inode(
            row.ino,
            row.mode,
            owners.uid,
            owners.gid,
            row.nlink,
            row.size,
            row.atime_ns,
            row.mtime_ns,
            row.ctime_ns,
            row.btime_ns,
            row.rdev,
            row.parent,
            row.entries,
            row.target,
            row.version,
            row.hole_bytes,
        )

    def _hole_bytes(self, row: Inode, size: int) -> int:
        """The number of bytes below ``size`` that are neither stored nor dirty.

        Dirty bytes over stored bytes must not count twice, because the kernel caches the result. But programs can ask
        after every write, so files with many dirty pieces are not compared.
        """
        if size == row.size and not row.hole_bytes:
            return 0
        stored = row.size - row.hole_bytes
        dirty, pieces = self.content.dirty_size(row.ino)
        if stored and pieces <= PIECES_COMPARED:
            over = self.content.dirty_ranges(row.ino, 0, row.size)
            dirty -= sum(self._stored_bytes(row, start, end) for start, end in over)
        return max(0, size - stored - dirty)

    def _stored_bytes(self, row: Inode, start: int, end: int) -> int:
        """The number of bytes in a range of a dirty file that extents contain."""
        if not row.hole_bytes:
            return max(0, min(end, row.size) - start)
        regions = range(region_of(start), region_of(end - 1) + 1)
        return sum(bytes_within(self.rows.extents(row.ino, region), start, end) for region in regions)

    # --- leases: which units an operation needs, and whether this mount may use them ------------------------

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
            raise Denied(Code.READ_ONLY, "this space is read-only for you")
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
            self.cover.lose()

    def contact_changed(self, is_away: bool) -> None:
        """While the servers are away, operations need no leases. So they must not be sent before ``secure``."""
        self.cover.follow_contact(is_away)
        self.doubt()

    def units_uncommitted(self) -> set[int]:
        """The units that uncommitted operations and dirty files meet."""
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

    # --- barriers -------------------------------------------------------------------------------------------

    @property
    def rights(self) -> Rights:
        """The session."""
        return self.ledger.rights

    async def fsync(self, ino: int) -> None:
        """Wait until all changes of this inode are durable and committed, but not for unrelated changes.

        While the servers are away, make them durable on the local disk instead (I2).
        """
        self._raise_failure(ino)
        if not await self._on_servers(partial(self._store, ino)):
            awaited = {source for held in self.holding.before(ino) for source in held.sources}
            await self._keep_here({ino, *awaited})
        self._raise_failure(ino)

    async def fsync_folder(self) -> None:
        """The same for all changes."""
        if not await self._on_servers(self.store_all):
            await self._keep_here(self.holding.waiting_for())

    async def sync(self) -> None:
        """Wait until all changes so far are durable and committed. Fails soon while the servers are away."""
        with self.rights.contact.limited(SYNC_GRACE_S):
            return await self.store_all()
        raise self.rights.contact.error()

    async def _store(self, ino: int) -> None:
        self.shipper.barriers_coming += 1
        try:
            await self.content.upload(InodeId(ino))
            await self.entered(self.holding.before(ino))
        finally:
            self.shipper.barriers_coming -= 1
        await self.shipper.barrier()

    async def store_all(self) -> None:
        """Make all changes so far durable, and commit them. Raises CloudVergeError."""
        told = self.aside.reasons
        await self.content.upload_all()
        await self.entered(list(self.holding.held.values()))
        await self.shipper.barrier()
        if self.aside.reasons is not told:
            raise Unavailable(Code.INTERNAL, self.aside.reasons[-1])

    async def _on_servers(self, store: Callable[[], Awaitable[None]]) -> bool:
        """Run ``store``. Returns False if the servers are away, so that the local disk must be used."""
        contact = self.rights.contact
        if contact.is_away and not self.is_strict:
            return False
        with contact.limited(0):
            try:
                await store()
                return True
            except Unavailable:
                if not contact.is_away:
                    raise
        if self.is_strict:
            raise contact.error()
        return False

    async def _keep_here(self, inos: Iterable[int]) -> None:
        """Wait until the bytes of these files and the whole journal are on the local disk."""
        await self.gate.passed()
        try:
            for ino in inos:
                self.content.keep(InodeId(ino))
            self.ledger.writes.retry()
            await self.disk.sync()
        except NoRoom as error:
            self.rights.contact.shortage = error.message
            raise

    async def entered(self, held: Sequence[Held]) -> None:
        """Upload the bytes that these operations wait for, until all of them are entries or were set aside."""
        for _ in range(ROUNDS_MAX):
            waiting = [one for one in held if self.holding.holds(one)]
            if not waiting:
                return
            for ino in sorted({ino for one in with_earlier(waiting) for ino in one.sources}):
                await self.content.upload(InodeId(ino))
            await self.gate.passed()
            self.ledger.writes.retry()
        raise Unavailable(Code.TIMEOUT, "a rename waits for files that programs keep writing")

    def _raise_failure(self, ino: int) -> None:
        failure = self.aside.take_failure(ino)
        if failure is not None:
            raise failure


class NotFresh(Exception):
    """Not an error: ``Core.retry`` waits for this event and tries again."""

    def __init__(self, event: trio.Event) -> None:
        super().__init__()
        self.event = event


class NotStored(Exception):
    """Not an error: ``Core.retry`` uploads the dirty bytes of this file and tries again."""

    def __init__(self, ino: int) -> None:
        super().__init__(ino)
        self.ino = ino


class OutOfIds(Exception):
    """Not an error: ``Core.retry`` fetches more ids and tries again."""
