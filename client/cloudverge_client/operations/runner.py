"""Runs the work of a system call, and repeats it after fetching what it lacked.

A system call may need a lease, rows from the metaserver, or an upload. If it awaited these halfway, other tasks could
change the rows that it has checked, and a cancellation could leave half a change. So its work is an *attempt*: a
synchronous function that either does everything, or raises before it has changed anything. The runner then gets what is
missing:

- ``NotLoaded``: it loads the missing rows.
- ``NotHeld``: it gets the leases, which other devices may have to release first.
- ``NotFresh``: it waits until the kernel has dropped outdated pages.
- ``Spent``: it asks for a larger reservation of the quota.
- ``OutOfIds``: it fetches more ids for inodes and names.
- ``NotStored``: it uploads dirty bytes.

Then the attempt runs again, and reads everything anew. Usually the first attempt succeeds, and nothing suspends.

Example: Ann deletes report.odt, in a folder where Bob has just worked. The first attempt raises NotHeld, and Bob's
desktop releases the folder. If her laptop has never loaded that file's row, the second attempt raises NotLoaded. The
next one succeeds.
"""

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from typing import Final

import trio

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.order import HELD_MAX
from cloudverge_client.journal.quota import Spent
from cloudverge_client.journal.rebuild import Gate
from cloudverge_client.journal.sender import Shipper
from cloudverge_client.metadata.cache import CROWDED
from cloudverge_client.metadata.databasewriter import ReplicaWriter
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_client.operations.context import NotFresh, NotHeld, NotStored, OutOfIds
from cloudverge_client.operations.filesystem import StillWritten
from cloudverge_client.servers.soleuse import SoleUse
from cloudverge_client.waiting import IDLE_TICK_S, RetryPolicy
from cloudverge_protocol.errors import Code, NoRoom, Unavailable
from cloudverge_protocol.ids import InodeId

# How long requests are retried while the metaserver restarts. A session lease that is not renewed ends sooner.
RESTART_S: Final = 12.0
# A request that fails only after this time has reached a running server, so the RESTART_S of retries begin anew.
SERVED_S: Final = 1.0
RETRY: Final = RetryPolicy(0.2)
ROOM_PATIENCE_S: Final = 25.0
IDS_AT_ONCE: Final = 2  # the most that one operation needs
PROMISE_RETRY: Final = RetryPolicy(0.25)
# How long a call waits for a larger reservation. Within this time even idle mounts renew their sessions twice, and so
# return unused parts of the quota.
PROMISE_WAIT_S: Final = 2 * IDLE_TICK_S + 1.5
STARVED_S: Final = 30.0  # for this long after such a wait has failed, calls ask only once and do not wait
DROP_S: Final = 0.3  # the longest time that a recall is delayed while the kernel drops pages
TRIES_MAX: Final = 1000  # attempts of one system call; many are normal, because each loads only some rows
ROUNDS_MAX: Final = 20
_MISSING: Final = (NotLoaded, NotHeld, NotFresh, Spent, OutOfIds, NotStored)


class _Progress:
    """What the failed attempts of one operation have asked for and got."""

    def __init__(self) -> None:
        self.give_up_at: float | None = None  # when to stop waiting for a larger reservation
        self.stored = 0  # how many uploads it has waited for
        self.changed: set[int] = set()  # all units that it has asked to change
        # Units that it may read as they are committed, without a lease (``SoleUse.acquire``).
        self.committed: set[int] = set()
        self.was_granted = False


