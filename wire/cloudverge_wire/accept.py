"""Accepts connections, and limits how many an address may have.

Connections cost memory and a file each, before their callers have shown any right. So each address gets at most
``PER_ADDRESS`` of them, and a TLS handshake must be complete after ``TLS_WITHIN_S``. Further connections are closed.

A connection from the relay counts for the address in its preface (see ``relayed``).
A Unix socket admits only the server's own user (see ``localsocket``).
"""

import asyncio
import contextlib
import socket
import ssl
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from ipaddress import IPv6Address, ip_address, ip_network
from typing import Final

import structlog

from cloudverge_wire.localsocket import check_user
from cloudverge_wire.relayed import MAGIC, PREFACE_BYTES, address_in

PER_ADDRESS: Final = 1024
IN_ALL: Final = 8192
TLS_WITHIN_S: Final = 10.0
PAUSE_S: Final = 0.1  # after an error, such as too many open files

log = structlog.get_logger("cloudverge.wire")


class Leave:
    """Call it when a connection no longer counts for its address. Later calls do nothing."""

    def __init__(self, action: Callable[[], None], relayed_for: str = "") -> None:
        self._action: Callable[[], None] | None = action
        self.relayed_for = relayed_for  # the address of the client, if the relay has made the connection

    def __call__(self) -> None:
        action, self._action = self._action, None
        if action is not None:
            action()


def network_of(address: str) -> str:
    """The address, or the network of 64 bits of an IPv6 address: an ordinary connection has all addresses of one."""
    try:
        parsed = ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if isinstance(parsed, IPv6Address):
        return str(parsed.ipv4_mapped or ip_network((parsed, 64), strict=False))
    return str(parsed)


class Acceptor:
    """Accepts on ``listener`` until ``close``.

    ``make(leave)`` creates the protocol of a connection. The protocol must call ``leave`` when the connection no longer
    counts for its address, at the latest when it is lost. ``join_token`` verifies the prefaces of the relay.
    """

    def __init__(
        self,
        listener: socket.socket,
        make: Callable[[Leave], asyncio.BaseProtocol],
        tls: ssl.SSLContext | None = None,
        join_token: str = "",
    ) -> None:
        self._listener, self._make, self._tls = listener, make, tls
        self._join_token = join_token if tls else ""
        self._of_address: Counter[str] = Counter()
        self._in_all = 0
        self._starting: set[asyncio.Task[None]] = set()
        self._accepting = asyncio.ensure_future(self._accept())

    def close(self) -> None:
        """Accept no more connections. Those that exist go on."""
        self._accepting.cancel()
        self._listener.close()

    async def _accept(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                sock, name = await loop.sock_accept(self._listener)
            except OSError as error:
                log.warning("a connection could not be accepted", why=str(error))
                await asyncio.sleep(PAUSE_S)
                continue
            leave = self._enter_locally(sock) if sock.family == socket.AF_UNIX else self._enter(name[0])
            if leave is None:
                sock.close()
                continue
            task = asyncio.ensure_future(self._start(sock, leave))
            self._starting.add(task)
            task.add_done_callback(self._starting.discard)

    def _enter_locally(self, sock: socket.socket) -> Leave | None:
        """None if the caller is another user, or if there are too many connections."""
        try:
            check_user(sock)
        except OSError:
            return None
        return self._enter("this machine")

    def _enter(self, client: str, *, is_relayed: bool = False) -> Leave | None:
        """None if there are too many connections."""
        address = network_of(client)
        if self._of_address[address] >= PER_ADDRESS or self._in_all >= IN_ALL:
            return None
        self._of_address[address] += 1
        self._in_all += 1
        return Leave(partial(self._leave, address), client if is_relayed else "")

    async def _after_preface(self, sock: socket.socket, leave: Leave) -> Leave:
        """Read the preface, if there is one. Raises OSError."""
        async with asyncio.timeout(TLS_WITHIN_S):
            preface = await _preface_of(sock)
        if not preface:
            return leave
        leave()
        client = address_in(preface, self._join_token, time.time())
        entered = self._enter(client, is_relayed=True) if client else None
        if entered is None:
            raise ConnectionRefusedError
        return entered

    async def _start(self, sock: socket.socket, leave: Leave) -> None:
        within_s = TLS_WITHIN_S if self._tls else None
        try:
            if sock.family != socket.AF_UNIX:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._join_token:
                leave = await self._after_preface(sock, leave)
            await asyncio.get_running_loop().connect_accepted_socket(
                partial(self._make, leave), sock, ssl=self._tls, ssl_handshake_timeout=within_s
            )
        except OSError:  # the caller has gone, or its handshake has failed
            with contextlib.suppress(OSError):
                sock.close()
            leave()

    def _leave(self, address: str) -> None:
        self._in_all -= 1
        self._of_address[address] -= 1
        if not self._of_address[address]:
            del self._of_address[address]


async def _preface_of(sock: socket.socket) -> bytes:
    """Empty if the connection begins with something else, which stays unread."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(sock.fileno(), readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(sock.fileno())
    if sock.recv(1, socket.MSG_PEEK) != MAGIC[:1]:
        return b""
    preface = b""
    while len(preface) < PREFACE_BYTES and (more := await loop.sock_recv(sock, PREFACE_BYTES - len(preface))):
        preface += more
    return preface
