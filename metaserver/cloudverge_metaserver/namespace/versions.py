"""VERSIONS and TRASH: the kept versions of a file, and what was deleted. For callers who may see the past, and
for guests as far as ``guestpast`` allows.

A row of the past is read in a moment in which it was true, or in the trash. The oplog tells who made a version, as far
back as it goes.
"""

from bisect import bisect_right
from itertools import chain, groupby, pairwise
from typing import Final

import asyncpg
from msgspec.structs import replace

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import check_past, check_space
from cloudverge_metaserver.access.guestpast import deleted_inside, visible_past
from cloudverge_metaserver.access.subtree import inside
from cloudverge_metaserver.access.subtreenumbers import Scope
from cloudverge_metaserver.database.authors import Authors, authors_of
from cloudverge_metaserver.database.clusterpolicy import cluster_policy
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.past import EARLIER_FOLDERS, SUCCESSOR, WAS_LAST
from cloudverge_metaserver.database.places import last_paths, names_above
from cloudverge_metaserver.database.restoring import announce_restore
from cloudverge_metaserver.database.rows import (
    INODE,
    INODE_FIELDS,
    KEPT_COLUMNS,
    Connection,
    unpack_operation,
)
from cloudverge_metaserver.namespace.missingfiles import LIVES_ELSEWHERE, WENT_EARLY
from cloudverge_metaserver.namespace.past import inode_then
from cloudverge_protocol.ids import ID_MAX, InodeId, SpaceId
from cloudverge_protocol.inodes import Inode, is_partial
from cloudverge_protocol.keys import Name
from cloudverge_protocol.messages import Deleted, Trash, TrashReply, Version, Versions, VersionsReply
from cloudverge_protocol.moments import DELETED, at_moment, moment_of, present
from cloudverge_protocol.operations import Unlink, preserved_by
from cloudverge_protocol.retention import retention_of

ROWS_MAX: Final = 5_000
TRASH_MAX: Final = 10_000
LINKS_MAX: Final = 25_000  # with the longest names, they fit a frame

