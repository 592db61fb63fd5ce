"""Removes the short-lived states of a space when its trash is emptied (``Purge.short_lived``).

The lists of the trash hide these states, so no request names them. But a user who empties the trash expects that
nothing deleted can be restored afterwards. The states end as they would after their day (``shortlived``): rows that a
moment has only leave the trash, because they may be versions of a file that still exists.
"""

from typing import Final

from cloudverge_host.caps import cap
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.keptstates import IN_MOMENT
from cloudverge_metaserver.upkeep.history.thinning import remove, take_out
from cloudverge_metaserver.upkeep.purgedbytes import note_purged
from cloudverge_protocol.ids import ID_MAX
from cloudverge_protocol.messages import Purge

STEP_STATES: Final = cap(2_000, tiny=2)

_NEXT: Final = """
    select ino from meta.past_dentries where space + 0 = $1 and is_short_lived and deleted and until - 0 <= $2 limit $3
"""
_CONTENTS: Final = "space = $1 and ino = any($2::bigint[]) and deleted and until - 0 <= $3"
_NAMES: Final = (
    "space + 0 = $1 and ino + 0 = any($2::bigint[]) and deleted and until - 0 <= $3 and is_short_lived"
)


async def remove_short_lived(database: Database, message: Purge) -> int:
    """Remove some of the states that had ended when the user confirmed. Returns how many; 0: none is left."""
    space, until = (
        message.space,
        min(message.until or ID_MAX, message.confirmed[0] if message.confirmed else ID_MAX),
    )
    async with database.connection() as connection:
        inos = [row["ino"] for row in await connection.fetch(_NEXT, space, until, STEP_STATES)]
    if inos:
        await note_purged(database, f"{_CONTENTS} and not {IN_MOMENT}", space, inos, until)
        # The inodes go first, so that a restore gets all bytes of a file or none. The names go last, because only they
        # lead to the other rows after an interruption.
        for table in ("inodes", "extents", "xattrs", "dentries"):
            which = _NAMES if table == "dentries" else _CONTENTS
            await take_out(database, table, f"{which} and {IN_MOMENT}", space, inos, until)
            await remove(database, table, f"{which} and not {IN_MOMENT}", space, inos, until)
    return len(inos)
