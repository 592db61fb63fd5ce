"""Lets working directories follow a folder that another device has moved.

getcwd(3) asks only the kernel, which moves its record of a folder when a program looks up the new name. No notification
does that. So a process looks it up; see ``eventcalls`` for why it is not a thread.
"""

import os
import stat
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog
import trio

from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.space.vfs import Vfs
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.inodes import Dentry
from cloudverge_protocol.touched import Touched

FOLDERS_MAX: Final = 100_000
PAUSE_S: Final = 0.3
PATIENCE_S: Final = 30.0
_LOOK_UP: Final = (
    "import os, sys; [os.path.lexists(path) for path in sys.stdin.buffer.read().split(bytes(1))]"
)

_log = structlog.get_logger()


def names_in_use(mountpoint: bytes) -> set[bytes]:
    """The names in the paths of working directories below the mountpoint. This does not touch the mount."""
    found = set[bytes]()
    for process in filter(bytes.isdigit, os.listdir(b"/proc")):
        with suppress(OSError):  # it has ended, or belongs to another user
            path = os.readlink(b"/proc/%s/cwd" % process)
            if path.startswith(mountpoint + b"/"):
                for each in (path, path.removesuffix(b" (deleted)")):
                    found.update(each[len(mountpoint) :].split(b"/"))
    return found


class WorkingFolders(Subscriber):
    """Hears of the changes of others while it runs."""

    def __init__(self, mountpoint: Path, vfs: Vfs) -> None:
        self._mountpoint, self._vfs = os.fsencode(mountpoint), vfs
        self._ways = vfs.foreign_changes()
        self._noted: set[tuple[int, bytes]] = set()  # folders, with names that they may have lost
        self._due: set[tuple[int, bytes]] = set()
        self._is_ready = trio.Event()

    def note(self, touched: Touched) -> None:
        """These rows are about to change."""
        for place in touched.names:
            entry = self._vfs.ledger.rows.name(*place)
            if (
                type(entry) is Dentry
                and stat.S_ISDIR(entry.kind)
                and len(self._noted) + len(self._due) < FOLDERS_MAX
            ):
                self._noted.add((entry.ino, entry.name))

    def taken_in(self) -> None:
        """The rows are new."""
        if self._noted:
            self._due, self._noted = self._due | self._noted, set()
            self._is_ready.set()

    async def run(self) -> None:
        """Runs until cancelled."""
        self._vfs.subscribe(self)
        while True:
            await self._is_ready.wait()
            due, self._due, self._is_ready = self._due, set(), trio.Event()
            try:
                with trio.move_on_after(PATIENCE_S):
                    await self._follow(due)
            except (CloudVergeError, OSError) as error:
                _log.info("a working directory may have an outdated path", reason=repr(error))
            await trio.sleep(PAUSE_S)

    async def _follow(self, due: set[tuple[int, bytes]]) -> None:
        used = await trio.to_thread.run_sync(names_in_use, self._mountpoint)
        ways = [await self._ways.way_to(self._vfs.successors.real(ino)) for ino, name in due if name in used]
        paths = [b"/".join((self._mountpoint, *(place.name for place, _ in way))) for way in ways if way]
        if paths:
            command = [sys.executable, "-IS", "-c", _LOOK_UP]
            await trio.run_process(
                command, stdin=b"\0".join(paths), stderr=subprocess.DEVNULL, cwd="/", check=False
            )