_COLUMNS: Final = len(INODE_FIELDS)
_WHO: Final = """
    left join lateral (
        select extract(epoch from meta.date_of(o.at))::float8 as at_s, coalesce(ss.user_name, '') as user_name,
            coalesce(ss.device_name, '') as device_name
        from meta.oplog o left join meta.authors ss on ss.incarnation = o.incarnation
        where o.space = $1 and o.seq = {} offset 0
    ) who on true
"""
_HAS_SUCCESSOR: Final = f"exists (select from {SUCCESSOR} offset 0)"  # our own text
# ``holders``: the folders that have the name, or were deleted with it. A folder that was restored and has
# moved on is none, like any folder that was renamed. ``sources``: the deleted folders from which holders were restored.
# ``followed``: the items of files whose last name this is.
_VERSIONS: Final = f"""
    with here as (
        select * from meta.names where space = $1 and parent = $2 and name = $3
    ), holders as (
        select * from here d where kind = 16384 and (is_now or deleted and not exists (
            select from {SUCCESSOR.format("d")} n
            where n.name <> $3 or meta.item_of($1, n.parent) <> meta.item_of($1, $2) offset 0
        ))
    ), sources as (
        select d.* from holders h cross join lateral {EARLIER_FOLDERS.format("h")} d
    ), followed as (
        select k.item from (select distinct item from here where $4 and kind <> 16384) k
        cross join lateral meta.last_name($1, k.item) last where last.parent = $2 and last.name = $3
    ), names as (
        select *, max(version) over inode as named_since, max(until) over inode as named_until,
            parent = $2 and name = $3 as is_here
        from (
            select * from here union select * from sources
            union select n.* from followed k cross join lateral meta.names_of_item($1, k.item) n
        ) found window inode as (partition by ino)
    ), rows as (
        select distinct on (i.version, i.ino) i.*, n.parent as folder, n.name, n.item, n.is_here, n.named_since,
            n.named_until, i.deleted and n.kind <> 16384 and {_HAS_SUCCESSOR.format("n")} as is_restored
        from names n cross join lateral (
            select {KEPT_COLUMNS}, {ID_MAX}::bigint as until, false as deleted, null::timestamptz as ended_at
            from meta.inodes where space = $1 and ino = n.ino and n.is_now
            union all
            select {KEPT_COLUMNS}, until, deleted, ended_at from meta.past_inodes
            where space = $1 and ino = n.ino and version < n.until and version >= n.version offset 0
        ) i order by i.version desc, i.ino, n.is_here desc limit {ROWS_MAX}
    )
    select {INODE}, i.until = {ID_MAX} as is_now, i.deleted, i.named_since, i.named_until, i.is_restored,
        i.folder, i.name, i.item, i.is_here, i.item in (select item from followed) as is_followed,
        i.is_here or i.name = $3 and meta.item_of($1, i.folder) = meta.item_of($1, $2) as has_the_path,
        i.ino in (select ino from sources) as is_source,
        i.mode & 61440 = 16384 and i.ino not in (select ino from holders union select ino from sources) as is_elsewhere,
        (select op from meta.oplog where space = $1 and seq = i.named_until and i.deleted) as ended_by,
        extract(epoch from meta.date_of(i.ended_at))::float8 as ended_s,
        who.at_s, who.user_name, who.device_name, (
            select m.number from meta.moments m where m.space = $1 and m.seq >= i.version and m.seq < i.until
            order by m.seq desc limit 1
        ) as number
    from rows i {_WHO.format("i.version")}
    order by i.version desc
"""  # noqa: S608  # column lists and our own numbers
# When the contents or extended attributes of these files changed. Size and mtime do not always show it.
_CHANGES: Final = """
    select k.ino, array(
        select version from meta.extents where space = $1 and ino = k.ino
        union select version from meta.xattrs where space = $1 and ino = k.ino
        union select unnest(array[version, until]) from meta.past_extents where space = $1 and ino = k.ino
        union select unnest(array[version, until]) from meta.past_xattrs where space = $1 and ino = k.ino
        order by 1
    ) from unnest($2::bigint[]) k(ino)
"""
_TREE: Final = """
    with recursive below(parent, name, ino, kind) as (
        select 0::bigint, ''::bytea, $2::bigint, 16384
        union
        select d.parent, d.name, d.ino, d.kind from below b
        cross join lateral (select * from meta.names_deleted where space = $1 and parent = b.ino offset 0) d
        where b.kind = 16384
    )
"""
_LINKS: Final = f"""{_TREE}
    select parent, name, ino from below d where kind <> 16384 and {LIVES_ELSEWHERE} limit {LINKS_MAX}
"""  # noqa: S608
_MISSING_FILES: Final = f"{_TREE} select count(*) from below d where {WENT_EARLY}"  # noqa: S608
# The trash has the last deleted state of each item that is gone.
_IS_GONE: Final = f"{WAS_LAST} and not {_HAS_SUCCESSOR}"
_IS_FREE: Final = """not exists (
    select from meta.dentries n where n.space = $1 and n.parent = {} and n.name = d.name
        and (n.kind = 16384 or d.kind <> 16384)  -- a file is no newer version of a folder
)"""
_NAMESAKE: Final = """cross join lateral (
    select ino from meta.dentries where space = $1 and parent = {} and name = d.name and kind = 16384 offset 0
) n"""
_BELOW: Final = "(select * from meta.past_dentries where space = $1 and parent = p.earlier offset 0) d"
_ITEMS: Final = f"""
    select {INODE}, d.folder, d.parent as deleted_from, d.name, coalesce(d.item, d.ino) as item,
        extract(epoch from meta.date_of(d.ended_at))::float8 as ended_s,
        extract(epoch from meta.date_of(now()) - (now() - d.ended_at))::float8 as kept_from_s,
        d.until, who.user_name, who.device_name
    from found d
    cross join lateral (select * from meta.inodes_deleted where space = $1 and ino = d.ino offset 0) i
    {_WHO.format("d.until")}
    order by d.ended_at desc
"""  # noqa: S608
# "case" keeps the slower tests from the many names in deleted folders.
_TRASH: Final = f"""
    with found as (
        select *, parent as folder from meta.past_dentries d where {{}} and deleted and case
            when not exists (select from meta.inodes where space = $1 and ino = d.parent and nlink > 0) then false
            when not {_IS_FREE.format("d.parent")} then false
            else {_IS_GONE.format("d")} and not exists (
                select from meta.past_dentries n
                where n.space = $1 and n.parent = d.parent and n.name = d.name and n.until > d.until
                    and {_IS_GONE.format("n")} offset 0
            ) end
        order by d.ended_at desc limit {TRASH_MAX}
    )
    {_ITEMS}
"""  # noqa: S608
# What a deleted folder still has is listed in the folder that has its item now, or else its path.
# ``pairs`` has each such deleted folder with the present one.
_LEFT_BEHIND: Final = f"""
    with recursive folders as (
        select * from meta.past_dentries where space + 0 = $1 and deleted and kind = 16384
    ), pairs(earlier, item, folder) as (
        select d.ino, null::bigint, n.ino from folders d cross join lateral (
            select ino from meta.dentries where space * 1 = $1 and item + 0 = coalesce(d.item, d.ino) offset 0
        ) n
        union
        select d.ino, d.item, n.ino from folders d {_NAMESAKE.format("d.parent")} where {_IS_GONE.format("d")}
        union
        select more.* from pairs p cross join lateral (
            select d.ino, d.item, n.ino from {_BELOW} {_NAMESAKE.format("p.folder")}
            where d.kind = 16384 and {_IS_GONE.format("d")}
            union all
            select ino, null, p.folder from meta.names_of_item($1, p.item) where ino <> p.earlier
        ) more
    ), newest as (
        select distinct on (p.folder, d.name) d.*, p.folder from pairs p cross join lateral {_BELOW}
        where {_IS_FREE.format("p.folder")} and {_IS_GONE.format("d")} order by p.folder, d.name, d.until desc
    ), found as (select * from newest order by ended_at desc limit {TRASH_MAX})
    {_ITEMS}
"""  # noqa: S608
_EVERYWHERE: Final = _TRASH.format("d.space + 0 = $1 and $2 = 0")
_IN_FOLDER: Final = _TRASH.format("d.space = $1 and d.parent = $2")
_POLICY: Final = "select retention from meta.spaces where space = $1"


