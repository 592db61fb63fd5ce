"""Keeps a mount offline until it has saved the files that restored servers lack (invariant I34).

After a restore from a backup, this device may have the last copies of newer files. Following the servers would drop
them. Every connection to a metaserver names its database history. The mount refuses each connection with another one
than its own, so no row, lease or change of the new database history arrives too early. The guard compares the files
over a connection of its own, which is not guarded. It is in one of three states:

- Normal: the servers have the mount's database history.
- ``is_due``: they have named another one. The mount is offline, while ``lastcopies`` saves what they lack.
- ``is_due`` with ``trouble``: saving has failed on the local disk. The mount stays offline, and retries.

Example: Ann's laptop has pinned /docs. On Tuesday she saves report.odt, and on Wednesday the servers are restored from
Monday's backup. The laptop copies /docs to its recovery folder, and only then connects and shows Monday's report.odt.
"""

import shutil
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

import structlog
import trio

from cloudverge_client.filedata.content import Content
from cloudverge_client.filedata.download.diskcache import DiskCache
from cloudverge_client.journal import recovery
from cloudverge_client.journal.replay import Verdicts
from cloudverge_client.journal.segments import records_in
from cloudverge_client.metadata.cache import Rows
from cloudverge_client.pins.pinlist import PinList
from cloudverge_client.pins.store import KEPT, KeptStore
from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_client.space import lastcopies
from cloudverge_client.space.cachefolder import CacheFolder
from cloudverge_client.space.heldfiles import HeldFiles
from cloudverge_client.space.salvage import LAST_COPIES
from cloudverge_client.space.vfs import Vfs
from cloudverge_client.waiting import RetryPolicy, Signal
from cloudverge_protocol.errors import CloudVergeError, Code, NoRoom, Unavailable
from cloudverge_protocol.ids import SpaceId

RETRY: Final = RetryPolicy(1.0)
# After saving has failed, the pause is REST times as long as the failed try, because programs wait during each try.
REST: Final = 20
SAVING: Final = "the servers were restored, and this device first saves the files that they lack"

Held = Callable[[], AbstractAsyncContextManager[HeldFiles]]

_log = structlog.get_logger()


