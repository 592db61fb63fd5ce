"""The files of a deleted folder that an earlier release has removed from the trash, to free space.

Their names have stayed, so that a restore of the folder can say which files are missing.
"""

from collections.abc import Iterable
from typing import Final

from cloudverge_metaserver.database.filetypes import FOLDER
from cloudverge_metaserver.database.rows import DENTRY, Connection
from cloudverge_protocol.ids import InodeId, SpaceId
from cloudverge_protocol.inodes import Dentry
from cloudverge_protocol.moments import DELETED, at_moment, present

NAMES_MAX: Final = 4_000  # with the longest names, they fit into one message together with a full listing

# SQL about a name ``d`` in a deleted folder of the space $1
LIVES_ELSEWHERE: Final = (
    "exists (select from meta.inodes where space = $1 and ino = d.ino and nlink > 0 offset 0)"
)
WENT_EARLY: Final = f"""d.kind <> {FOLDER}
    and not exists (select from meta.past_inodes where space = $1 and ino = d.ino and deleted offset 0)
    and not {LIVES_ELSEWHERE}
"""  # our own texts
# If there are too many names, each folder gets its first ones, so that no folder with missing files looks complete.
_NAMES: Final = f"""
    select {DENTRY} from unnest($2::bigint[]) k(parent) cross join lateral (
        select *, row_number() over () as place from meta.names_deleted d
        where space = $1 and parent = k.parent and {WENT_EARLY} limit {NAMES_MAX}
    ) d order by place limit {NAMES_MAX}
"""  # noqa: S608


async def missing_in(
    connection: Connection, space: SpaceId, folders: Iterable[InodeId]
) -> tuple[Dentry, ...]:
    """The names of the missing files in these deleted folders.

    Their inode numbers are combined with ``DELETED``, which stands for the trash in place of a moment's number.
    """
    rows = await connection.fetch(_NAMES, space, list(map(present, folders)))
    return tuple(
        Dentry(at_moment(parent, DELETED), name, at_moment(ino, DELETED), *rest)
        for parent, name, ino, *rest in rows
    )
