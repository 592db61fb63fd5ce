"""The queries of TREE, the request that lists a folder and the folders below it.

A listing needs one statement for each level of folders, whatever their number.
"""

from typing import Final

import asyncpg

from cloudverge_metaserver.access.admission import no_space
from cloudverge_metaserver.database.past import enter
from cloudverge_metaserver.database.rows import (
    DENTRY,
    INODE,
    INODE_FIELDS,
    Connection,
    inode_of,
    unpack_extents,
)
from cloudverge_metaserver.namespace.past import tree_present, tree_then
from cloudverge_metaserver.namespace.treewalk import (
    BUDGET_MAX,
    EXTENTS_AT_MOST,
    Walk,
    gather_extents,
    split_files,
)
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import ID_MAX, InodeId, Seq, SpaceId
from cloudverge_protocol.inodes import Dentry, Extents, Inode
from cloudverge_protocol.messages import Tree, TreeReply

_SEQ: Final = "select seq from meta.spaces where space = $1"
SMALL: Final = f"""
    select e.ino, e.region, case when e.pieces <= {EXTENTS_AT_MOST} then e.packed end
    from unnest($2::bigint[]) k(ino)
    cross join lateral (
        select * from meta.extents where space = $1 and ino = k.ino order by region offset 0
    ) e
"""  # noqa: S608
INODES: Final = f"""
    select {INODE} from unnest($2::bigint[]) k(ino)
    cross join lateral (select * from meta.inodes where space = $1 and ino = k.ino offset 0) i
"""  # noqa: S608  # for lateral and offset, see ``commit.load``
_INODE_COLUMNS: Final = len(INODE_FIELDS)
_INODE: Final = f"select {INODE} from meta.inodes i where i.space = $1 and i.ino = $2"  # noqa: S608
_PAGE: Final = f"""
    select {INODE}, {DENTRY} from (
        select * from meta.dentries where space - 0 = $1 and parent + 0 = $2 and dentry > $3 order by dentry limit $4
    ) d
    left join lateral (select * from meta.inodes where space = $1 and ino = d.ino offset 0) i on true
    order by d.dentry
"""  # noqa: S608
_LEVEL: Final = f"""
    select {INODE}, {DENTRY} from unnest($2::bigint[]) k(parent)
    cross join lateral (
        select * from meta.dentries where space - 0 = $1 and parent + 0 = k.parent order by dentry offset 0
    ) d
    cross join lateral (select * from meta.inodes where space = $1 and ino = d.ino offset 0) i
"""  # noqa: S608
_ANY_XATTR: Final = "select exists(select from meta.xattrs where space = $1)"
_WITH_XATTRS: Final = """
    select k.ino from unnest($2::bigint[]) k(ino)
    cross join lateral (select from meta.xattrs where space = $1 and ino = k.ino limit 1) x
"""

Entries = list[tuple[Dentry, Inode]]


async def seq_of(connection: Connection, space: SpaceId) -> Seq:
    """The seq of the last change; raises Refused(NOT_FOUND)."""
    seq = await connection.fetchval(_SEQ, space)
    if seq is None:
        raise no_space()
    return Seq(seq)


async def tree_at(connection: Connection, message: Tree, moment: int) -> TreeReply:
    """The listing of a folder as it was in a moment; raises Refused(NOT_FOUND)."""
    past = await enter(connection, message.space, moment)
    if past is None:
        raise no_folder()
    return tree_then(await tree(past, tree_present(message)), moment)


async def tree(connection: Connection, message: Tree) -> TreeReply:
    """The listing of a folder; raises Refused(NOT_FOUND)."""
    seq = await seq_of(connection, message.space)
    walk = await _walk(connection, message, max(1, min(message.budget, BUDGET_MAX)))
    inodes = list(walk.inodes.values())
    few, many = split_files(inodes)
    extents, more = await _extents(connection, message.space, few, walk.bytes_left)
    with_xattrs = await _with_xattrs(connection, message.space, [inode.ino for inode in inodes])
    return TreeReply(
        seq, tuple(walk.folders), tuple(inodes), tuple(extents), tuple(with_xattrs), (*many, *more)
    )


