"""Keeps a connection to one server: opens it when needed, renews its token, and reconnects after a failure.

The *token* is the ticket in HELLO, the request that authenticates a connection. A *link* here is a ``Link``, not a
public web address.

If the connection is lost during a call, only calls marked as idempotent are sent again. After a failed connect, the
link waits before the next try, up to two seconds. Meanwhile, calls fail at once instead of connecting again.

The link to the metaserver reports successes and failures to a ``Contact``, which decides whether the servers are away.
While they are, it sends only calls marked with ``probes``, which find out whether the servers are back. All others fail
at once.
"""

import ssl
from collections.abc import Callable, Sequence
from functools import partial

import trio

from cloudverge_client.servers.congestion import Congestion
from cloudverge_client.servers.connection import Connection, HelloSource
from cloudverge_client.servers.contact import Contact
from cloudverge_client.waiting import RetryPolicy
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Unavailable
from cloudverge_protocol.messages import FrameType, HelloReply, Message

GREET_EVERY_S = 40.0  # tickets live 60 s
RETRY = RetryPolicy(0.05, 2.0)
# Shorter pauses while the servers do not count as away, because programs are waiting.
RETRY_WHILE_ONLINE = RetryPolicy(0.05, 0.25)


class Link:
    """Calls to one server. ``address`` is called for each new connection, because a server may move."""

    def __init__(
        self,
        address: Callable[[], tuple[str, int]],
        hello: HelloSource,
        nursery: trio.Nursery,
        *,
        tls: ssl.SSLContext | None = None,
        connect_timeout_s: float = 5.0,
        greet_every_s: float = GREET_EVERY_S,
        distrusted: Callable[[], None] | None = None,
        contact: Contact | None = None,
        congestion: Congestion | None = None,
    ) -> None:
        self._congestion = congestion
        self._address = address
        self._hello = hello
        self._nursery = nursery
        self._tls = tls
        self._connect_timeout_s = connect_timeout_s
        self._greet_every_s = greet_every_s
        self._distrusted = distrusted  # called when the server refuses our token
        self._contact = contact
        if contact is not None:
            contact.on_change(self._contact_changed)
        self._connection: Connection | None = None
        self._opening = trio.Lock()
        self._greeted_at = 0.0
        self._retry_at = 0.0
        self._failures = 0
        self._last_error: CloudVergeError | None = None

    @property
    def connected(self) -> bool:
        """Whether there is a connection that has not failed."""
        return self._connection is not None and not self._connection.closed

    @property
    def round_trip_s(self) -> float:
        """The time of the fastest call on the last connection; 0 before the first."""
        return self._connection.fastest_s if self._connection is not None else 0.0

    @property
    def server(self) -> HelloReply | None:
        """The HELLO reply of the last connection."""
        return self._connection.server if self._connection is not None else None

    async def call(
        self,
        kind: FrameType,
        message: Message,
        body: Sequence[Buffer] = (),
        *,
        timeout_s: float = 30.0,
        idempotent: bool = False,
        probes: bool = False,
    ) -> tuple[Message, memoryview]:
        """See ``Connection.call``. Connects first if necessary."""
        call = partial(self._call_believed, kind, message, body, timeout_s, probes)
        try:
            return await call()
        except Unavailable as error:
            if not (idempotent and error.code == Code.UNREACHABLE):
                raise
        return await call()

    async def _call_believed(
        self, kind: FrameType, message: Message, body: Sequence[Buffer], timeout_s: float, probes: bool
    ) -> tuple[Message, memoryview]:
        """Make the call, and repeat it once with a new token if the server refuses the current token."""
        call = partial(self._call, kind, message, body, timeout_s, probes)
        try:
            return await call()
        except Denied as error:
            if error.code != Code.UNAUTHORIZED:
                raise
            self.distrust()
        return await call()

    async def _call(
        self, kind: FrameType, message: Message, body: Sequence[Buffer], timeout_s: float, probes: bool
    ) -> tuple[Message, memoryview]:
        """Make the call once, and report to the ``Contact`` whether the server was reached."""
        contact = self._contact
        if contact is None:
            return await self._send(kind, message, body, timeout_s, probes)
        asked_at = trio.current_time()
        is_pausing = asked_at < self._retry_at
        try:
            answer = await self._send(kind, message, body, timeout_s, probes)
        except Unavailable as error:
            # The call fell into the pause after a failed connect, so the link did not try to connect. Report no
            # failure, because the server may be back.
            if is_pausing:
                raise
            if (probes or not contact.is_away) and (error.code == Code.UNREACHABLE or not self.connected):
                contact.failed(asked_at, error)
            raise
        except CloudVergeError as error:
            # An error reply shows that the server works, unless it refuses the token. In that case, the mount's
            # ``Session._refused`` asks auth. Either this device has lost its right, or the metaserver refuses a ticket
            # although the right stands, and then the servers count as away.
            if not _is_refusal(error):
                contact.answered()
            raise
        contact.answered()
        return answer

    async def _send(
        self, kind: FrameType, message: Message, body: Sequence[Buffer], timeout_s: float, probes: bool
    ) -> tuple[Message, memoryview]:
        return await (await self._ready(probes=probes)).call(kind, message, body, timeout_s=timeout_s)

    def distrust(self) -> None:
        """Send HELLO with a new token before the next call, because the server has refused the old one."""
        self._greeted_at = float("-inf")
        if self._distrusted is not None:
            self._distrusted()

    async def connection(self, *, ahead: bool = False) -> Connection:
        """An open connection, for callers whose calls must leave in order.

        With ``ahead``, its HELLO may be unanswered yet: see ``Connection.greet_ahead``.
        """
        connection = self._connection
        if connection is None or connection.closed:
            return await self._ready(ahead=ahead)
        if not self._greeting_due():
            return connection
        if not (ahead and connection.is_idle):
            return await self._ready()
        # Do not take the lock ``_opening`` here. Waiting for it would suspend a small fsync before its bytes are sent
        # to the chunkserver, and its proposal could then not travel to the metaserver at the same time.
        asked_at = trio.current_time()
        await connection.greet_ahead(self._hello, timeout_s=self._connect_timeout_s)
        self._greeted_at = asked_at
        return connection

    async def _ready(self, *, probes: bool = False, ahead: bool = False) -> Connection:
        connection = self._connection
        if connection is not None and not connection.closed and not self._greeting_due():
            return connection
        self._check(probes)
        try:
            return await self._greeted(probes=probes, ahead=ahead)
        except CloudVergeError as error:
            error.is_before_request = True
            raise

    async def _greeted(self, *, probes: bool, ahead: bool) -> Connection:
        async with self._opening:
            self._check(probes)
            connection = self._connection
            if connection is None or connection.closed:
                # After a failure, wait for the answer to HELLO. Only that shows that the server works again, and that
                # the pauses between tries may end.
                connection = await self._open(ahead=ahead and not self._failures)
            elif self._greeting_due():
                asked_at = trio.current_time()
                await connection.greet(self._hello, timeout_s=self._connect_timeout_s)
                self._greeted_at = asked_at
            return connection

    def _check(self, probes: bool) -> None:
        if self._contact is not None and not probes:
            self._contact.check()

    def _contact_changed(self, is_away: bool) -> None:
        """Close the connection when the servers go away, so that all calls in progress fail at once."""
        if is_away:
            self.close()

    def _greeting_due(self) -> bool:
        return trio.current_time() > self._greeted_at + self._greet_every_s

    async def _open(self, *, ahead: bool) -> Connection:
        now = trio.current_time()
        if now < self._retry_at and self._last_error is not None:
            raise type(self._last_error)(self._last_error.code, self._last_error.message)
        address = self._address()
        try:
            connection = await self._connect(address, self._connect_timeout_s, ahead=ahead)
        except CloudVergeError as error:
            # Do not pause after a first refusal of the token. It may only have expired while the machine was asleep,
            # and the caller can try a new one at once.
            pauses = not _is_refusal(error) or _is_refusal(self._last_error)
            self._last_error = error
            self._failures += 1
            retry = RETRY if self._contact is None or self._contact.is_away else RETRY_WHILE_ONLINE
            self._retry_at = trio.current_time() + retry.pause_s(self._failures) if pauses else 0.0
            raise
        self._connection, self._greeted_at, self._failures = connection, now, 0
        self._last_error = None
        return connection

    async def _connect(
        self, address: tuple[str, int], timeout_s: float, *, ahead: bool = False
    ) -> Connection:
        return await Connection.open(
            *address,
            self._hello,
            self._nursery,
            tls=self._tls,
            timeout_s=timeout_s,
            congestion=self._congestion,
            ahead=ahead,
        )

    def close(self) -> None:
        """Close the connection. The next call opens a new one."""
        if self._connection is not None:
            self._connection.close()


def _is_refusal(error: CloudVergeError | None) -> bool:
    """Whether a server refused the token."""
    return error is not None and error.code == Code.UNAUTHORIZED