class PastFiles:
    """The handlers. ``policy``: for spaces without one of their own."""

    def __init__(self, database: Database, policy: str) -> None:
        self._database, self._policy = database, policy

    async def versions(self, identity: Identity, message: Versions) -> VersionsReply:
        """The kept versions of a name; raises Refused(NOT_FOUND) if the caller may not see them."""
        _check(identity, message.space)
        if message.restoring:
            async with self._database.on_space(message.space) as connection:
                await announce_restore(connection, message.space)
        parent = Scope(identity.root).inward(message.parent)
        async with self._database.snapshot() as connection:
            rows = await connection.fetch(_VERSIONS, message.space, parent, message.name, message.follows)
            authors = await authors_of(connection, message.space, identity.name)
            kept = list(filter(_is_version, rows))
            if identity.is_confined:
                kept = await _versions_inside(connection, identity, parent, kept)
            alike = {one["ino"] for one, other in pairwise(kept) if _contents(one) == _contents(other)}
            changes = {row[0]: row[1] for row in await connection.fetch(_CHANGES, message.space, list(alike))}
            paths = await _earlier_paths(connection, identity, message.name, kept)

        def state(row: asyncpg.Record) -> tuple[int, ...]:
            return *_contents(row), bisect_right(changes.get(row["ino"], ()), row["version"])

        versions = (_version(list(same), authors, paths) for _, same in groupby(kept, state))
        return VersionsReply(
            tuple(_for_guest(each, identity) if identity.is_confined else each for each in versions),
            tuple({row["item"] for row in kept if row["is_followed"]}),
        )

    async def trash(self, identity: Identity, message: Trash) -> TrashReply:
        """The deleted files and folders; raises Refused(NOT_FOUND) if the caller may not see them."""
        _check(identity, message.space)
        scope = Scope(identity.root)
        async with self._database.snapshot() as connection:
            if message.links:
                return await _links_below(connection, identity, message.space, present(message.folder))
            rows = await _entries(connection, message.space, scope.inward(message.folder))
            is_complete = len(rows) < TRASH_MAX
            authors = await authors_of(connection, message.space, identity.name)
            own = await connection.fetchval(_POLICY, message.space)
            kept_s = retention_of(own or await cluster_policy(connection, self._policy)).trash_s
            if identity.is_confined:
                rows = await _trash_inside(connection, identity, rows)
            folders = await names_above(
                connection, message.space, list({row["folder"] for row in rows}), scope.root
            )
        deleted = tuple(
            Deleted(
                scope.outward(row["folder"]),
                row["name"],
                inode_then(Inode(*row[:_COLUMNS]), DELETED),
                row["ended_s"],
                row["kept_from_s"] + kept_s,
                row["user_name"] or "",
                ""
                if identity.is_confined
                else authors.label(row["user_name"] or "", row["device_name"] or ""),
                row["item"],
            )
            for row in rows
        )
        places = tuple((scope.outward(ino), b"/".join(names)) for ino, names in folders.items())
        return TrashReply(deleted, is_complete, places)


