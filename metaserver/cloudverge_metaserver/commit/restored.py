"""Loads what ``items`` needs to give a restored file or folder its item back."""

from collections.abc import Sequence
from typing import Final

from cloudverge_metaserver.commit.items import Restorable
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.moments import present
from cloudverge_protocol.operations import Create

_SOURCES: Final = """
    select k.ino, meta.item_of($1, last.parent) as folder, last.name, n.item, last.is_now
    from unnest($2::bigint[]) k(ino)
    cross join lateral (select distinct item from meta.names_of_inode($1, k.ino)) n
    cross join lateral meta.last_name($1, n.item) last order by last.until
"""
_NAMED: Final = """
    select item from unnest($2::bigint[]) k(item)
    where exists (select from meta.dentries d where space * 1 = $1 and d.item + 0 = k.item offset 0)
"""
_FOLDERS: Final = "select ino, meta.item_of($1, ino) from unnest($2::bigint[]) k(ino)"


async def load_restorable(
    connection: Connection, space: SpaceId, copies: Sequence[Create], returning: set[int]
) -> Restorable:
    """The items that these copies of the past may get back, and which of them and of ``returning`` have a name."""
    named = await connection.fetch(_NAMED, space, list(returning)) if returning else []
    if not copies:
        return Restorable(named={row["item"] for row in named})
    rows = await connection.fetch(_SOURCES, space, list({present(op.like) for op in copies}))
    folders = await connection.fetch(_FOLDERS, space, list({op.parent for op in copies}))
    return Restorable(
        {(row["ino"], row["folder"], row["name"]): row["item"] for row in rows},
        {row[0]: row[1] for row in folders},
        {row["item"] for row in rows if row["is_now"]}.union(row["item"] for row in named),
    )
