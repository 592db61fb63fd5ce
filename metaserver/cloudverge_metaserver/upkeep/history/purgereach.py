"""Finds what a purge removes (I39). It changes nothing, so a preview and the purge itself get the same result.

A folder is purged with what is in it, and with what has ended in it. What was moved out keeps the past that it had
elsewhere. A file is purged with the earlier inodes of its item.

An inode can have belonged to several items, as a hard link or the backup of an editor has. Unless the user has named
its path, one rule holds: it keeps its time with each item that *stands*, and goes as a whole if none does. When the
trash is emptied, an item stands if it exists, or stays in the trash and was deleted after the inode got it. In other
purges, it stands if it has contents that the purged items do not have.

A folder can have more files than fit the memory, or the time of a request. So a purge goes in steps. Each step knows
all the folders, and takes the files of the next names in them, with all other names that these files have there. The
folders keep their own rows until the last step, so an interrupted purge can be repeated with the same path.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

import asyncpg

from cloudverge_host.caps import cap
from cloudverge_metaserver.database.filetypes import FOLDER, TYPE_BITS
from cloudverge_metaserver.database.past import EARLIER_FOLDERS, SUCCESSOR, WAS_LAST
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.namespace.trashentries import listed_among
from cloudverge_protocol.errors import Code, ProtocolFault, Refused
from cloudverge_protocol.ids import ID_MAX, InodeId
from cloudverge_protocol.messages import Purge
from cloudverge_protocol.messages.past import START, Cursor, Period
from cloudverge_protocol.moments import present

STEP_NAMES: Final = cap(10_000, tiny=2)
FILES_MAX: Final = 200_000  # for clients that take no steps; also the most folders
NAMES_MAX: Final = 2 * FILES_MAX  # in one answer of the database

_EXIST: Final = (
    "select exists (select from meta.inodes where space = $1 and ino = any($2::bigint[]) and nlink > 0)"
)
_IN_TRASH: Final = """
    select distinct ino from meta.past_inodes p where space = $1 and ino = any($2::bigint[]) and deleted
"""
# The names ``d`` as they were at the seq $3. ``has_ended``: the inode had no name after this one. ``has_moved``: its
# item has gone on in another folder.
_CHILDREN: Final = f"""
    select d.ino, d.parent, d.kind = {FOLDER} as is_folder, d.stated, d.until > $3 as is_now,
    d.until <= $3 and not exists (
        select from meta.inodes where space = $1 and ino = d.ino and nlink > 0 offset 0
    ) and (d.deleted or not exists (
        select from meta.names_of_inode($1, d.ino) n where n.until > d.until offset 0
    )) as has_ended, d.until <= $3 and exists (
        select from {SUCCESSOR.format("d")} n
        where n.parent <> d.parent and meta.item_of($1, n.parent) <> meta.item_of($1, d.parent) offset 0
    ) as has_moved
    from unnest($2::bigint[]) k(ino) cross join lateral {{}} d where d.version <= $3 limit {NAMES_MAX + 1}
"""  # noqa: S608  # our own texts and numbers
_SUBFOLDERS: Final = _CHILDREN.format(
    f"(select * from meta.names where space * 1 = $1 and parent - 0 = k.ino and kind = {FOLDER} offset 0)"  # noqa: S608
)
_NAMES_OF_FILES: Final = _CHILDREN.format("meta.names_of_inode($1, k.ino)")
# The next names of files in the folders $2, after the name $4 in the folder $3. PostgreSQL keeps the folders' order.
_NEXT_NAMES: Final = f"""
    select d.parent, d.name, d.ino from unnest($2::bigint[]) k(parent) cross join lateral (
        select * from meta.names where space = $1 and parent = k.parent and kind <> {FOLDER}
            and name > case when k.parent = $3 then $4::bytea else '' end
        order by name limit $5
    ) d limit $5
"""  # noqa: S608
_FILES_CALLED: Final = (
    f"select ino from meta.names where space = $1 and parent = $2 and name = $3 and kind <> {FOLDER}"  # noqa: S608
)
_SOURCES: Final = f"""
    select s.ino, s.parent, exists (
        select from meta.inodes where space = $1 and ino = s.parent and nlink > 0
        union all select from meta.past_inodes where space = $1 and ino = s.parent and deleted
    ) as has_parent from unnest($2::bigint[]) k(ino)
    cross join lateral (select * from meta.names_of_inode($1, k.ino) order by until desc limit 1) d
    cross join lateral {EARLIER_FOLDERS.format("d")} s
