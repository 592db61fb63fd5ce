"""Keeps the history of a space within its share of the quota (I33). ``thinning`` runs it.

History may take half of a quota. Named snapshots stay, and do not count. One file can take the whole quota, and its
earlier version must survive when it is replaced or restored. So the states of the last day may take one quota more, and
for a day after a restore, all states may take two more.

The counters of the chunks tell cheaply that a history is small enough. They cannot tell which files share bytes, so
``exclusive`` measures a larger history, and selects what goes.
"""

import math
import time
from typing import Final, NamedTuple

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.keptstates import cluster_time_s, snapshots_size
from cloudverge_metaserver.database.past import QUOTA_SHARE, size_and_limit
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.upkeep.history.exclusive import (
    Selection,
    end_of_pause,
    find_counted,
    select_oldest,
)
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.retention import DAY_S

PAUSE_IN_VAIN_S: Final = 60.0  # the pause after a measurement that found nothing to delete

_WAS_RESTORED: Final = "select copied_back_at > now() - interval '1 day' from meta.spaces where space = $1"


class _Use(NamedTuple):
    """The size of a history, as the counters estimate it, and two limits.

    Above ``limit_bytes``, history older than a day is deleted. Above ``last_day_limit_bytes``, newer history is, too.
    """

    size_bytes: int
    limit_bytes: int
    last_day_limit_bytes: int


class QuotaShare:
    """Measures the history of spaces, and selects what exceeds their share. It deletes nothing."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._snapshots_bytes: dict[SpaceId, int] = {}
        self._pause_until_s: dict[SpaceId, float] = {}

    def forget_snapshots(self, space: SpaceId) -> None:
        """Count the snapshots of this space again, because a user may have deleted one."""
        self._snapshots_bytes.pop(space, None)

    async def may_be_exceeded(self, space: SpaceId) -> bool:
        """Whether the counters say that the history may be too large, so that the costly ``excess`` should run now."""
        if time.monotonic() < self._pause_until_s.get(space, 0.0):
            return False
        async with self._database.snapshot() as connection:
            return await self._use_above_limit(connection, space) is not None

    async def excess(self, space: SpaceId) -> Selection | None:
        """The history that must go next, if any. Reads all extents of the space."""
        began_s = time.monotonic()
        async with self._database.snapshot() as connection:
            use = await self._use_above_limit(connection, space)
            chosen = None if use is None else await _select(connection, space, use)
        least_s = PAUSE_IN_VAIN_S if use is not None and chosen is None else 0.0
        self._pause_until_s[space] = max(began_s + least_s, end_of_pause(began_s, time.monotonic()))
        return chosen

    async def _use_above_limit(self, connection: Connection, space: SpaceId) -> _Use | None:
        size, share = await size_and_limit(connection, space)
        quota = int(share / QUOTA_SHARE)
        limit = share + 2 * quota if await connection.fetchval(_WAS_RESTORED, space) else share
        if size - self._snapshots_bytes.get(space, 0) <= limit:
            return None
        self._snapshots_bytes[space] = await snapshots_size(connection, space)
        size -= self._snapshots_bytes[space]
        return _Use(size, limit, max(limit, share + quota)) if size > limit else None


async def _select(connection: Connection, space: SpaceId, use: _Use) -> Selection | None:
    """Choose the history that exceeds the limits. The last day is touched only if no older history frees anything."""
    counted, now_s = await find_counted(connection, space), await cluster_time_s(connection)
    size = min(use.size_bytes, counted.size_bytes) if counted.has_all_chunks else use.size_bytes
    for limit, before_s in ((use.limit_bytes, now_s - DAY_S), (use.last_day_limit_bytes, math.inf)):
        if size > limit:
            chosen = await select_oldest(connection, counted, size - limit, before_s)
            if chosen.size_bytes:
                return chosen
    return None
