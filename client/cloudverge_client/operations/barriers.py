"""Waits for changes to be stored.

``fsync`` and ``sync`` are barriers: they wait until changes are safe (invariant I2). With servers, a barrier ends when
its changes are durable on R chunkservers and committed. While the servers are away, an fsync makes the same changes
durable on the local disk instead, and a sync of the whole mount fails.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Final

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.earlycommit import EarlyCommits
from cloudverge_client.journal.order import Held, with_earlier
from cloudverge_client.journal.rebuild import Gate
from cloudverge_client.journal.refused import Aside
from cloudverge_client.journal.sender import Shipper
from cloudverge_client.localdisk import LocalDisk
from cloudverge_client.operations.context import Behaviour
from cloudverge_protocol.errors import Code, NoRoom, Unavailable
from cloudverge_protocol.ids import InodeId

LEASE_WITHIN_S: Final = 25.0
ROUNDS_MAX: Final = 20
# How long a sync waits for servers that are away. Users connect the network and sync at once. The pauses between
# attempts to reconnect can delay the connection by three seconds, and its first answer takes time, too.
SYNC_GRACE_S: Final = 4.5


class Barriers:
    """Waits until the changes of a file, a folder or the whole mount are safe.

    All methods can raise CloudVergeError.
    """

    def __init__(
        self,
        ledger: Ledger,
        content: FileData,
        shipper: Shipper,
        aside: Aside,
        gate: Gate,
        disk: LocalDisk,
        behaviour: Behaviour,
        early: EarlyCommits,
    ) -> None:
        self._early = early
        self._ledger, self._content, self._shipper, self._aside = ledger, content, shipper, aside
        self._gate, self._disk, self._behaviour = gate, disk, behaviour

    async def fsync(self, ino: int) -> None:
        """Wait until all changes of this inode are durable and committed, but not for unrelated changes.

        While the servers are away, make them durable on the local disk instead (I2).
        """
        copy, lost = self._ledger.copies.get(ino), self._aside.lost_all
        await self._through_merges(self._fsync, ino)
        # If all unsent work was set aside meanwhile, fail here. The error that is stored for an inode reaches only the
        # first fsync of it, but several programs can be syncing the same folder.
        if (failure := self._aside.lost_all) is not None and failure is not lost:
            raise failure.with_traceback(None)
        if self._ledger.copies.get(ino, copy) != copy:  # reconciling has moved the changes to a conflict copy
            await self.fsync(self._ledger.copies[ino])

    async def _fsync(self, ino: int) -> None:
        self._raise_failure(ino)
        if not await self._on_servers(partial(self._store, ino)):
            awaited = {source for held in self._ledger.holding.before(ino) for source in held.sources}
            await self._keep_here({ino, *awaited})
        self._raise_failure(ino)

    async def _through_merges[T](self, store: Callable[[T], Awaitable[None]], what: T) -> None:
        """Run ``store(what)``, and repeat it if reconciling has meanwhile added operations.

        The changes that ``store`` waits for may have been replaced by these operations, which must be stored, too.
        """
        merges = None
        while merges != self._ledger.merges:
            merges = self._ledger.merges
            await store(what)

    async def fsync_folder(self, ino: int) -> None:
        """Sync the names in a folder, with the bytes for which its renames and links wait (I9)."""
        told = self._aside.reasons
        await self.fsync(ino)
        if self._aside.reasons is not told:
            raise Unavailable(Code.INTERNAL, self._aside.reasons[-1])

    async def sync(self, but: Collection[int] = ()) -> None:
        """Wait until all changes so far are durable and committed. Fails soon while the servers are away.

        It does not wait for the bytes of the files in ``but``, nor for the operations behind them.
        """
        with self._ledger.rights.contact.limited(SYNC_GRACE_S):
            await self.store_all(but)
            return await self._prevent_replay(None)
        raise self._ledger.rights.contact.error()

    async def _store(self, ino: int) -> None:
        self._shipper.barriers_coming += 1
        try:
            await self._early.upload(InodeId(ino))
            await self.entered(self._ledger.holding.before(ino))
        finally:
            self._shipper.barriers_coming -= 1
        await self._shipper.barrier()
        await self._prevent_replay(ino)

    async def _prevent_replay(self, ino: int | None) -> None:
        """Sync the local journal if the next start could otherwise send old bytes again: see ``supersessions``."""
        supersessions = self._ledger.entries.supersessions
        if supersessions.needs_sync(ino) or (ino is not None and ino in self._ledger.writes.spills):
            count = supersessions.count
            await self._disk.sync_only(self._ledger.journal.files())
            if not self._disk.trouble:
                supersessions.synced(count)

    async def store_all(self, but: Collection[int] = ()) -> None:
        """Make all changes so far durable, and commit them. Raises CloudVergeError."""
        told = self._aside.reasons
        await self._through_merges(self._store_all, but)
        if self._aside.reasons is not told:
            raise Unavailable(Code.INTERNAL, self._aside.reasons[-1])

    async def _store_all(self, but: Collection[int]) -> None:
        if but:
            await self._upload(self._ledger.pendings.keys() - but)
        else:
            await self._content.upload_all()
        behind = self._ledger.holding.behind(but)
        await self.entered([held for held in self._ledger.holding.held.values() if held not in behind])
        await self._shipper.barrier()

    async def _upload(self, files: Collection[int]) -> None:
        for ino in files:
            self._content.hurry(InodeId(ino))
        for ino in files:
            await self._content.upload(InodeId(ino))

    async def _on_servers(self, store: Callable[[], Awaitable[None]]) -> bool:
        """Run ``store``. Returns False if the servers are away, so that the local disk must be used."""
        contact = self._ledger.rights.contact
        if contact.is_away and not self._behaviour.is_strict:
            return False
        with contact.limited(0):
            try:
                await store()
                return True
            except Unavailable:
                if not contact.is_away:
                    raise
        if self._behaviour.is_strict:
            raise contact.error()
        return False

    async def _keep_here(self, inos: Iterable[int]) -> None:
        """Wait until the bytes of these files and the whole journal are on the local disk."""
        await self._gate.passed()
        try:
            for ino in inos:
                self._content.keep(InodeId(ino))
            self._ledger.writes.retry()
            await self._disk.sync()
        except NoRoom as error:
            self._ledger.rights.contact.shortage = error.message
            raise

    async def entered(self, held: Sequence[Held], *, waits_for_leases: bool = True) -> None:
        """Upload the bytes that these operations wait for, until all of them are entries or were set aside.

        If ``waits_for_leases`` is False, return early when one of them needs a folder that is lent to another mount.
        """
        for _ in range(ROUNDS_MAX):
            waiting = [one for one in held if self._ledger.holding.holds(one)]
            if not waiting:
                return
            for ino in sorted({ino for one in with_earlier(waiting) for ino in one.sources}):
                await self._content.upload(InodeId(ino), may_give_up=not waits_for_leases)
            await self._gate.passed()
            self._ledger.writes.retry()
            for one in with_earlier(waiting):
                if one.is_lent and one.is_ready and self._ledger.holding.holds(one):
                    if not waits_for_leases:
                        return
                    await self._lease_returned(one)
        raise Unavailable(Code.TIMEOUT, "a rename waits for files that programs keep writing")

    async def _lease_returned(self, held: Held) -> None:
        if not await self._shipper.progress.until(
            lambda: not self._ledger.holding.holds(held), LEASE_WITHIN_S
        ):
            raise Unavailable(Code.TIMEOUT, "a rename waits for a folder that another device is using")

    def _raise_failure(self, ino: int) -> None:
        failure = self._aside.take_failure(ino)
        if failure is not None:
            raise failure
