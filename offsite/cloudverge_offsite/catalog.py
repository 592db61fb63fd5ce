"""The objects that are known to be in a target, in SQLite, so that their number needs no memory.

A cluster keeps its catalog between runs, so that a run need not send again what an interrupted one has sent. The
catalog is only a cache: each run compares it with the target's listing, and a lost catalog is rebuilt from the index of
the newest backup.
"""

import math
import sqlite3
import threading
import time
import weakref
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgspec

from cloudverge_host import strictpath
from cloudverge_host.caps import cap
from cloudverge_offsite.formats import Piece, Stored
from cloudverge_protocol.ranges import Range

SAMPLE_PERCENT: Final = 100 / 30  # of the objects are read in each run, by default
_AT_ONCE: Final = cap(1000, tiny=3)
_SCHEMA: Final = """
    pragma journal_mode = wal; pragma synchronous = normal;
    create table if not exists objects (
        name text primary key, size integer not null,
        chunk integer not null, ranges blob not null,  -- 0 and empty: metadata
        good_at real not null                          -- when it was last written or read
    ) without rowid;
    create index if not exists by_chunk on objects (chunk);
    create table if not exists origins (
        name text primary key, born integer not null, fingerprint text not null  -- as in a Piece
    ) without rowid;
    create table if not exists refuted (
        name text not null, born integer not null,     -- the object has other bytes than the chunk that was born then
        is_reported integer not null default 0, primary key (name, born)
    ) without rowid;
    create table if not exists damaged (name text primary key) without rowid;
    create temp table listed (name text primary key, size integer not null) without rowid;
    create temp table named (name text primary key) without rowid;
"""
_PIECES: Final = """
    select name, size, ranges, coalesce(o.born, 0), coalesce(o.fingerprint, '')
    from objects left join origins o using (name)
    where chunk = ? and name not in damaged and (name, ?) not in (select name, born from refuted)
"""
_RANGES: Final = msgspec.msgpack.Decoder(tuple[Range, ...])