"""  # noqa: S608
_ITEMS: Final = f"""
    select distinct item from unnest($2::bigint[]) k(ino) cross join lateral meta.names_of_inode($1, k.ino)
    where kind <> {FOLDER}
"""  # noqa: S608
# The inodes of these items. ``is_save``: it had the item since that was last restored.
# ``is_later``: it got the item only by a restore after the item's last deletion.
_INODES: Final = f"""
    select k.item, last.ino as last_ino, last.parent, last.is_now, last.deleted, own.ino, own.is_save, own.is_later,
        {WAS_LAST.format("last")} as was_last,
        exists (select from meta.inodes where space = $1 and ino = last.parent and nlink > 0 offset 0) as has_folder
    from unnest($2::bigint[]) k(item) cross join lateral meta.last_name($1, k.item) last
    cross join lateral (
        select ino, bool_or(generation = last.generation) as is_save, min(generation) > last.generation as is_later
        from meta.names_of_item($1, k.item) where kind <> {FOLDER} group by ino
    ) own limit {NAMES_MAX + 1}
"""  # noqa: S608
# The items of those inodes that have had several.
_SEVERAL: Final = """
    select k.ino, n.items from unnest($2::bigint[]) k(ino) cross join lateral (
        select array_agg(distinct item) as items from meta.names_of_inode($1, k.ino)
    ) n where cardinality(n.items) > 1
"""
# The kept contents of these inodes with each of their items. Hard links share their states, so these tell nothing.
_CONTENTS: Final = f"""
    select distinct k.ino, n.item, i.size, i.mtime_ns, n.is_now or i.nlink > 1 as is_own
    from unnest($2::bigint[]) k(ino)
    cross join lateral meta.names_of_inode($1, k.ino) n left join lateral (
        select * from meta.past_inodes
        where space = $1 and ino = k.ino and version >= n.version and version < n.until offset 0
    ) i on true limit {NAMES_MAX + 1}
"""  # noqa: S608
# The files that the trash has under several names, whether it lists these or not.
_LINKED_IN_TRASH: Final = f"""
    select k.ino from unnest($2::bigint[]) k(ino) cross join lateral meta.names_of_inode($1, k.ino) d
    where d.deleted and ({WAS_LAST.format("d")} or not exists (
        select from meta.inodes where space = $1 and ino = d.parent and nlink > 0 offset 0
    )) group by k.ino having count(*) > 1
"""  # noqa: S608
_BIRTHS: Final = """
    select k.ino, i.btime_ns from unnest($2::bigint[]) k(ino) cross join lateral (
        select btime_ns from meta.inodes where space = $1 and ino = k.ino
        union all select btime_ns from meta.past_inodes where space = $1 and ino = k.ino limit 1
    ) i
"""
_ALL_PARENTS: Final = """
    select distinct parent from unnest($2::bigint[]) k(ino) cross join lateral meta.names_of_inode($1, k.ino)
"""
# Whether the inodes $2 have a version or name from outside the seqs $3 to $4, or a later folder that can have a past.
_HAS_OTHER_TIMES: Final = f"""
    select exists (select from unnest($2::bigint[]) k(ino) cross join lateral (
        select from meta.past_inodes
        where space = $1 and ino = k.ino and mode & {TYPE_BITS} <> {FOLDER} and (until <= $3 or version > $4)
        union all
        select from meta.past_dentries where space = $1 and parent = k.ino and (until <= $3 or version > $4)
        union all
        select from meta.dentries d where space = $1 and parent = k.ino and version > $4 and exists (
            select from meta.past_dentries where space = $1 and parent = d.ino
            union all select from meta.dentries where space = $1 and parent = d.ino and kind = {FOLDER} offset 0
        ) offset 0
    ) found)
"""  # noqa: S608
_PRESENT_FOLDERS: Final = f"""
    select ino from meta.inodes \
where space = $1 and ino = any($2::bigint[]) and mode & {TYPE_BITS} = {FOLDER} and nlink > 0
"""  # noqa: S608
_FOLDERS_AMONG: Final = f"""
    select k.ino from unnest($2::bigint[]) k(ino) cross join lateral (
        select from meta.inodes where space = $1 and ino = k.ino and mode & {TYPE_BITS} = {FOLDER}
        union all select from meta.past_inodes where space = $1 and ino = k.ino and mode & {TYPE_BITS} = {FOLDER}
        union all select from meta.names where space = $1 and parent = k.ino limit 1
    ) found
