"""Bytes over TCP: the narrow interface to the network. It receives into a buffer and sends buffers.

With a TLS context, a transport is encrypted, and connecting fails unless the server can be verified (see
``tlserrors``).

``PlainTransport`` calls a non-blocking socket directly and suspends only if the kernel would block. A trio socket call
costs a scheduler turn even if it could return at once, and transfers of chunks need thousands of calls per second. Each
method still yields to the loop regularly, so that a fast peer cannot starve other tasks.
"""

import os
import select
import socket
import ssl
from collections.abc import Sequence
from typing import Protocol
from urllib.parse import urlsplit

import trio

from cloudverge_client.servers.tls import TlsTransport
from cloudverge_client.servers.tlserrors import Untrusted, tls_expected, tls_fault
from cloudverge_host.socketlimits import STREAM_BUFFER_BYTES, STREAM_WINDOW_BYTES, allows_stream_buffer
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable

TURNS_BEFORE_YIELD = 32
PROBE_S = 2.0
# The kernel closes a connection whose data was not acknowledged for this time. A busy server still acknowledges.
UNACKNOWLEDGED_MS = 4000
KEEPALIVE_IDLE_S = 10  # after this time, the kernel checks an idle connection
KEEPALIVE_EVERY_S = 2
IOV_MAX = 512  # buffers in one sendmsg (the kernel takes 1024)


class Transport(Protocol):
    """A connected byte stream. One task receives, one at a time sends."""

    @property
    def sent_at(self) -> float:
        """When the socket last became writable during a long ``send``. Timeouts count that as progress."""

    async def receive_into(self, view: memoryview) -> int:
        """Bytes received into the front of ``view``; 0 at the end of the stream. Raises OSError."""

    async def send(self, buffers: Sequence[Buffer]) -> None:
        """Send all buffers. If this is cancelled or fails, the stream is unusable. Raises OSError."""

    def is_readable(self) -> bool:
        """Whether bytes or the end of the stream have arrived at the socket."""

    def close(self) -> None:
        """Close at once. Tasks that wait in other methods get an error."""


class PlainTransport:
    """Transport over a connected TCP socket."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_EVERY_S)
        if allows_stream_buffer("wmem_max"):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, STREAM_BUFFER_BYTES)
        if allows_stream_buffer("rmem_max"):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, STREAM_BUFFER_BYTES)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, STREAM_WINDOW_BYTES)
        self._sock = sock
        self._turns = 0
        self.sent_at = 0.0

    async def _yield_sometimes(self) -> None:
        self._turns += 1
        if self._turns >= TURNS_BEFORE_YIELD:
            self._turns = 0
            await trio.lowlevel.checkpoint()

    async def receive_into(self, view: memoryview) -> int:
        await self._yield_sometimes()
        while True:
            try:
                return self._sock.recv_into(view)
            except BlockingIOError:
                self._turns = 0
                await trio.lowlevel.wait_readable(self._sock)

    async def send(self, buffers: Sequence[Buffer]) -> None:
        await self._yield_sometimes()
        rest = [memoryview(buffer) for buffer in buffers if len(buffer)]
        while rest:
            try:
                sent = self._sock.sendmsg(rest[:IOV_MAX])
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._sock)
                self.sent_at = trio.current_time()
                continue
            rest = _unsent(rest, sent)

    def is_readable(self) -> bool:
        if self._sock.fileno() < 0:
            return True
        asking = select.poll()
        asking.register(self._sock, select.POLLIN)
        return bool(asking.poll(0))

    def close(self) -> None:
        if self._sock.fileno() >= 0:
            trio.lowlevel.notify_closing(self._sock)
            self._sock.close()


def _unsent(buffers: list[memoryview], sent: int) -> list[memoryview]:
    """The rest of ``buffers`` after the first ``sent`` bytes."""
    for index, buffer in enumerate(buffers):
        if sent < len(buffer):
            return [buffer[sent:], *buffers[index + 1 :]]
        sent -= len(buffer)
    return []


async def connect(host: str, port: int, *, tls: ssl.SSLContext | None, timeout_s: float) -> Transport:
    """A transport to ``host``:``port``; raises Unavailable(UNREACHABLE or TIMEOUT), or Untrusted."""
    try:
        with trio.fail_after(timeout_s):
            plain = PlainTransport(_take_socket(await trio.open_tcp_stream(host, port)))
            return plain if tls is None else await _secured(plain, tls, host)
    except trio.TooSlowError:
        raise Unavailable(Code.TIMEOUT, f"{host}:{port} did not accept within {timeout_s:g} s") from None
    except OSError as error:  # includes ssl.SSLError
        fault = tls_fault(error, f"{host}:{port}")
        raise fault or Unavailable(
            Code.UNREACHABLE, f"cannot connect to {host}:{port}: {reason_of(error)}"
        ) from error


async def _secured(plain: PlainTransport, tls: ssl.SSLContext, host: str) -> TlsTransport:
    secured = TlsTransport(plain, tls, host)
    try:
        await secured.handshake()
    except BaseException:
        plain.close()
        raise
    return secured


async def speaks_tls(host: str, port: int, timeout_s: float = PROBE_S) -> bool:
    """Whether a server that closed a plain connection speaks TLS. Only the first TLS message is sent to it."""
    greeting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    greeting.check_hostname, greeting.verify_mode = False, ssl.CERT_NONE
    try:
        (await connect(host, port, tls=greeting, timeout_s=timeout_s)).close()
    except CloudVergeError:
        return False
    return True


def reason_of(error: BaseException) -> str:
    """The system's reason for a failed connection, such as "Connection refused", from the innermost exception."""
    while (below := _below(error)) is not None:
        error = below
    if isinstance(error, socket.gaierror) or not isinstance(error, OSError) or not error.errno:
        return getattr(error, "strerror", None) or str(error) or "the connection was closed"
    return os.strerror(error.errno)


def _below(error: BaseException) -> BaseException | None:
    return (
        error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error.__cause__ or error.__context__
    )


async def http_fault(error: BaseException, url: str) -> Untrusted | None:
    """The error if an HTTP request failed because of TLS; None if it had another cause."""
    parts = urlsplit(url)
    where = f"{parts.hostname}:{parts.port}" if parts.port else str(parts.hostname)
    fault = tls_fault(error, where)
    if fault is None and parts.scheme == "http" and await speaks_tls(parts.hostname or "", parts.port or 80):
        return tls_expected(where)
    return fault


def _take_socket(stream: trio.SocketStream) -> socket.socket:
    """The plain socket inside a trio stream, detached from it."""
    trio_socket = stream.socket
    return socket.socket(trio_socket.family, trio_socket.type, trio_socket.proto, fileno=trio_socket.detach())
