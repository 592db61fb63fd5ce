"""The link to the metaserver that is the home of our space, in a cluster with several metaservers.

Any metaserver names the home, and the link goes there. If it cannot, the metaserver that it has reached forwards the
requests: the link makes a *detour*, and tries the direct way again after growing pauses. When a metaserver fails, the
link tries the others that the last one, or auth, has named. With only one metaserver, this is a plain ``Link``.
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

MOVES_MAX: Final = 4  # during one call
OTHERS_MAX: Final = 3  # that one attempt to connect tries
HURRIED_S: Final = 2.0  # to connect, if there is another way
FIRST_DETOUR_S: Final = 5.0
LONGEST_DETOUR_S: Final = 3600.0
_DETOUR_GROWTH: Final = 8


class HomeLink(Link):
    """``address`` gives the metaserver that the cluster has named, and ``further`` HOST:PORT of those in the ticket.

    ``admit`` gets the history of each new connection before its first call, and raises if the link must not use it.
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
        self._tried: list[Address] = []  # the one tried last is the last
        self._former: set[Connection] = set()  # until their calls are answered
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
                    connection.close()  # its spaces may have moved, and it cannot say so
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
                return  # another call has heard it, too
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
        """Try ``address`` and the others, the one that has just failed last. Raises the most telling error.

        It ignores ``ahead``, because only the answer to HELLO shows whether a metaserver is the home.
        """
        self._detour_until, self._detour_s = 0.0, FIRST_DETOUR_S
        named = self.named()
        self._tried = [each for each in self._tried if each in (address, *named)]
        others = sorted(set(named) - {address}, key=self._age)[:OTHERS_MAX]
        order = sorted([address, *others], key=self._age)
        if self.server is None:  # a new mount must not wait for a frozen one, or it would start offline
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
        """The metaservers that were named last. One that is alone names none, and the others may return."""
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
