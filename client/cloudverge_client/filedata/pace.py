"""Keeps the transfers of one direction below the rate that the user has chosen.

A task waits before it sends a request, never while the request is in progress. So the wait counts for no timeout.
"""

import math
from typing import Final
from weakref import WeakValueDictionary

import trio

SLACK_S: Final = 0.05  # a task may wake this late without making the transfer slower than the limit


class Pace:
    """A rate limiter. Tasks with the same ``stream`` number keep their order, and different streams take turns.

    ``bytes_per_s`` is infinite if there is no limit.
    """

    def __init__(self) -> None:
        self.bytes_per_s = math.inf
        self._free_at = -math.inf
        self._turns = trio.StrictFIFOLock()
        self._streams: WeakValueDictionary[int, trio.StrictFIFOLock] = WeakValueDictionary()

    @property
    def is_limited(self) -> bool:
        """Whether there is a limit."""
        return self.bytes_per_s < math.inf

    def limit(self, bytes_per_s: int) -> None:
        """Use this rate from now on. 0: no limit."""
        self.bytes_per_s = bytes_per_s or math.inf

    async def turn(self, count: int = 0, stream: int = 0) -> None:
        """Wait until the rate allows the next request, and count its ``count`` bytes. Never suspends without
        a limit.
        """
        if self.is_limited:
            async with self._streams.setdefault(stream, trio.StrictFIFOLock()), self._turns:
                if self.is_limited:
                    await trio.sleep_until(self._free_at)
                self.spend(count)

    def spend(self, count: int) -> None:
        """Count bytes that are sent or requested now. They delay the next ``turn``."""
        if self.is_limited:
            self._free_at = max(self._free_at, trio.current_time() - SLACK_S) + count / self.bytes_per_s
