"""Hypercorn's connections, such that no client can end the server or occupy it for ever.

In Hypercorn 0.18, an error in the HTTP code of one connection ends the whole server: a damaged request for HTTP/2 is
enough. It also waits without limit for clients that do not read, and goes on storing a WebSocket message that it
has found too large. If a request is answered before its body has arrived, Hypercorn closes the connection without
saying so.
"""

import dataclasses
import socket
import ssl
from collections.abc import Sequence
from contextvars import ContextVar
from typing import Final

import h11
import hypercorn.protocol
import hypercorn.protocol.ws_stream
import hypercorn.trio.run
import structlog
import trio
from hypercorn.config import Config, Sockets
from hypercorn.events import Closed, Event, RawData
from hypercorn.protocol.events import Event as StreamEvent
from hypercorn.protocol.events import Response
from hypercorn.protocol.h11 import H11Protocol
from hypercorn.protocol.ws_stream import FrameTooLargeError, WebsocketBuffer
from hypercorn.trio.tcp_server import TCPServer
from starlette.types import Send
from wsproto.events import Message

from cloudverge_wire.httperrors import UNAUTHORIZED_BODY
from cloudverge_wire.listen import TlsFiles, server_tls

UNREAD_S: Final = 300.0  # a paused video is read again later; browsers then ask for the rest
MESSAGE_BYTES_MAX: Final = 64 * 1024  # of a WebSocket

_log = structlog.get_logger("cloudverge.web")
_serving: ContextVar[trio.CancelScope] = ContextVar("serving")


def hang_up() -> None:
    """End the connection of this WebSocket. Hypercorn would keep it for ever if messages are still unread."""
    _serving.get().cancel()


async def refuse_websocket(send: Send, status: int = 401) -> None:
    """Answer a request for a WebSocket with an error. The 401 is that of all servers."""
    body = UNAUTHORIZED_BODY if status == 401 else b""
    headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(body))]
    await send({"type": "websocket.http.response.start", "status": status, "headers": headers})
    await send({"type": "websocket.http.response.body", "body": body})


class _BoundedMessage(WebsocketBuffer):
    def extend(self, event: Message) -> None:  # type: ignore[type-arg]
        try:
            super().extend(event)
        except FrameTooLargeError:
            raise ConnectionAbortedError("a message is too large") from None


class _AnnouncedClose(H11Protocol):
    async def stream_send(self, event: StreamEvent) -> None:
        # Without the header, a client whose upload is refused sends its next request into a closed connection.
        if isinstance(event, Response) and self.connection.their_state is h11.SEND_BODY:
            event = dataclasses.replace(event, headers=[*event.headers, (b"connection", b"close")])
        await super().stream_send(event)


class Connection(TCPServer):
    """One connection."""

    async def run(self) -> None:
        """Serve it. An error ends only this connection."""
        try:
            with trio.CancelScope() as serving:
                _serving.set(serving)
                await super().run()
        except Exception as error:
            _log.info("a connection has failed", reason=repr(error))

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
hypercorn.protocol.H11Protocol = _AnnouncedClose  # type: ignore[attr-defined]
hypercorn.protocol.ws_stream.WebsocketBuffer = _BoundedMessage  # type: ignore[misc]


class Listener(Config):
    """Hypercorn's settings, with sockets and TLS of our own."""

    accesslog = None
    errorlog = None
    include_server_header = False
    graceful_timeout = 5.0
    keep_alive_timeout = 60.0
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
