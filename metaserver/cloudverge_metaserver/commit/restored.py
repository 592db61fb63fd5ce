"""Loads what ``items`` needs to give a restored file or folder its item back."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import asyncpg

from cloudverge_metaserver.commit.items import Restorable
from cloudverge_metaserver.database.places import last_folder_paths
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import InodeId, SpaceId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.keys import Name
from cloudverge_protocol.moments import present
from cloudverge_protocol.operations import Create

_SOURCES: Final = """
    select k.ino, last.parent, meta.item_of($1, last.parent) as folder, last.name, n.item, last.is_now
    from unnest($2::bigint[]) k(ino)
    cross join lateral (select distinct item from meta.names_of_inode($1, k.ino)) n
    cross join lateral meta.last_name($1, n.item) last order by last.until
"""
_NAMED: Final = """
    select item from unnest($2::bigint[]) k(item)
    where exists (select from meta.dentries d where space * 1 = $1 and d.item + 0 = k.item offset 0)
"""
_FOLDERS: Final = "select ino, meta.item_of($1, ino) from unnest($2::bigint[]) k(ino)"
# The present and past states of the items whose last name is one of the given names. A *state* is the creation time,
# mtime and size of an inode. It belongs to the item that the inode's name had at the time, as in the list of versions.
_STATES: Final = """
    select distinct k.parent, k.name, i.btime_ns, i.mtime_ns, i.size, here.item, last.is_now, last.until
    from unnest($2::bigint[], $3::bytea[]) k(parent, name)
    cross join lateral (
        select distinct item from meta.names where space = $1 and parent = k.parent and name = k.name
    ) here
    cross join lateral meta.last_name($1, here.item) last
    cross join lateral meta.names_of_item($1, here.item) n
    cross join lateral (
        select btime_ns, mtime_ns, size from meta.inodes where space = $1 and ino = n.ino and n.is_now
        union all
        select btime_ns, mtime_ns, size from meta.past_inodes
        where space = $1 and ino = n.ino and version >= n.version and version < n.until offset 0
    ) i
    where last.parent = k.parent and last.name = k.name and i.btime_ns = any($4::bigint[]) order by last.until
"""


async def load_restorable(
    connection: Connection, space: SpaceId, copies: Sequence[Create], returning: set[int]
) -> Restorable:
    """Load the items that these copies of past files may get back.

    The result also tells which of those items, and of the items in ``returning``, have a name now.
    """
    named = await connection.fetch(_NAMED, space, list(returning)) if returning else []
    if not copies:
        return Restorable(named={row["item"] for row in named})
    rows = await connection.fetch(_SOURCES, space, list({present(op.like) for op in copies}))
    folders = {
        row[0]: row[1] for row in await connection.fetch(_FOLDERS, space, list({op.parent for op in copies}))
    }
    heirs = await _made_anew(connection, space, rows, folders, copies)
    return Restorable(
        {(row["ino"], heirs.get(row["parent"], row["folder"]), row["name"]): row["item"] for row in rows},
        folders,
        {row["item"] for row in rows if row["is_now"]}.union(row["item"] for row in named),
    )


async def load_states(
    connection: Connection, space: SpaceId, names: set[Name], inodes: Iterable[Inode], known: Restorable
) -> None:
    """Add to ``known`` the states of the files at ``names``, which restored copies are about to replace.

    A copy is matched with its item by its state, because the batch may not show its source: an earlier batch may have
    made the copy, or it is a hard link of another copy. ``inodes`` must include each copy or its source.
    """
    births = list({inode.btime_ns for inode in inodes})
    for row in await connection.fetch(_STATES, space, *zip(*names, strict=True), births):
        known.states.setdefault((row[:2], row[2:5]), []).append(row["item"])
        if row["is_now"]:
            known.named.add(row["item"])


async def _made_anew(
    connection: Connection,
    space: SpaceId,
    sources: Sequence[asyncpg.Record],
    folders: Mapping[InodeId, int],
    copies: Sequence[Create],
) -> dict[InodeId, int]:
    """For each deleted parent folder of these sources, the item of the folder in ``folders`` that has its path now.

    Example: after ``rm -r docs; mkdir docs; cv restore docs/plan``, the new ``docs`` stands for the deleted one. So
    ``plan`` counts as restored to its old folder, and gets its item back.
    """
    # The items of the sources count, because the same batch can restore a file's folder, too.
    known = {
        *folders.values(),
        *(row["item"] for row in sources),
    }
    others = {row["parent"] for row in sources if row["folder"] not in known and not row["is_now"]}
    if not others:
        return {}
    # A folder that this batch restores has no path in the database yet, so its source stands for it.
    coming = {present(op.like) for op in copies if op.ino in folders}
    items = {row["ino"]: row["item"] for row in sources if row["ino"] in coming} | dict(folders)
    paths = await last_folder_paths(connection, space, others | items.keys())
    present_at = {paths[ino]: item for ino, item in items.items() if ino in paths}
    return {ino: present_at[paths[ino]] for ino in others if paths.get(ino) in present_at}
