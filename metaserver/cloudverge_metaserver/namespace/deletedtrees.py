"""Finds the names below a deleted folder that are not among the entries of its listings (TREE).

These are hard links of files that still exist elsewhere, *lost* files, which were removed from the trash early to free
space, and the names that were deleted *apart*, by another deletion than the folder.
"""

from typing import Final

from cloudverge_host.caps import cap
from cloudverge_metaserver.database.filetypes import FOLDER
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.namespace.missingfiles import LIVES_ELSEWHERE, WENT_EARLY
from cloudverge_metaserver.namespace.trashentries import HAS_SUCCESSOR
from cloudverge_protocol.ids import InodeId, SpaceId
from cloudverge_protocol.messages import TrashReply
from cloudverge_protocol.messages.past import Cursor
from cloudverge_protocol.moments import DELETED, at_moment

# Names in one page. Even with the longest names, the reply fits into one message.
LINKS_MAX: Final = cap(25_000, tiny=3)

_FOLDERS: Final = f"""
    with recursive below(ino) as (
        select $2::bigint
        union
        select d.ino from below b cross join lateral (
            select ino from meta.names_deleted where space * 1 = $1 and parent - 0 = b.ino and kind = {FOLDER} offset 0
        ) d
    ) select ino from below order by ino
"""  # noqa: S608
_IS_SHORT_LIVED: Final = """exists (
    select from meta.past_dentries
    where space = $1 and parent = d.parent and name = d.name and until = d.until and is_short_lived offset 0
)"""
# The next names in the folders $2, after the name $4 in the folder $3. PostgreSQL takes the folders in their order.
_NAMES: Final = f"""
    select parent, name, ino, kind <> {FOLDER} and {LIVES_ELSEWHERE} as is_link, {WENT_EARLY} as is_missing,
        is_together, not is_together and not {HAS_SUCCESSOR.format("d")} as is_apart,
        not is_together and {_IS_SHORT_LIVED} as is_short_lived,
        extract(epoch from meta.date_of(ended_at))::float8 as ended_s
    from (
        select d.* from unnest($2::bigint[]) k(parent) cross join lateral (
            select * from meta.names_in_deleted_folders
            where space = $1 and parent = k.parent and name > case when k.parent = $3 then $4::bytea else '' end
            order by name limit $5
        ) d limit $5
    ) d
"""  # noqa: S608  # our own texts


async def links_below(connection: Connection, space: SpaceId, top: InodeId, after: Cursor) -> TrashReply:
    """One page of these names below a deleted folder."""
    folders = [ino for (ino,) in await connection.fetch(_FOLDERS, space, top) if ino >= after[0]]
    rows = await connection.fetch(_NAMES, space, folders, *after, LINKS_MAX)
    own = [row for row in rows if row["is_together"]]
    apart = [row for row in rows if row["is_apart"] and not row["is_missing"]]
    return TrashReply(
        links=tuple((row["parent"], row["name"], row["ino"]) for row in own if row["is_link"]),
        missing=sum(row["is_missing"] for row in own),
        last=(rows[-1]["parent"], rows[-1]["name"]) if len(rows) == LINKS_MAX else None,
        names=len(own),
        apart=tuple(
            (
                row["parent"],
                row["name"],
                at_moment(row["ino"], 0 if row["is_link"] else DELETED),
                row["ended_s"],
                row["is_short_lived"],
            )
            for row in apart
        ),
    )
