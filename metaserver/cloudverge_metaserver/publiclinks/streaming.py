"""Sends a file to a client, and stops when the client is too slow, leaves, or loses the right to it.

The file is sent in small slices. The next slice is sent when the connection has taken the ones before. A
client that takes no data for ``STALLED_S`` is disconnected. Every ``LOOK_EVERY_S``, the sender checks whether the link
has expired or been revoked. If so, the connection is aborted, and unsent data is thrown away.

So a complete body is the whole file. A body that was cut is shorter than its Content-Length.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing
from typing import Final

import structlog
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_wire.boundedhttp import abort

_log = structlog.get_logger("cloudverge.metaserver")

AT_ONCE: Final = 256
AT_ONCE_OF_LINK: Final = 16  # so that one link cannot block all others
# The limit for one visitor's address is higher, because many people can share an address.
AT_ONCE_OF_ADDRESS: Final = 64
SLICE_BYTES: Final = 128 * 1024
STALLED_S: Final = 30.0
LOOK_EVERY_S: Final = 0.25


class Slots:
    """Counts the current downloads of this process, in total, for each link and for each address."""

    def __init__(self) -> None:
        self._total = 0
        self._taken: Counter[str] = Counter()

    def take(self, link: str, address: str) -> bool:
        """Count a new download; returns False if the limits allow none.

        Local addresses have no limit of their own, because visitors share one if a proxy sends no X-Forwarded-For.
        """
        is_local = address.startswith("127.") or address in ("", "::1")
        if self._total >= AT_ONCE or self._taken[link] >= AT_ONCE_OF_LINK:
            return False
        if self._taken[address] >= AT_ONCE_OF_ADDRESS and not is_local:
            return False
        self._total += 1
        self._taken.update((link, address))
        return True

    def give_back(self, link: str, address: str) -> None:
        """A download has ended."""
        self._total -= 1
        self._taken -= Counter((link, address))


class Download(Response):
    """A response with ``pieces`` as its body.

    ``ended`` tells whether the right to the file has ended. ``done`` is always called at the end.
    """

    def __init__(
        self,
        status: int,
        headers: Mapping[str, str],
        pieces: AsyncGenerator[Buffer],
        ended: Callable[[], bool],
        done: Callable[[], None],
    ) -> None:
        self.status_code, self.background = status, None
        self.init_headers(headers)
        self._pieces, self._ended, self._done = pieces, ended, done

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        sending = asyncio.ensure_future(self._send(send))
        watching = asyncio.ensure_future(self._watch(receive))
        try:
            await asyncio.wait((sending, watching), return_when=asyncio.FIRST_COMPLETED)
        finally:
            sending.cancel()
            watching.cancel()
            whole, why = await asyncio.gather(sending, watching, return_exceptions=True)
            self._done()
            if whole is not True:
                _log.info("download cut", reason=_told(whole, why))
                abort(scope)
                # Let the connection close before uvicorn checks the length of the body.
                await asyncio.sleep(0)
        if isinstance(whole, Exception) and not isinstance(whole, CloudVergeError | TimeoutError):
            _log.error("download failed", exc_info=whole)

    async def _send(self, send: Send) -> bool:
        await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
        async with aclosing(self._pieces):
            async for piece in self._pieces:
                view = memoryview(piece)
                for start in range(0, len(view), SLICE_BYTES):
                    await self._send_slice(send, view[start : start + SLICE_BYTES], more=True)
        await self._send_slice(send, b"", more=False)
        return True

    async def _send_slice(self, send: Send, body: Buffer, *, more: bool) -> None:
        async with asyncio.timeout(STALLED_S):
            await send({"type": "http.response.body", "body": body, "more_body": more})

    async def _watch(self, receive: Receive) -> str:
        """Wait for a reason to stop, and return it."""
        leaving = asyncio.ensure_future(_left(receive))
        try:
            while not self._ended():
                if (await asyncio.wait((leaving,), timeout=LOOK_EVERY_S))[0]:
                    return "the client has disconnected"
        finally:
            leaving.cancel()
        return "the link has ended"


def _told(whole: object, why: object) -> str:
    if isinstance(whole, CloudVergeError):
        return whole.message
    if isinstance(whole, TimeoutError):
        return f"the client took no data for {STALLED_S:g} s"
    return why if isinstance(why, str) else "the server stops"


async def _left(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
