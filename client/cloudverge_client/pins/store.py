"""The database with the contents of pinned files, in the folder ``kept``. Its calls run in threads.

Nothing is created before the first pin. The database has only copies of bytes from the servers, so if SQLite calls it
damaged, it is deleted and filled again.
"""

import contextlib
import shutil
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog
import trio

from cloudverge_client.localdisk import disk_fault, tag_as_cache
from cloudverge_client.pins.tables import Damaged, Tables
from cloudverge_host import strictpath
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, NoRoom, Unavailable
from cloudverge_protocol.extents import clip
from cloudverge_protocol.inodes import Extents

KEPT: Final = "kept"
# The free space that pins leave for unsent changes and other programs, but at most a tenth of the disk.
RESERVE_BYTES: Final = 2 << 30
# The least such reserve: enough to save a document, and to delete from this database.
RESERVE_MIN_BYTES: Final = 64 << 20

_log = structlog.get_logger()


class _Turns:
    """A connection, which one thread uses at a time."""

    def __init__(self) -> None:
        self.lock = trio.Lock()
        self.tables: Tables | None = None

    def close(self) -> None:
        if self.tables is not None:
            self.tables.close()
            self.tables = None


class KeptStore:
    """Stores the contents of pinned files, and serves reads from them (the protocol ``filedata.interface.Kept``).

    Reads have an SQLite connection of their own, so that programs never wait for a write.

    ``losses`` counts the times that bytes were found damaged, and must be fetched again.
    """

    def __init__(self, folder: Path) -> None:
        self._folder, self._path = folder, folder / "pinned.sqlite3"
        self._reading, self._writing = _Turns(), _Turns()
        self.is_empty = not strictpath.exists(self._path)
        self.losses = 0

    async def views(self, extents: Extents, offset: int, length: int) -> list[Buffer] | None:
        """Read ``length`` bytes at ``offset`` of the file that has these extents, and verify their checksums.

        Returns None if a part of the range is not stored here, is damaged, or cannot be read.
        """
        inside = clip(extents, offset, offset + length)
        try:
            data = await self.read(lambda tables: tables.read(inside, offset, length)) if inside else None
        except Damaged as damage:
            _log.warning("pinned bytes fail their checksum", chunk=damage.chunk, offset=damage.start)
            place = damage.chunk, damage.start
            with contextlib.suppress(CloudVergeError):
                await self.write(lambda tables: tables.discard(*place))
            self.losses += 1
            return None
        except CloudVergeError:
            return None
        return None if data is None else [data]

    async def read[T](self, work: Callable[[Tables], T]) -> T:
        """Run ``work``, which must change nothing, and return its result. Raises CloudVergeError."""
        return await self._run(self._reading, work)

    async def write[T](self, work: Callable[[Tables], T]) -> T:
        """Run ``work``, which may change the database, and return its result. Raises CloudVergeError."""
        return await self._run(self._writing, work)

    async def _run[T](self, turns: _Turns, work: Callable[[Tables], T]) -> T:
        try:
            async with turns.lock:
                if turns.tables is None:
                    self._folder.mkdir(mode=0o700, exist_ok=True)
                    tag_as_cache(self._folder)
                    turns.tables, self.is_empty = Tables(self._path), False
                return await trio.to_thread.run_sync(work, turns.tables)
        except OSError as error:
            raise disk_fault(error, f"{self._folder} cannot be used") from None
        except sqlite3.Error as error:
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if code == sqlite3.SQLITE_FULL:
                raise NoRoom(Code.NO_SPACE, f"the disk of {self._folder} is full") from None
            if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                _log.error("the pinned files are damaged, and are fetched again", error=str(error))
                await self.clear()
                self.losses += 1
            raise Unavailable(Code.INTERNAL, f"{self._folder} cannot be used: {error}") from None

    async def clear(self) -> None:
        """Delete everything."""
        async with self._writing.lock, self._reading.lock:
            self.close()
            self.is_empty = True
            await trio.to_thread.run_sync(shutil.rmtree, self._folder, True)

    @property
    def size_bytes(self) -> int:
        """The space on the disk."""
        try:
            return 0 if self.is_empty else self._path.stat().st_size
        except OSError:
            return 0

    def room_bytes(self) -> int:
        """How much more may be stored."""
        try:
            disk = shutil.disk_usage(self._folder.parent)
        except OSError:
            return 0
        return max(0, disk.free - max(RESERVE_MIN_BYTES, min(RESERVE_BYTES, disk.total // 10)))

    def close(self) -> None:
        """Close the files. No call may be running."""
        self._reading.close()
        self._writing.close()
