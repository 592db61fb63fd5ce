"""Lets a mount begin on a full disk, and send its unsent changes.

Sending needs new records in the journal, and a start rebuilds rows in the local database. So the file ``reserve``
occupies some disk space that can be freed for the journal. The database is only a cache: on a full disk, the start
works on a copy in memory. The file on the disk falls behind, as it can after a crash. When the disk has free space
again, the copy replaces the database there, and the reserve is filled up.
"""

import os
import shutil
import sqlite3
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import structlog

from cloudverge_client.journal import recovery
from cloudverge_client.localdisk import ROOM_BYTES
from cloudverge_client.metadata.databasewriter import ReplicaWriter
from cloudverge_client.waiting import Rounds
from cloudverge_host import strictpath

RESERVE: Final = "reserve"
RESERVE_BYTES: Final = 8 << 20  # the journal's records for about 40,000 small files
RESERVE_SHARE: Final = 16  # the reserve takes at most 1/RESERVE_SHARE of the free space
# The reserve is freed in small steps, because another program may take the space.
STEP_BYTES: Final = 128 << 10
LEAST_BYTES: Final = 8 << 10  # the free space that replacing a small file needs
GROWTH: Final = 8  # a start can write this many times the journal's size to the database
GROWTH_MAX_BYTES: Final = 64 << 20  # SQLite's checkpoints limit that growth to this size
LOOK_EVERY_S: Final = 2.0
DATABASE: Final = "replica.sqlite3"

_log = structlog.get_logger()


def _size(*paths: Path) -> int:
    size = 0
    for path in paths:
        with suppress(OSError):
            size += path.stat().st_size
    return size


def _free(folder: Path) -> int:
    try:
        return shutil.disk_usage(folder).free
    except OSError:
        return 0


def _release(folder: Path, count: int) -> bool:
    with suppress(OSError):
        if held := _size(folder / RESERVE):
            os.truncate(folder / RESERVE, max(0, held - count))
            return True
    return False


def make_first_room(folder: Path) -> None:
    """Free a little of a full disk, so that the next token of the sign-in and the notes about the session can be
    written.

    Another mount may be using the folder. A folder of an earlier release has no reserve, so its logs are emptied
    instead.
    """
    if _free(folder) < STEP_BYTES and not _release(folder, STEP_BYTES):
        for name in ("mount.log.1", "mount.log"):
            with suppress(OSError):
                if _free(folder) < LEAST_BYTES:
                    os.truncate(folder / name, 0)


class StartingRoom:
    """Manages the disk space for one start in ``folder``. Create it before anything else is written there."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._reserve = folder, folder / RESERVE
        self._files = [folder / DATABASE, folder / f"{DATABASE}-wal"]
        self._needed = ROOM_BYTES + min(
            GROWTH_MAX_BYTES, GROWTH * _size(*strictpath.glob(folder, "journal/*.log"))
        )
        self.is_short = _free(folder) < self._needed
        self._is_in_memory = False
        self.cache_gives_way: Callable[[int], int] = lambda _: 0  # set when the disk cache exists
        if self.is_short:
            make_first_room(folder)
        else:
            self._fill_reserve()

    @property
    def trouble(self) -> str:
        """The message for ``cv status``, or "" if the disk has enough free space."""
        if not self.is_short:
            return ""
        return (
            f"the disk of {self._folder} is full or nearly full: unsent changes are still sent, but new ones can "
            "fail until you free some space on that disk"
        )

    @property
    def fits_second_database(self) -> bool:
        """Whether a start may keep a copy of the database beside it."""
        return not self._is_in_memory and _free(self._folder) > self._needed + _size(*self._files)

    def _fill_reserve(self) -> None:
        held = _size(self._reserve)
        if (size := min(RESERVE_BYTES, (held + _free(self._folder)) // RESERVE_SHARE)) > held:
            with suppress(OSError):
                descriptor = os.open(self._reserve, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
                try:
                    os.posix_fallocate(descriptor, 0, size)
                finally:
                    os.close(descriptor)

    def give_way(self, count: int) -> bool:
        """Free some disk space for a record of the journal. Returns False if nothing is left to free."""
        if not self.is_short:
            return False
        if _release(self._folder, count + STEP_BYTES) or self.cache_gives_way(count):
            return True
        # A folder of an earlier release has no reserve. Delete the old log instead, and the database on the disk if a
        # copy in memory has replaced it.
        spare = [self._folder / "mount.log.1"]
        spare += [*self._files, self._folder / f"{DATABASE}-shm"] if self._is_in_memory else []
        has_any = _size(*spare) > 0
        try:
            for path in spare:
                path.unlink(missing_ok=True)
        except OSError:
            return False
        return has_any

    @contextmanager
    def database(self) -> Iterator[Path]:
        """The path at which to open the database.

        A copy in memory is unlinked when the block ends, and stays open. So its memory is freed even if the mount is
        killed.
        """
        recovery.fall_back(self._files[0])
        for place in (os.environ.get("XDG_RUNTIME_DIR"), "/dev/shm", None) if self.is_short else ():  # noqa: S108
            try:
                scratch = Path(tempfile.mkdtemp(prefix="cloudverge-", dir=place))
            except OSError:
                continue
            try:
                if self._copy_to(scratch):
                    self._is_in_memory = True
                    yield scratch / DATABASE
                    return
            finally:
                shutil.rmtree(scratch, ignore_errors=True)
        yield self._files[0]

    def _copy_to(self, scratch: Path) -> bool:
        if _free(scratch) < self._needed + 2 * _size(*self._files):
            return False
        try:
            for path in filter(strictpath.exists, self._files):
                shutil.copyfile(path, scratch / path.name)
        except OSError:
            return False
        return True

    async def run(self, writer: ReplicaWriter) -> None:
        """Wait until the disk has free space again, then move the database back to it and fill the reserve."""
        async for _ in Rounds(LOOK_EVERY_S, at_once=True):
            if not self.is_short or await self._recover(writer):
                return

    async def _recover(self, writer: ReplicaWriter) -> bool:
        """Move the database back and fill the reserve, if the disk has enough free space.

        Returns whether that was done.
        """
        if _free(self._folder) < self._needed + (writer.size_bytes if self._is_in_memory else 0):
            return False
        if self._is_in_memory:
            try:
                await writer.exclusively(lambda replica: recovery.move_replica(replica, self._files[0]))
            except (sqlite3.Error, OSError) as error:
                _log.warning("the local database stays in memory", error=str(error))
                return False
        self.is_short = self._is_in_memory = False
        self._fill_reserve()
        return True
