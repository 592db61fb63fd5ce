"""Connections to other chunkservers.

Requests on one connection are sent in the order of ``begin``, even if they arrive while it is being opened. The chain
relies on this. A broken connection is opened again for the next request. All waiting is limited: ``CONNECT_S`` to
connect, ``PROGRESS_S`` for an answer. A server of the same machine is reached without TLS
(``cloudverge_wire.localsocket``).

The mount chooses the next server of a chain. Its ticket lists the permitted places (``rights``). In addition,
``hosts`` from the metaserver prevents connections (which carry our server ticket) to other machines.
"""

import asyncio
import ssl as tls
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Unavailable
from cloudverge_protocol.ids import ServerId
from cloudverge_protocol.messages import FrameType, Hello, Message, Place
from cloudverge_wire.frameclient import FrameClient, Reply

CONNECT_S: Final = 5.0
PROGRESS_S: Final = 10.0
LINKS_MAX: Final = 256

Address = tuple[str, int]


class _Waiting(NamedTuple):
    kind: FrameType
    message: Message
    body: Sequence[Buffer]
    answer: asyncio.Future[Reply]


class Link:
    """The connection to one server, opened when needed."""

    def __init__(self, address: Address, hello: Callable[[], Hello], ssl: tls.SSLContext | None) -> None:
        self._address = address
        self._hello = hello
        self._ssl = ssl
        self._client: FrameClient | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._waiting: list[_Waiting] = []

    @property
    def idle(self) -> bool:
        """Whether no request is waiting for the connection to open."""
        return self._connecting is None

    def begin(self, kind: FrameType, message: Message, body: Sequence[Buffer] = ()) -> asyncio.Future[Reply]:
        """Send a request, at once or when the connection is open. The future gets the reply or an error."""
        client = self._client
        if client is not None and not client.closed and self._connecting is None:
            return client.begin(kind, message, body, timeout_s=PROGRESS_S)
        answer: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        self._waiting.append(_Waiting(kind, message, body, answer))
        if self._connecting is None:
            self._connecting = asyncio.create_task(self._connect())
        return answer

    async def _connect(self) -> None:
        try:
            host, port = self._address
            self._client = await FrameClient.connect(
                host, port, self._hello, ssl=self._ssl, timeout_s=CONNECT_S
            )
            self._client = await self._client.prefer_local(CONNECT_S)
        except CloudVergeError as error:
            self._give_up(error)
        except Exception as error:  # a malformed address from the caller
            self._give_up(Unavailable(Code.UNREACHABLE, f"{self._address[0]}: {error}"))
        else:
            self._send_waiting(self._client)
        finally:
            self._connecting = None

    def _give_up(self, error: CloudVergeError) -> None:
        waiting, self._waiting = self._waiting, []
        for request in waiting:
            if not request.answer.done():
                request.answer.set_exception(type(error)(error.code, error.message))

    def _send_waiting(self, client: FrameClient) -> None:
        waiting, self._waiting = self._waiting, []
        for request in waiting:
            sent = client.begin(request.kind, request.message, request.body, timeout_s=PROGRESS_S)
            sent.add_done_callback(partial(_hand_on, request.answer))

    def close(self) -> None:
        """Close the connection. Unanswered requests fail with UNREACHABLE."""
        if self._connecting is not None:
            self._connecting.cancel()
        self._give_up(Unavailable(Code.UNREACHABLE, "this chunkserver is stopping"))
        if self._client is not None:
            self._client.close()


def _hand_on(answer: asyncio.Future[Reply], done: asyncio.Future[Reply]) -> None:
    if answer.done():
        return
    error = done.exception()
    if error is not None:
        answer.set_exception(error)
    else:
        answer.set_result(done.result())


class Links:
    """One connection per address. If there are more than ``LINKS_MAX``, the least recently used one is closed."""

    def __init__(self, hello: Callable[[], Hello], ssl: tls.SSLContext | None = None) -> None:
        self._hello = hello
        self._ssl = ssl
        self._links: OrderedDict[Address, Link] = OrderedDict()
        self.hosts: Mapping[ServerId, str] | None = None  # None: the metaserver has not sent them yet

    def check_host(self, place: Place) -> None:
        """Refuse an address that does not belong to the named server, or to any server if this one is new."""
        if self.hosts is None:
            return
        known = self.hosts.get(place.server)
        if place.host != known and (known is not None or place.host not in self.hosts.values()):
            raise Denied(Code.FORBIDDEN, f"chunkserver {place.server} is not known at {place.host}")

    def to(self, place: Place) -> Link:
        """The connection to ``place``."""
        address = (place.host, place.port)
        link = self._links.get(address)
        if link is None:
            link = self._links[address] = Link(address, self._hello, self._ssl)
            if len(self._links) > LINKS_MAX:
                self._links.popitem(last=False)[1].close()
        self._links.move_to_end(address)
        return link

    def close(self) -> None:
        """Close all connections."""
        for link in self._links.values():
            link.close()
        self._links.clear()
