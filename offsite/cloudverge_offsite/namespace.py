"""The spaces, names and attributes in a dump, for the export and for messages about files."""

import heapq
import os
import stat
import weakref
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing
from itertools import groupby
from typing import Final, NamedTuple

from cloudverge_metaserver.database.rows import unpack_extents
from cloudverge_offsite.formats import PARTIAL_MAX
from cloudverge_offsite.tables import NULL, Dump, bytes_in, scratch_database, text_in
from cloudverge_protocol.ids import ID_MAX, NAME_MAX, ROOT_INODE
from cloudverge_protocol.inodes import Extent, Upload, is_partial
from cloudverge_protocol.ranges import Ranges, common

NAMED_MAX: Final = 1000
DEPTH_MAX: Final = 4096
_SMALL: Final = {
    "auth.spaces": ("id", "name", "deleted_at", "purged_at"),
    "meta.snapshots": ("space", "name", "number", "folder"),
    "meta.moments": ("space", "number", "seq"),
}
_TABLES: Final = {
    "inodes": ("ino", "mode", "uid", "gid", "size", "atime_ns", "mtime_ns", "rdev", "target"),
    "dentries": ("parent", "ino", "name"),
    "xattrs": ("ino", "name", "value"),
    "extents": ("ino", "packed"),
}
_BINARY: Final = ("target", "name", "value", "packed")
_SCHEMA: Final = """
    create table inodes (space, ino, mode, uid, gid, size, atime_ns, mtime_ns, rdev, target, primary key (space, ino));
    create table dentries (space, parent, ino, name, primary key (space, parent, name)) without rowid;
    create table xattrs (space, ino, name, value, primary key (space, ino, name));
    create table extents (space, ino, offset, length, chunk, at);
    create table wanted (space, ino, primary key (space, ino)) without rowid;
"""
_WANT: Final = """
    insert or ignore into wanted with recursive below(ino) as (
        select ?2 union select d.ino from below b join dentries d on d.space = ?1 and d.parent = b.ino
    ) select ?1, ino from below
"""
_EXTENTS: Final = """
    select chunk, space, ino, offset, length, at from extents where (space, ino) in wanted order by chunk, at
"""


class Space(NamedTuple):
    """A space in a dump.

    ``label``: a name that no other space has, and that is valid for a folder. ``snapshots``: the name, the folder and
    the seq of each named snapshot.
    """

    id: int
    name: str
    label: str
    is_deleted: bool
    snapshots: list[tuple[bytes, int, int]]


class Node(NamedTuple):
    """An inode."""

    space: int
    ino: int
    mode: int
    uid: int
    gid: int
    size: int
    atime_ns: int
    mtime_ns: int
    rdev: int
    target: bytes


def spaces_in(dump: Dump) -> list[Space]:
    """All spaces, also deleted ones that can still be restored."""
    rows: dict[str, list[list[bytes]]] = {table: [] for table in _SMALL}
    for table, fields in dump.rows(_SMALL):
        rows[table].append(fields)
    seqs = {(space, number): int(seq) for space, number, seq in rows["meta.moments"]}
    snapshots: dict[bytes, list[tuple[bytes, int, int]]] = {}
    for space, field, number, folder in rows["meta.snapshots"]:
        snapshots.setdefault(space, []).append((bytes_in(field), int(folder), seqs[space, number]))
    spaces = [row[:3] for row in rows["auth.spaces"] if row[3] == NULL]
    names = {int(space): text_in(name) for space, name, _ in spaces}
    deleted = {int(space) for space, _, deleted_at in spaces if deleted_at != NULL}
    labels = folder_names(names, deleted)
    return sorted(
        Space(space, name, labels[space], space in deleted, snapshots.get(b"%d" % space, []))
        for space, name in names.items()
    )


