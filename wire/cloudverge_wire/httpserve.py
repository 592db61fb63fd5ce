"""Runs uvicorn inside an existing event loop: one application on one listening socket, without signal handlers.

``close`` stops it: it accepts no new connections, answers running requests, and closes idle connections.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Iterator

import uvicorn
lazy from starlette.types import ASGIApp

from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_wire.accept import Acceptor, Leave
from cloudverge_wire.boundedhttp import BoundedHttpProtocol
from cloudverge_wire.listen import TlsFiles, bracketed, open_listener, server_tls
from cloudverge_wire.versioncheck import CheckVersion

START_WITHIN_S = 30.0
KEEP_ALIVE_S = 7  # httpx closes idle connections after 5 s, and must be the first
GRACE_S = 5


class _Uvicorn(uvicorn.Server):
    """Accepts connections by ``Acceptor``, tells when it has started, and leaves signals to the process."""

    def __init__(
        self, config: uvicorn.Config, listener: socket.socket, tls: ssl.SSLContext | None, join_token: str
    ) -> None:
        super().__init__(config)
        self._listener, self._tls, self._join_token = listener, tls, join_token
        self.listening, self.closing = asyncio.Event(), asyncio.Event()

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup(sockets)
        self._acceptor = Acceptor(self._listener, self._protocol, self._tls, self._join_token)
        self.listening.set()

    async def main_loop(self) -> None:
        """uvicorn's own wakes ten times a second, for its end and for the date. ``BoundedHttpProtocol`` sets that."""
        await self.closing.wait()

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        self._acceptor.close()
        await super().shutdown(sockets)

    def _protocol(self, leave: Leave) -> BoundedHttpProtocol:
        protocol = BoundedHttpProtocol(self.config, self.server_state, self.lifespan.state)
        protocol.leave = leave
        return protocol

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


class HttpServer:
    """A running HTTP listener at ``url``."""

    def __init__(self, server: _Uvicorn, task: asyncio.Task[None], url: str, port: int) -> None:
        self._server, self._task = server, task
        self.url, self.port = url, port

    async def close(self) -> None:
        """Stop within GRACE_S and a little more."""
        self._server.closing.set()
        await self._task


def _configure(app: ASGIApp, is_behind_proxy: bool) -> uvicorn.Config:
    return uvicorn.Config(
        CheckVersion(app),
        loop="none",
        http=BoundedHttpProtocol,
        ws="none",
        lifespan="off",
        log_config=None,
        access_log=False,
        server_header=False,
        proxy_headers=is_behind_proxy,  # else every caller on this machine could choose its address
        timeout_keep_alive=KEEP_ALIVE_S,
        timeout_graceful_shutdown=GRACE_S,
    )


async def serve_http(
    app: ASGIApp,
    host: str,
    port: int,
    *,
    tls: TlsFiles | None = None,
    insecure: bool = False,
    join_token: str = "",
    is_behind_proxy: bool = False,
) -> HttpServer:
    """Listen on ``host``:``port`` (0: any) and serve ``app`` until ``close``.

    With ``join_token``, the relay can name its clients. ``is_behind_proxy``: believe X-Forwarded-For from loopback.
    """
    listener = open_listener(host, port, tls=tls is not None, insecure=insecure)
    return await serve_on(
        app, listener, host, tls=tls, join_token=join_token, is_behind_proxy=is_behind_proxy
    )


async def serve_on(
    app: ASGIApp,
    listener: socket.socket,
    host: str,
    *,
    tls: TlsFiles | None = None,
    join_token: str = "",
    is_behind_proxy: bool = False,
) -> HttpServer:
    """Serve ``app`` on a socket that is already listening."""
    port = listener.getsockname()[1]
    server = _Uvicorn(
        _configure(app, is_behind_proxy), listener, server_tls(tls) if tls else None, join_token
    )
    task = asyncio.ensure_future(server.serve(sockets=[]))
    listening = asyncio.ensure_future(server.listening.wait())
    await asyncio.wait((task, listening), timeout=START_WITHIN_S, return_when=asyncio.FIRST_COMPLETED)
    if not listening.done():
        listening.cancel()
        task.cancel()
        raise Unavailable(Code.UNAVAILABLE, f"the HTTP listener on {host}:{port} did not start")
    return HttpServer(server, task, f"{'https' if tls else 'http'}://{bracketed(host)}:{port}", port)
