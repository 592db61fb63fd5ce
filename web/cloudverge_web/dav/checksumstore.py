"""The checksums that the server has verified during uploads, for the property ``oc:checksums``.

A checksum is stored under the fingerprint of the extents that were verified, and not with a file. Stored bytes never
change (I4), so a change by any client gives the file another fingerprint, and nothing needs to be invalidated. A
rename, a copy and a restore keep the extents, and so the checksum. No client can write here.

This is a cache. If it fails, uploads and lists go on without checksums.
"""

import sqlite3
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from itertools import batched
from pathlib import Path
from typing import Final

import structlog
import trio

from cloudverge_client.api.files import Files
from cloudverge_host.files import make_folder
from cloudverge_protocol.inodes import Inode

CHECKSUMS_MAX: Final = 2_000_000  # the newest ones
KEYS_AT_ONCE: Final = 500

log = structlog.get_logger("cloudverge.web")


def key_of(files: Files, row: Inode) -> bytes:
    """The key for the present contents of a file. An attempt for ``Runner.retry``."""
    # After a restore of the cluster, which begins a new history, the same extents could name other bytes.
    text = f"{files.session.history} {files.session.space} {files.tags.fingerprint(row)}"
    return blake2b(text.encode(), digest_size=16).digest()


class ChecksumStore:
    """The checksums of all users. Without a folder, they are only in memory."""

    def __init__(self, folder: Path | None = None, *, most: int = CHECKSUMS_MAX) -> None:
        self._path = None if folder is None else folder / "checksums.sqlite"
        self._most = most
        self._database: sqlite3.Connection | None = None
        self._thread = trio.CapacityLimiter(1)

    async def add(self, key: bytes, checksums: Mapping[str, str]) -> None:
        """Store checksums by the names of their algorithms. The caller has computed them from these contents."""

        def insert(database: sqlite3.Connection) -> None:
            with database:
                database.executemany(_INSERT, [(key, *each) for each in checksums.items()])
                database.execute(_DROP_OLDEST, (self._most,))

        await trio.to_thread.run_sync(self._try, insert, limiter=self._thread)

    async def find(self, keys: Sequence[bytes]) -> dict[bytes, str]:
        """Texts such as "MD5:... SHA1:..." for the keys that have checksums."""
        found: dict[bytes, str] = {}

        def select(some: Sequence[bytes], database: sqlite3.Connection) -> None:
            for key in some:
                if rows := database.execute(_SELECT, (key,)).fetchall():
                    found[key] = " ".join(f"{kind}:{value}" for kind, value in rows)

        for some in batched(keys, KEYS_AT_ONCE, strict=False):
            await trio.to_thread.run_sync(self._try, partial(select, some), limiter=self._thread)
        return found

    def _try(self, work: Callable[[sqlite3.Connection], None]) -> None:
        try:
            work(self._opened())
        except (sqlite3.Error, OSError) as error:
            log.warning("checksums are not listed or stored", path=str(self._path), reason=str(error))
            if self._database is not None:
                self._database.close()
                self._database = None
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if self._path and code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                with suppress(OSError):  # the next call begins a new database
                    for ending in ("-wal", "-shm", ""):
                        Path(f"{self._path}{ending}").unlink(missing_ok=True)

    def _opened(self) -> sqlite3.Connection:
        if self._database is None:
            if self._path:
                make_folder(self._path.parent)
            self._database = sqlite3.connect(self._path or ":memory:", check_same_thread=False)
            weakref.finalize(self, self._database.close)
            self._database.executescript(_SCHEMA)
        return self._database


_SCHEMA: Final = """
pragma journal_mode = wal;
pragma synchronous = normal;
create table if not exists checksums (key blob not null, kind text not null, value text not null, unique (key, kind));
"""
_INSERT: Final = "insert or replace into checksums values (?, ?, ?)"
_DROP_OLDEST: Final = "delete from checksums where rowid <= (select max(rowid) from checksums) - ?"
_SELECT: Final = "select kind, value from checksums where key = ? order by kind"
