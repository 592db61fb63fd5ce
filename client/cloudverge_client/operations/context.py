"""The parts that all operations share, and the function that runs an operation again after it was missing something.

Each operation is a synchronous attempt that either does everything or raises. After ``NotLoaded`` the missing rows
are loaded, after ``NotHeld`` another device returns the space, after ``OutOfIds`` more ids are fetched, and after
``NotStored`` dirty bytes are uploaded. Then the operation runs again, and reads everything anew. Usually the first
attempt succeeds, and nothing suspends.
"""

import socket
import time
from collections.abc import Awaitable, Callable, Collection
from typing import Final, NamedTuple, TypeVar

import trio

from cloudverge_mount.journal.accept import Ledger
from cloudverge_mount.journal.barriers import ROUNDS_MAX
from cloudverge_mount.journal.order import HELD_MAX
from cloudverge_mount.journal.quota import Spent
from cloudverge_mount.journal.rebuild import Gate
from cloudverge_mount.journal.refused import Aside
from cloudverge_mount.journal.sender import Shipper
from cloudverge_mount.localdisk import LocalDisk
from cloudverge_mount.metadata.cache import CROWDED
from cloudverge_mount.metadata.databasewriter import ReplicaWriter
from cloudverge_mount.metadata.folderpages import FolderPages
from cloudverge_mount.metadata.loader import Loader
from cloudverge_mount.metadata.workingset import NotLoaded
from cloudverge_mount.operations.leasechecks import LeaseChecks, NotHeld
from cloudverge_mount.operations.openfiles import Handles
from cloudverge_mount.servers.soleuse import SoleUse
from cloudverge_protocol.errors import Code, NoRoom, Unavailable
from cloudverge_protocol.extents import bytes_within
from cloudverge_protocol.ids import InodeId, region_of
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import VIRTUAL_START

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


class OwnerPolicy(NamedTuple):
    """The shown owner of the files: the stored one (``preserve``), or this user for all of them."""

    preserve: bool
    uid: int
    gid: int


class Core(LeaseChecks):
    """Made by ``startup``."""

    def __init__(
        self,
        ledger: Ledger,
        loader: Loader,
        writer: ReplicaWriter,
        shipper: Shipper,
        aside: Aside,
        gate: Gate,
        owners: OwnerPolicy,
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
        self.handles = Handles()
        aside.tell_open_files = self.handles.fail
        self.pages = FolderPages(ledger.rows)
        self.disk = LocalDisk((lambda: self.content.spill_files(), ledger.journal.files))
        self.device_name = socket.gethostname()  # in the names of conflict copies
        # Hears of folders that reconciling has replaced, with the new inode of each.
        self.on_succeeded: Callable[[dict[int, int]], None] = lambda folders: None
        self.is_strict = False  # an fsync always needs the servers
        self.shows_past = False  # each folder has a folder .snapshots
        self.has_acls = False  # the kernel checks access control lists, and leaves umasks to this mount
        self.kernel_forgets = False  # the kernel sends FORGET for every inode that it was shown
        self.leases = SoleUse()
        self.moved_until = 0  # the number of entries up to the last move of a folder to another one
        self.is_doubtful = False  # other mounts may have changed what uncommitted operations meet
        self.committing = trio.CancelScope()
        self.preparing = 0  # operations that have got a lease, and load what they need to use it
        self.fragments: dict[
            tuple[InodeId, int], float
        ] = {}  # regions with many extents: when they were written
        self._dropping: dict[int, trio.Event] = {}  # inodes that the kernel is about to forget
        self._starved_until = 0.0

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
                self.preparing += was_granted
                try:
                    await self._patiently(self.loader.load, missing)
                finally:
                    self.preparing -= was_granted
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

    def wants_stored(self, ino: int) -> bool:
        """Whether dirty bytes of this file must be uploaded before any of them is cut off.

        They must be if a rename or link waits for them (I9). This is impossible while the servers are away, when
        users still save the same file repeatedly. Then the rename waits for the new bytes of the file instead.
        """
        return self.holding.waits_for(ino) and not self.rights.contact.is_away

    # --- changes by others -------------------------------------------------------------------------------

    def drop_in_kernel(self, inodes: Collection[int], names: Collection[tuple[int, bytes]]) -> None:
        """Make the kernel forget what others have changed. Until it has, ``fresh_row`` waits."""
        if self.aside.invalidate is None:
            return
        event = trio.Event()
        self._dropping.update(dict.fromkeys(inodes, event))

        def done() -> None:
            for ino in inodes:
                if self._dropping.get(ino) is event:
                    del self._dropping[ino]
            event.set()

        self.aside.invalidate(list(inodes), list(names), done)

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
