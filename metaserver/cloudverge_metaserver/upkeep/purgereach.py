"""Finds what a purge removes (I39). It changes nothing, so a preview and the purge itself get the same result.

A folder is purged with what is in it, and with what has ended in it. What was moved out keeps the past that it had
elsewhere. A file is purged with the earlier inodes of its item. An inode can have belonged to several items, as the
backup of an editor has. Unless the user has named its path, it then loses only its time with the purged items.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

import asyncpg

from cloudverge_metaserver.database.past import EARLIER_FOLDERS, SUCCESSOR
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, ProtocolFault, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.messages import Purge
from cloudverge_protocol.messages.past import Period
from cloudverge_protocol.moments import present

FILES_MAX: Final = 200_000
NAMES_MAX: Final = 2 * FILES_MAX  # in one answer of the database

_EXIST: Final = (
    "select exists (select from meta.inodes where space = $1 and ino = any($2::bigint[]) and nlink > 0)"
)
_IN_TRASH: Final = """
    select distinct ino from meta.past_inodes p where space = $1 and ino = any($2::bigint[]) and deleted
"""
# ``has_ended``: the inode had no name after this one. ``has_moved``: its item has gone on in another folder.
_CHILDREN: Final = f"""
    select d.ino, d.kind = 16384 as is_folder, d.stated, d.is_now, not d.is_now and not exists (
        select from meta.inodes where space = $1 and ino = d.ino and nlink > 0 offset 0
    ) and (d.deleted or not exists (
        select from meta.names_of_inode($1, d.ino) n where n.until > d.until offset 0
    )) as has_ended, not d.is_now and exists (
        select from {SUCCESSOR.format("d")} n
        where n.parent <> d.parent and meta.item_of($1, n.parent) <> meta.item_of($1, d.parent) offset 0
    ) as has_moved
    from unnest($2::bigint[]) k(ino)
    cross join lateral (select * from meta.names where space = $1 and parent = k.ino offset 0) d limit {NAMES_MAX + 1}
"""  # noqa: S608  # our own texts and numbers
_SOURCES: Final = f"""
    select s.ino, s.parent, exists (
        select from meta.inodes where space = $1 and ino = s.parent and nlink > 0
        union all select from meta.past_inodes where space = $1 and ino = s.parent and deleted
    ) as has_parent from unnest($2::bigint[]) k(ino)
    cross join lateral (select * from meta.names_of_inode($1, k.ino) order by until desc limit 1) d
    cross join lateral {EARLIER_FOLDERS.format("d")} s
"""  # noqa: S608
_ITEMS: Final = """
    select distinct item from unnest($2::bigint[]) k(ino) cross join lateral meta.names_of_inode($1, k.ino)
    where kind <> 16384
"""
# The inodes of these items. ``is_save``: it was replaced since the item was last restored.
_INODES: Final = f"""
    select k.item, last.ino as last_ino, last.parent, last.is_now, last.deleted, own.ino, own.is_save
    from unnest($2::bigint[]) k(item) cross join lateral meta.last_name($1, k.item) last
    cross join lateral (
        select ino, bool_or(deleted and generation = last.generation) as is_save
        from meta.names_of_item($1, k.item) where kind <> 16384 group by ino
    ) own limit {NAMES_MAX + 1}
"""  # noqa: S608
# The items of those inodes that have had several.
_SEVERAL: Final = """
    select k.ino, n.items from unnest($2::bigint[]) k(ino) cross join lateral (
        select array_agg(distinct item) as items from meta.names_of_inode($1, k.ino)
    ) n where cardinality(n.items) > 1
"""
# Those of the inodes $2 that have ended, and had no hard link, and no other contents than with the items $3.
_WITH_NOTHING_ELSE: Final = """
    select k.ino from unnest($2::bigint[]) k(ino)
    where not exists (select from meta.inodes where space = $1 and ino = k.ino and nlink > 0 offset 0) and not exists (
        select from meta.past_inodes i where space = $1 and ino = k.ino group by size, mtime_ns
        having max(nlink) > 1 or not bool_or(exists (
            select from meta.names_of_inode($1, k.ino) n
            where n.version <= i.version and i.version < n.until and n.item = any($3::bigint[])
        ))
    )
