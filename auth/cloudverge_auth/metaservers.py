"""The metaservers other than the first one. Auth names them to callers who cannot reach the first metaserver.

Each sends its own addresses when it polls for revocations, so the list needs no extra requests and no table. The list
is only a hint: callers find out by themselves which metaserver answers.
"""

import time
from collections.abc import Callable
from typing import Final

from cachetools import TTLCache

from cloudverge_auth.bodies.rights import Metaserver

KEEP_S: Final = 15.0  # three polls
KEPT_MAX: Final = 256
IN_TICKET_MAX: Final = 8


class FurtherMetaservers:
    """The further metaservers that this auth server has lately heard from."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._heard: TTLCache[str, Metaserver] = TTLCache(KEPT_MAX, KEEP_S, clock)

    def note(self, metaserver: Metaserver) -> None:
        """Remember that a metaserver serves at these addresses."""
        self._heard.pop(metaserver.frames, None)  # so that it moves to the end
        self._heard[metaserver.frames] = metaserver

    def listed(self) -> list[Metaserver]:
        """The known metaservers. The one heard last comes first, because it is the most likely to be alive."""
        # Freeze the cache's clock, or an entry could expire between the reading of its key and of its value.
        with self._heard.timer:
            return list(self._heard.values())[::-1]