def folder_names(names: Mapping[int, str], deleted: Collection[int]) -> dict[int, str]:
    """A unique folder name for each space: its own name if that will do, else one that ends with its id. Pure."""
    present = {space: name for space, name in names.items() if space not in deleted}
    uses = Counter(present.values())
    plain = {name: space for space, name in present.items() if uses[name] == 1 and _is_usable(name)}
    labels = {space: name for name, space in plain.items()}
    numbered = [space for space in names if space not in labels]
    # Names that end with an id differ from each other. But "Team (7)" can also be the real name of another space, which
    # must then get its id appended, too.
    while numbered:
        space = numbered.pop()
        end = f" ({space})"
        start = names[space].replace("/", "_").encode()[: NAME_MAX - len(end)]
        labels[space] = start.decode(errors="ignore") + end
        if labels[space] in plain:
            numbered.append(plain.pop(labels[space]))
    return labels


def _is_usable(name: str) -> bool:
    """Whether a space's name can be used for its folder in an export.

    Names with a leading dot could collide with the export's ``.incomplete``, and a new disk has ``lost+found``.
    """
    is_reserved = name.startswith(".") or name == "lost+found"
    return 0 < len(name.encode()) <= NAME_MAX and "/" not in name and not is_reserved


class Namespace:
    """The trees of some spaces, each at the seq in ``seqs``. ``ID_MAX`` stands for the present state.

    ``uploads``: the upload marks of the files that were incomplete, by space and inode.
    """

    def __init__(self, dump: Dump, seqs: Mapping[int, int]) -> None:
        self._database = database = scratch_database(_SCHEMA)
        weakref.finalize(self, self._database.close)  # a damaged dump ends this constructor
        self.uploads: dict[tuple[int, int], Upload] = {}
        prefixes = ("meta.", "meta.past_") if min(seqs.values(), default=ID_MAX) < ID_MAX else ("meta.",)
        columns = {
            prefix + table: ("space", "version", "until", "upload", *names)
            for table, names in _TABLES.items()
            for prefix in prefixes
        }
        for name, (space, version, until, upload, *fields) in dump.rows(columns):
            seq = seqs.get(int(space), -1)
            if int(version) > seq or (until != NULL and int(until) <= seq):
                continue
            if upload != NULL and (mark := bytes_in(upload)) and (seq == ID_MAX or is_partial(mark)):
                self.uploads[int(space), int(fields[0])] = Upload.unpack(mark)
            table = name.removeprefix("meta.").removeprefix("past_")
            pairs = zip(_TABLES[table], fields, strict=True)
            row = [int(space), *(bytes_in(field) if each in _BINARY else int(field) for each, field in pairs)]
            if table == "extents":
                extents = unpack_extents(bytes_in(fields[1]))
                rows = (
                    (*row[:2], each.offset, each.length, each.chunk, each.chunk_offset) for each in extents
                )
                database.executemany("insert into extents values (?, ?, ?, ?, ?, ?)", rows)
            else:
                database.execute(f"insert into {table} values (?{', ?' * len(fields)})", row)  # noqa: S608

    def close(self) -> None:
        """Delete the temporary database."""
        self._database.close()

    def node(self, space: int, ino: int) -> Node | None:
        """An inode, or None if it does not exist."""
        row = self._database.execute(
            "select * from inodes where space = ? and ino = ?", (space, ino)
        ).fetchone()
        return Node(*row) if row else None

    def child(self, folder: Node, name: bytes) -> Node | None:
        """The inode that has this name in a folder, or None."""
        query = "select ino from dentries where space = ? and parent = ? and name = ?"
        row = self._database.execute(query, (folder.space, folder.ino, name)).fetchone()
        return self.node(folder.space, row[0]) if row else None

    def children(self, folder: Node) -> Iterator[tuple[bytes, Node]]:
        """The names and inodes in a folder."""
        query = """
            select d.name, i.* from dentries d join inodes i on i.space = d.space and i.ino = d.ino
            where d.space = ? and d.parent = ?
        """
        rows = self._database.execute(query, (folder.space, folder.ino)) if stat.S_ISDIR(folder.mode) else ()
        return ((name, Node(*row)) for name, *row in rows)

    def xattrs(self, node: Node) -> list[tuple[bytes, bytes]]:
        """The names and values of an inode's extended attributes."""
        query = "select name, value from xattrs where space = ? and ino = ?"
        return self._database.execute(query, (node.space, node.ino)).fetchall()

    def want(self, node: Node) -> None:
        """Select an inode and everything below it for ``extents`` and ``wanted_bytes``."""
        self._database.execute(_WANT, (node.space, node.ino))

    def wanted_bytes(self) -> int:
        """The total size of the extents of the files that ``want`` has selected."""
        return int(
            self._database.execute(
                "select total(length) from extents where (space, ino) in wanted"
            ).fetchone()[0]
        )

    def extents(self) -> Iterator[tuple[int, int, list[tuple[int, Extent]]]]:
        """Yield each chunk that the selected files use, with its space, and its inodes and extents by chunk offset."""
        for (chunk, space), rows in groupby(self._database.execute(_EXTENTS), lambda row: row[:2]):
            yield (
                chunk,
                space,
                [(ino, Extent(offset, length, chunk, at)) for _, _, ino, offset, length, at in rows],
            )