"""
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
_HAS_OTHER_TIMES: Final = """
    select exists (select from unnest($2::bigint[]) k(ino) cross join lateral (
        select from meta.past_inodes
        where space = $1 and ino = k.ino and mode & 61440 <> 16384 and (until <= $3 or version > $4)
        union all
        select from meta.past_dentries where space = $1 and parent = k.ino and (until <= $3 or version > $4)
        union all
        select from meta.dentries d where space = $1 and parent = k.ino and version > $4 and exists (
            select from meta.past_dentries where space = $1 and parent = d.ino
            union all select from meta.dentries where space = $1 and parent = d.ino and kind = 16384 offset 0
        ) offset 0
    ) found)
"""
_PRESENT_FOLDERS: Final = """
    select ino from meta.inodes where space = $1 and ino = any($2::bigint[]) and mode & 61440 = 16384 and nlink > 0
"""
_NAMED_ELSEWHERE: Final = """
    select distinct ino from meta.past_dentries where space + 0 = $1 and deleted
        and ino in (select unnest($2::bigint[])) and not exists (select from unnest($2::bigint[]) k where k = parent)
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
    items: set[int] = field(default_factory=set)
    partly: set[InodeId] = field(default_factory=set)  # files that lose their time in these folders and items
    spared: set[InodeId] = field(default_factory=set)  # their names in these folders stay
    staying: set[InodeId] = field(default_factory=set)  # folders of ``whole`` that keep their own rows