async def listed_items(connection: Connection, space: SpaceId) -> set[int]:
    """The items that the trash of the whole space lists."""
    return {row["item"] for row in await _entries(connection, space, InodeId(0))}


async def _entries(connection: Connection, space: SpaceId, folder: InodeId) -> list[asyncpg.Record]:
    """The trash of a folder, or with 0 of the space. ``cv restore`` of a folder merges its deleted source itself."""
    if folder:
        return await connection.fetch(_IN_FOLDER, space, folder)
    return _newest(await connection.fetch(_EVERYWHERE, space, 0), await connection.fetch(_LEFT_BEHIND, space))


async def _links_below(
    connection: Connection, identity: Identity, space: SpaceId, folder: InodeId
) -> TrashReply:
    """Guests get no links, because these files may lie outside."""
    if identity.is_confined and not await deleted_inside(connection, identity, [folder]):
        return TrashReply((), True)
    rows = [] if identity.is_confined else await connection.fetch(_LINKS, space, folder)
    missing = await connection.fetchval(_MISSING_FILES, space, folder)
    is_complete = len(rows) < LINKS_MAX and not missing  # older mounts do not know ``missing``
    return TrashReply((), is_complete, links=tuple((row[0], row[1], row[2]) for row in rows), missing=missing)


async def _earlier_paths(
    connection: Connection, identity: Identity, name: bytes, rows: list[asyncpg.Record]
) -> dict[Name, bytes]:
    """Guests get no folders, because these may lie outside by now."""
    names = {(row["folder"], row["name"]) for row in rows if row["is_followed"] and not row["has_the_path"]}
    if identity.is_confined:
        return {each: each[1] for each in names if each[1] != name}
    return await last_paths(connection, identity.space, names)


def _is_version(row: asyncpg.Record) -> bool:
    """A state in the middle of an upload is none."""
    if row["is_now"] or row["deleted"]:
        return True
    return bool(row["number"]) and not is_partial(row["upload"])


def _newest(*lists: list[asyncpg.Record]) -> list[asyncpg.Record]:
    """The newest item of each name, the newest first."""
    found: dict[tuple[int, bytes], asyncpg.Record] = {}
    for row in sorted(chain(*lists), key=lambda row: -row["until"]):
        found.setdefault((row["folder"], row["name"]), row)
    return list(found.values())[:TRASH_MAX]


