"""A byte stream inside a WebSocket to the relay, which forwards it to a server (see ``route`` and docs/protocol.md).

Proxies acknowledge bytes themselves, so the kernel cannot notice that the network behind them is dead. Instead the
relay sends something within a second after each message, and every 20 s on an idle tunnel. If that does not arrive, the
tunnel has failed. We send no pings of our own: they would wait behind our uploads, and so end tunnels on slow networks.
"""

from collections.abc import Sequence
from functools import cache
from typing import Final, NamedTuple

import trio
from wsproto import ConnectionType, WSConnection, events
from wsproto.utilities import ProtocolError

from cloudverge_client.servers.tls import RECEIVE_BYTES, Wire
from cloudverge_protocol.checksum import Buffer

IDLE_S: Final = 50.0
LAST_LOOK_S: Final = 0.2


class Pace(NamedTuple):
    """The size of our messages, and the time in which one of them must be answered."""

    message_bytes: int
    patience_s: float


PROMPT: Final = Pace(4 * 1024, 4.0)  # for the metaserver, whose silence makes a mount work offline
BULK: Final = Pace(64 * 1024, 30.0)


class Tunnel:
    """A ``Transport`` over a connection to the relay. Call ``upgrade`` first."""

    def __init__(self, wire: Wire, pace: Pace) -> None:
        self._wire, self._pace = wire, pace
        self._socket = WSConnection(ConnectionType.CLIENT)
        self._buffer = memoryview(bytearray(RECEIVE_BYTES))
        self._received = bytearray()
        self._pong: events.Pong | None = None  # sent with the next message, because only one task may send
        self._is_open = self._has_ended = self._awaits_answer = False
        self._waiting = trio.CancelScope()

    @property
    def sent_at(self) -> float:
        """See ``Transport``."""
        return self._wire.sent_at

    async def upgrade(self, host: str, path: str) -> None:
        """Ask for the WebSocket. Raises OSError."""
        request = events.Request(host, path, extra_headers=[(b"user-agent", _user_agent())])
        await self._wire.send([self._socket.send(request)])
        while not self._is_open:
            if self._has_ended:
                raise ConnectionResetError("the connection was closed")
            self._take(await self._wire.receive_into(self._buffer))

    async def receive_into(self, view: memoryview) -> int:
        """See ``Transport``."""
        while not self._received and not self._has_ended:
            self._take(await self._receive())
        count = min(len(view), len(self._received))
        view[:count] = self._received[:count]
        del self._received[:count]
        return count

    async def _receive(self) -> int:
        limit_s = self._pace.patience_s if self._awaits_answer else IDLE_S
        with trio.move_on_at(trio.current_time() + limit_s) as self._waiting:
            return await self._wire.receive_into(self._buffer)
        # Look once more: the answer may be there, if this process was too busy to read it in time.
        with trio.move_on_after(LAST_LOOK_S):
            return await self._wire.receive_into(self._buffer)
        raise ConnectionResetError("the relay has stopped answering")

    def _take(self, count: int) -> None:
        self._awaits_answer = False
        if not count:
            self._has_ended = True
            return
        try:
            self._socket.receive_data(bytes(self._buffer[:count]))
            for event in self._socket.events():
                self._handle(event)
        except ProtocolError as error:
            raise ConnectionResetError(f"the answer is not a WebSocket: {error}") from None

    def _handle(self, event: events.Event) -> None:
        if isinstance(event, events.BytesMessage):
            self._received += event.data
        elif isinstance(event, events.AcceptConnection):
            self._is_open = True
        elif isinstance(event, events.RejectConnection):
            raise ConnectionRefusedError(f"the answer was {event.status_code}")
        elif isinstance(event, events.Ping):
            self._pong = event.response()
        elif isinstance(event, events.CloseConnection):
            self._has_ended = True

    async def send(self, buffers: Sequence[Buffer]) -> None:
        """See ``Transport``."""
        size = self._pace.message_bytes
        parts = [memoryview(each)[at : at + size] for each in buffers for at in range(0, len(each), size)]
        messages: list[events.Event] = [self._pong] if self._pong else []
        messages += [events.BytesMessage(bytearray(part)) for part in parts]
        self._pong = None
        try:
            frames = [self._socket.send(message) for message in messages]
        except ProtocolError:
            raise ConnectionResetError("the relay has closed the connection") from None
        if not self._awaits_answer:
            self._awaits_answer = True
            self._waiting.deadline = trio.current_time() + self._pace.patience_s
        await self._wire.send(frames)

    def is_readable(self) -> bool:
        """See ``Transport``."""
        return self._has_ended or self._wire.is_readable()

    def close(self) -> None:
        """See ``Transport``."""
        self._wire.close()


@cache
def _user_agent() -> bytes:
    """The User-Agent header. Without one, Cloudflare answers with a challenge for browsers."""
    # Imported here, because it is slow to load and most mounts have no tunnel.
    from importlib.metadata import version

    return f"CloudVerge/{version('cloudverge')}".encode()
