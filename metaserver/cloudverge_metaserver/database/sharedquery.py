"""Shares the result of a costly query among all requests that need it."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

REST: Final = 20  # a result is reused for this many times as long as its query took
PATIENCE_S: Final = 1.0


class SharedQuery[T]:
    """Caches the result of ``read``, so that the query runs for at most about 5 % of the time.

    So a small cluster always has a fresh result, and a large one an older result instead of a higher load.
    """

    def __init__(self, read: Callable[[], Awaitable[T]]) -> None:
        self._read = read
        self._reading: asyncio.Future[T] | None = None
        self._fresh_until_s = 0.0
        self._last: tuple[T] | None = None

    async def get(self) -> T:
        """The last result, or a new one if it is too old. If the query takes long, it goes on, and the caller gets
        the last result.
        """
        if self._reading is None or (self._reading.done() and time.monotonic() >= self._fresh_until_s):
            self._reading = asyncio.ensure_future(self._run())
            self._reading.add_done_callback(lambda task: task.cancelled() or task.exception())
        if self._last is None:
            return await asyncio.shield(self._reading)
        try:
            async with asyncio.timeout(PATIENCE_S):
                return await asyncio.shield(self._reading)
        except TimeoutError:
            return self._last[0]

    async def _run(self) -> T:
        began_s = time.monotonic()
        result = await self._read()
        now_s = time.monotonic()
        self._fresh_until_s = now_s + REST * (now_s - began_s)
        self._last = (result,)
        return result