class Runner:
    """Runs attempts: ``retry`` those that only read, and ``change`` all others."""

    def __init__(
        self,
        ledger: Ledger,
        leases: SoleUse,
        loader: Loader,
        writer: ReplicaWriter,
        shipper: Shipper,
        gate: Gate,
    ) -> None:
        self._ledger, self._leases, self._loader, self._writer = ledger, leases, loader, writer
        self._shipper, self._gate = shipper, gate
        self._starved_until = 0.0
        self._starved_with = 0, 0

    def is_calm(self) -> bool:
        """Whether a change can run at once: no rows are being rebuilt, and the buffers are not full.

        The *buffers* are the changed rows that are not in the local database yet, and the held operations.
        """
        return (
            self._gate.closed is None
            and len(self._ledger.rows.changes.nodes) < CROWDED
            and len(self._ledger.holding.held) < HELD_MAX
        )

    async def change[T](self, attempt: Callable[..., T], *arguments: object) -> T:
        """Like ``retry``, for an attempt that changes something. It first waits until the buffers are not full."""
        if not self.is_calm():
            await self.room()
            return await self.retry(attempt, *arguments)
        try:
            return attempt(*arguments)
        except _MISSING as missing:
            return await self._again(missing, attempt, arguments)

    async def retry[T](self, attempt: Callable[..., T], *arguments: object) -> T:
        """Run ``attempt(*arguments)``, and again after it was missing something. Suspends only in that case."""
        if self._gate.closed is not None:
            await self._gate.passed()
        try:
            return attempt(*arguments)
        except _MISSING as missing:
            return await self._again(missing, attempt, arguments)

    async def _again[T](
        self, first: Exception, attempt: Callable[..., T], arguments: tuple[object, ...]
    ) -> T:
        """Continue after the first attempt has failed. This is separate, so that most calls need no ``_Progress``."""
        progress = _Progress()
        await self._supply(first, progress)
        for _ in range(TRIES_MAX - 1):
            if self._gate.closed is not None:
                await self._gate.passed()
            try:
                if progress.committed:
                    return self._reading(progress.committed, attempt, *arguments)
                return attempt(*arguments)
            except _MISSING as missing:
                await self._supply(missing, progress)
        raise Unavailable(Code.INTERNAL, "the rows of an operation could not be brought together")

    async def _supply(self, missing: Exception, progress: _Progress) -> None:
        """Get what an attempt was missing."""
        contact = self._ledger.rights.contact
        match missing:
            case NotLoaded():
                with self._ledger.cover.preparing() if progress.was_granted else nullcontext():
                    await self._ask(self._loader.load, missing)
            case NotHeld():
                await self._acquire(missing, progress)
            case NotFresh():
                await self._dropped(missing.event, was_granted=progress.was_granted)
            case Spent():
                progress.give_up_at = await self._ask_promise(progress.give_up_at)
            case OutOfIds():
                if contact.is_away:
                    raise contact.out_of("new files") from None
                await self._ask(self._ledger.rights.ensure_ids, IDS_AT_ONCE)
            case NotStored():
                progress.stored += 1
                if progress.stored > ROUNDS_MAX:
                    raise StillWritten(Code.TIMEOUT, "programs keep writing to the file") from None
                with contact.limited(0):  # if the servers go away, the attempt runs without the upload
                    await self._stored(missing.ino)

    async def _acquire(self, missing: NotHeld, progress: _Progress) -> None:
        changed = progress.changed
        if not changed and not all(self._leases.known.may_change(InodeId(u)) for u in missing.change):
            await self._leases.room()
        # Ask for all units so far together. One at a time, two mounts could take them from each other for ever.
        changed.update(missing.change)
        once = await self._ask(self._leases.acquire, changed if missing.change else (), missing.read)
        progress.committed.update(once or ())
        progress.was_granted = True

    async def _dropped(self, done: trio.Event, *, was_granted: bool) -> None:
        """Wait until the kernel has dropped outdated pages.

        A lease that was just granted must outlast this wait. Otherwise a busy device would take it back, and the next
        grant would bring new changes to drop. But a slow read can lock a page for long, so recalls are delayed only for
        ``DROP_S``.
        """
        if was_granted:
            with self._ledger.cover.preparing(), trio.move_on_after(DROP_S):
                await done.wait()
                return
        await done.wait()

    async def _ask[T](self, ask: Callable[..., Awaitable[T]], *arguments: object) -> T | None:
        """Ask the metaserver, and retry while it or its database restarts.

        Returns None if the servers go away meanwhile. The next attempt then shows whether it can do without them.
        """
        contact, failed_at = self._ledger.rights.contact, float("inf")
        was_away = contact.is_away
        while True:
            asked_at = trio.current_time()
            try:
                return await ask(*arguments)
            except Unavailable as error:
                if contact.is_away and not was_away:
                    return None
                if error.code == Code.UNREACHABLE and trio.current_time() > asked_at + SERVED_S:
                    failed_at = float("inf")
                failed_at = min(failed_at, trio.current_time())
                is_over = trio.current_time() > failed_at + RESTART_S
                if was_away or is_over or error.code == Code.INTERNAL:
                    raise
                await RETRY.pause(at_least_s=error.retry_after_s)

    def _reading[T](self, committed: set[int], attempt: Callable[..., T], *arguments: object) -> T:
        self._leases.committed = committed
        try:
            return attempt(*arguments)
        finally:
            self._leases.committed = ()

    async def _stored(self, ino: int) -> None:
        """Wait until the current dirty bytes of this file are in the journal, and no operation waits for them."""
        await self._ledger.writes.content.upload(InodeId(ino))
        if self._ledger.holding.waits_for(ino) and not self._ledger.writes.content.is_dirty(InodeId(ino)):
            await self._gate.passed()
            # The operations were not released, because a write to the journal failed or rows were being rebuilt.
            self._ledger.writes.retry()

    async def _ask_promise(self, give_up_at: float | None) -> float:
        """Ask for more of a shared quota. Returns the time limit for further tries; raises NoRoom after it."""
        now = trio.current_time()
        if self._ledger.rights.contact.is_away:
            raise self._ledger.rights.contact.out_of("than its share of the quota allows", Code.QUOTA)
        if give_up_at is None:
            give_up_at = now + PROMISE_WAIT_S
        elif now >= give_up_at or self._is_starved(now):
            if now >= give_up_at:
                self._starved_until, self._starved_with = now + STARVED_S, self._unused_quota()
            raise NoRoom(Code.QUOTA, "the owner's quota is used up, or others are using it up")
        else:  # give accepted operations time to be committed
            self._shipper.hurry()
            await PROMISE_RETRY.pause()
        await self._ask(self._ledger.rights.ask_promise)
        return give_up_at

    def _is_starved(self, now: float) -> bool:
        """Whether a call has just waited in vain for the quota, and no part of the quota has become free since."""
        # An unsent entry may be a deletion that frees space.
        if now >= self._starved_until or len(self._ledger.outbox):
            return False
        return all(
            unused <= then for unused, then in zip(self._unused_quota(), self._starved_with, strict=True)
        )

    def _unused_quota(self) -> tuple[int, int]:
        rights, quota = self._ledger.rights, self._ledger.quota
        return max(0, rights.quota_bytes - quota.used_bytes), max(0, rights.quota_inodes - quota.used_inodes)

    async def room(self) -> None:
        """Wait until no rows are being rebuilt, and the buffers are not full.

        Raises Unavailable if that takes too long.
        """
        await self._gate.passed()
        await self._writer.relief()
        holding, contact = self._ledger.holding, self._ledger.rights.contact
        if len(holding) < HELD_MAX or contact.is_away:  # offline, the ledger refuses further held operations
            return
        self._shipper.hurry()
        with contact.limited(0):
            if not await self._shipper.progress.until(lambda: len(holding) < HELD_MAX, ROOM_PATIENCE_S):
                raise Unavailable(Code.TIMEOUT, "too many renames wait for bytes that cannot be stored")

    def take_id(self) -> int:
        """One id. Raises OutOfIds, after which ``retry`` fetches more."""
        try:
            return self._ledger.rights.take_id()
        except Unavailable:
            raise OutOfIds from None
