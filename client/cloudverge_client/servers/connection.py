"""Requests and replies over one connection to a server.

Many calls can be in progress at once. Replies arrive in any order and wake their callers. After any failure (a lost
connection, invalid data, an incomplete send) the connection is closed for ever, and ``Link`` opens the next one.

A call times out at the earlier of two limits:

- No bytes have arrived or left on the connection for the call's timeout. So a large body on a slow network does not
  fail merely because it takes longer than the timeout.
- ``STRETCH`` times the timeout has passed, even if bytes still move. This time starts again whenever bytes arrive,
  because the call's reply may be queued behind other replies. It stops starting again once the server has answered a
  call that began later than this one.

One watchdog per connection checks all timeouts, because two cancel scopes per call would double a call's cost. The
watchdog sleeps while no call is in progress.

The timeouts are extended further while the network is congested (see ``Congestion``).
"""

import itertools
import math
import ssl
from collections.abc import Awaitable, Callable, Sequence

import trio

from cloudverge_client.servers.congestion import Congestion
from cloudverge_client.servers.dialing import dial
from cloudverge_client.servers.tlserrors import tls_expected
from cloudverge_client.servers.transport import Transport, speaks_tls
from cloudverge_client.waiting import IDLE_TICK_S, tick_within
from cloudverge_protocol import codec
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, ProtocolFault, Unavailable, make_error
from cloudverge_protocol.frames import Frame, FrameReader
from cloudverge_protocol.messages import ErrorReply, FrameType, Hello, HelloReply, Message

STRETCH = 4
WATCH_EVERY_S = 1.0
WATCH_IDLE_S = 5.0  # the watchdog ends after this time without a call
# The calls that even an idle mount makes.
IDLE_CALLS = frozenset((FrameType.HELLO, FrameType.SESSION_RENEW, FrameType.EVENTS))
HelloSource = Callable[[], Awaitable[Hello]]


class _Waiter:
    """A call in progress: its request, and later its reply."""

    __slots__ = (
        "error",
        "event",
        "frame",
        "is_idle",
        "is_sent",
        "kind",
        "queued_until",
        "started",
        "timeout_s",
    )

    def __init__(self, kind: FrameType, timeout_s: float) -> None:
        self.kind = kind
        self.started = self.queued_until = trio.current_time()
        self.timeout_s = timeout_s
        # While only the routine calls of an idle mount are in progress, the watchdog wakes just every ``IDLE_TICK_S``.
        self.is_idle = kind in IDLE_CALLS and timeout_s >= IDLE_TICK_S
        self.is_sent = False
        self.event = trio.Event()
        self.frame: Frame | None = None
        self.error: CloudVergeError | None = None


