"""Records which new file or folder has taken the place of one from the trash.

The deleted folder keeps the earlier versions of its files, and what was not restored. With this record, they follow the
new folder when that is renamed or moved. A copy in another place is not recorded, so its source stays in the trash.
Nor is a second copy, while the first one exists. For a file, only the trash and purges use the record.
"""

import stat
from collections.abc import Iterable
from typing import Final

from cloudverge_metaserver.database.past import FILE_IS_BACK, IS_BACK
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.moments import DELETED, moment_of, present
from cloudverge_protocol.operations import Create, Operation

# The place is the same, too, if the parent was restored itself. A plain "deleted" would let PostgreSQL read the whole
# trash by its index.
_IS_SOURCE: Final = """space + 0 = $1 and ino + 0 = $2 and deleted::int = 1 and name = $5 and parent = any(
    $4::bigint || array(select ino from meta.past_dentries where space + 0 = $1 and restored_as + 0 = $4)
)"""
# The sources of the source are handed on, so that no reader has to follow a chain.
_RECORD_FOLDER: Final = f"""
    with source as (
        update meta.past_dentries d set restored_as = $3 where {_IS_SOURCE} and not {IS_BACK.format("d")} returning true
    )
    update meta.past_dentries set restored_as = $3
    where space + 0 = $1 and restored_as + 0 = $2 and exists (select from source)
"""  # noqa: S608  # our own text
_RECORD_FILE: Final = f"""
    update meta.past_dentries d set restored_file = $3, restored_in = $4
    where {_IS_SOURCE} and not {FILE_IS_BACK.format("d")}
"""  # noqa: S608


def restores_among(ops: Iterable[Operation]) -> list[Create]:
    """The operations that copy an item of the trash."""
    return [op for op in ops if type(op) is Create and op.like and moment_of(op.like) == DELETED]


async def record_restored(connection: Connection, space: SpaceId, ops: Iterable[Operation]) -> None:
    """For the transaction that commits ``ops``. Each item has its own statement, to see the record of its parent."""
    rows = {op: (present(op.like), op.ino, op.parent, op.name) for op in restores_among(ops)}
    if folders := [(space, *row) for op, row in rows.items() if stat.S_ISDIR(op.mode)]:
        await connection.executemany(_RECORD_FOLDER, folders)
    if files := [(space, *row) for op, row in rows.items() if not stat.S_ISDIR(op.mode)]:
        await connection.executemany(_RECORD_FILE, files)
