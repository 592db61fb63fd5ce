"""Connects to a server directly or through the relay, whichever completes a verified handshake first.

The *relay* is a service at the cluster's public HTTPS address that forwards connections to its servers (``route``).

The two ways race. The direct way starts first, unless the relay has lately won the race for this server. The other way
starts after ``HEAD_START_S``, or as soon as the first has failed. A wrong certificate on the direct way only loses the
race, and is no error: another network can have a different machine at the same private address.

All failures are Unavailable, never Denied. Denied would mean that the user has no right, and only a server that the
cluster's own TLS has verified may say so, not a proxy or the relay.
"""

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from urllib.parse import urlsplit

import trio

from cloudverge_client.servers.route import Address, RoutedTls, written
from cloudverge_client.servers.tls import TlsTransport
from cloudverge_client.servers.tlserrors import Untrusted, tls_fault
from cloudverge_client.servers.transport import Transport, connect, reason_of
from cloudverge_client.servers.tunnel import BULK, PROMPT, Tunnel
from cloudverge_client.servers.webproxy import ask_to_connect, proxy_for
from cloudverge_protocol.errors import Code, Unavailable

HEAD_START_S: Final = 0.25
RELAYED_WITHIN_S: Final = 10.0  # connecting through the relay takes up to five round trips


async def dial(host: str, port: int, *, tls: ssl.SSLContext | None, timeout_s: float) -> Transport:
    """Connect to a server. If ``tls`` is a ``RoutedTls``, which names a relay, try that way too. Raises Unavailable."""
    if not isinstance(tls, RoutedTls):
        return await connect(host, port, tls=tls, timeout_s=timeout_s)
    return await _Race((host, port), tls, timeout_s).run()


async def reach_front(front: Address, outer: ssl.SSLContext, timeout_s: float) -> Transport:
    """Open TLS to the cluster's public address, through the user's proxy if there is one. Raises Unavailable."""
    proxy = proxy_for(front, os.environ)
    with _within(timeout_s, written(front)):
        wire = await connect(*(proxy.address if proxy else front), tls=None, timeout_s=timeout_s)
        with _closed_on_error(wire):
            try:
                if proxy is not None:
                    wire = await _secured(wire, outer, proxy.address[0]) if proxy.speaks_tls else wire
                    await ask_to_connect(wire, proxy, front)
                return await _secured(wire, outer, front[0])
            except ssl.SSLCertVerificationError as error:
                raise Untrusted(
                    Code.UNREACHABLE,
                    f"this system does not trust the certificate of {written(front)} ({error.verify_message}). "
                    "A public Wi-Fi may want a login on its page first. For a CA of your own, set SSL_CERT_FILE",
                ) from None
            except OSError as error:
                raise Unavailable(
                    Code.UNREACHABLE, f"cannot connect to {written(front)}: {_why(error)}"
                ) from None


class _Race:
    """One attempt to connect."""

    def __init__(self, server: Address, tls: RoutedTls, timeout_s: float) -> None:
        self._server, self._tls, self._timeout_s = server, tls, timeout_s
        self._winner: Transport | None = None
        self._errors: dict[bool, Unavailable] = {}  # the key is True for the relay, False for the direct way
        self._has_front = not tls.route.is_guess

    async def run(self) -> Transport:
        ways = [True, False] if self._server in self._tls.relayed else [False, True]
        ways = ways if self._tls.route.may_dial(self._server) else [True]
        try:
            async with trio.open_nursery() as nursery:
                for is_relayed in ways:
                    failed = trio.Event()
                    nursery.start_soon(self._try, is_relayed, failed, nursery.cancel_scope)
                    with trio.move_on_after(HEAD_START_S):
                        await failed.wait()
        except BaseException:
            if self._winner is not None:
                self._winner.close()
            raise
        if self._winner is None:
            raise self._errors[self._has_front or False not in self._errors]
        return self._winner

    async def _try(self, is_relayed: bool, failed: trio.Event, race: trio.CancelScope) -> None:
        try:
            if is_relayed:
                made = await self._relayed()
            else:
                made = await connect(*self._server, tls=self._tls, timeout_s=self._timeout_s)
        except Unavailable as error:
            self._errors[is_relayed] = error
            return failed.set()
        if self._winner is not None:
            return made.close()
        self._winner = made
        race.cancel()
        if is_relayed:
            # Do not renew an existing entry: it must expire, so that the direct way is tried first again.
            self._tls.relayed.setdefault(self._server, True)
        else:
            self._tls.relayed.pop(self._server, None)

    async def _relayed(self) -> Transport:
        route, server = self._tls.route, self._server
        where = f"{'auth' if server == route.auth else written(server)} through {route.url}"
        limit_s = max(self._timeout_s, RELAYED_WITHIN_S)
        with _within(limit_s, where):
            wire = await reach_front(route.front, self._tls.outer, limit_s)
            self._has_front = True
            tunnel = Tunnel(wire, PROMPT if server == route.metaserver else BULK)
            with _closed_on_error(tunnel):
                try:
                    await tunnel.upgrade(urlsplit(route.url).netloc, route.path_to(server))
                    return await _secured(tunnel, self._tls, route.relayed_name(server))
                except OSError as error:
                    raise tls_fault(error, where) or Unavailable(
                        Code.UNREACHABLE, f"cannot connect to {where}: {_why(error)}"
                    ) from None


async def _secured(wire: Transport, tls: ssl.SSLContext, host: str) -> Transport:
    secured = TlsTransport(wire, tls, host)
    await secured.handshake()
    return secured


def _why(error: OSError) -> str:
    """The reason for a failure. An SSLError is treated apart, because its errno is not one of the system."""
    return (error.reason or "TLS failed") if isinstance(error, ssl.SSLError) else reason_of(error)


@contextmanager
def _within(limit_s: float, where: str) -> Iterator[None]:
    try:
        with trio.fail_after(limit_s):
            yield
    except trio.TooSlowError:
        raise Unavailable(Code.TIMEOUT, f"{where} did not accept within {limit_s:g} s") from None


@contextmanager
def _closed_on_error(wire: Transport) -> Iterator[None]:
    try:
        yield
    except BaseException:
        wire.close()
        raise
