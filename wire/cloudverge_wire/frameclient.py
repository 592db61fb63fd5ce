"""A frame connection from one server to another, with several requests at a time.

Requests are sent in the order of ``begin``; replies arrive in any order. After any failure, the connection stays
closed, and the owner opens a new one. When the last HELLO is ``RENEW_S`` old, another one is sent before the next
request, without waiting. The other side verifies it before it handles what follows.

Every request has a deadline. One timer serves all of them. If more than ``WRITE_MAX_BYTES`` are unsent, new requests
fail with UNAVAILABLE. Callers that send much data await ``drained`` in between.
"""

import asyncio
import socket
import ssl as tls
from collections.abc import Callable, Sequence
from typing import cast

from cloudverge_protocol import codec
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, ProtocolFault, Unavailable, make_error
from cloudverge_protocol.frames import Frame, FrameReader
from cloudverge_protocol.messages import ErrorReply, FrameType, Hello, HelloReply, Message
from cloudverge_wire.limits import WRITE_HIGH_BYTES, write_frame
from cloudverge_wire.listen import tune_stream
from cloudverge_wire.localsocket import connect_locally

Reply = tuple[Message, memoryview]

RENEW_S = 40.0
CALL_TIMEOUT_S = 30.0
CONNECT_TIMEOUT_S = 5.0
WRITE_MAX_BYTES = 256 * 1024 * 1024
# The kernel closes a connection whose data was not acknowledged for this time. Otherwise, it would go on for minutes
# after the other server has started again.
UNACKNOWLEDGED_MS = 15_000


class _Call:
    __slots__ = ("deadline", "future", "kind")

    def __init__(self, kind: FrameType, future: asyncio.Future[Reply], deadline: float) -> None:
        self.kind, self.future, self.deadline = kind, future, deadline


def _is_same_server(one: HelloReply, other: HelloReply) -> bool:
    return (one.cluster, one.server, one.local_socket) == (other.cluster, other.server, other.local_socket)