def files_with(dump: Dump, lacking: Mapping[int, Ranges]) -> tuple[int, list[str]]:
    """Returns how many files use these bytes of chunks, and up to ``NAMED_MAX`` of them as ``SPACE:PATH``."""
    is_present: dict[tuple[int, int], bool] = {}
    columns = dict.fromkeys(("meta.extents", "meta.past_extents"), ("space", "ino", "packed"))
    for table, (space, ino, packed) in dump.rows(columns):
        for extent in unpack_extents(bytes_in(packed)):
            if common(
                lacking.get(extent.chunk, ()), [(extent.chunk_offset, extent.chunk_offset + extent.length)]
            ):
                key = int(space), int(ino)
                is_present[key] = is_present.get(key, False) or table == "meta.extents"
    unnamed = len(is_present) - NAMED_MAX
    return len(is_present), paths_of(dump, is_present) + [f"and {unnamed} more, which are not named"] * (
        unnamed > 0
    )


def partial_files(dump: Dump) -> list[tuple[int, int]]:
    """The space and the inode of up to ``PARTIAL_MAX`` files that a device had uploaded only in part."""
    rows = dump.rows({"meta.inodes": ("space", "ino", "nlink", "upload")})
    return heapq.nsmallest(
        PARTIAL_MAX,
        (
            (int(space), int(ino))
            for _, (space, ino, nlink, mark) in rows
            if mark != NULL and int(nlink) and is_partial(bytes_in(mark))
        ),
    )


def paths_of(dump: Dump, is_present: Mapping[tuple[int, int], bool]) -> list[str]:
    """Up to ``NAMED_MAX`` of these inodes as ``SPACE:PATH``.

    ``is_present`` is false for an inode if only an earlier version of it is meant. Its path gets a note that says so.
    """
    labels = {space.id: space.label for space in spaces_in(dump)}
    named = []
    with closing(scratch_database("create table names (space, ino, is_past, parent, name)")) as database:
        of_names = dict.fromkeys(("meta.dentries", "meta.past_dentries"), ("space", "ino", "parent", "name"))
        rows = (
            (int(space), int(ino), table != "meta.dentries", int(parent), bytes_in(name))
            for table, (space, ino, parent, name) in dump.rows(of_names)
        )
        database.executemany("insert into names values (?, ?, ?, ?, ?)", rows)
        database.execute("create index by_ino on names (space, ino, is_past)")
        query = "select parent, name from names where space = ? and ino = ? order by is_past"
        for key in sorted(is_present, key=lambda key: not is_present[key])[:NAMED_MAX]:
            at, path = key[1], list[bytes]()
            while at != ROOT_INODE and len(path) < DEPTH_MAX:
                at, name = database.execute(query, (key[0], at)).fetchone() or (ROOT_INODE, b"inode-%d" % at)
                path.insert(0, name)
            note = "" if is_present[key] else " (an earlier version)"
            named.append(f"{labels.get(key[0], key[0])}:/{os.fsdecode(b'/'.join(path))}{note}")
    return sorted(named)
