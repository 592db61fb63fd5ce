"""Knows how long nothing has happened in the cluster, so that background jobs can look for work less often.

A job is never skipped, only delayed. So work that nobody reports here, such as a retention that ends or a row that
another program changes, is late by ``longest_pause_s`` at most.
"""

import asyncio
import time
from contextlib import suppress
from typing import Final

QUIET_AFTER_S: Final = 30.0
# A pause lasts this share of the time that the cluster has been quiet, so that work that is due soon is not very late.
PAUSE_SHARE: Final = 0.25
LONGEST_PAUSE_S: Final = 60.0
OVERSLEPT_S: Final = 5.0


class Activity:
    """Tracks whether the cluster is quiet, and lengthens the pauses of jobs while it is.

    ``count`` grows with each ``note``. ``is_quiet``: a pausing job has found no ``note`` for ``QUIET_AFTER_S``.
    """

    def __init__(self, longest_pause_s: float = LONGEST_PAUSE_S) -> None:
        self._longest_pause_s = longest_pause_s
        self.count = 0
        self.is_quiet = False
        self._last_s = time.monotonic()
        self._extended: dict[asyncio.Timeout, float] = {}  # the lengthened pauses, with their usual lengths

    def note(self) -> None:
        """Record an event that may give work to a job, or change the answer to a mount that renews its session.

        Pauses that were lengthened go on for at most their usual length, counted from now.
        """
        self.count += 1
        self.is_quiet = False
        self._last_s = time.monotonic()
        while self._extended:
            pause, usual_s = self._extended.popitem()
            if not pause.expired() and (end_s := pause.when()) is not None:
                pause.reschedule(min(end_s, asyncio.get_running_loop().time() + usual_s))

    async def pause(self, usual_s: float, kicked: asyncio.Event) -> None:
        """Wait for ``usual_s``, or longer while the cluster is quiet, or until ``kicked`` is set."""
        began_s = time.monotonic()
        quiet_s = began_s - self._last_s - QUIET_AFTER_S
        self.is_quiet = quiet_s > 0
        pause_s = max(usual_s, min(self._longest_pause_s, PAUSE_SHARE * quiet_s))
        with suppress(TimeoutError):
            async with asyncio.timeout(pause_s) as pause:
                if pause_s > usual_s:
                    self._extended[pause] = usual_s
                try:
                    await kicked.wait()
                finally:
                    self._extended.pop(pause, None)
        # A pause that ends far too late means that the process was suspended. Much may have become due meanwhile.
        if kicked.is_set() or time.monotonic() > began_s + pause_s + OVERSLEPT_S:
            self.note()
