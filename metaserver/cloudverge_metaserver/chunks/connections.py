"""Connections to chunkservers. They are opened when needed, kept, and opened again after a failure.

Every call has a deadline. A server that cannot be reached causes an error after a few seconds, which the caller
handles. If there are more than ``LINKS_MAX`` connections, the least recently used one is closed.
"""

import asyncio
import ssl as tls
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.ids import ServerId
from cloudverge_protocol.messages import FrameType, Hello, Message, Place, Read, ReadReply
from cloudverge_wire.frameclient import FrameClient

CONNECT_S: Final = 3.0
CALL_S: Final = 10.0
LINKS_MAX: Final = 1024
_DELETING: Final = (FrameType.REPLICA_DELETE, FrameType.REPLICA_CLEAN)

Address = tuple[str, int]


class Links:
    """The connections to all chunkservers. ``call`` sends requests, and ``read`` fetches bytes.

    ``is_admitted`` tells whether a server's chunks are known to belong to this database. If not, requests that delete
    or clean are refused, because a wrong database would delete contents that it does not know (I15).
    """

    def __init__(
        self,
        hello: Callable[[], Hello],
        ssl: tls.SSLContext | None,
        is_admitted: Callable[[ServerId], bool],
    ) -> None:
        self._is_admitted = is_admitted
        self._hello, self._ssl = hello, ssl
        self._clients: OrderedDict[Address, FrameClient] = OrderedDict()
        self._connecting: dict[Address, asyncio.Lock] = {}

    async def call[Reply: Message](
        self,
        place: Place,
        kind: FrameType,
        message: Message,
        reply: type[Reply],
        timeout_s: float = CALL_S,
    ) -> Reply:
        """The answer of the server at ``place``; raises Unavailable, or the error that the server sends."""
        if kind in _DELETING and not self._is_admitted(place.server):
            raise Unavailable(
                Code.UNAVAILABLE, f"chunkserver {place.server} has not reported to this metaserver yet"
            )
        client = await self._client((place.host, place.port))
        answer, _ = await client.call(kind, message, timeout_s=timeout_s)
        assert isinstance(answer, reply)
        return answer

    async def read(self, place: Place, request: Read, timeout_s: float) -> tuple[ReadReply, memoryview]:
        """Bytes of a chunk from the server at ``place``. The caller must verify them."""
        client = await self._client((place.host, place.port))
        answer, body = await client.call(FrameType.READ, request, timeout_s=timeout_s)
        assert isinstance(answer, ReadReply)
        return answer, body

    async def _client(self, address: Address) -> FrameClient:
        lock = self._connecting.setdefault(address, asyncio.Lock())
        async with lock:
            known = self._clients.pop(address, None)
            if known is None or known.closed:
                host, port = address
                known = await FrameClient.connect(host, port, self._hello, ssl=self._ssl, timeout_s=CONNECT_S)
            self._clients[address] = known
            while len(self._clients) > LINKS_MAX:
                oldest, client = self._clients.popitem(last=False)
                self._connecting.pop(oldest, None)
                client.close()
            return known

    def close(self) -> None:
        """Close all connections; unanswered calls fail."""
        for client in self._clients.values():
            client.close()
        self._clients.clear()