"""  # noqa: S608
_DELETED_FROM: Final = """
    select distinct n.ino, n.parent from unnest($2::bigint[]) k(ino)
    cross join lateral meta.names_of_inode($1, k.ino) n where n.deleted
"""


@dataclass(slots=True)
class Reach:
    """``snapshots``: also from moments with a name."""

    snapshots: bool
    roots: set[InodeId]  # the outermost inodes, for the log
    whole: set[InodeId] = field(
        default_factory=set
    )  # these lose their past, and folders the past names in them
    earlier: set[InodeId] = field(default_factory=set)  # of ``whole``: those that only an item has led to
    # files that lose only their time in these folders, and with some of their items
    partly: dict[InodeId, set[int]] = field(default_factory=dict)
    spared: set[InodeId] = field(default_factory=set)  # their names in these folders stay
    listed: set[InodeId] = field(default_factory=set)  # of ``partly``: the trash keeps their last states
    staying: set[InodeId] = field(default_factory=set)  # folders of ``whole`` that keep their own rows
    folders: set[InodeId] = field(default_factory=set)  # the roots, and all purged folders below them
    # the inodes with a name in these folders, and the folders of these names
    files_inside: dict[InodeId, set[InodeId]] = field(default_factory=dict)
    folders_inside: dict[InodeId, set[InodeId]] = field(default_factory=dict)
    names: int = 0  # of files, that this step has taken
    last: Cursor | None = None  # the last of these, if another step must follow

    def takes(self, parent: InodeId, item: int, ino: InodeId) -> bool:
        """Whether this name of an inode of ``whole`` or ``partly`` loses its past."""
        return ino in self.whole or parent in self.whole or item in self.partly[ino]

    def divide(self, ino: InodeId, items: Iterable[int], standing: Collection[int]) -> None:
        """Let an inode of ``whole`` keep its time with the ``standing`` items."""
        if standing:
            self.whole.discard(ino)
            self.earlier.discard(ino)
            self.partly[ino] = set(items).difference(standing)


class Reaching:
    """For one request."""

    def __init__(self, connection: Connection, message: Purge) -> None:
        self._connection, self._message, self._space = connection, message, message.space
        self._until = message.until or ID_MAX - 1  # present names end at ID_MAX

    async def find(self) -> Reach:
        """Raises ProtocolFault for too many files, and Refused(NOT_EMPTY) as ``Purge.period`` says."""
        message = self._message
        roots, snapshots = set(map(present, message.inodes)), message.snapshots
        if snapshots is None:
            snapshots = await self._connection.fetchval(_EXIST, self._space, list(roots))
        elif not snapshots:
            roots = await self._numbers(_IN_TRASH, roots)
        reach = Reach(bool(snapshots), roots)
        await self._add_folders(reach)
        items = await self._add_files(reach)
        if message.period:  # other states show the present files only with the past of their folders
            await self._check_all_had_the_path(message.period, reach.whole)
            reach.staying = await self._numbers(_PRESENT_FOLDERS, reach.whole)
        elif snapshots:
            await self._add_items(reach, items)
        else:
            if reach.whole != reach.roots:
                deletions = await self._fetch(_DELETED_FROM, reach.whole)
                reach.whole -= {ino for ino, folder in deletions if folder not in reach.whole} - reach.roots
            await self._add_saves(reach, items)
        reach.partly = {ino: lost for ino, lost in reach.partly.items() if ino not in reach.whole}
        reach.spared -= reach.whole
        reach.listed = {
            row["last_ino"]
            for row in await self._fetch(_INODES, await self._numbers(_ITEMS, reach.partly))
            if row["was_last"]
            and _stays_in_trash(reach, row)
            and row["item"] not in reach.partly.get(row["last_ino"], ())
        }
        if reach.last is not None:
            reach.staying = await self._numbers(_FOLDERS_AMONG, reach.folders)
            reach.folders_inside.clear()
        return reach

    async def _add_folders(self, reach: Reach) -> None:
        """Add the roots, and the folders below them.

        The past of a restored folder includes that of its source. But the source can have files that were never
        restored, so the trash keeps it if it can list it in its old place again.
        """
        waiting, sources = set(reach.roots), list[asyncpg.Record]()
        parents: dict[InodeId, InodeId] = {}
        while waiting:
            reach.whole |= waiting
            sources += await self._fetch(_SOURCES, waiting)
            children = await self._fetch(_SUBFOLDERS, waiting, self._until)
            parents = {
                ino: parent
                for ino, parent, has_parent in sources
                if reach.snapshots or parent in reach.whole or not has_parent
            }
            waiting = (_add_children(reach, children) | parents.keys()) - reach.whole
            _check_count(len(reach.whole), FILES_MAX)
        reach.roots.update(ino for ino, parent in parents.items() if parent not in reach.whole)
        reach.folders = set(reach.whole)

    async def _add_files(self, reach: Reach) -> set[int]:
        """Add the files of this step. Returns their items that may have had several inodes."""
        message, fetch = self._message, self._connection.fetch
        # A purge with a period can be refused for any of its files, so it must see all before it removes one.
        after = None if message.period else message.after
        # Each step finds the folders anew, which must not cost more than its files do.
        count = NAMES_MAX + 1 if after is None else max(STEP_NAMES, len(reach.folders - reach.roots))
        parent, name = after or START
        folders = sorted(ino for ino in reach.folders if ino >= parent)
        rows = await fetch(_NEXT_NAMES, self._space, folders, parent, name, count)
        _check_count(len(rows), NAMES_MAX)
        files, reach.names = {row["ino"] for row in rows}, len(rows)
        if len(rows) == count:  # the page can end among the many inodes that have had one name
            reach.last = rows[-1]["parent"], rows[-1]["name"]
            files.update(row["ino"] for row in await fetch(_FILES_CALLED, self._space, *reach.last))
        names = await self._fetch(_NAMES_OF_FILES, files, self._until)
        children = [row for row in names if row["parent"] in reach.folders]
        _add_children(reach, children)
        if after is None:
            _check_count(len(reach.whole), FILES_MAX)
        return {row["stated"] for row in children if row["stated"]}

    async def _add_items(self, reach: Reach, below: set[int]) -> None:
        """Add the versions that the files had under earlier names."""
        rows = [row for row in await self._fetch(_INODES, below) if row["parent"] in reach.whole]
        named = self._message.items and [item for item in self._message.items if item <= ID_MAX]
        rows += await (self._originals(reach.roots) if named is None else self._fetch(_INODES, named))
        purged = {row["item"] for row in rows}
        reach.earlier = {row["ino"] for row in rows} - reach.whole
        reach.whole |= reach.earlier
        several = {row["ino"]: row["items"] for row in await self._fetch(_SEVERAL, reach.earlier)}
        contents = await self._fetch(_CONTENTS, several)
        gone = {(ino, size, mtime_ns) for ino, item, size, mtime_ns, _ in contents if item in purged}
        standing = {
            (ino, item)
            for ino, item, size, mtime_ns, is_own in contents
            if item not in purged and (is_own or (size and (ino, size, mtime_ns) not in gone))
        }
        for ino, items in several.items():
            reach.divide(ino, items, [item for item in items if (ino, item) in standing])

    async def _originals(self, roots: set[InodeId]) -> list[asyncpg.Record]:
        """Released clients list no earlier names. They purge only the sources of restores, known by their birth."""
        rows = await self._fetch(_INODES, await self._numbers(_ITEMS, roots))
        births = {row[0]: row[1] for row in await self._fetch(_BIRTHS, {row["ino"] for row in rows})}
        own = {(row["item"], births.get(row["ino"])) for row in rows if row["ino"] in roots}
        return [
            row
            for row in rows
            if row["ino"] != row["last_ino"] and (row["item"], births.get(row["ino"])) in own
        ]

    async def _add_saves(self, reach: Reach, below: set[int]) -> None:
        """A file leaves the trash with its earlier saves. Otherwise the trash would list one after the other.

        A released client cannot say which hard link it means, so the saves of each link stay.
        """
        rows = await self._fetch(_INODES, below | await self._numbers(_ITEMS, reach.roots))
        linked = await self._numbers(_LINKED_IN_TRASH, reach.roots)
        purged = await self._chosen_in_trash(reach, rows, linked)
        if self._message.items is None:
            rows = [row for row in rows if row["last_ino"] not in linked]
        reach.earlier = {row["ino"] for row in rows if row["item"] in purged and row["is_save"]} - reach.whole
        reach.whole |= reach.earlier
        several = await self._fetch(_SEVERAL, reach.whole)
        others = await self._fetch(_INODES, {item for _, items in several for item in items} - purged)
        # The purge of an entry does not reach its restored copy, so what stayed for that entry would stay for good.
        standing = {
            (row["ino"], row["item"])
            for row in others
            if row["is_now"] or (_stays_in_trash(reach, row) and not row["is_later"])
        }
        purged.update(row["item"] for row in others if row["parent"] in reach.whole and not row["is_now"])
        for ino, items in several:
            reach.divide(ino, purged.intersection(items), [item for item in items if (ino, item) in standing])
        reach.spared.update(reach.partly)

    async def _chosen_in_trash(
        self, reach: Reach, rows: list[asyncpg.Record], linked: set[InodeId]
    ) -> set[int]:
        """The items that the user means. The purge never guesses among hard links.

        It takes those that the request names. Without names, it takes the only one, or those that the trash lists.
        """
        gone = [row for row in rows if not row["is_now"] and row["last_ino"] in reach.whole]
        inside = {row["item"] for row in gone if row["parent"] in reach.whole}
        links = [row for row in gone if row["last_ino"] in reach.roots and _stays_in_trash(reach, row)]
        files = {row["last_ino"] for row in links}
        if named := set(self._message.items or ()):
            links = [row for row in links if row["item"] in named]
            if files - {row["last_ino"] for row in links}:
                raise Refused(
                    Code.NOT_FOUND, "this name of the file has left the trash: list the trash again"
                )
        elif linked & files:
            listed = await listed_among(self._connection, self._space, {row["item"] for row in links})
            unlisted = (linked & files) - {row["last_ino"] for row in links if row["item"] in listed}
            unclear = unlisted
            if self._message.snapshots is None:  # an old ``cv purge`` can mean a name that is not listed
                unclear = {row["last_ino"] for row in links if row["item"] not in listed} & linked - unlisted
            if unclear:
                raise Refused(
                    Code.NOT_SUPPORTED,
                    "this file has several names in the trash: "
                    "delete its whole folder, or use the trash on the web page",
                )
            links = [
                row for row in links if row["item"] in listed or row["last_ino"] not in linked - unlisted
            ]
        return inside.union(row["item"] for row in links)

    async def _check_all_had_the_path(self, period: Period, found: set[InodeId]) -> None:
        """The user has named an old path of a folder, and does not mean what has never had that path."""
        folders = await self._numbers(_ALL_PARENTS, found.difference(map(present, self._message.inodes)))
        if folders - found or await self._connection.fetchval(
            _HAS_OTHER_TIMES, self._space, list(found), *period
        ):
            raise Refused(
                Code.NOT_EMPTY, "the folder has versions that never had this path: purge its new path"
            )

    async def _fetch(self, query: str, numbers: Collection[int], *more: int) -> list[asyncpg.Record]:
        rows = await self._connection.fetch(query, self._space, list(numbers), *more) if numbers else []
        _check_count(len(rows), NAMES_MAX)
        return rows

    async def _numbers(self, query: str, numbers: Collection[int]) -> set[InodeId]:
        return {row[0] for row in await self._fetch(query, numbers)}


def _add_children(reach: Reach, children: Iterable[asyncpg.Record]) -> set[InodeId]:
    """Sort the names in purged folders. Returns the subfolders that are purged, too."""
    folders = set[InodeId]()
    for ino, parent, is_folder, _, is_now, has_ended, has_moved in children:
        (reach.folders_inside if is_folder else reach.files_inside).setdefault(ino, set()).add(parent)
        if is_now or (has_ended and not has_moved):
            (folders if is_folder else reach.whole).add(ino)
        elif is_folder:
            if has_ended:  # this name ties a restored folder to its past
                reach.spared.add(ino)
        elif reach.snapshots and has_ended:
            reach.whole.add(ino)
        elif reach.snapshots:
            reach.partly[ino] = set()
        else:  # emptying the trash must not take versions from a file that is elsewhere
            reach.spared.add(ino)
    return folders


def _stays_in_trash(reach: Reach, row: asyncpg.Record) -> bool:
    """A deleted folder also has the names of files that were deleted later."""
    is_reachable = row["was_last"] or not row["has_folder"] or row["last_ino"] not in reach.whole
    return bool(row["deleted"] and row["parent"] not in reach.whole and is_reachable)


def _check_count(count: int, most: int) -> None:
    if count > most:
        raise ProtocolFault(Code.BAD_REQUEST, f"more than {FILES_MAX} files at once: purge smaller folders")
