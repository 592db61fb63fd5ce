"""``/relay/KEY``: copies bytes between a WebSocket and a server of the cluster (docs/protocol.md).

The bytes are the client's TLS connection to that server, which checks all rights itself. The relay cannot read them.
"""

import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import structlog
import trio
from starlette.types import Receive, Scope, Send

from cloudverge_web.connections import MESSAGE_BYTES_MAX, hang_up, refuse_websocket
from cloudverge_web.front.targets import Target, Targets
from cloudverge_web.front.tunnellimits import TunnelLimits
from cloudverge_wire.relayed import preface_for

PATH: Final = "/relay/"
ANSWER_S: Final = 1.0
IDLE_S: Final = 20.0  # proxies close connections that are silent for a minute
UNREAD_S: Final = 120.0
CLOSE_S: Final = 5.0
_BROKEN: Final = (OSError, trio.TooSlowError, trio.BrokenResourceError, trio.ClosedResourceError)

_log = structlog.get_logger("cloudverge.web")


class Relay:
    """All tunnels of this process."""

    def __init__(self, targets: Targets, limits: TunnelLimits, join_token: str) -> None:
        self._targets, self._limits, self._join_token = targets, limits, join_token
        self._running: set[trio.CancelScope] = set()

    def close(self) -> None:
        """End all tunnels. They never end by themselves, and would delay the end of the server."""
        for running in self._running:
            running.cancel()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one WebSocket."""
        key, client = scope["path"].removeprefix(PATH).lower(), scope["client"][0]
        # Browsers send an Origin, and no page may use the relay.
        is_plain = scope["http_version"] == "1.1" and b"origin" not in dict(scope["headers"])
        target = await self._targets.find(key) if is_plain else None
        if target is None:
            return await refuse_websocket(send)
        seat = self._limits.take(client, key if target.is_chunkserver else "", trio.current_time())
        if seat is None:
            return await refuse_websocket(send, 429)
        with trio.CancelScope() as running:
            self._running.add(running)
            try:
                await self._serve(target, client, receive, send)
            finally:
                self._running.remove(running)
                self._limits.give_back(seat)
                hang_up()

    async def _serve(self, target: Target, client: str, receive: Receive, send: Send) -> None:
        try:
            server = await self._targets.connect(target)
        except _BROKEN as error:
            _log.info("a tunnel cannot be opened", to=target.address, reason=repr(error.__cause__ or error))
            return await refuse_websocket(send, 502)
        async with server:
            await send({"type": "websocket.accept"})
            preface = b"" if target.is_chunkserver else preface_for(client, self._join_token, time.time())
            await _Tunnel(server, receive, send).run(preface)


class _Tunnel:
    """Both directions of one tunnel. Empty messages tell the client that its line works."""

    def __init__(self, server: trio.SocketStream, receive: Receive, send: Send) -> None:
        self._server, self._receive, self._send = server, receive, send
        self._answer_at = math.inf
        self._waiting = trio.CancelScope()

    async def run(self, preface: bytes) -> None:
        async def until_it_ends(direction: Callable[[], Awaitable[None]]) -> None:
            with suppress(*_BROKEN):
                await direction()
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(until_it_ends, lambda: self._up(preface))
            nursery.start_soon(until_it_ends, self._down)

    async def _up(self, preface: bytes) -> None:
        await self._pass_on(preface)
        while (message := await self._receive())["type"] != "websocket.disconnect":
            if data := message.get("bytes"):
                self._answer_at = min(self._answer_at, trio.current_time() + ANSWER_S)
                self._waiting.deadline = self._answer_at
                await self._pass_on(data)
            elif message["type"] != "websocket.connect":
                return  # text and empty messages are not part of the protocol

    async def _pass_on(self, data: bytes) -> None:
        """If the server has closed, the other direction still delivers its last words, and then ends the tunnel."""
        with trio.fail_after(UNREAD_S), suppress(trio.BrokenResourceError):
            await self._server.send_all(data)

    async def _down(self) -> None:
        while True:
            data = b""
            with trio.move_on_at(min(self._answer_at, trio.current_time() + IDLE_S)) as self._waiting:
                if not (data := await self._server.receive_some(MESSAGE_BYTES_MAX)):
                    break
            self._answer_at = math.inf
            await self._send({"type": "websocket.send", "bytes": data})
        await self._send({"type": "websocket.close"})
        await trio.sleep(CLOSE_S)  # the client closes first, or a reset could overtake the last bytes
