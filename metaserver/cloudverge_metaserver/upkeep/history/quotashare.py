"""Keeps the history of a space within its share of the quota (I33). ``thinning`` runs it.

History may take half as much as the quota. Named snapshots stay, and do not count. One file can take the whole quota,
and its earlier version must survive when it is replaced or restored. So there are two exceptions. With a quota of 10
GiB, history older than a day is deleted above 5 GiB, but that of the last day only above 15 GiB. For a day after a user
has restored files, both limits are 25 GiB.

The database counts for each chunk how many bytes the history refers to (``past_bytes``). These counters give a cheap
estimate, which is too high if files share bytes. If the estimate exceeds the limit, the module ``exclusive`` measures
the history from its extents, and selects what goes.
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
    """The estimated size of a space's history without its named snapshots, and the two limits for it.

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
        """Drop the cached size of this space's named snapshots, because a user may have deleted one."""
        self._snapshots_bytes.pop(space, None)

    async def may_be_exceeded(self, space: SpaceId) -> bool:
        """Whether the cheap estimate of the history exceeds its limit, so that the costly ``excess`` should run now.

        Returns False during the pause that follows a measurement.
        """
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
