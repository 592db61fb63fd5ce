"""The SQLite database of pinned bytes. All methods block, and raise sqlite3.Error.

- A *piece* is a range of a chunk, with its checksum. Pieces never overlap, and never become stale (I4).
- A *version* is the size and the extents that the file at a *place*, a folder and a name, had. It is WANTED until all
  its bytes are stored as pieces, and then WHOLE. A place has at most one of each, so the last whole version stays until
  the next one has arrived.
- A program that empties a file may take long to write it again. So when a shorter version of the same inode becomes
  WHOLE, the version before it becomes REPLACED. It stays while the file only grows, until ``drop_replaced``.
- A version that is not needed any more is first DROPPED, and keeps its pieces until ``sweep``. So a file that has only
  moved is not fetched again.

Each method is one transaction. Bytes and rows therefore fit together after any crash.
"""

import sqlite3
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator
from itertools import accumulate
from pathlib import Path
from typing import Final, NamedTuple

from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.extents import clip
from cloudverge_protocol.ids import ChunkId
from cloudverge_protocol.inodes import Extent, Extents

PIECE_BYTES: Final = 64 * 1024
WRITING_NS: Final = 120 * 10**9  # a file whose mtime is less than this ago may still grow
WANTED, WHOLE, DROPPED, REPLACED = 0, 1, 2, 3

_SCHEMA: Final = """
pragma page_size = 16384;
pragma auto_vacuum = incremental;
pragma journal_mode = wal;
pragma synchronous = normal;
pragma journal_size_limit = 8388608;
pragma wal_autocheckpoint = 256;
pragma secure_delete = fast;
create table if not exists piece (id integer primary key, chunk integer, start integer, length integer, crc integer,
    data blob);
create index if not exists piece_by_place on piece (chunk, start, length);
create table if not exists version (id integer primary key autoincrement, folder integer, name blob, state integer,
    ino integer, size integer, mtime_ns integer, digest blob, stored integer);
create index if not exists version_by_place on version (folder, name);
create index if not exists version_by_inode on version (ino);
create index if not exists version_by_state on version (state) where state <> 1;
create table if not exists extent (version integer, offset integer, length integer, chunk integer, start integer,
    primary key (version, offset)) without rowid;
create index if not exists extent_by_chunk on extent (chunk, start, length);
"""
_AMONG: Final = f"chunk = ?1 and start > ?2 - {PIECE_BYTES} and start < ?3 and start + length > ?2"
_VERSION: Final = "select id, folder, name, ino, size, mtime_ns, digest from version"
_DROP_REPLACED: Final = f"""
    update version set state = {DROPPED} where state <> {WHOLE} and state = {REPLACED} and not exists (
        select 1 from version n where n.folder = version.folder and n.name = version.name
            and (n.state = {WANTED} or (n.state = {WHOLE} and n.mtime_ns between ? and ?))
    )
"""  # noqa: S608


class Damaged(Exception):
    """A piece of this chunk fails its checksum."""

    def __init__(self, chunk: int, start: int) -> None:
        super().__init__(chunk, start)
        self.chunk, self.start = chunk, start


class Version(NamedTuple):
    """One version of a pinned file. ``digest`` is the hash of its size and extents. ``id`` is 0 until it is stored."""

    id: int
    folder: int
    name: bytes
    ino: int
    size: int
    mtime_ns: int
    digest: bytes


