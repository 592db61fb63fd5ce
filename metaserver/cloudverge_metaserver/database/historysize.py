"""How much disk space the history takes: the trash, earlier versions and named snapshots.

The size comes from the counters in ``meta.chunks``, so no extent is read. ``past_bytes`` counts a range once for each
version that has it. So it is limited to the part of the chunk that no present file uses and that ``cleaning`` has not
found unused. For example, a deleted clone of a present file counts as nothing.
"""

from typing import Final

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import SpaceId, UserId

_SIZE: Final = """
    select coalesce(sum(least(past_bytes, greatest(
        0, coalesce(sealed_length, durable_length) - coalesce(found_bytes, 0) - live_bytes + past_bytes
    ))), 0)::bigint from meta.chunks where past_bytes > 0
"""
_OF_SPACE: Final = f"{_SIZE} and space = $1"
_OF_OWNER: Final = f"{_SIZE} and space = any(array(select space from meta.spaces where owner = $1))"  # noqa: S608


async def history_bytes(connection: Connection, space: SpaceId | None = None) -> int:
    """The size of one copy of the history of a space, or of all spaces."""
    return int(await (connection.fetchval(_SIZE) if space is None else connection.fetchval(_OF_SPACE, space)))


async def owners_history_bytes(connection: Connection, owner: UserId) -> int:
    """The same for all spaces that count for this user's quota."""
    return int(await connection.fetchval(_OF_OWNER, owner))
