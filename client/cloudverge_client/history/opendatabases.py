"""Finds out whether a program is using a database that a restore or an undo is about to change."""

import os
from collections.abc import Callable, Container

from cloudverge_client.history.restoredlogs import may_be_database
from cloudverge_client.journal.merging.programfiles import database_of, logs_of
from cloudverge_client.journal.reconcile import Place
from cloudverge_client.operations.locking import Locking
from cloudverge_client.operations.openfiles import Handles
from cloudverge_client.operations.runner import Runner
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Inode


class OpenDatabases:
    """``there``: an attempt that gives the present file of a name. ``made``: the files that the restore has made."""

    def __init__(
        self,
        runner: Runner,
        handles: Handles,
        locking: Locking,
        there: Callable[[int, bytes], Inode | None],
        made: Container[int],
    ) -> None:
        self._runner, self._handles, self._locking = runner, handles, locking
        self._there, self._made = there, made

    async def present_logs(self, parent: int, name: bytes) -> dict[Place, Inode]:
        places = logs_of((parent, name))
        found = {place: await self._runner.retry(self._there, *place) for place in places}
        return {place: log for place, log in found.items() if log is not None and log.is_file}

    async def check_closed(self, parent: int, name: bytes) -> None:
        """Raise Refused if a program uses this database or log: it would mix old and restored pages.

        A new file at the name is no safer: without a journal on the disk, sqlite commits into the replaced one.
        """
        database = database_of((parent, name))
        there = await self._runner.retry(self._there, *database)
        if there is None or not may_be_database(there):
            return
        logs = (await self.present_logs(*database)).values()
        is_open = f"a program has the database {os.fsdecode(database[1])} open"
        has_log = any(log.ino not in self._made for log in logs)
        if has_log and self._handles.has_writer(there.ino):
            raise Refused(Code.BUSY, is_open)
        if there.ino not in self._made and await self._locking.is_database_locked(there.ino, has_log=has_log):
            raise Refused(Code.BUSY, f"{is_open}, on this device or another one")
