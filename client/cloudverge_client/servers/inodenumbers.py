"""Inode and dentry ids of this incarnation. More are fetched before they are used up."""

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

import structlog
import trio

from cloudverge_client.waiting import RetryPolicy
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable

REFILL_IDS: Final = 400_000
RETRY: Final = RetryPolicy(1.0)
LOW_IDS: Final = 200_000  # for 100,000 new files while the servers are away

_log = structlog.get_logger()


class IdRange:
    """The available ids, in order."""

    def __init__(self) -> None:
        self._ranges: deque[range] = deque()
        self.left = 0

    def add(self, first: int, count: int) -> None:
        """Add the ids [first, first + count)."""
        if count > 0:
            self._ranges.append(range(first, first + count))
            self.left += count

    def clear(self) -> None:
        """Drop all ids, because they belong to another incarnation."""
        self._ranges.clear()
        self.left = 0

    def take(self) -> int:
        """One id, which is never returned again. Raises Unavailable."""
        if not self._ranges:
            raise Unavailable(Code.UNAVAILABLE, "no inode numbers are left until the metaserver answers")
        ids = self._ranges[0]
        if len(ids) == 1:
            self._ranges.popleft()
        else:
            self._ranges[0] = ids[1:]
        self.left -= 1
        return ids[0]


class IdSupply:
    """Hands out ids, and fetches more in time. ``run`` must run in the background.

    ``ask(count)`` fetches a range of ids. It returns an empty range if a new incarnation has begun meanwhile.
    """

    def __init__(self, ask: Callable[[int], Awaitable[range]]) -> None:
        self._ask = ask
        self._ids = IdRange()
        self._refilling = trio.Lock()
        self._low = trio.Event()

    def begin(self, first: int, count: int) -> None:
        """Start a new incarnation with these ids."""
        self._ids.clear()
        self._ids.add(first, count)
        if count:  # a session for reading gets none
            self._low.set()

    def take(self) -> int:
        """One id. Raises Unavailable if none is left."""
        if self._ids.left <= LOW_IDS:
            self._low.set()
        return self._ids.take()

    async def ensure(self, count: int) -> None:
        """Wait until ``count`` ids are available. Raises Unavailable."""
        while self._ids.left < count:
            await self._refill(count)

    async def _refill(self, count: int) -> None:
        left = self._ids.left
        async with self._refilling:
            if self._ids.left > left:
                return  # another task has fetched them
            given = await self._ask(max(count, REFILL_IDS))
            self._ids.add(given.start, len(given))

    async def run(self) -> None:
        """Fetch more whenever few are left; runs until cancelled."""
        while True:
            await self._low.wait()
            self._low = trio.Event()
            try:
                if self._ids.left <= LOW_IDS:
                    await self._refill(REFILL_IDS)
            except CloudVergeError as error:
                _log.info("no fresh ids", reason=error.message)
                await RETRY.pause()
                self._low.set()