def _check(identity: Identity, space: SpaceId) -> None:
    (check_space if identity.sees_own_past else check_past)(identity, space)


async def _trash_inside(
    connection: Connection, identity: Identity, rows: list[asyncpg.Record]
) -> list[asyncpg.Record]:
    """What was deleted inside since the grant, from folders that are still inside."""
    folders = await inside(connection, identity.space, identity.root, (row["folder"] for row in rows))
    rows = [row for row in rows if row["folder"] in folders]
    deleted = await deleted_inside(connection, identity, (row["ino"] for row in rows))
    return [row for row in rows if (row["ino"], row["deleted_from"]) in deleted]


async def _versions_inside(
    connection: Connection, identity: Identity, parent: InodeId, rows: list[asyncpg.Record]
) -> list[asyncpg.Record]:
    """The versions that lay in a folder while that was inside, since the grant."""
    is_inside = bool(await inside(connection, identity.space, identity.root, [parent]))
    deleted = await deleted_inside(connection, identity, (row["ino"] for row in rows if row["deleted"]))
    earlier = [row for row in rows if not (row["is_now"] or row["deleted"])]
    asked = (at_moment(ino, row["number"]) for row in earlier for ino in (row["ino"], row["folder"]))
    seen = await visible_past(connection, identity, asked)

    def is_visible(row: asyncpg.Record) -> bool:
        if row["is_source"] and row["deleted"] and is_inside:
            return any(ino == row["ino"] for ino, _ in deleted)
        if row["is_now"] or row["deleted"]:
            return is_inside if row["is_now"] else (row["ino"], row["folder"]) in deleted
        return {at_moment(row["ino"], row["number"]), at_moment(row["folder"], row["number"])} <= seen

    # Earlier names must not tell which name a file has got outside.
    visible = list(filter(is_visible, rows))
    known = {row["item"] for row in visible if row["is_here"]}
    return [row for row in visible if row["is_source"] or row["item"] in known]


def _for_guest(version: Version, identity: Identity) -> Version:
    inode = version.inode if moment_of(version.inode.ino) else Scope(identity.root).inode(version.inode)
    return replace(
        version, inode=inode, user=version.user if version.at_s >= identity.since else "", device=""
    )


def _contents(row: asyncpg.Record) -> tuple[int, ...]:
    """The attributes that tell versions apart."""
    return row["ino"], row["size"], row["mtime_ns"], row["mode"], row["uid"], row["gid"]


def _version(rows: list[asyncpg.Record], authors: Authors, paths: dict[Name, bytes]) -> Version:
    """``rows`` begin with the newest, from which the contents can be read. The oldest tells who made them."""
    newest, oldest = rows[0], rows[-1]
    number = 0 if newest["is_now"] else DELETED if newest["deleted"] else newest["number"]
    ended_by = unpack_operation(newest["ended_by"]) if newest["ended_by"] else None
    return Version(
        inode_then(Inode(*newest[:_COLUMNS]), number),
        oldest["at_s"] or oldest["ctime_ns"] / 1e9,
        oldest["user_name"] or "",
        authors.label(oldest["user_name"] or "", oldest["device_name"] or ""),
        newest["ended_s"] or 0.0 if newest["deleted"] and not newest["is_elsewhere"] else 0.0,
        newest["named_until"] if newest["deleted"] else 0,
        ended_by is not None and preserved_by(ended_by) == newest["ino"],
        ended_by.now_ns if isinstance(ended_by, Unlink) else 0,
        (newest["named_since"], newest["named_until"]) if newest["is_elsewhere"] else None,
        newest["is_restored"],
        newest["item"],
        newest["name"] if newest["is_followed"] else b"",
        paths.get((oldest["folder"], oldest["name"]), b""),
    )
