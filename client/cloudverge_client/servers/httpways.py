"""HTTPS for httpx over the connections of ``dialing``. A failure to connect arrives as Unavailable."""

import math
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

import httpcore
import httpx
import trio

from cloudverge_client.servers.dialing import RELAYED_WITHIN_S, dial, reach_front
from cloudverge_client.servers.route import RoutedTls
from cloudverge_client.servers.transport import Transport

KEEP_S: Final = 5.0  # idle connections are dropped after this time, before our servers close them at 7 s
CONNECTIONS_MAX: Final = 32

Connect = Callable[[str, int, float], Awaitable[Transport]]


def way_to_servers(tls: ssl.SSLContext | None) -> httpx.AsyncBaseTransport | None:
    """The httpx transport for auth and the metaserver. None if there is no relay, so that httpx connects itself."""
    if not isinstance(tls, RoutedTls):
        return None
    return _Way(lambda host, port, timeout_s: dial(host, port, tls=tls, timeout_s=timeout_s))


def way_to_front(outer: ssl.SSLContext) -> httpx.AsyncBaseTransport:
    """The httpx transport for requests to the cluster's public address itself, not to a server behind its relay."""
    return _Way(lambda host, port, timeout_s: reach_front((host, port), outer, timeout_s))


@contextmanager
def _as_in_httpx() -> Iterator[None]:
    try:
        yield
    except (trio.TooSlowError, httpcore.TimeoutException) as error:
        raise httpx.ReadTimeout("no answer in time") from error
    except (OSError, trio.ClosedResourceError, httpcore.ProtocolError, httpcore.UnsupportedProtocol) as error:
        raise httpx.NetworkError(str(error)) from error


class _Stream(httpcore.AsyncNetworkStream):
    """A connection that is already encrypted."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:  # noqa: ASYNC109
        buffer = memoryview(bytearray(max_bytes))
        with trio.fail_after(timeout or math.inf):
            return bytes(buffer[: await self._transport.receive_into(buffer)])

    async def write(self, buffer: bytes, timeout: float | None = None) -> None:  # noqa: ASYNC109
        with trio.fail_after(timeout or math.inf):
            await self._transport.send([buffer])

    async def aclose(self) -> None:
        self._transport.close()

    async def start_tls(
        self,
        ssl_context: ssl.SSLContext,
        server_hostname: str | None = None,
        timeout: float | None = None,  # noqa: ASYNC109
    ) -> httpcore.AsyncNetworkStream:
        return self

    def get_extra_info(self, info: str) -> bool | None:
        """Tell httpcore whether the socket is readable. For an idle connection, that means the peer has closed it."""
        return self._transport.is_readable() if info == "is_readable" else None


class _Backend(httpcore.AsyncNetworkBackend):
    def __init__(self, connect: Connect) -> None:
        self._connect = connect

    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,  # noqa: ASYNC109
        local_address: str | None = None,
        socket_options: Iterable[object] | None = None,
    ) -> httpcore.AsyncNetworkStream:
        return _Stream(await self._connect(host, port, min(timeout or math.inf, RELAYED_WITHIN_S)))


class _Body(httpx.AsyncByteStream):
    def __init__(self, answer: httpcore.Response) -> None:
        self._answer = answer

    async def __aiter__(self) -> AsyncIterator[bytes]:
        with _as_in_httpx():
            async for piece in self._answer.aiter_stream():
                yield piece

    async def aclose(self) -> None:
        await self._answer.aclose()


class _Way(httpx.AsyncBaseTransport):
    def __init__(self, connect: Connect) -> None:
        self._pool = httpcore.AsyncConnectionPool(
            # Never used; passing none would load the default context, which is slow.
            ssl_context=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
            max_connections=CONNECTIONS_MAX,
            keepalive_expiry=KEEP_S,
            network_backend=_Backend(connect),
        )

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        url = request.url
        assert isinstance(request.stream, httpx.AsyncByteStream)
        asked = httpcore.Request(
            request.method,
            httpcore.URL(scheme=url.raw_scheme, host=url.raw_host, port=url.port, target=url.raw_path),
            headers=request.headers.raw,
            content=request.stream,
            extensions=request.extensions,
        )
        with _as_in_httpx():
            answer = await self._pool.handle_async_request(asked)
        return httpx.Response(answer.status, headers=answer.headers, stream=_Body(answer))

    async def aclose(self) -> None:
        await self._pool.aclose()
