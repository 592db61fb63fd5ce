"""Removes the short-lived states of a space when its trash is emptied (``Purge.short_lived``).

The lists of the trash hide these states, so no request names them. But a user who empties the trash expects that
nothing deleted can be restored afterwards. The states end as they do when a space has too many (``shortlived``).
"""

from functools import partial
from typing import Final

from cloudverge_host.caps import cap
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.history.shortlived import LEAVES_MOMENTS, ShortLived
from cloudverge_metaserver.upkeep.history.thinning import end_trash
from cloudverge_protocol.ids import ID_MAX
from cloudverge_protocol.messages import Purge

STEP_STATES: Final = cap(2_000, tiny=2)

_NEXT: Final = f"""
    select ino, {LEAVES_MOMENTS} from meta.past_dentries d
    where space + 0 = $1 and is_short_lived and deleted and until - 0 <= $2 limit $3
"""  # noqa: S608  # our own text


async def remove_short_lived(database: Database, message: Purge) -> int:
    """Remove some of the states that had ended when the user confirmed. Returns how many; 0: none is left."""
    until = min(message.until or ID_MAX, message.confirmed[0] if message.confirmed else ID_MAX)
    async with database.connection() as connection:
        rows = await connection.fetch(_NEXT, message.space, until, STEP_STATES)
    states = ShortLived(database, partial(end_trash, database))
    await states.end_early(message.space, {row[0]: row[1] for row in rows})
    return len(rows)
