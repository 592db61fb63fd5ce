"""The local database (SQLite): the metadata that this mount has seen, with its own changes.

It is a cache and can be deleted at any time. It contains the server's state at ``seq``, with the journal applied up to
``position``. Both are written in the same transaction as the rows, so they always match after a crash. A missing row is
unknown, not absent. For each inode, the flags in ``known`` say which parts are complete:

- EXTENTS, XATTRS: all extents, all extended attributes of the inode are here;
- LISTED: all names of the folder are here, so a missing name does not exist;
- HAS_XATTRS: the inode may have extended attributes. Without this flag, readers save a query.

In a folder that is not LISTED, a name that is known to be absent has a row with inode 0. Extents are stored by
*region*, a fixed range of a file.

The event loop's thread reads, and sees only finished SQLite transactions. ``write`` and ``forget`` may run in a worker
thread, one at a time, on a separate connection. Only ``write`` makes checkpoints of the write-ahead log.
"""

import contextlib
import json
import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from cloudverge_host import strictpath
from cloudverge_host.files import sync_path
from cloudverge_protocol.codec import decode
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Dentry, Extents, Inode
from cloudverge_protocol.moments import PRESENT_END
from cloudverge_protocol.packedextents import MARK, PackedExtents

EXTENTS: Final = 1
XATTRS: Final = 2
LISTED: Final = 4
HAS_XATTRS: Final = 8

FORMAT: Final = 4  # of rows and tables; a database of another format is replaced
WAL_BYTES_MAX: Final = 16 * 1024 * 1024
CACHE_KIB: Final = 4096
NUMBERS_END: Final = (1 << 63) - 1  # above all inodes

_SCHEMA: Final = """
create table state (key text primary key, value) without rowid;
create table inode (ino integer primary key, row blob not null, known integer not null);
create table dentry (
    parent integer not null, name blob not null, dentry integer not null, ino integer not null,
    kind integer not null, primary key (parent, name)) without rowid;
create index dentry_order on dentry (parent, dentry);
create table region (ino integer not null, region integer not null, extents blob not null,
    primary key (ino, region)) without rowid;
create table xattr (ino integer primary key, row blob not null);
create table orphan (ino integer primary key);
"""
_NAMES_AFTER: Final = (
    "select parent, name from dentry where (parent, name) > (?, ?) and parent < ? order by 1, 2 limit ?"
)
_INODES_AFTER: Final = "select ino from inode where ino > ? and ino < ? order by ino limit ?"

Listed = tuple[int, bytes, int, int, bytes | None, int]  # dentry, name, ino, kind, row, known


class Group(NamedTuple):
    """Rows to write in one transaction. An inode that is None is deleted. ``Replica.write`` encodes the values."""

    inodes: list[tuple[int, Inode | None, int]]
    dentries: list[tuple[int, bytes, int, int, int]]  # parent, name, dentry, ino (0: absent), kind
    gone_names: list[tuple[int, bytes]]
    listed: list[tuple[int]]  # folders that have become LISTED; their rows for absent names are deleted
    regions: list[tuple[int, int, Extents]]
    xattrs: list[tuple[int, dict[bytes, bytes]]]
    orphans: list[tuple[int]]
    not_orphans: list[tuple[int]]
    state: list[tuple[str, Any]]