class Reaching:
    """For one request."""

    def __init__(self, connection: Connection, message: Purge) -> None:
        self._connection, self._message, self._space = connection, message, message.space

    async def find(self) -> Reach:
        """Raises ProtocolFault for too many files, and Refused(NOT_EMPTY) as ``Purge.period`` says."""
        message = self._message
        roots, snapshots = set(map(present, message.inodes)), message.snapshots
        if snapshots is None:
            snapshots = await self._connection.fetchval(_EXIST, self._space, list(roots))
        elif not snapshots:
            roots = await self._numbers(_IN_TRASH, roots)
        reach = Reach(bool(snapshots), roots)
        items = await self._add_folders(reach)
        if message.period:  # other states show the present files only with the past of their folders
            await self._check_all_had_the_path(message.period, reach.whole)
            reach.staying = await self._numbers(_PRESENT_FOLDERS, reach.whole)
        elif snapshots:
            await self._add_items(reach, items)
        else:
            if reach.whole != reach.roots:
                reach.whole -= await self._numbers(_NAMED_ELSEWHERE, reach.whole) - reach.roots
            await self._add_saves(reach, items)
            await self._spare_other_files(reach)
        reach.partly -= reach.whole
        reach.spared -= reach.whole
        return reach

    async def _add_folders(self, reach: Reach) -> set[int]:
        """Add all below the roots. Returns the items there that may have had several inodes.

        The past of a restored folder includes that of its source. But the source can have files that were never
        restored, so the trash keeps it if it can list it in its old place again.
        """
        waiting, items, sources = set(reach.roots), set[int](), list[asyncpg.Record]()
        parents: dict[InodeId, InodeId] = {}
        while waiting:
            reach.whole |= waiting
            sources += await self._fetch(_SOURCES, waiting)
            children = await self._fetch(_CHILDREN, waiting)
            items.update(row["stated"] for row in children if row["stated"] and not row["is_folder"])
            parents = {
                ino: parent
                for ino, parent, has_parent in sources
                if reach.snapshots or parent in reach.whole or not has_parent
            }
            waiting = (_add_children(reach, children) | parents.keys()) - reach.whole
            _check_count(len(reach.whole), FILES_MAX)
        reach.roots.update(ino for ino, parent in parents.items() if parent not in reach.whole)
        return items

    async def _add_items(self, reach: Reach, below: set[int]) -> None:
        """Add the versions that the files had under earlier names."""
        rows = [row for row in await self._fetch(_INODES, below) if row["parent"] in reach.whole]
        named = self._message.items
        rows += await (self._originals(reach.roots) if named is None else self._fetch(_INODES, named))
        reach.items = {row["item"] for row in rows}
        inos = {row["ino"] for row in rows} - reach.whole
        mixed = {ino for ino, items in await self._fetch(_SEVERAL, inos) if not reach.items.issuperset(items)}
        # A deleted backup that was never changed is only the purged version under another name.
        same = await self._connection.fetch(_WITH_NOTHING_ELSE, self._space, list(mixed), list(reach.items))
        reach.earlier = inos - mixed | {row["ino"] for row in same}
        reach.whole |= reach.earlier
        reach.partly |= mixed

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
        """A file leaves the trash with its earlier saves. Otherwise the trash would list one after the other."""
        for row in await self._fetch(_INODES, below | await self._numbers(_ITEMS, reach.roots)):
            is_purged = row["last_ino"] in reach.whole and not row["is_now"]
            if is_purged:
                reach.items.add(row["item"])
                if row["is_save"] and row["ino"] not in reach.whole:
                    reach.earlier.add(row["ino"])
        for ino, items in await self._fetch(_SEVERAL, reach.earlier):
            if not reach.items.issuperset(items):
                reach.earlier.remove(ino)
                reach.partly.add(ino)

    async def _spare_other_files(self, reach: Reach) -> None:
        """Emptying the trash takes no version from a file that exists, or that stays in the trash."""
        several = await self._fetch(_SEVERAL, reach.whole)
        rows = await self._fetch(_INODES, {item for _, items in several for item in items})
        kept = {
            row["item"]
            for row in rows
            if row["is_now"] or (row["deleted"] and row["last_ino"] not in reach.whole)
        }
        for ino, items in several:
            if not kept.isdisjoint(items):
                reach.whole.remove(ino)
                reach.partly.add(ino)
                reach.spared.add(ino)
                reach.items.update(set(items) - kept)
        reach.whole |= reach.earlier

    async def _check_all_had_the_path(self, period: Period, found: set[InodeId]) -> None:
        """The user has named an old path of a folder, and does not mean what has never had that path."""
        folders = await self._numbers(_ALL_PARENTS, found.difference(map(present, self._message.inodes)))
        if folders - found or await self._connection.fetchval(
            _HAS_OTHER_TIMES, self._space, list(found), *period
        ):
            raise Refused(
                Code.NOT_EMPTY, "the folder has versions that never had this path: purge its new path"
            )

    async def _fetch(self, query: str, numbers: Collection[int]) -> list[asyncpg.Record]:
        rows = await self._connection.fetch(query, self._space, list(numbers)) if numbers else []
        _check_count(len(rows), NAMES_MAX)
        return rows

    async def _numbers(self, query: str, numbers: Collection[int]) -> set[InodeId]:
        return {row[0] for row in await self._fetch(query, numbers)}


def _add_children(reach: Reach, children: Iterable[asyncpg.Record]) -> set[InodeId]:
    """Sort the names in purged folders. Returns the subfolders that are purged, too."""
    folders = set[InodeId]()
    for ino, is_folder, _, is_now, has_ended, has_moved in children:
        if is_now or (has_ended and not has_moved):
            (folders if is_folder else reach.whole).add(ino)
        elif is_folder:
            if has_ended:  # this name ties a restored folder to its past
                reach.spared.add(ino)
        elif reach.snapshots:
            (reach.whole if has_ended else reach.partly).add(ino)
        else:  # emptying the trash must not take versions from a file that is elsewhere
            reach.spared.add(ino)
    return folders


def _check_count(count: int, most: int) -> None:
    if count > most:
        raise ProtocolFault(Code.BAD_REQUEST, f"more than {FILES_MAX} files at once: purge smaller folders")