def no_folder() -> Refused:
    """The one answer for folders that do not exist and for those that the caller may not see."""
    return Refused(Code.NOT_FOUND, "there is no such folder")


async def _walk(connection: Connection, message: Tree, budget: int) -> Walk:
    root = await connection.fetchrow(_INODE, message.space, message.ino)
    if root is None:
        raise no_folder()
    if not inode_of(root).is_dir:
        raise Refused(Code.NOT_DIR, "this inode is not a folder")
    walk = Walk(budget)
    walk.inodes[message.ino] = inode_of(root)
    entries = await _next_entries(connection, message, budget + 1)
    walk.take_page(message.ino, message.cursor, entries[:budget], len(entries) > budget)
    if not message.deep or not walk.folders[0].complete:
        return walk
    more = [InodeId(ino) for ino in dict.fromkeys(message.more) if is_id(ino) and ino != message.ino]
    if more:
        inodes = {row[0]: inode_of(row) for row in await connection.fetch(INODES, message.space, more)}
        level = walk.fitting([inodes[ino] for ino in more if ino in inodes])
        walk.inodes.update((folder.ino, folder) for folder in level)
        await _take_level(connection, message.space, walk, level)
    listed = [folder.ino for folder in walk.folders]
    while level := walk.next_level(listed):
        listed = [folder.ino for folder in level]
        await _take_level(connection, message.space, walk, level)
    return walk


async def _next_entries(connection: Connection, message: Tree, count: int) -> Entries:
    """At least ``count`` entries after the cursor, unless the folder ends before.

    In an earlier state, a name can lack its inode, because the file was purged. Such names do not count, or a short
    page would look like the end of the folder.
    """
    entries, cursor = Entries(), message.cursor
    while len(entries) < count:
        rows = await connection.fetch(_PAGE, message.space, message.ino, cursor, count)
        entries += (_entry(row) for row in rows if row[0] is not None)
        if len(rows) < count:
            break
        cursor = Dentry(*rows[-1][_INODE_COLUMNS:]).dentry
    return entries


async def _take_level(connection: Connection, space: SpaceId, walk: Walk, level: list[Inode]) -> None:
    entries: dict[InodeId, Entries] = {folder.ino: [] for folder in level}
    wanted = [folder.ino for folder in level if folder.entries]
    for row in await connection.fetch(_LEVEL, space, wanted) if wanted else ():
        dentry, inode = _entry(row)
        entries[dentry.parent].append((dentry, inode))
    for ino, found in entries.items():
        walk.take_whole(ino, found)


def _entry(row: asyncpg.Record) -> tuple[Dentry, Inode]:
    return Dentry(*row[_INODE_COLUMNS:]), Inode(*row[:_INODE_COLUMNS])


async def _extents(
    connection: Connection, space: SpaceId, files: list[InodeId], bytes_left: int
) -> tuple[list[tuple[InodeId, Extents]], list[InodeId]]:
    if not files:
        return [], []
    rows = await connection.fetch(SMALL, space, files)
    regions = [
        (InodeId(ino), region, None if packed is None else unpack_extents(packed))
        for ino, region, packed in rows
    ]
    return gather_extents(files, regions, bytes_left)


async def _with_xattrs(connection: Connection, space: SpaceId, inos: list[InodeId]) -> list[InodeId]:
    if not await connection.fetchval(_ANY_XATTR, space):
        return []
    return [InodeId(row[0]) for row in await connection.fetch(_WITH_XATTRS, space, inos)]


def is_id(ino: int) -> bool:
    """Whether this number can be that of an inode."""
    return 0 < ino <= ID_MAX