class Replica:
    """One SQLite file; ``encode`` turns rows into blobs."""

    def __init__(self, path: Path, encode: Callable[[Any], bytes]) -> None:
        self.path = path
        self._encode = encode
        self._reader, self._writer = self._connect()
        try:
            if self.state("format") is None:
                self._writer.executescript(f"begin; {_SCHEMA} commit;")
                self._writer.execute("insert into state values ('format', ?)", (FORMAT,))
        except sqlite3.Error:
            self.close()
            raise
        select = self._reader.execute
        self._select = select

    def _connect(self) -> tuple[sqlite3.Connection, sqlite3.Connection]:
        """The connections for reading and for writing. If either fails, as for a damaged file, none stays open."""
        with contextlib.ExitStack() as opened:
            links = self._open_link(opened), self._open_link(opened)
            opened.pop_all()
        return links

    def _open_link(self, opened: contextlib.ExitStack) -> sqlite3.Connection:
        link = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False, cached_statements=64)
        opened.callback(link.close)
        link.execute("pragma journal_mode = wal")
        link.execute("pragma synchronous = normal")
        link.execute("pragma wal_autocheckpoint = 0")
        link.execute(f"pragma cache_size = -{CACHE_KIB}")
        link.execute("pragma temp_store = memory")
        return link

    def continue_at(self, path: Path) -> None:
        """Use the copy at ``path`` from now on. No write may be in progress."""
        former, self.path = self.path, path
        try:
            reader, writer = self._connect()
        except sqlite3.Error:
            self.path = former
            raise
        self.close()
        self._reader, self._writer, self._select = reader, writer, reader.execute

    def outlast_name(self) -> None:
        """Prepare for going on with this database after its files are deleted while they are open.

        ``write`` cannot look up the size of the write-ahead log then, so SQLite must make the checkpoints itself.
        """
        self._writer.execute("pragma wal_autocheckpoint = 1000")

    @property
    def size_bytes(self) -> int:
        """The size in bytes that a copy of the database would have."""
        query = "select page_count * page_size from pragma_page_count, pragma_page_size"
        return int(self._select(query).fetchone()[0])

    def close(self) -> None:
        """Close both connections."""
        self._reader.close()
        self._writer.close()

    # --- reading (loop's thread) -------------------------------------------------------------------------

    def state(self, key: str) -> Any:  # noqa: ANN401
        """A value of the state table, or None."""
        try:
            row = self._reader.execute("select value from state where key = ?", (key,)).fetchone()
        except sqlite3.OperationalError:
            return None
        return None if row is None else row[0]

    def inode(self, ino: int) -> tuple[Inode, int] | None:
        """The inode's row and its ``known`` flags, or None if it is not stored."""
        row = self._select("select row, known from inode where ino = ?", (ino,)).fetchone()
        return None if row is None else (decode(Inode, row[0]), row[1])

    def name(self, parent: int, name: bytes) -> tuple[int, int, int] | None:
        """(dentry, ino, kind) of a name; ino 0 means it is known to be absent."""
        row: tuple[int, int, int] | None = self._select(
            "select dentry, ino, kind from dentry where parent = ? and name = ?", (parent, name)
        ).fetchone()
        return row

    def extents(self, ino: int, region: int) -> Extents:
        """The extents of a region."""
        row = self._select(
            "select extents from region where ino = ? and region = ?", (ino, region)
        ).fetchone()
        if row is None:
            return ()
        return PackedExtents.from_bytes(row[0]) if row[0][:1] == MARK else decode(Extents, row[0])  # type: ignore[return-value]

    def regions(self, ino: int) -> set[int]:
        """The regions of an inode that have extents."""
        return {row[0] for row in self._select("select region from region where ino = ?", (ino,)).fetchall()}

    def xattrs(self, ino: int) -> dict[bytes, bytes]:
        """The extended attributes of an inode."""
        row = self._select("select row from xattr where ino = ?", (ino,)).fetchone()
        return {} if row is None else decode(dict[bytes, bytes], row[0])

    def page(self, parent: int, after: int, limit: int) -> list[Listed]:
        """Names of a folder with ids above ``after``, in order, each with its inode's row if that is stored."""
        return self._select(
            "select d.dentry, d.name, d.ino, d.kind, i.row, coalesce(i.known, 0) from dentry d"
            " left join inode i on i.ino = d.ino"
            " where d.parent = ? and d.dentry > ? and d.ino != 0 order by d.dentry limit ?",
            (parent, after, limit),
        ).fetchall()

    def last_dentry(self, parent: int) -> int:
        """The highest stored dentry id in a folder; 0 if there is none."""
        last: int | None = self._select(
            "select max(dentry) from dentry where parent = ?", (parent,)
        ).fetchone()[0]
        return last or 0

    def named(self, parents: Collection[int]) -> set[int]:
        """The part of these folders with at least one stored name."""
        found = self._select(
            "select value from json_each(?) where exists (select 1 from dentry where parent = value)",
            (json.dumps(list(parents)),),
        )
        return {row[0] for row in found}

    def names_among(self, parent: int, names: list[bytes]) -> set[bytes]:
        """The part of ``names`` that is stored for a folder."""
        slots = next(size for size in (8, 64, 512, len(names)) if size >= len(names))
        marks = ",".join("?" * slots)
        filled = names + names[-1:] * (slots - len(names))
        query = f"select name from dentry where parent = ? and name in ({marks})"  # noqa: S608
        return {row[0] for row in self._select(query, (parent, *filled))}

    def which(self, inos: Collection[int]) -> set[int]:
        """The part of ``inos`` that is stored."""
        found = self._select(
            "select ino from inode where ino in (select value from json_each(?))", (json.dumps(list(inos)),)
        )
        return {row[0] for row in found}

    def orphans(self) -> set[int]:
        """The unlinked inodes that were open here."""
        return {row[0] for row in self._select("select ino from orphan")}

    def names_of(self, inos: Iterable[int]) -> dict[int, Dentry]:
        """One stored name of each inode. This reads all names, because there is no index by inode."""
        rows = self._select(
            "select ino, parent, name, dentry, kind from dentry where ino in (select value from json_each(?))",
            (json.dumps(list(inos)),),
        )
        return {row[0]: Dentry(row[1], row[2], InodeId(row[0]), row[4], row[3]) for row in rows}

    def names_in(self, folders: Iterable[int], inos: Iterable[int]) -> list[tuple[int, bytes]]:
        """The folder and the name of these inodes in these folders. It reads no other folder."""
        return self._select(
            "select parent, name from dentry where parent in (select value from json_each(?))"
            " and ino in (select value from json_each(?))",
            (json.dumps(list(folders)), json.dumps(list(inos))),
        ).fetchall()

    def all_names_of(self, inos: Iterable[int]) -> list[tuple[int, int, bytes]]:
        """All stored names of these inodes, each as inode, folder and name. This reads all names."""
        return self._select(
            "select ino, parent, name from dentry where ino in (select value from json_each(?))",
            (json.dumps(list(inos)),),
        ).fetchall()

    def parents(self) -> set[int]:
        """The folders with at least one stored name."""
        return {row[0] for row in self._select("select distinct parent from dentry")}

    def names_in_parts(
        self, count: int, start: int = 0, end: int = NUMBERS_END
    ) -> Iterator[list[tuple[int, bytes]]]:
        """The stored names of the folders in ``range(start, end)``, sorted, read lazily in parts of ``count``."""
        last: tuple[int, bytes] = start, b""
        while names := self._select(_NAMES_AFTER, (*last, end, count)).fetchall():
            yield names
            last = names[-1]

    def rows_in_parts(
        self, count: int, start: int = 0, end: int = NUMBERS_END
    ) -> Iterator[tuple[set[int], set[tuple[int, bytes]]]]:
        """The stored names and then the inodes in ``range(start, end)``, in parts that ``forget`` takes."""
        for names in self.names_in_parts(count, start, end):
            yield {parent for parent, _ in names}, set(names)
        after = start - 1
        while inodes := {row[0] for row in self._select(_INODES_AFTER, (after, end, count))}:
            after = max(inodes)
            yield inodes, set()

    # --- writing (worker thread) -------------------------------------------------------------------------

    def write(self, group: Group) -> None:
        """Write the group in one transaction. Then make a checkpoint if the log is long."""
        run, encode = self._writer.executemany, self._encode
        gone = [(ino,) for ino, row, _ in group.inodes if row is None]
        kept = [(ino, encode(row), known) for ino, row, known in group.inodes if row is not None]
        with _Transaction(self._writer):
            if gone:
                run("delete from inode where ino = ?", gone)
                run("delete from region where ino = ?", gone)
                run("delete from xattr where ino = ?", gone)
            run("insert or replace into inode values (?, ?, ?)", kept)
            run("delete from dentry where parent = ? and name = ?", group.gone_names)
            run("insert or replace into dentry values (?, ?, ?, ?, ?)", group.dentries)
            run("delete from dentry where parent = ? and ino = 0", group.listed)
            run(
                "delete from region where ino = ? and region = ?",
                [(ino, region) for ino, region, extents in group.regions if not extents],
            )
            run(
                "insert or replace into region values (?, ?, ?)",
                ((ino, region, self._packed(extents)) for ino, region, extents in group.regions if extents),
            )
            run("insert or replace into xattr values (?, ?)", [(i, encode(v)) for i, v in group.xattrs])
            run("insert or ignore into orphan values (?)", group.orphans)
            run("delete from orphan where ino = ?", group.not_orphans)
            run("insert or replace into state values (?, ?)", group.state)
        self._checkpoint()

    def _packed(self, extents: Extents) -> bytes:
        return extents.to_bytes() if isinstance(extents, PackedExtents) else self._encode(extents)

    def forget(self, inodes: Iterable[int], names: Iterable[tuple[int, bytes]]) -> None:
        """Delete these inodes, with extents and attributes, and these names: they become unknown.

        The inodes must include the folders of the names. A folder that stayed LISTED would report the names as absent.
        """
        gone = [(ino,) for ino in inodes]
        run = self._writer.executemany
        with _Transaction(self._writer):
            for table in ("inode", "region", "xattr"):
                run(f"delete from {table} where ino = ?", gone)  # noqa: S608
            run("delete from dentry where parent = ? and name = ?", names)

    def note_seq(self, seq: int) -> None:
        """Store that the rows contain all changes by other mounts up to this seq."""
        self._writer.execute("insert or replace into state values ('seq', ?)", (seq,))

    def forget_past(self) -> None:
        """Delete the rows that were loaded from snapshots and the trash.

        Their inode numbers contain the number of a snapshot, and a later snapshot can get the same number.
        """
        with _Transaction(self._writer):
            for table in ("inode", "region", "xattr"):
                self._writer.execute(f"delete from {table} where ino >= ?", (PRESENT_END,))  # noqa: S608
            self._writer.execute("delete from dentry where parent >= ?", (PRESENT_END,))

    def copy_to(self, path: Path) -> None:
        """Write a durable copy."""
        with contextlib.closing(sqlite3.connect(path)) as copy:
            self._reader.backup(copy)

    def sync(self) -> None:
        """Make all written groups durable. Raises OSError."""
        # Without a log file, SQLite has synced everything already.
        with contextlib.suppress(FileNotFoundError):
            sync_path(self.path.with_name(self.path.name + "-wal"))

    def _checkpoint(self) -> None:
        log = self.path.with_name(self.path.name + "-wal")
        if strictpath.exists(log) and log.stat().st_size > WAL_BYTES_MAX:
            self._writer.execute("pragma wal_checkpoint(truncate)")
            # The first write to an empty log waits for the disk. Do it here, so that it does not block the event loop.
            with contextlib.suppress(sqlite3.Error):
                self._writer.execute("pragma user_version = 0")


class _Transaction:
    """A transaction on a connection in autocommit mode."""

    def __init__(self, link: sqlite3.Connection) -> None:
        self._link = link

    def __enter__(self) -> None:
        self._link.execute("begin immediate")

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._link.execute("commit" if kind is None else "rollback")