class Catalog:
    """A catalog in the file ``path``, or a temporary one if that is None. Any thread may use it."""

    def __init__(self, path: Path | None = None) -> None:
        self._lock = threading.Lock()
        try:
            self._open(path)
        except sqlite3.DatabaseError as error:
            if path is None or isinstance(error, sqlite3.OperationalError):
                raise
            self.close()
            for damaged in strictpath.glob(path.parent, f"{path.name}*"):
                damaged.unlink()
            self._open(path)

    def _open(self, path: Path | None) -> None:
        self._database = sqlite3.connect(path or "", check_same_thread=False, timeout=60)
        weakref.finalize(self, self._database.close)  # if this constructor or that of its owner fails
        self._database.executescript(_SCHEMA)
        if self._run("pragma quick_check") != [("ok",)]:
            raise sqlite3.DatabaseError

    def close(self) -> None:
        """Release the file."""
        self._database.close()

    def _run(self, statement: str, *arguments: object) -> list[Any]:
        with self._lock, self._database:
            return self._database.execute(statement, arguments).fetchall()

    def _many(self, statement: str, rows: Iterable[tuple[object, ...]]) -> None:
        with self._lock, self._database:
            self._database.executemany(statement, rows)

    def _names(self, query: str) -> Iterator[str]:
        """Yield all names that ``query`` selects, page by page.

        Its one parameter is the last name of the page before.
        """
        last = ""
        while rows := self._run(f"{query} order by name limit {_AT_ONCE}", last):
            yield from (name for (name,) in rows)
            (last,) = rows[-1]

    def add(self, objects: Iterable[Stored]) -> None:
        """Add objects to the catalog. For a known object, the results of earlier reads and comparisons stay."""
        now_s, left = time.time(), iter(objects)
        while some := list(islice(left, _AT_ONCE)):
            pieces = [each for each in some if isinstance(each, Piece)]
            origins = ((each.name, each.born_us, each.fingerprint) for each in pieces if each.born_us)
            self._many("insert or ignore into origins values (?, ?, ?)", origins)
            rows = (
                (each.name, each.size, each.chunk, msgspec.msgpack.encode(each.ranges), now_s)
                if isinstance(each, Piece)
                else (each.name, each.size, 0, b"", now_s)
                for each in some
            )
            self._many("insert or ignore into objects values (?, ?, ?, ?, ?)", rows)

    def pieces(self, chunk: int, born_us: int = 0) -> list[Piece]:
        """The objects that have bytes of a chunk with this id.

        Damaged objects are left out, and so are those known to differ from the chunk that was allocated at ``born_us``.
        """
        rows = self._run(_PIECES, chunk, born_us)
        return [
            Piece(name, size, chunk, _RANGES.decode(ranges), *origin) for name, size, ranges, *origin in rows
        ]

    # --- whose bytes an object has ---

    def confirm(self, name: str, born_us: int, fingerprint: str) -> None:
        """Record that the object has the bytes of the chunk with this time of allocation and this fingerprint."""
        self._run("insert or replace into origins values (?, ?, ?)", name, born_us, fingerprint)

    def refute(self, name: str, born_us: int) -> None:
        """Record that a comparison has shown the object to differ from the chunk that was allocated at ``born_us``."""
        self._run("insert or ignore into refuted (name, born) values (?, ?)", name, born_us)

    def newly_refuted(self) -> dict[str, int]:
        """The objects given to ``refute`` since the last ``note_reported``, each with its ``born_us``."""
        return dict(self._run("select name, born from refuted where not is_reported"))

    def note_reported(self) -> None:
        """Record that the results of ``refute`` are stored in the target, in the head of a new backup."""
        self._run("update refuted set is_reported = 1 where not is_reported")

    # --- the state of objects ---

    def compare(self, listing: Iterable[tuple[str, int]]) -> None:
        """Take in the names and sizes in the target, and forget the objects that are not there."""
        self._run("delete from listed")
        self._many("insert or replace into listed values (?, ?)", listing)
        self._run("delete from objects where (name, size) not in listed")
        for table in ("damaged", "origins", "refuted"):
            self._run(f"delete from {table} where name not in (select name from listed)")  # noqa: S608

    def listed_size(self, name: str) -> int | None:
        """The size of an object at the last ``compare``; None: it was missing."""
        rows = self._run("select size from listed where name = ?", name)
        return int(rows[0][0]) if rows else None

    def to_read(
        self, *, everything: bool = False, percent: float = SAMPLE_PERCENT
    ) -> tuple[int, int, Iterator[str]]:
        """The number and size of the objects to verify, and their names: those that were not read for longest."""
        ((count,),) = self._run("select count(*) from objects")
        wanted = "from objects" if everything else "from objects where name not in damaged"
        # A time in the future comes from a wrong date, and would keep the object from being read back.
        self._run("update objects set good_at = 0 where good_at > ?", time.time())
        self._run("drop table if exists sample")
        self._run(
            f"create temp table sample as select name, size {wanted} order by good_at, random() limit ?",
            count if everything else math.ceil(round(count * percent / 100, 6)),
        )
        self._run("create index temp.sample_by_name on sample (name)")
        ((count, size),) = self._run("select count(*), total(size) from sample")
        return count, int(size), self._names("select name from sample where name > ?")

    def note_read(self, name: str, *, is_good: bool) -> None:
        """Record the result of reading an object back."""
        if is_good:
            self._run("update objects set good_at = ? where name = ?", time.time(), name)
            self._run("delete from damaged where name = ?", name)
        else:
            self._run("insert or ignore into damaged values (?)", name)

    def is_damaged(self, name: str) -> bool:
        """Whether the last attempt to read this object has failed."""
        return bool(self._run("select 1 from damaged where name = ?", name))

    # --- pruning ---

    def name_only(self, objects: Iterable[Stored]) -> None:
        """Set the complete list of the objects that backups need. ``unneeded`` returns all others."""
        self._run("delete from named")
        self._many("insert or ignore into named values (?)", ((each.name,) for each in objects))

    def unneeded(self, *, spare_contents: bool) -> Iterator[str]:
        """The objects in the target that no backup needs.

        ``spare_contents`` leaves out the known objects with file contents, which an interrupted run may have sent.
        """
        spared = "and name not in (select name from objects where chunk <> 0)" if spare_contents else ""
        return self._names(f"select name from listed where name > ? and name not in named {spared}")  # noqa: S608

    def forget(self, name: str) -> None:
        """Remove an object from the catalog. Call this before the object is deleted from the target."""
        self._run("delete from objects where name = ?", name)
