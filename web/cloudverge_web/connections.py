"""Hypercorn's connections, such that no client can occupy the server for ever, and none waits for ever.

Hypercorn waits without limit for a client that does not read, and for the rest of a body that the answer has made
needless. It keeps the connection of an answer that was cut, so its client would wait for the missing bytes. And it does
not tell a request that its client has closed the connection.
"""

import dataclasses
import socket
import ssl
import sys
from collections.abc import Sequence
from contextvars import ContextVar
from typing import Final

import h11
import hypercorn.protocol
import hypercorn.trio.run
import structlog
import trio
from hypercorn.config import Config, Sockets
from hypercorn.events import Closed, Event, RawData, Updated
from hypercorn.logging import Logger
from hypercorn.protocol.events import Event as StreamEvent
from hypercorn.protocol.events import Response, StreamClosed
from hypercorn.protocol.h2 import H2Protocol
from hypercorn.protocol.h11 import H11Protocol
from hypercorn.protocol.http_stream import AppState, HTTPStream
from hypercorn.trio.tcp_server import TCPServer
from starlette.types import Send

from cloudverge_wire.httperrors import UNAUTHORIZED_BODY
from cloudverge_wire.listen import TlsFiles, server_tls

UNREAD_S: Final = 300.0  # a paused video is read again later; browsers then ask for the rest
MESSAGE_BYTES_MAX: Final = 64 * 1024  # of a WebSocket

_log = structlog.get_logger("cloudverge.web")
_serving: ContextVar[trio.CancelScope] = ContextVar("serving")


def hang_up() -> None:
    """End the connection of this request. Hypercorn would keep a WebSocket for ever if messages are still unread."""
    _serving.get().cancel()


async def refuse_websocket(send: Send, status: int = 401) -> None:
    """Answer a request for a WebSocket with an error. The 401 is that of all servers."""
    body = UNAUTHORIZED_BODY if status == 401 else b""
    headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(body))]
    await send({"type": "websocket.http.response.start", "status": status, "headers": headers})
    await send({"type": "websocket.http.response.body", "body": body})


class _Http1(H11Protocol):
    async def stream_send(self, event: StreamEvent) -> None:
        is_body_unread = self.connection.their_state is h11.SEND_BODY
        is_answer_cut = self.connection.our_state in (h11.SEND_RESPONSE, h11.SEND_BODY)
        match event:
            case Response() if is_body_unread:
                # The header lets the client stop its upload, and send its next request on a new connection.
                event = dataclasses.replace(event, headers=[*event.headers, (b"connection", b"close")])
            case StreamClosed() if is_answer_cut:
                hang_up()
            case StreamClosed() if is_body_unread:
                # Closing at once would reset the connection, and a client that still sends could lose the answer.
                await self.send(Updated(idle=True))
        await super().stream_send(event)

    async def _maybe_recycle(self) -> None:
        """Read the next request only when the handler of this one has returned.

        Hypercorn does so already when both bodies are complete, and then drops the connection without an answer.
        """
        if self.stream is None:
            await super()._maybe_recycle()


class _Failures(Logger):
    async def exception(self, message: str, *args: object, **kwargs: object) -> None:
        """Log one line without a traceback, because any stranger can send damaged requests."""
        _log.info("a connection has failed", reason=repr(sys.exception()))


class Connection(TCPServer):
    """One connection."""

    async def run(self) -> None:
        """Serve it until it ends, or until ``hang_up``."""
        with trio.CancelScope() as serving:
            _serving.set(serving)
            await super().run()

    async def _read_data(self) -> None:
        """Read until the client ends its half of the connection, and then tell its requests."""
        await super()._read_data()
        match self.protocol.protocol:
            case H11Protocol(stream=HTTPStream() as request) if request.app_state is not AppState.CLOSED:
                # The request stays open, because a script may close its sending half and still wait for the answer.
                await request.app_put({"type": "http.disconnect"})
            case H2Protocol():
                await self.protocol.handle(Closed())

    async def protocol_send(self, event: Event) -> None:
        """Send bytes. A client that does not read them is given up."""
        if not isinstance(event, RawData):
            return await super().protocol_send(event)
        async with self.send_lock:
            with trio.move_on_after(UNREAD_S):
                try:
                    return await self.stream.send_all(event.data)
                except trio.BrokenResourceError, trio.ClosedResourceError:
                    pass
        await trio.aclose_forcefully(self.stream)
        await self.protocol.handle(Closed())


hypercorn.trio.run.TCPServer = Connection  # type: ignore[attr-defined]  # there is no setting for it
hypercorn.protocol.H11Protocol = _Http1  # type: ignore[attr-defined]


class Listener(Config):
    """Hypercorn's settings, with sockets and TLS of our own."""

    accesslog = None
    errorlog = None
    logger_class = _Failures
    include_server_header = False
    graceful_timeout = 5.0
    keep_alive_timeout = 60.0
    websocket_enable_per_message_deflate = False  # one small compressed message could fill the memory
    websocket_max_message_size = MESSAGE_BYTES_MAX

    def __init__(
        self, secure: Sequence[socket.socket], plain: Sequence[socket.socket], tls: TlsFiles | None
    ) -> None:
        super().__init__()
        self._sockets, self._tls = Sockets(list(secure), list(plain), []), tls

    def create_sockets(self) -> Sockets:
        """The sockets that already listen."""
        return self._sockets

    def create_ssl_context(self) -> ssl.SSLContext | None:
        """TLS that loads renewed certificates."""
        return server_tls(self._tls) if self._tls else None
