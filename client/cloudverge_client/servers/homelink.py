"""The ``Link`` (a connection that reopens itself) to our space's home, in a cluster with several metaservers.

Any metaserver names the home, and the link connects there. If it cannot, the metaserver that it has reached forwards
the requests: the link makes a *detour*, and tries the direct way again after growing pauses. When a metaserver fails,
the link tries the other metaservers, whose addresses come from the last HELLO reply and from the identity ticket. With
only one metaserver, this is a plain ``Link``.
"""

import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final
from urllib.parse import urlsplit

import trio
from msgspec.structs import replace

from cloudverge_client.servers.answering import first_answering
from cloudverge_client.servers.connection import Connection, HelloSource
from cloudverge_client.servers.contact import Contact
from cloudverge_client.servers.outage import ping
from cloudverge_client.servers.reconnect import Link
from cloudverge_client.servers.route import Address
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_protocol.messages import FrameType, Hello, Message

MOVES_MAX: Final = 4  # the most redirections that one call follows
OTHERS_MAX: Final = 3  # the most other metaservers that one attempt to connect tries
HURRIED_S: Final = 2.0  # the timeout for connecting while another way is left to try
FIRST_DETOUR_S: Final = 5.0
LONGEST_DETOUR_S: Final = 3600.0
_DETOUR_GROWTH: Final = 8


class HomeLink(Link):
    """A ``Link`` that follows its space to the home metaserver.

    ``address`` returns the first metaserver, and ``further`` the HOST:PORT of the others in the identity ticket.
    ``admit`` gets the id of the database history of each new connection before its first call, and raises if the link
    must not use that connection.
    """

    def __init__(
        self,
        address: Callable[[], Address],
        hello: HelloSource,
        nursery: trio.Nursery,
        *,
        tls: ssl.SSLContext | None = None,
        distrusted: Callable[[], None] | None = None,
        contact: Contact | None = None,
        further: Callable[[], Sequence[str]] = tuple,
        admit: Callable[[str], None] = lambda _: None,
    ) -> None:
        super().__init__(address, self._greeting, nursery, tls=tls, distrusted=distrusted, contact=contact)
        self._plain_hello, self._further, self._admit = hello, further, admit
        self._known: list[Address] = []
        self._tried: list[Address] = []  # in the order of the tries, the latest last
        # Connections to earlier homes, open until their calls are answered.
        self._former: set[Connection] = set()
        self._is_detour = False
        self._detour_until = 0.0
        self._detour_s = FIRST_DETOUR_S

    async def _greeting(self) -> Hello:
        hello = await self._plain_hello()
        self._is_detour = trio.current_time() < self._detour_until
        return replace(hello, follows=not self._is_detour)

    def _greeting_due(self) -> bool:
        return super()._greeting_due() or (self._is_detour and trio.current_time() >= self._detour_until)

    async def _send(
        self, kind: FrameType, message: Message, body: Sequence[Buffer], timeout_s: float, probes: bool
    ) -> tuple[Message, memoryview]:
        for _ in range(MOVES_MAX):
            connection = await self._ready(probes=probes)
            try:
                return await connection.call(kind, message, body, timeout_s=timeout_s)
            except Unavailable as error:
                if error.code == Code.TIMEOUT and probes and self.named():
                    # Try another metaserver next: this one is silent, and its spaces may have moved.
                    connection.close()
                if error.code != Code.NOT_HOME:
                    raise
                home = _address_in(error.message)
            finally:
                if connection in self._former and connection.is_idle:
                    self._former.discard(connection)
                    connection.close()
            await self._follow(connection, home)
        raise Unavailable(Code.UNAVAILABLE, "this space is moving to another metaserver: try again")

    async def _follow(self, told_on: Connection, home: Address | None) -> None:
        async with self._opening:
            if told_on is not self._connection or trio.current_time() < self._detour_until:
                return  # another call has followed the redirection already
            asked_at, direct = trio.current_time(), None
            if home is not None:
                with suppress(CloudVergeError):
                    direct = await self._try(home, HURRIED_S)
            if direct is None:
                self._detour_until = trio.current_time() + self._detour_s
                self._detour_s = min(LONGEST_DETOUR_S, self._detour_s * _DETOUR_GROWTH)
                self._greeted_at = float("-inf")
                return
            self._connection, self._greeted_at, self._detour_s = direct, asked_at, FIRST_DETOUR_S
            if told_on.is_idle:
                told_on.close()
            self._former = {each for each in (*self._former, told_on) if not each.closed}

    async def _connect(self, address: Address, timeout_s: float, *, ahead: bool = False) -> Connection:
        """Connect to ``address`` or another metaserver, the least recently tried first.

        If all fail, it raises a refusal of our ticket if there was one, else the error of ``address``. It waits for the
        answer to HELLO even with ``ahead``, because only that answer shows whether a metaserver is the home.
        """
        self._detour_until, self._detour_s = 0.0, FIRST_DETOUR_S
        named = self.named()
        self._tried = [each for each in self._tried if each in (address, *named)]
        others = sorted(set(named) - {address}, key=self._age)[:OTHERS_MAX]
        order = sorted([address, *others], key=self._age)
        # At the first connection, ping them all. A mount that waited for a frozen metaserver would start offline.
        if self.server is None:
            begins = await first_answering(
                [address, *sorted(set(named) - {address})], partial(ping, tls=self._tls)
            )
            order = list(dict.fromkeys([begins, *order]))
        errors: dict[Address, CloudVergeError] = {}
        for each in order:
            try:
                return await self._try(each, timeout_s if each == order[-1] else HURRIED_S)
            except CloudVergeError as error:
                errors[each] = error
        refusals = (error for error in errors.values() if error.code == Code.UNAUTHORIZED)
        raise next(refusals, errors[address])

    async def _try(self, address: Address, timeout_s: float) -> Connection:
        self._tried = [*(each for each in self._tried if each != address), address]
        connection = await super()._connect(address, timeout_s)
        assert connection.server is not None
        try:
            self._admit(connection.server.history)
        except CloudVergeError:
            connection.close()
            raise
        return connection

    def _age(self, address: Address) -> int:
        return self._tried.index(address) if address in self._tried else -1

    def named(self) -> list[Address]:
        """The addresses of the cluster's metaservers, from HELLO replies and from the ticket.

        A metaserver that is alone names none. The earlier list is then kept, because the others may return.
        """
        if self.server is not None and self.server.metaservers:
            self._known = list(filter(None, map(_address_in, self.server.metaservers)))
        return list(dict.fromkeys([*self._known, *filter(None, map(_address_in, self._further()))]))

    def close(self) -> None:
        """See ``Link``."""
        super().close()
        while self._former:
            self._former.pop().close()


def _address_in(text: str) -> Address | None:
    with suppress(ValueError):
        parts = urlsplit(f"//{text}")
        if parts.hostname and parts.port:
            return parts.hostname, parts.port
    return None
