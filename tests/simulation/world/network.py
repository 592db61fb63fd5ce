"""TCP connections with rates and delays. A device's link can be cut, and its connections can be dropped."""

import asyncio
import errno
import random
from collections import deque

import trio

from tests.simulation.world import clock

SEND_BUFFER_BYTES = 256 * 1024
SEGMENT_S = 0.05  # connections take turns on a link
UNACKNOWLEDGED_S = 4.0  # the clients' TCP_USER_TIMEOUT
RETRANSMIT_S = 0.2
STALL_EVERY = 25


class Link:
    """The way between a machine and the servers. Both directions have the rate."""

    def __init__(self, name, bytes_per_s=1e9, delay_s=0.0003):
        self.name, self.bytes_per_s, self.delay_s = name, bytes_per_s, delay_s
        self.is_cut = False
        self.stall_s = 0.0  # of a connection after each STALL_EVERY segments in a row, as after lost packets
        self.free_at = {"up": 0.0, "down": 0.0}
        self.sockets = {}

    def drop_connections(self):
        for each in list(self.sockets):
            each.fail(errno.ECONNRESET)


class Pipe:
    """One direction of a connection. The receiver gets b"" at its end."""

    def __init__(self, network, link, direction, sender, receiver):
        self._network, self._link, self._direction = network, link, direction
        self._sender, self._receiver, self._after = sender, receiver, network.scheduler.after
        self.unsent, self._flying = bytearray(), deque()
        self._is_busy = self._is_ended = False

    def send(self, data):
        if not self._is_ended:
            self.unsent += data
            self._start()

    def end(self):
        if not self._is_ended:
            self._is_ended = True
            self._start()

    def _start(self):
        if not self._is_busy:
            self._is_busy, self._in_a_row = True, 0
            self._after(0, self._transmit)

    def _transmit(self, stalled_s=0.0):
        link = self._link
        if link.is_cut:
            if stalled_s >= UNACKNOWLEDGED_S and self._direction == "up":
                self._sender.fail(errno.ETIMEDOUT)
            return self._after(RETRANSMIT_S, self._transmit, stalled_s + RETRANSMIT_S)
        segment = bytes(self.unsent[: int(link.bytes_per_s * SEGMENT_S)])
        del self.unsent[: len(segment)]
        if not segment and not self._is_ended:
            self._is_busy = False
            return None
        takes_s = max(0.0, link.free_at[self._direction] - clock.now()) + len(segment) / link.bytes_per_s
        link.free_at[self._direction] = clock.now() + takes_s
        self._flying.append(segment)
        self._after(takes_s + link.delay_s * random.uniform(1, 2), self._arrive)
        if segment:
            self._in_a_row += 1
            self._after(takes_s + (0 if self._in_a_row % STALL_EVERY else link.stall_s), self._transmit)
        return self._sender.wake()

    def _arrive(self):
        segment = self._flying.popleft()
        self._network.record(self._link.name, self._direction, len(segment))
        self._receiver.received(segment)


class ClientSocket:
    """The client's ``Transport``."""

    def __init__(self, link, port):
        self.port = port
        self._link, self._inbox, self._waiting = link, bytearray(), trio.lowlevel.ParkingLot()
        self._error, self._is_ended = 0, False
        self.sent_at, self.pipe = 0.0, None
        link.sockets[self] = None

    def wake(self):
        self._waiting.unpark_all()

    def received(self, data):
        self._inbox += data
        self._is_ended |= not data
        self.wake()

    def fail(self, number):
        self.pipe.unsent.clear()
        self.close(number)

    def close(self, number=errno.EBADF):
        self._error = self._error or number
        self._link.sockets.pop(self, None)
        self.pipe.end()
        self.wake()

    def _check(self):
        if self._error:
            raise OSError(self._error, errno.errorcode[self._error])

    def is_readable(self):
        return bool(self._inbox or self._is_ended or self._error)

    async def receive_into(self, view):
        while not self.is_readable():
            await self._waiting.park()
        self._check()
        count = min(len(view), len(self._inbox))
        view[:count] = self._inbox[:count]
        del self._inbox[:count]
        return count

    async def send(self, buffers):
        self._check()
        self.pipe.send(b"".join(buffers))
        while len(self.pipe.unsent) > SEND_BUFFER_BYTES:
            await self._waiting.park()
            self._check()
            self.sent_at = clock.now()


class ServerSocket(asyncio.Transport):
    """The socket of a process. It receives also while that is frozen, as a kernel does."""

    def __init__(self, process, protocol=None):
        super().__init__({"peername": ("127.0.0.1", 1)})
        self._process, self._protocol, self._inbox = process, protocol, bytearray()
        self._is_paused = self._is_closed = self._is_ended = False
        self.pipe = None
        process.resources[self] = None

    def accept(self, make_protocol):
        self._protocol = make_protocol()
        self._protocol.connection_made(self)

    def received(self, data):
        self._inbox += data
        self._is_ended |= not data
        self._process.call_soon(self._deliver)

    def _deliver(self):
        while self._inbox and not self._is_paused and not self._is_closed:
            view = self._protocol.get_buffer(-1)
            count = min(len(view), len(self._inbox))
            view[:count] = self._inbox[:count]
            del self._inbox[:count], view
            self._protocol.buffer_updated(count)
        if self._is_ended and not self._inbox and not self._is_closed and not self._protocol.eof_received():
            self.close()

    def pause_reading(self):
        self._is_paused = True

    def resume_reading(self):
        self._is_paused = False
        self._process.call_soon(self._deliver)

    def write(self, data):
        self.pipe.send(data)

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            del self._process.resources[self]
            self.pipe.end()
            self._process.call_soon(lambda: self._protocol.connection_lost(None))

    def abort(self):
        self.pipe.unsent.clear()
        self.close()

    def is_closing(self):
        return self._is_closed

    def can_write_eof(self):
        return False

    def get_write_buffer_size(self):
        return len(self.pipe.unsent)

    def set_write_buffer_limits(self, high=None, low=None):
        """The requests of three clients never reach them."""

    def wake(self):
        """No server waits for room."""


class Network:
    """A port names a server. ``record`` hears of each segment."""

    def __init__(self, scheduler, record):
        self.scheduler, self.record = scheduler, record
        self._listeners = {}
        self._between_servers = Link("servers")

    def listen(self, port, process, make_protocol):
        self._listeners[port] = process, make_protocol

    def _join(self, link, port, make_socket):
        process, make_protocol = self._listeners.get(port, (None, None))
        if process is None or process.is_dead:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        near, far = make_socket(), ServerSocket(process)
        near.pipe, far.pipe = Pipe(self, link, "up", near, far), Pipe(self, link, "down", far, near)
        process.call_soon(far.accept, make_protocol)
        return near

    def connect_server(self, process, port, protocol):
        return self._join(self._between_servers, port, lambda: ServerSocket(process, protocol))

    async def connect_client(self, link, port):
        await round_trip(link)
        return self._join(link, port, lambda: ClientSocket(link, port))


async def round_trip(link):
    await trio.sleep(2 * link.delay_s)
    while link.is_cut:  # noqa: ASYNC110  as TCP repeats a packet
        await trio.sleep(RETRANSMIT_S)
