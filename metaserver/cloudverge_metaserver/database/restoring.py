"""Makes thinning wait while a restore or an undo reads the past of a space.

A state stays listed until thinning removes it, which can be minutes after it has expired. A restore takes many
requests, so it would lose such a state halfway. The client therefore announces a restore before it chooses its source,
and again while it runs. Each commit that copies from the past counts, too, such as a copy out of ``.snapshots``.
"""

import time
from collections.abc import Callable
from typing import Final

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import SpaceId

HOLD_S: Final = 300.0  # thinning waits this long after the last sign of a restore
# Thinning waits at most this long, or restores without a pause would keep history for ever. The shorter limit applies
# if the history takes too much space.
WAIT_MAX_S: Final = 86_400.0
URGENT_WAIT_MAX_S: Final = 3_600.0

_ANNOUNCE: Final = "update meta.spaces set copied_back_at = now() where space = $1"
# A time far in the future comes from a wrong clock, and must not make thinning wait.
_IS_RUNNING: Final = """
    select abs(extract(epoch from now() - copied_back_at)) < $2::float8 from meta.spaces where space = $1
"""


async def announce_restore(connection: Connection, space: SpaceId) -> None:
    """Note that a restore is running, so that thinning waits for ``HOLD_S`` more, within the limits above."""
    await connection.execute(_ANNOUNCE, space)


class RunningRestores:
    """Remembers since when thinning has waited for each space."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._since_s: dict[SpaceId, float] = {}

    async def hold(self, connection: Connection, space: SpaceId, *, is_urgent: bool) -> bool:
        """Whether thinning must wait. The caller has the lock of the space, so no restore can begin meanwhile."""
        if await connection.fetchval(_IS_RUNNING, space, HOLD_S):
            waited_s = self._clock() - self._since_s.setdefault(space, self._clock())
            if waited_s < (URGENT_WAIT_MAX_S if is_urgent else WAIT_MAX_S):
                return True
        self.stop_waiting(space)
        return False

    def stop_waiting(self, space: SpaceId) -> None:
        """Forget since when thinning has waited, so that it waits the full time for the next restore."""
        self._since_s.pop(space, None)
