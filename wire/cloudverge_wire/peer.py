"""One accepted frame connection: first HELLO, then requests, which are answered in any order.

Order of the checks (``admission``): the first 24 bytes must announce a small HELLO before any memory is allocated for
the caller. The token is verified before the next frame is read. The end of the caller's right is checked before the
header of each later request is decoded. All callers without a valid token get the same refusal.

Limits: at most ``IN_FLIGHT`` requests and ``IN_FLIGHT_BYTES`` of their bodies and expected replies may be unanswered.
Beyond that, or while the caller does not read its replies, nothing more is read from it. So a connection needs at
most IN_FLIGHT_BYTES + WRITE_HIGH_BYTES + one frame. With ``shares``, all connections of a caller share this limit.
``callers`` limits the number of its connections. A caller that does not read its replies is disconnected.

Requests are passed to the handler in the order of arrival, by a plain call. The handler returns the answer itself (no
task), or an awaitable (which runs as a task). If the connection is lost, its tasks continue to their end, because
half a request is worse than one without an answer. A new HELLO may change ``identity`` while requests are running, so
a handler reads it at its start.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import partial
from typing import Final, cast

import structlog

from cloudverge_protocol import codec
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, ProtocolFault, Unavailable
from cloudverge_protocol.frames import MAX_FRAME_BYTES, PREFIX_BYTES, Frame, FrameReader
from cloudverge_protocol.messages import REQUESTS, Empty, ErrorReply, FrameType, Hello, Message
from cloudverge_wire.admission import (
    HELLO_WITHIN_S,
    Authenticate,
    Introduce,
    admit,
    is_small_hello,
    unauthorized,
)
from cloudverge_wire.backpressure import Backpressure
from cloudverge_wire.limits import WRITE_HIGH_BYTES, Callers, Cost, InFlight, Shares, cost_of, write_frame
from cloudverge_wire.misconduct import misconduct

Answer = tuple[Message, Sequence[Buffer]]

FLUSH_S = 1.0
LINGER_S: Final = 1.0

log = structlog.get_logger("cloudverge.wire")


type Handle = Callable[[Peer, FrameType, Message, memoryview], Answer | Awaitable[Answer] | None]


class Peer(asyncio.BufferedProtocol):
    """One caller. Handlers use ``identity``, ``address``, ``reply``, ``fail``, ``drained`` and ``close``."""

    def __init__(
        self,
        authenticate: Authenticate,
        introduce: Introduce,
        handle: Handle,
        peers: set[Peer],
        shares: Shares | None = None,
        callers: Callers | None = None,
        frame_bytes: int = MAX_FRAME_BYTES,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._clock = clock
        self.address = "?"
        self._transport: asyncio.Transport | None = None
        self._reading = True
        self._replies = Backpressure()
        self._parting = False  # refused: further input is thrown away
        self._authenticate, self._introduce, self._handle = authenticate, introduce, handle
        self._peers, self._shares, self._callers = peers, shares, callers
        self._caller: Hashable | None = None  # the key in ``callers`` for which this connection counts
        self.identity: object | None = None
        self.hello: Hello | None = None
        self._authority_ends_s: float | None = None
        self._reader = FrameReader(frame_bytes)
        self._first: memoryview | None = memoryview(bytearray(PREFIX_BYTES))  # until it has been checked
        self._first_bytes = 0
        self._tasks: set[asyncio.Future[Answer]] = set()
        self._greeting: asyncio.Task[None] | None = None
        self._in_flight = InFlight()
        self._stopping = False  # the server is stopping: no more requests
        self._hello_timer: asyncio.TimerHandle | None = None
        self._idle = asyncio.Event()
        self._idle.set()
        self._gone = asyncio.Event()

    async def finish(self, grace_s: float) -> None:
        """Accept no more requests, answer the running ones, then close. After ``grace_s``, cancel them."""
        self._stopping = True
        self._set_reading(False)
        if not await _came(self._idle, grace_s):
            for task in self._tasks:
                task.cancel()
            await _came(self._idle, FLUSH_S)
        self.close()
        if not await _came(self._gone, FLUSH_S) and self._transport is not None:
            self._transport.abort()

    # --- asyncio's side -------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)  # uvloop's are not subclasses
        self._transport = transport
        name = transport.get_extra_info("peername")
        self.address = f"{name[0]}:{name[1]}" if isinstance(name, tuple) else str(name)
        transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        self._hello_timer = asyncio.get_running_loop().call_later(HELLO_WITHIN_S, self.refuse)
        self._peers.add(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._peers.discard(self)
        self._cancel_hello_timer()
        if self._greeting is not None:
            self._greeting.cancel()
        self._in_flight.forget(self._advance)
        if self._callers is not None:
            self._callers.leave(self._caller)
        self._transport = None
        self._gone.set()
        self._replies.resume()

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._parting:
            return memoryview(bytearray(PREFIX_BYTES * 1024))
        if self._first is not None:
            return self._first[self._first_bytes :]
        return self._reader.get_buffer()

    def buffer_updated(self, nbytes: int) -> None:
        if self._parting:
            return
        if self._first is not None:
            self._first_bytes += nbytes
            if self._first_bytes == PREFIX_BYTES:
                self._judge_first(self._first)
            return
        self._reader.buffer_updated(nbytes)
        self._advance()

    def eof_received(self) -> bool:
        if self.identity is None and not self._parting and self._greeting is None:
            self.refuse()
        return False

    def resume_writing(self) -> None:
        self._replies.resume()
        asyncio.get_running_loop().call_soon(self._advance)

    # --- frames ---------------------------------------------------------------------------------------

    def _judge_first(self, prefix: memoryview) -> None:
        self._first = None
        if not is_small_hello(prefix):
            self.refuse()
            return
        self._reader.get_buffer()[:PREFIX_BYTES] = prefix
        self._reader.buffer_updated(PREFIX_BYTES)
        self._advance()

    def _held(self) -> bool:
        """Whether the next request must wait."""
        return self._replies.paused or self._stopping or self._greeting is not None or self._in_flight.full

    def _advance(self) -> None:
        if self.closed:
            return
        try:
            while not self._parting and not self._held() and (frame := self._reader.next_frame()) is not None:
                self._take(frame)
        except ProtocolFault as fault:
            self._lose_framing(fault)
        if self._in_flight.full:
            self._in_flight.hold(self._advance)
        self._set_reading(self._parting or not self._held())

    def _take(self, frame: Frame) -> None:
        if frame.type == FrameType.HELLO:
            self._greet(frame)
        elif self.identity is None:
            self.refuse(frame.type, frame.request_id)
        elif self._authority_has_ended():
            self.fail(frame.type, frame.request_id, unauthorized())
        else:
            self._serve(frame)

    def _authority_has_ended(self) -> bool:
        return self._authority_ends_s is not None and self._clock() >= self._authority_ends_s

    def _serve(self, frame: Frame) -> None:
        try:
            kind, message = codec.decode_request(frame)
            if kind is FrameType.PING:
                self.reply(kind, frame.request_id, Empty())
                return
            answer = self._handle(self, kind, message, frame.body)
        except Exception as error:
            self._fail_with(frame.type, frame.request_id, error)
            return
        if answer is None:
            return
        if isinstance(answer, tuple):
            self._answer(kind, frame.request_id, answer)
            return
        self._run(kind, frame.request_id, cost_of(frame, message), answer)

    def _run(self, kind: FrameType, request_id: int, cost: Cost, work: Awaitable[Answer]) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        self._in_flight.add(cost)
        self._idle.clear()
        task.add_done_callback(partial(self._done, kind, request_id, cost, self._in_flight))

    def _done(
        self,
        kind: FrameType,
        request_id: int,
        cost: Cost,
        in_flight: InFlight,
        task: asyncio.Future[Answer],
    ) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            self.fail(kind, request_id, Unavailable(Code.UNAVAILABLE, "the server is stopping: try again"))
        elif (error := task.exception()) is not None:
            self._fail_with(kind, request_id, error)
        else:
            self._answer(kind, request_id, task.result())
        if not self._tasks:
            self._idle.set()
        in_flight.remove(cost)

    def _answer(self, kind: FrameType, request_id: int, answer: Answer) -> None:
        try:
            self.reply(kind, request_id, *answer)
        except Exception as error:
            self._fail_with(kind, request_id, error)

    def _fail_with(self, kind: int, request_id: int, error: BaseException) -> None:
        if not isinstance(error, CloudVergeError):
            log.error("request failed", frame_type=kind, peer=self.address, exc_info=error)
            error = Unavailable(Code.INTERNAL, "internal error: the server's log has the details")
        if error.is_suspicious:
            request = FrameType(kind).name if kind in REQUESTS else "unknown"
            misconduct.note(self.identity, request, error.code, peer=self.address)
        self.fail(kind, request_id, error.with_traceback(None))  # which keeps the request in memory

    # --- HELLO and its refusal ------------------------------------------------------------------------

    def _greet(self, frame: Frame) -> None:
        try:
            _, hello = codec.decode_request(frame)
        except ProtocolFault:
            self.refuse(frame.type, frame.request_id)
            return
        assert isinstance(hello, Hello)
        self._cancel_hello_timer()
        self._greeting = asyncio.ensure_future(self._admit(frame.request_id, hello))

    async def _admit(self, request_id: int, hello: Hello) -> None:
        try:
            identity, reply = await admit(hello, self._authenticate, self._introduce)
            if self._callers is not None:
                self._caller = self._callers.enter(identity, self._caller)
        except CloudVergeError as error:
            self._refuse_with(FrameType.HELLO, request_id, error)
        else:
            self.identity, self.hello = identity, hello
            if self._shares is not None:
                self._in_flight.forget(self._advance)
                self._in_flight = self._shares.of(identity)
            self._authority_ends_s = getattr(identity, "exp", None)
            self.reply(FrameType.HELLO, request_id, reply)
        finally:
            self._greeting = None
            asyncio.get_running_loop().call_soon(self._advance)

    def _cancel_hello_timer(self) -> None:
        if self._hello_timer is not None:
            self._hello_timer.cancel()
            self._hello_timer = None

    def refuse(self, kind: int = FrameType.HELLO, request_id: int = 0) -> None:
        """Send the one answer for callers without a valid token, then close."""
        self._refuse_with(kind, request_id, unauthorized())

    def _refuse_with(self, kind: int, request_id: int, error: CloudVergeError) -> None:
        self.identity = None
        self.fail(kind, request_id, error)
        self._part()

    def _lose_framing(self, fault: ProtocolFault) -> None:
        if self.identity is None:
            self.refuse()
        else:
            self.fail(0, 0, fault)
            self._part()

    # --- sending --------------------------------------------------------------------------------------------

    def pause_writing(self) -> None:
        if self._transport is not None:
            self._replies.pause(self._transport, self.address)
        self._set_reading(False)

    def reply(self, kind: int, request_id: int, message: Message, body: Sequence[Buffer] = ()) -> None:
        """Answer a request. It is not an error if the caller has disconnected. ``body`` must not change afterwards."""
        head = codec.encode_reply(kind, request_id, message, sum(map(len, body)))
        if self._transport is not None and not self._transport.is_closing() and not self._parting:
            write_frame(self._transport, head, body)

    def fail(self, kind: int, request_id: int, error: CloudVergeError, retry_after_s: float = 0.0) -> None:
        """Answer a request with an error."""
        if self._transport is not None and not self._transport.is_closing() and not self._parting:
            reply = ErrorReply(error.code, error.message, retry_after_s or error.retry_after_s)
            self._transport.write(codec.encode_error(kind, request_id, reply))

    async def drained(self) -> None:
        """Wait until the caller has read enough of its replies; raises Unavailable if it has disconnected."""
        await self._replies.wait()
        if self.closed:
            raise Unavailable(Code.UNREACHABLE, f"{self.address} has disconnected")

    async def gone(self) -> None:
        """Wait until the connection has ended."""
        await self._gone.wait()

    @property
    def closed(self) -> bool:
        """Whether nothing more can be sent to this caller."""
        return self._transport is None or self._transport.is_closing()

    def close(self) -> None:
        """Send buffered data, then close."""
        if self._transport is not None:
            self._transport.close()

    def _set_reading(self, wanted: bool) -> None:
        if wanted != self._reading and self._transport is not None and not self._transport.is_closing():
            self._reading = wanted
            if wanted:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def _part(self) -> None:
        """Close so that the last reply arrives: closing with unread input would reset the connection."""
        if self._transport is None or self._parting or self._transport.is_closing():
            return
        self._parting = True
        if self._transport.can_write_eof():
            self._transport.write_eof()
            self._set_reading(True)
            asyncio.get_running_loop().call_later(LINGER_S, self.close)
        else:
            self._transport.close()


async def _came(event: asyncio.Event, within_s: float) -> bool:
    try:
        async with asyncio.timeout(within_s):
            await event.wait()
    except TimeoutError:
        return False
    return True