class Connection:
    """One connection to a server. ``Connection.open`` makes it, and many tasks may ``call`` at the same time."""

    def __init__(
        self, transport: Transport, peer: str, nursery: trio.Nursery, congestion: Congestion | None = None
    ) -> None:
        self._congestion = congestion
        self._transport = transport
        self._peer = peer
        self._nursery = nursery
        self._is_watched = False
        self._long_pause: trio.CancelScope | None = None  # cancelling this ends a long sleep of the watchdog
        self._ids = itertools.count(1)
        self._waiting: dict[int, _Waiter] = {}
        self._sending = trio.Lock()
        self._last_progress = trio.current_time()
        self._received_at = 0.0
        self._frame_began = math.inf  # when the first bytes of an incomplete frame arrived
        self._answered_start = 0.0  # when the newest answered call began
        self.fastest_s = math.inf  # the duration of the fastest answered call
        self.closed = False
        self.is_greeting = False  # true until the server accepts the HELLO of ``greet_ahead``
        self.server: HelloReply | None = None

    @classmethod
    async def open(
        cls,
        host: str,
        port: int,
        hello: HelloSource,
        nursery: trio.Nursery,
        *,
        tls: ssl.SSLContext | None = None,
        timeout_s: float = 5.0,
        congestion: Congestion | None = None,
        ahead: bool = False,
    ) -> Connection:
        """Connect and ``greet``, or ``greet_ahead``. Raises Unavailable, or the error that the server answers.

        Raises Untrusted if the server cannot prove its identity, or if only one side uses TLS.
        """
        connection = cls(
            await dial(host, port, tls=tls, timeout_s=timeout_s), f"{host}:{port}", nursery, congestion
        )
        nursery.start_soon(connection._receive_frames)
        try:
            await (connection.greet_ahead if ahead else connection.greet)(hello, timeout_s=timeout_s)
        except Unavailable as error:
            connection.close()
            if tls is None and error.code == Code.UNREACHABLE and await speaks_tls(host, port):
                raise tls_expected(f"{host}:{port}") from None
            raise
        except BaseException:
            connection.close()
            raise
        return connection

    async def greet(self, hello: HelloSource, *, timeout_s: float = 5.0) -> None:
        """Authenticate with a HELLO request, and wait for the answer.

        A repeated HELLO renews the connection's ticket.
        """
        reply, _ = await self.call(FrameType.HELLO, await hello(), timeout_s=timeout_s)
        assert isinstance(reply, HelloReply)
        self.server = reply

    async def greet_ahead(self, hello: HelloSource, *, timeout_s: float = 5.0) -> None:
        """Send HELLO without waiting for the answer. The server checks it before it reads the next request.

        If it is refused, the connection is closed, its calls fail, and ``is_greeting`` stays set.
        """
        request_id = next(self._ids) & 0xFFFFFFFF
        head = codec.encode_request(FrameType.HELLO, request_id, await hello())
        waiter = self._waiting[request_id] = _Waiter(FrameType.HELLO, timeout_s)
        self.is_greeting = True
        if not self._is_watched:
            self._is_watched = True
            self._nursery.start_soon(self._watch)
        await self._send((head,))
        waiter.is_sent = True
        self._nursery.start_soon(self._end_greeting, waiter)

    async def _end_greeting(self, waiter: _Waiter) -> None:
        await waiter.event.wait()
        try:
            self._reply_of(FrameType.HELLO, waiter)
        except CloudVergeError as error:
            self._fail_all(error)
        else:
            self.is_greeting = False

    async def call(
        self, kind: FrameType, message: Message, body: Sequence[Buffer] = (), *, timeout_s: float = 30.0
    ) -> tuple[Message, memoryview]:
        """Send a request and wait for its reply and the reply's body.

        Raises the error the server answered, or Unavailable(UNREACHABLE, TIMEOUT).
        """
        if self.closed:
            raise Unavailable(Code.UNREACHABLE, f"the connection to {self._peer} is lost")
        request_id = next(self._ids) & 0xFFFFFFFF
        waiter = self._waiting[request_id] = _Waiter(kind, timeout_s)
        if not self._is_watched:
            self._is_watched = True
            self._nursery.start_soon(self._watch)
        elif self._long_pause is not None and not waiter.is_idle:
            self._long_pause.cancel()
        try:
            head = codec.encode_request(kind, request_id, message, sum(map(len, body)))
            await self._send((head, *body))
            waiter.is_sent = True
            await waiter.event.wait()
        finally:
            self._waiting.pop(request_id, None)
        return self._reply_of(kind, waiter)

    @property
    def is_idle(self) -> bool:
        """Whether no call is in progress."""
        return not self._waiting

    async def _send(self, buffers: Sequence[Buffer]) -> None:
        try:
            self._sending.acquire_nowait()  # usually free; an await would cost a scheduler turn
        except trio.WouldBlock:
            await self._sending.acquire()
        try:
            await self._send_whole(buffers)
        finally:
            self._sending.release()

    async def _send_whole(self, buffers: Sequence[Buffer]) -> None:
        if self.closed:
            raise Unavailable(Code.UNREACHABLE, f"the connection to {self._peer} is lost")
        whole = False
        try:
            await self._transport.send(buffers)
            whole = True
            self._last_progress = trio.current_time()
        except (OSError, trio.ClosedResourceError) as error:
            raise Unavailable(Code.UNREACHABLE, f"{self._peer}: {error}") from error
        finally:
            if not whole:  # a part of a frame may have been sent, so no other frame can follow
                self.close()

    async def _watch(self) -> None:
        """Fail the calls that have waited too long without progress."""
        idle_at, was_woken = trio.current_time() + WATCH_IDLE_S, False
        while not self.closed and (self._waiting or trio.current_time() < idle_at):
            is_idle = not was_woken and all(waiter.is_idle for waiter in self._waiting.values())
            now, next_look = trio.current_time(), IDLE_TICK_S if is_idle else WATCH_EVERY_S
            if self._waiting:
                idle_at = now + WATCH_IDLE_S
            for request_id, waiter in list(self._waiting.items()):
                left = self._patience_left_s(waiter, now)
                if left <= 0:
                    self._give_up(request_id, waiter)
                else:
                    next_look = min(next_look, left)
            with trio.CancelScope() as pause:
                self._long_pause = pause if is_idle else None
                await trio.sleep_until(tick_within(max(0.005, next_look)))
            was_woken = pause.cancel_called
        self._is_watched = False

    def _patience_left_s(self, waiter: _Waiter, now: float) -> float:
        progress_at = max(self._last_progress, self._transport.sent_at)
        quiet_until = max(waiter.started, progress_at) + waiter.timeout_s
        if waiter.started >= self._answered_start:
            waiter.queued_until = max(waiter.started, self._received_at)
        deadline = min(quiet_until, waiter.queued_until + waiter.timeout_s * STRETCH)
        if self._congestion is not None:
            deadline = self._congestion.deadline(
                deadline, max(waiter.started, self._received_at), is_within_frame=self._frame_began <= now
            )
        return deadline - now

    def _give_up(self, request_id: int, waiter: _Waiter) -> None:
        if not waiter.is_sent:
            self.close()  # the request is stuck in the socket; all senders get an error
            return
        del self._waiting[request_id]
        waiter.error = Unavailable(Code.TIMEOUT, f"{self._peer} did not answer {waiter.kind.name} in time")
        waiter.event.set()

    def _reply_of(self, kind: FrameType, waiter: _Waiter) -> tuple[Message, memoryview]:
        if waiter.error is not None:
            raise make_error(waiter.error.code, waiter.error.message)
        assert waiter.frame is not None
        reply = codec.decode_reply(kind, waiter.frame)
        if isinstance(reply, ErrorReply):
            error = make_error(reply.code, reply.message)
            error.retry_after_s = reply.retry_after_s
            raise error
        return reply, waiter.frame.body

    async def _receive_frames(self) -> None:
        reader = FrameReader()
        reason: CloudVergeError = Unavailable(Code.UNREACHABLE, f"{self._peer} closed the connection")
        try:
            while received := await self._transport.receive_into(reader.get_buffer()):
                self._last_progress = self._received_at = now = trio.current_time()
                if self._congestion is not None:
                    self._congestion.received(received, self._frame_began, now)
                    self._frame_began = min(self._frame_began, now)
                reader.buffer_updated(received)
                while (frame := reader.next_frame()) is not None:
                    self._frame_began = math.inf
                    self._deliver(frame)
        except OSError as error:
            reason = Unavailable(Code.UNREACHABLE, f"{self._peer}: {error}")
        except trio.ClosedResourceError:
            pass
        except ProtocolFault as fault:
            reason = Unavailable(Code.UNREACHABLE, f"{self._peer} sent invalid data: {fault}")
        finally:
            self._fail_all(reason)

    def _deliver(self, frame: Frame) -> None:
        waiter = self._waiting.pop(frame.request_id, None)
        if waiter is not None:  # None: the caller has given up
            self._answered_start = max(self._answered_start, waiter.started)
            self.fastest_s = min(self.fastest_s, self._received_at - waiter.started)
            waiter.frame = frame
            waiter.event.set()

    def _fail_all(self, reason: CloudVergeError) -> None:
        self.close()
        waiting, self._waiting = self._waiting, {}
        for waiter in waiting.values():
            waiter.error = reason
            waiter.event.set()

    def close(self) -> None:
        """Close at once. Calls in progress fail with UNREACHABLE."""
        if not self.closed:
            self.closed = True
            self._transport.close()