class RestoreGuard:
    """Decides which connections the mount may use. ``history`` is the database history of the folder, or empty.

    ``connect`` makes a link that is not guarded. ``check_right`` raises unless the restored auth server still gives the
    user this space.
    """

    def __init__(
        self,
        folder: CacheFolder,
        space: SpaceId,
        history: str,
        connect: Callable[[trio.Nursery], MetaClient],
        check_right: Callable[[], Awaitable[None]],
    ) -> None:
        self._folder, self._recovery, self._space = folder, folder.path / "recovery", space
        self._history, self._connect, self._check_right = history, connect, check_right
        self._changed = Signal()
        self._start = trio.CancelScope()
        self._needed_bytes = 0
        self.is_due = False  # a metaserver has named another database history
        self.trouble = ""  # why the copies could not be saved

    def admit(self, history: str) -> None:
        """Raise Unavailable unless the mount may use a connection with this database history."""
        self._history = self._history or history
        if history != self._history:
            self.is_due = True
            self._changed.notify()
            self._start.cancel()
            # OLDER_STATE tells the mount that a person must act, so that locks do not wait as in a failover.
            raise Unavailable(Code.OLDER_STATE if self.trouble else Code.UNAVAILABLE, self.trouble or SAVING)

    @contextmanager
    def until_due(self) -> Iterator[None]:
        """Cancel the block when saving becomes due.

        The opening of a session would otherwise wait for the servers in vain.
        """
        with trio.CancelScope() as self._start:
            yield

    async def attempted(self) -> None:
        """Wait until the copies are saved, or that has failed."""
        await self._changed.until(lambda: not self.is_due or self.trouble)

    async def run(self, held: Held) -> None:
        """Save the copies whenever that is due; runs until cancelled."""
        while True:
            await self._changed.until(lambda: self.is_due)
            began_at = trio.current_time()
            try:
                await self.save(held)
            except CloudVergeError as error:
                _log.warning("the last copies are not saved yet", reason=error.message)
                await self._rest(REST * (trio.current_time() - began_at) if self.trouble else 0.0)

    async def _rest(self, rest_s: float) -> None:
        await RETRY.pause()
        with trio.move_on_after(rest_s), suppress(OSError):
            while not 0 < self._needed_bytes <= shutil.disk_usage(self._recovery).free:
                await RETRY.pause()

    async def save(self, held: Held) -> None:
        """Try once to save the copies, and then admit the new database history. Raises CloudVergeError."""
        # If the user has lost the space, ``revoked.Eviction`` saves the files instead.
        await self._check_right()
        failure: CloudVergeError | None = None
        async with trio.open_nursery() as nursery:
            meta = self._connect(nursery)
            try:
                self._history = await self._save_with(meta, held)
                self.is_due, self.trouble = False, ""
            except (OSError, sqlite3.Error, NoRoom) as error:
                failure = self._failed(error)
            except CloudVergeError as error:
                failure = error
            finally:
                meta.link.close()
                self._changed.notify()
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _save_with(self, meta: MetaClient, held: Held) -> str:
        """Compare and save. Returns the database history of the servers with which the files were compared."""
        server = (await meta.link.connection()).server
        assert server is not None
        history = server.history
        if history == self._history:  # the operator has put the newer database back
            return history
        async with held() as files:
            lacking = await lastcopies.lacking_on_servers(files, meta.load, self._space)
            if meta.link.server is None or meta.link.server.history != history:
                raise Unavailable(Code.UNAVAILABLE, "the servers were restored again")
            if lacking:
                await lastcopies.write_copies(files, lacking, self._recovery)
        if lacking:
            folder = await lastcopies.publish(self._recovery, LAST_COPIES)
            _log.warning("files that the restored servers lack are saved", folder=str(folder))
        else:
            await lastcopies.discard_unfinished(self._recovery)
        return history

    def _failed(self, error: Exception) -> NoRoom:
        self._needed_bytes = error.needed_bytes if isinstance(error, lastcopies.Shortage) else 0
        reason = error.strerror if isinstance(error, OSError) else error
        self.trouble = (
            f"the servers were restored, and the files that they lack cannot be saved in {self._recovery} "
            f"({reason}), so this device stays offline: free some space on that disk"
        )
        return NoRoom(Code.NO_SPACE, self.trouble)


def stored_history(folder: Path) -> str:
    """The database history that the local database names, or "". For a folder without ``offline.json``."""
    uri = f"{(folder / 'replica.sqlite3').absolute().as_uri()}?mode=rw"  # this mode creates no file
    with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as link:
        # In this mode, SQLite needs no disk space for the index of its log.
        link.execute("pragma locking_mode = exclusive")
        for (history,) in link.execute("select value from state where key = 'history'"):
            return str(history)
    return ""


@asynccontextmanager
async def held_by_mount(vfs: Vfs, content: Content, folder: Path) -> AsyncIterator[HeldFiles]:
    """The files of an open space. Programs wait within the block, so that all copies show the same point in time."""
    with closing(KeptStore(folder / KEPT)) as store:
        async with vfs.gate.shut():
            rows, pins = vfs.ledger.rows, PinList(folder).pins
            yield HeldFiles(
                rows, store, content.disk_cache, pins, content, vfs.ledger.pendings, (), vfs.gate.advance
            )


@asynccontextmanager
async def held_in_folder(folder: CacheFolder) -> AsyncIterator[HeldFiles]:
    """The files of a folder that cannot be opened without the servers.

    Its unsent bytes are not read, and stay in the spill file.
    """
    verdicts = Verdicts({})
    for found in records_in(folder.path / "journal"):
        verdicts.learn(found)
    with (
        closing(recovery.open_replica(folder.path / "replica.sqlite3")) as replica,
        closing(KeptStore(folder.path / KEPT)) as store,
        closing(DiskCache(folder.blocks, 0, must_keep=lambda: True)) as cache,
    ):
        await cache.scan()
        unread = verdicts.files_with_uncommitted_bytes()
        # After a sign-out, the list of pins remains without their contents, so ignore it.
        pins = () if store.is_empty else PinList(folder.path).pins
        yield HeldFiles(Rows(replica), store, cache, pins, unread=unread)
