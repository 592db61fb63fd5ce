"""uvicorn's HTTP parser with limits for the size and time of request headers.

uvicorn's httptools protocol accepts headers and trailers without a limit, from any caller. Here, all bytes of a
request except its body may not exceed ``HEAD_BYTES``, and the headers must be complete ``HEAD_WITHIN_S`` after their
first byte, or after the start of the connection. Otherwise the connection is closed.

With ``abort``, an application can close a connection in the middle of its answer.
"""

import asyncio
from collections.abc import MutableMapping
from email.utils import formatdate
from typing import Any

from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from cloudverge_wire.accept import Leave

HEAD_BYTES = 64 * 1024
HEAD_WITHIN_S = 10.0
IDLE_END_S = 0.5

_ABORT = "cloudverge.abort"
_TOO_LARGE = b"HTTP/1.1 431 Request Header Fields Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"


def abort(scope: MutableMapping[str, Any]) -> None:
    """Close the connection of this request at once. Unsent data is lost."""
    scope["extensions"][_ABORT]["call"]()


class BoundedHttpProtocol(HttpToolsProtocol):
    """One HTTP connection."""

    _beside_body_bytes = 0
    _head_timer: asyncio.TimerHandle | None = None
    leave: Leave

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        if self.leave.relayed_for:
            self.client = self.leave.relayed_for, 0
        self._expect_head()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_head_timer()
        self.leave()
        super().connection_lost(exc)

    def data_received(self, data: bytes | memoryview) -> None:
        self._beside_body_bytes += len(data)
        super().data_received(data)
        if self._beside_body_bytes > HEAD_BYTES and not self.transport.is_closing():
            self.transport.write(_TOO_LARGE)
            self.transport.close()

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self.server_state.default_headers = [(b"date", formatdate(usegmt=True).encode())]
        self.scope["extensions"] = {_ABORT: {"call": self.transport.abort}}
        self._expect_head()

    def on_headers_complete(self) -> None:
        self._stop_head_timer()
        super().on_headers_complete()

    def on_body(self, body: bytes) -> None:
        self._beside_body_bytes -= len(body)
        super().on_body(body)

    def on_message_complete(self) -> None:
        self._beside_body_bytes = 0
        super().on_message_complete()

    def shutdown(self) -> None:
        """TLS waits for the peer to confirm a close, but a client does not read a connection that is in its pool."""
        if not self.transport.is_closing():
            super().shutdown()
        if self.transport.is_closing():
            self.loop.call_later(IDLE_END_S, self._end)

    def _end(self) -> None:
        if self in self.connections:
            self.transport.abort()

    def _expect_head(self) -> None:
        if self._head_timer is None:
            self._head_timer = self.loop.call_later(HEAD_WITHIN_S, self._give_up)

    def _stop_head_timer(self) -> None:
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None

    def _give_up(self) -> None:
        self._head_timer = None
        self.transport.close()