class FrameClient(asyncio.BufferedProtocol):
    """One connection. Use ``FrameClient.connect``."""

    def __init__(self, address: str, hello: Callable[[], Hello]) -> None:
        self.address = address
        self.server: HelloReply | None = None
        self._hello = hello
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._reader = FrameReader()
        self._calls: dict[int, _Call] = {}
        self._last_id = 0
        self._greeted_at = 0.0
        self._token, self._is_refused = "", False  # of the last HELLO
        self._timer: asyncio.TimerHandle | None = None
        self._lost: CloudVergeError | None = None
        self._resumed: asyncio.Future[None] | None = None  # while writing is paused

    @classmethod
    async def connect(
        cls,
        host: str,
        port: int,
        hello: Callable[[], Hello],
        *,
        ssl: tls.SSLContext | None = None,
        timeout_s: float = CONNECT_TIMEOUT_S,
    ) -> FrameClient:
        """Connect and send HELLO; raises Unavailable, or the server's refusal."""
        address, loop = f"{host}:{port}", asyncio.get_running_loop()
        try:
            async with asyncio.timeout(timeout_s):
                _, client = await loop.create_connection(lambda: cls(address, hello), host, port, ssl=ssl)
        except TimeoutError:
            raise Unavailable(Code.TIMEOUT, f"{address} did not accept within {timeout_s:g} s") from None
        except OSError as error:
            raise Unavailable(Code.UNREACHABLE, f"{address}: {error}") from error
        try:
            await client._greet(timeout_s)
        except BaseException:
            client.close()
            raise
        return client

    async def prefer_local(self, timeout_s: float = CONNECT_TIMEOUT_S) -> FrameClient:
        """A connection through the server's ``localsocket``, which replaces this unused one. In any doubt, this one."""
        if self.server is None or not self.server.local_socket:
            return self
        try:
            sock = connect_locally(self.server.local_socket)
        except OSError:  # the server is on another machine, or it runs as another user
            return self
        local = FrameClient(self.address, self._hello)
        chosen = self
        try:
            await self._loop.create_unix_connection(lambda: local, sock=sock)
            await local._greet(timeout_s)
            if local.server is not None and _is_same_server(local.server, self.server):
                chosen = local
        except OSError, CloudVergeError:
            pass
        finally:
            (local if chosen is self else self).close()
        return chosen

    async def call(
        self,
        kind: FrameType,
        message: Message,
        body: Sequence[Buffer] = (),
        *,
        timeout_s: float = CALL_TIMEOUT_S,
    ) -> Reply:
        """Send a request and wait for its reply: (message, body). Raises the error in the answer, or Unavailable."""
        await self.drained(timeout_s)
        return await self.begin(kind, message, body, timeout_s=timeout_s)

    def begin(
        self,
        kind: FrameType,
        message: Message,
        body: Sequence[Buffer] = (),
        *,
        timeout_s: float = CALL_TIMEOUT_S,
    ) -> asyncio.Future[Reply]:
        """Send a request now. The future gets the reply or an error. Cancelling it only ends the waiting.

        Never raises: errors are in the future. ``body`` is not copied and must not change.
        """
        future: asyncio.Future[Reply] = self._loop.create_future()
        trouble = self._trouble()
        if trouble is not None:
            future.set_exception(trouble)
            return future
        try:
            if isinstance(message, Hello):
                self._token, self._is_refused = message.token, False
            elif self._is_renewal_due():
                self._renew()
            self._send(kind, message, body, future, timeout_s)
        except CloudVergeError as fault:  # too large for a frame, or there is no token
            future.set_exception(fault)
        return future

    async def drained(self, timeout_s: float = CALL_TIMEOUT_S) -> None:
        """Wait until the server has received enough of the sent data; raises Unavailable."""
        if self._resumed is not None:
            try:
                async with asyncio.timeout(timeout_s):
                    await asyncio.shield(self._resumed)
            except TimeoutError:
                raise Unavailable(Code.TIMEOUT, f"{self.address} takes no more data") from None

    @property
    def closed(self) -> bool:
        """Whether the connection is closed."""
        return self._lost is not None or self._transport is None or self._transport.is_closing()

    def close(self) -> None:
        """Close the connection at once. Unanswered calls fail with UNREACHABLE."""
        if self._transport is not None:
            self._transport.abort()
        self._fail_all(Unavailable(Code.UNREACHABLE, f"the connection to {self.address} was closed"))

    # --- sending --------------------------------------------------------------------------------------

    def _trouble(self) -> CloudVergeError | None:
        transport = self._transport
        if self._lost is not None:
            return make_error(self._lost.code, self._lost.message)
        if transport is None or transport.is_closing():
            return Unavailable(Code.UNREACHABLE, f"the connection to {self.address} is lost")
        if transport.get_write_buffer_size() > WRITE_MAX_BYTES:
            return Unavailable(
                Code.UNAVAILABLE, f"{self.address} is too slow: {WRITE_MAX_BYTES} bytes unsent"
            )
        return None

    def _send(
        self,
        kind: FrameType,
        message: Message,
        body: Sequence[Buffer],
        future: asyncio.Future[Reply],
        timeout_s: float,
    ) -> None:
        self._last_id = self._last_id % 0xFFFFFFFF + 1
        head = codec.encode_request(kind, self._last_id, message, sum(map(len, body)))
        deadline = self._loop.time() + timeout_s
        self._calls[self._last_id] = _Call(kind, future, deadline)
        self._watch(deadline)
        assert self._transport is not None
        write_frame(self._transport, head, body)

    async def _greet(self, timeout_s: float) -> None:
        reply, _ = await self.begin(FrameType.HELLO, self._hello(), timeout_s=timeout_s)
        assert isinstance(reply, HelloReply)
        self.server = reply
        self._greeted_at = self._loop.time()

    def _is_renewal_due(self) -> bool:
        """A leap of the date ends a token early. Sending that one again would only close the connection."""
        if self._loop.time() > self._greeted_at + RENEW_S:
            return True
        return self._is_refused and self._hello().token != self._token

    def _renew(self) -> None:
        self._greeted_at = self._loop.time()
        future = self.begin(FrameType.HELLO, self._hello())
        # a refusal closes the connection anyway
        future.add_done_callback(lambda done: done.cancelled() or done.exception())

    # --- receiving ------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)  # uvloop's are not subclasses
        self._transport = transport
        sock = transport.get_extra_info("socket")
        if sock is not None:
            tune_stream(sock)
        if sock is not None and sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
        transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)

    def connection_lost(self, exc: Exception | None) -> None:
        why = f"{self.address}: {exc}" if exc else f"{self.address} closed the connection"
        self._fail_all(Unavailable(Code.UNREACHABLE, why))

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._reader.get_buffer()

    def buffer_updated(self, nbytes: int) -> None:
        self._reader.buffer_updated(nbytes)
        try:
            while (frame := self._reader.next_frame()) is not None:
                self._deliver(frame)
        except ProtocolFault as fault:
            self._fail_all(
                Unavailable(Code.UNREACHABLE, f"{self.address} sent invalid data: {fault.message}")
            )
            if self._transport is not None:
                self._transport.abort()

    def _deliver(self, frame: Frame) -> None:
        call = self._calls.pop(frame.request_id, None)
        if call is None or call.future.done():  # the caller does not wait any more
            return
        try:
            reply = codec.decode_reply(call.kind, frame)
        except ProtocolFault as fault:
            call.future.set_exception(fault)
            return
        if isinstance(reply, ErrorReply):
            self._is_refused |= reply.code == Code.UNAUTHORIZED
            error = make_error(reply.code, reply.message)
            error.retry_after_s = reply.retry_after_s
            call.future.set_exception(error)
        else:
            call.future.set_result((reply, frame.body))

    def _fail_all(self, reason: CloudVergeError) -> None:
        self._lost = self._lost or reason
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        calls, self._calls = self._calls, {}
        for call in calls.values():
            if not call.future.done():
                call.future.set_exception(make_error(reason.code, reason.message))
        self.resume_writing()

    def pause_writing(self) -> None:
        if self._resumed is None:
            self._resumed = self._loop.create_future()

    def resume_writing(self) -> None:
        if self._resumed is not None and not self._resumed.done():
            self._resumed.set_result(None)
        self._resumed = None

    # --- deadlines ------------------------------------------------------------------------------------

    def _watch(self, deadline: float) -> None:
        if self._timer is not None:
            if self._timer.when() <= deadline:
                return
            self._timer.cancel()
        self._timer = self._loop.call_at(deadline, self._expire)

    def _expire(self) -> None:
        self._timer = None
        now = self._loop.time()
        for request_id, call in list(self._calls.items()):
            if call.future.done():
                del self._calls[request_id]
            elif call.deadline <= now:
                del self._calls[request_id]
                late = Unavailable(Code.TIMEOUT, f"{self.address} did not answer {call.kind.name} in time")
                call.future.set_exception(late)
        if self._calls:
            self._watch(min(call.deadline for call in self._calls.values()))