class Tables:
    """One connection to the database. Only one connection may write."""

    def __init__(self, path: Path) -> None:
        self._link = sqlite3.connect(path, check_same_thread=False)
        self._run = self._link.execute
        try:
            self._link.executescript(_SCHEMA)
        except sqlite3.Error:
            self.close()
            raise

    def close(self) -> None:
        """Close the connection."""
        self._link.close()

    # --- bytes -------------------------------------------------------------------------------------------

    def read(self, extents: Iterable[Extent], offset: int, length: int) -> bytearray | None:
        """A range of a file, which its ``extents`` do not exceed. None if a byte is missing. Raises Damaged."""
        result = bytearray(length)
        for extent in extents:
            at, end = extent.chunk_offset, extent.chunk_offset + extent.length
            shift = extent.offset - extent.chunk_offset - offset
            query = f"select start, crc, data from piece where {_AMONG} order by start"  # noqa: S608
            for start, crc, data in self._run(query, (extent.chunk, at, end)).fetchall():
                if crc32c(data) != crc:
                    raise Damaged(extent.chunk, start)
                if start > at:
                    return None
                stop = min(end, start + len(data))
                result[at + shift : stop + shift] = memoryview(data)[at - start : stop - start]
                at = stop
            if at < end:
                return None
        return result

    def pieces(self, extent: Extent) -> list[tuple[int, bytes]]:
        """The parts of an extent that are here and pass their checksums, with their offsets in the chunk."""
        low, high = extent.chunk_offset, extent.chunk_offset + extent.length
        query = f"select start, crc, data from piece where {_AMONG} order by start"  # noqa: S608
        return [
            (max(start, low), data[max(0, low - start) : high - start])
            for start, crc, data in self._run(query, (extent.chunk, low, high)).fetchall()
            if crc32c(data) == crc
        ]

    def gaps(self, extent: Extent) -> Iterator[Extent]:
        """The parts of an extent that are not here."""
        at, end = extent.chunk_offset, extent.chunk_offset + extent.length
        query = f"select start, length from piece where {_AMONG} order by start"  # noqa: S608
        for start, length in [*self._run(query, (extent.chunk, at, end)), (end, 0)]:
            if start > at:
                yield Extent(extent.offset + at - extent.chunk_offset, start - at, extent.chunk, at)
            at = start + length

    def missing(self, version: int) -> list[Extent]:
        """The parts of a version that are not here."""
        return [gap for extent in self.extents(version) for gap in self.gaps(extent)]

    def put(self, extent: Extent, data: bytes) -> None:
        """Store the verified bytes of an extent."""
        with self._link:
            for gap in list(self.gaps(extent)):
                at, end = gap.chunk_offset, gap.chunk_offset + gap.length
                while at < end:
                    stop = min(end, at - at % PIECE_BYTES + PIECE_BYTES)
                    piece = data[at - extent.chunk_offset : stop - extent.chunk_offset]
                    row = (extent.chunk, at, stop - at, crc32c(piece), piece)
                    self._run("insert into piece values (null, ?, ?, ?, ?, ?)", row)
                    at = stop

    def discard(self, chunk: int, start: int) -> None:
        """Remove a damaged piece. The versions that may have needed it are wanted again."""
        with self._link:
            self._run("delete from piece where chunk = ? and start = ?", (chunk, start))
            query = (
                f"{_VERSION} where state = {WHOLE} and id in "  # noqa: S608
                f"(select version from extent where chunk = ?1 and start < ?2 + {PIECE_BYTES} and start + length > ?2)"
            )
            for each in map(Version._make, self._run(query, (chunk, start)).fetchall()):
                has_newer = self._at(each.folder, each.name, WANTED) is not None
                self._set_state([each.id], DROPPED if has_newer else WANTED)

    # --- versions ----------------------------------------------------------------------------------------

    def _at(self, folder: int, name: bytes, state: int) -> Version | None:
        query = f"{_VERSION} where folder = ? and name = ? and state = ?"
        row = self._run(query, (folder, name, state)).fetchone()
        return None if row is None else Version(*row)

    def whole_at(self, folder: int, name: bytes) -> Version | None:
        """The last version at this place of which all bytes are here.

        If a program may still be writing that version, the REPLACED one before it is returned, if there is one.
        """
        whole, wanted = self._at(folder, name, WHOLE), self._at(folder, name, WANTED)
        if whole is not None and (wanted is None or self._continues(whole, wanted)):
            return self._at(folder, name, REPLACED) or whole
        return whole

    def _continues(self, older: Version, newer: Version) -> bool:
        """Whether a file has only grown."""
        start = clip(self.extents(newer.id), 0, older.size)
        return older.ino == newer.ino and older.size < newer.size and tuple(start) == self.extents(older.id)

    def whole(self) -> list[Version]:
        """The newest version of each place of which all bytes are here."""
        return list(map(Version._make, self._run(f"{_VERSION} where state = {WHOLE}")))

    def newest_in(self, folder: int) -> dict[bytes, tuple[int, bytes]]:
        """The inode and the digest of the newest version of each name."""
        query = f"select name, ino, digest from version where folder = ? and state <> {DROPPED} order by id"  # noqa: S608
        return {name: (ino, digest) for name, ino, digest in self._run(query, (folder,))}

    def digests_of(self, ino: int) -> dict[bytes, int]:
        """The state of each version of an inode, by its digest."""
        query = f"select digest, state from version where ino = ? and state <> {DROPPED} order by state"  # noqa: S608
        return dict(self._run(query, (ino,)).fetchall())

    def folders_of(self, inos: Collection[int]) -> set[int]:
        """The folders in which these inodes have versions."""
        query = "select folder from version where ino = ?"
        return {folder for ino in inos for (folder,) in self._run(query, (ino,))}

    def extents(self, version: int) -> Extents:
        """The extents of a version."""
        query = "select offset, length, chunk, start from extent where version = ? order by offset"
        rows = self._run(query, (version,))
        return tuple(Extent(offset, length, ChunkId(chunk), start) for offset, length, chunk, start in rows)

    def want(self, versions: Iterable[tuple[Version, Extents]]) -> None:
        """Add these versions as the newest ones at their places."""
        with self._link:
            for version, extents in versions:
                if (older := self._at(version.folder, version.name, WANTED)) is not None:
                    self._set_state([older.id], DROPPED)
                number = self._run(
                    "insert into version (folder, name, ino, size, mtime_ns, digest, state, stored)"
                    " values (?, ?, ?, ?, ?, ?, ?, ?)",
                    (*version[1:], WANTED, sum(extent.length for extent in extents)),
                ).lastrowid
                assert number is not None
                rows = ((number, e.offset, e.length, e.chunk, e.chunk_offset) for e in extents)
                self._link.executemany("insert into extent values (?, ?, ?, ?, ?)", rows)
                self._settle(version._replace(id=number))

    def settle(self, version: Version) -> bool:
        """Make a wanted version whole if all its bytes are here. Returns whether they are."""
        with self._link:
            return self._at(version.folder, version.name, WANTED) == version and self._settle(version)

    def _settle(self, version: Version) -> bool:
        if any(True for extent in self.extents(version.id) for _ in self.gaps(extent)):
            return False
        if (older := self._at(version.folder, version.name, WHOLE)) is not None:
            replaced = self._at(version.folder, version.name, REPLACED)
            if replaced is not None and not self._continues(older, version):
                self._set_state([replaced.id], DROPPED)
            is_shorter = version.ino == older.ino and version.size < older.size
            self._set_state([older.id], REPLACED if is_shorter else DROPPED)
        self._set_state([version.id], WHOLE)
        return True

    def _set_state(self, versions: Iterable[int], state: int) -> None:
        self._link.executemany(
            "update version set state = ? where id = ?", ((state, each) for each in versions)
        )

    def wanted(self, after: int, count: int) -> list[Version]:
        """The next wanted versions, by their ids."""
        query = f"{_VERSION} where state <> {WHOLE} and state = {WANTED} and id > ? order by id limit ?"
        return list(map(Version._make, self._run(query, (after, count))))

    def wanted_by_folder(self) -> dict[int, tuple[int, int]]:
        """The number of wanted versions in each folder, and the bytes in their extents."""
        query = f"select folder, count(*), sum(stored) from version where state <> {WHOLE} and state = {WANTED} group by 1"  # noqa: E501, S608
        return {folder: (count, size) for folder, count, size in self._run(query)}

    def missing_bytes(self) -> int:
        """The bytes that the wanted versions lack. Bytes that several versions share count once for each."""
        size = after = 0
        while page := self.wanted(after, 1000):
            size += sum(gap.length for each in page for gap in self.missing(each.id))
            after = page[-1].id
        return size

    # --- freeing -----------------------------------------------------------------------------------------

    def drop(self, folder: int, names: Iterable[bytes]) -> None:
        """Drop the versions at these names, which are not pinned any more, or do not exist."""
        with self._link:
            query = f"update version set state = {DROPPED} where folder = ? and name = ?"  # noqa: S608
            self._link.executemany(query, ((folder, name) for name in names))

    def drop_folders_but(self, kept: Collection[int]) -> None:
        """Drop the versions in all folders except ``kept``."""
        with self._link:
            gone = [row for row in self._run("select distinct folder from version") if row[0] not in kept]
            self._link.executemany(f"update version set state = {DROPPED} where folder = ?", gone)  # noqa: S608

    def drop_replaced(self, now_ns: int) -> None:
        """Drop the replaced versions whose file has stopped growing."""
        with self._link:
            self._run(_DROP_REPLACED, (now_ns - WRITING_NS, now_ns + WRITING_NS))

    def may_have_replaced(self) -> bool:
        """Whether there are replaced versions, or wanted ones that can replace others."""
        return bool(self._run(f"{_VERSION} where state <> {WHOLE} and state <> {DROPPED} limit 1").fetchall())

    def dropped(self) -> list[int]:
        """The ids of all dropped versions."""
        query = f"select id from version where state <> {WHOLE} and state = {DROPPED}"  # noqa: S608
        return [number for (number,) in self._run(query)]

    def sweep(self, versions: Collection[int]) -> None:
        """Delete these dropped versions, and free the pieces that no other one needs."""
        with self._link:
            query = "select distinct chunk from extent where version = ?"
            chunks = {chunk for each in versions for (chunk,) in self._run(query, (each,))}
            self._link.executemany("delete from extent where version = ?", ((each,) for each in versions))
            self._link.executemany("delete from version where id = ?", ((each,) for each in versions))
            for chunk in chunks:
                self._link.executemany("delete from piece where id = ?", self._unneeded(chunk))

    def shrink(self) -> bool:
        """Return some free pages to the file system. Returns whether there were any.

        Returning all at once would need a write-ahead log as large as these pages.
        """
        if not self._run("pragma freelist_count").fetchone()[0]:
            return False
        self._link.executescript("pragma incremental_vacuum(256)")
        return True

    def _unneeded(self, chunk: int) -> list[tuple[int]]:
        query = "select start, start + length from extent where chunk = ? order by start"
        needed = self._run(query, (chunk,)).fetchall()
        starts, reach = [start for start, _ in needed], [0, *accumulate((end for _, end in needed), max)]
        pieces = self._run("select id, start, length from piece where chunk = ?", (chunk,)).fetchall()
        return [
            (each,) for each, start, length in pieces if reach[bisect_left(starts, start + length)] <= start
        ]

    def sync(self) -> None:
        """Make the whole database durable."""
        self._run("pragma wal_checkpoint(truncate)").fetchall()
