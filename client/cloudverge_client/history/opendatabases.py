"""Keeps programs out of the databases that a restore or an undo changes, with the lock that sqlite itself uses."""

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

import trio

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.history.restoredlogs import may_be_database
from cloudverge_client.journal.merging.programfiles import database_of, logs_of
from cloudverge_client.journal.reconcile import Place
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.locking import Locking
from cloudverge_client.operations.openfiles import Handles
from cloudverge_client.operations.runner import Runner
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode

KERNEL_PATIENCE_S: Final = 10.0
READ_PATIENCE_S: Final = 20.0
SQLITE_HEADER: Final = b"SQLite format 3\0"


class OpenDatabases:
    """For one restore or undo, which must call ``unlock`` in the end.

    ``there``: an attempt that gives the present file of a name. ``made``: the source of each file that the restore
    has made. ``is_system_call``: the kernel waits for the restore, and can forget no name until its end.
    """

    def __init__(
        self,
        runner: Runner,
        view: InodeView,
        content: FileData,
        handles: Handles,
        locking: Locking,
        there: Callable[[int, bytes], Inode | None],
        made: Mapping[int, Inode],
        *,
        is_system_call: bool,
    ) -> None:
        self._runner, self._view, self._handles, self._locking = runner, view, handles, locking
        self._there, self._made, self._is_system_call = there, made, is_system_call
        self._content, self._owner = content, locking.new_owner()
        self._locked: dict[int, Place] = {}  # for the current step
        self._kept: dict[int, Place] = {}  # until the end

    async def present_logs(self, parent: int, name: bytes) -> dict[Place, Inode]:
        places = logs_of((parent, name))
        found = {place: await self._runner.retry(self._there, *place) for place in places}
        return {place: log for place, log in found.items() if log is not None and log.is_file}

    async def lock(self, parent: int, name: bytes) -> None:
        """Lock a database, or that of a log. Raises Refused if a program uses it: it would mix old and restored pages.

        A new file at the name is no safer: without a journal on the disk, sqlite commits into the replaced one.
        """
        database = database_of((parent, name))
        there = await self._runner.retry(self._there, *database)
        if there is None or not may_be_database(there):
            return
        await self.lock_file(there.ino, database)
        await self._runner.retry(self._check_same, database, there.ino)

    async def lock_new(self, parent: int, name: bytes) -> None:
        """If the restore has just made this database, no program must see it without its logs."""
        with suppress(CloudVergeError):  # the turn of the log reports that
            there = await self._runner.retry(self._there, parent, name)
            if there is not None and there.ino in self._made:
                await self.lock(parent, name)

    async def lock_file(self, ino: int, database: Place) -> None:
        """``lock`` for a file that may have another name by now."""
        try:
            logs = await self.present_logs(*database)
        except Refused as error:
            if error.code != Code.NOT_FOUND:  # a file with hard links can outlast its folder
                raise
            logs = {}
        has_log = any(log.ino not in self._made for log in logs.values())
        if ino in self._kept:
            return  # it has been changed, so its logs must follow; programs that came since wait for the lock
        is_open = f"a program has the database {os.fsdecode(database[1])} open"
        if has_log and ino not in self._made and self._handles.has_writer(ino):
            raise Refused(Code.BUSY, is_open)
        is_checked = ino in self._locked or ino in self._made
        if (not is_checked and await self._has_connection(ino)) or not await self._locking.lock_database(
            ino, self._owner, has_log=has_log
        ):
            raise Refused(Code.BUSY, f"{is_open}, on this device or another one")
        self._locked[ino] = database

    async def _has_connection(self, ino: int) -> bool:
        """An idle connection of sqlite has no lock. It would go on with its cached pages, or with the replaced file."""
        if self._handles.has_writer(ino) or await self._locking.locks.is_open_elsewhere(ino):
            with trio.move_on_after(READ_PATIENCE_S), suppress(CloudVergeError):  # lost bytes need a restore
                return (
                    b"".join(await self._content.views(InodeId(ino), 0, len(SQLITE_HEADER))) == SQLITE_HEADER
                )
        return False

    def _check_same(self, database: Place, ino: int) -> None:
        """A new file had no lock until now. If a program has written to it, the logs of its source would damage it."""
        there = self._there(*database)
        if there is None or there.ino != ino:
            raise changed_meanwhile(database)
        shown, source = self._view.shown(there), self._made.get(ino)
        if source is not None and (shown.size, shown.mtime_ns) != (source.size, source.mtime_ns):
            raise changed_meanwhile(database)

    async def end_step(self, *, keeps: bool) -> None:
        """Unlock the databases of one step. ``keeps``: they stay locked, because their logs will change, too."""
        if keeps:
            self._kept.update(self._locked)
            self._locked = {}
        await self._unlock_step()

    async def unlock(self) -> None:
        """Unlock all databases, also after a cancellation."""
        self._locked, self._kept = self._locked | self._kept, {}
        await self._unlock_step()

    async def _unlock_step(self) -> None:
        if not self._locked:
            return
        locked, self._locked = self._locked, {}
        with trio.CancelScope(shield=True):
            if (
                not self._is_system_call
            ):  # the next transaction must not get old pages or names from the kernel
                names = [place for database in locked.values() for place in (database, *logs_of(database))]
                self._view.drop_in_kernel(locked, names)
                with trio.move_on_after(KERNEL_PATIENCE_S):
                    for ino in locked:
                        await self._view.settled(ino)
            for ino in locked:
                await self._locking.unlock_database(ino, self._owner)


def changed_meanwhile(database: Place) -> Refused:
    return Refused(
        Code.BUSY, f"the database {os.fsdecode(database[1])} was changed meanwhile, without this log"
    )
