"""The mount's sign-in to the web page. It begins with the first thumbnail, and ends with the mount or its sign-in."""

from collections.abc import Callable
from typing import Final

import httpx
import structlog
import trio
from cachetools import TTLCache

from cloudverge_client.account.serverapi import People
from cloudverge_client.account.webpage import signed_in
from cloudverge_client.api.thumbnails import Original, fetch
from cloudverge_client.waiting import Signal
from cloudverge_protocol.errors import CloudVergeError

FAILURES_MAX: Final = 3  # in a row; a single huge picture says nothing about the server
PAUSE_S: Final = 15.0  # it doubles while the failures go on
PAUSE_MAX_S: Final = 900.0
RECENT_MAX: Final = 16  # thumbnails; Tumbler opens each picture four times
RECENT_S: Final = 10.0

_log = structlog.get_logger()


class WebVisit:
    """It sends nothing unless ``thumbnail`` is called. ``ended``: see ``ThumbnailerOpens``."""

    def __init__(self, nursery: trio.Nursery, ended: trio.Event) -> None:
        self._nursery, self._ended = nursery, ended
        self._page: httpx.AsyncClient | None = None
        self._has_task, self._changed = False, Signal()
        self._failures, self._pause_s, self._paused_until = 0, PAUSE_S, float("-inf")
        self._recent: TTLCache[tuple[Original, int], bytes] = TTLCache(
            RECENT_MAX, RECENT_S, trio.current_time
        )
        nursery.start_soon(self._heed_end)

    @property
    def is_paused(self) -> bool:
        """Whether the page has failed lately. Otherwise each picture of a folder would wait for it in vain."""
        return self._ended.is_set() or trio.current_time() < self._paused_until

    def failed(self, count: int = 1) -> None:
        """A thumbnail has not come, or not in time."""
        self._failures += count
        if self._failures >= FAILURES_MAX and not self.is_paused:
            self._paused_until = trio.current_time() + self._pause_s
            self._pause_s = min(2 * self._pause_s, PAUSE_MAX_S)

    async def thumbnail(self, people: Callable[[], People], original: Original, size: int) -> bytes:
        """In PNG; empty if there is none now. The caller limits the time."""
        if known := self._recent.get((original, size)):
            return known
        if not self._has_task and not self.is_paused:
            self._has_task = True
            self._nursery.start_soon(self._stay, people())
        await self._changed.until(lambda: self._page is not None or not self._has_task)
        if (page := self._page) is None or self.is_paused:
            return b""
        try:
            png = await fetch(page, original, size)
        except (httpx.HTTPError, CloudVergeError) as error:
            _log.info("a thumbnail has not come", reason=str(error))
            is_out = isinstance(error, httpx.HTTPStatusError) and error.response.status_code == 401
            if is_out and page is self._page:  # the sign-in has expired, or was revoked
                self._page = None
                self._changed.notify()
            self.failed()
            return b""
        if png:
            self._recent[original, size], self._failures, self._pause_s = png, 0, PAUSE_S
        return png

    async def _heed_end(self) -> None:
        await self._ended.wait()
        self._changed.notify()

    async def _stay(self, people: People) -> None:
        """A task of its own, because a sign-in that ended halfway with an open would leave a device behind."""
        try:
            async with people, signed_in(people, "thumbnails") as self._page:
                self._changed.notify()
                await self._changed.until(lambda: self._page is None or self._ended.is_set())
        except Exception as error:  # no answer of a server may end the mount
            _log.info("the web page gives no thumbnails", reason=str(error))
            self.failed(FAILURES_MAX)
        finally:
            self._page, self._has_task = None, False
            self._changed.notify()
