"""A TCP port for frames: accepts connections and creates a ``Peer`` for each.

It closes a connection if its caller does not finish a frame, or has had no valid token for a minute.

Servers need only ``serve_frames``, with three functions: ``authenticate`` checks the caller, ``hello_reply`` makes
the answer, and ``handle`` answers requests. It is called in the order of arrival; see ``peer``.
"""

import asyncio
import ssl as tls
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from cloudverge_protocol.frames import MAX_FRAME_BYTES
from cloudverge_protocol.messages import FrameType, Hello, Message
from cloudverge_wire.accept import Acceptor, Leave
from cloudverge_wire.admission import Authenticate, Introduce
from cloudverge_wire.limits import Callers, Shares
from cloudverge_wire.listen import open_listener, tune_stream
from cloudverge_wire.localsocket import open_local_listener
from cloudverge_wire.peer import Answer, Peer

__all__ = ["Answer", "FrameServer", "Peer", "serve_frames"]

MAX_CONNECTIONS: Final = 4096
LOOK_EVERY_S: Final = 30.0
AFTER_TOKEN_S: Final = 60.0


class FrameServer:
    """A listening frame port. ``port`` is the real one; ``peers`` are the current connections.

    ``local_socket`` is the name of the Unix socket that serves the same requests, if there is one.
    """

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.port = port
        self.peers: set[Peer] = set()
        self.local_socket = ""
        self._acceptors: list[Acceptor] = []
        self._looks: asyncio.TimerHandle | None = None

    def look(self) -> None:
        """Close the connections that only occupy memory, now and every ``LOOK_EVERY_S``."""
        for peer in list(self.peers):
            if isinstance(peer, _Accepted) and peer.is_useless():
                peer.close()
        self._looks = asyncio.get_running_loop().call_later(LOOK_EVERY_S, self.look)

    async def close(self, grace_s: float = 5.0) -> None:
        """Accept no more connections, answer running requests (for at most ``grace_s``), then close every
        connection.
        """
        for acceptor in self._acceptors:
            acceptor.close()
        if self._looks is not None:
            self._looks.cancel()
        await asyncio.gather(*(peer.finish(grace_s) for peer in list(self.peers)))


class _Accepted(Peer):
    """A peer that sets the options of its socket, and closes if the server has too many connections.

    With a valid token it counts for its caller (``callers``), and no longer for its address.
    """

    _progress: tuple[int, int] | None = None  # when the server looked last
    leave: Leave

    def is_useless(self) -> bool:
        """Whether the caller has not continued its frame since the last call, or has no valid token any more."""
        before, self._progress = self._progress, self._reader.progress if self._reading else None
        if self._progress is not None and self._progress == before:
            return True
        ended_s = self._authority_ends_s
        return ended_s is not None and self._clock() > ended_s + AFTER_TOKEN_S and not self._tasks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        sock = transport.get_extra_info("socket")
        if sock is not None:
            tune_stream(sock)
        super().connection_made(transport)
        self.address = self.leave.relayed_for or self.address
        if len(self._peers) > MAX_CONNECTIONS:
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self.leave()
        super().connection_lost(exc)

    async def _admit(self, request_id: int, hello: Hello) -> None:
        await super()._admit(request_id, hello)
        if self.identity is not None:
            self.leave()


async def serve_frames(
    host: str,
    port: int,
    *,
    authenticate: Authenticate,
    hello_reply: Introduce,
    handle: Callable[[Peer, FrameType, Message, memoryview], Answer | Awaitable[Answer] | None],
    ssl: tls.SSLContext | None = None,
    insecure: bool = False,
    shares: Shares | None = None,
    callers: Callers | None = None,
    frame_bytes: int = MAX_FRAME_BYTES,
    join_token: str = "",
    clock: Callable[[], float] = time.time,
    also_locally: bool = False,
) -> FrameServer:
    """Listen on ``host``:``port`` (0: any) and serve until ``close``.

    ``shares`` limits the unanswered requests of a caller, ``callers`` its connections. ``frame_bytes`` is the maximum
    size of a request, header and body. With ``join_token``, the relay can name its clients. Identities expire
    by ``clock``, which must be the one that ``authenticate`` uses. ``also_locally`` adds a ``localsocket``.

    ``authenticate`` returns the caller's identity or raises. If the identity has an attribute ``exp`` (Unix seconds),
    it is valid until then. ``handle(peer, kind, message, body)`` is a plain function, called in the order of arrival.
    It returns the answer ``(message, body buffers)``, or an awaitable of it, which runs as a task, so that later
    answers may come first. It returns None if it answers through ``peer.reply``. A CloudVergeError becomes an error
    reply; other exceptions are logged and become INTERNAL. PING and HELLO are handled here.
    """
    listener = open_listener(host, port, tls=ssl is not None, insecure=insecure)
    server = FrameServer(host, listener.getsockname()[1])

    def make(leave: Leave) -> _Accepted:
        peer = _Accepted(authenticate, hello_reply, handle, server.peers, shares, callers, frame_bytes, clock)
        peer.leave = leave
        return peer

    server._acceptors.append(Acceptor(listener, make, ssl, join_token))
    if also_locally:
        with suppress(
            OSError
        ):  # for example, a sandbox forbids Unix sockets; the callers then stay with the port
            local_listener, server.local_socket = open_local_listener()
            server._acceptors.append(Acceptor(local_listener, make))
    server.look()
    return server
