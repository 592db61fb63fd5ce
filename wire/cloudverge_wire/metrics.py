"""The metrics that auth and the metaserver have in common, in the text format of Prometheus: how many requests they
answered, how fast, how many failed, and when their TLS certificate expires.

The kind of a request is the type of its frame, or its method and route. Requests to paths without a route are counted
together, so callers cannot create new kinds.
"""

import time
from collections.abc import Awaitable
from pathlib import Path
from typing import Final

from cryptography import x509
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest
lazy from starlette.types import ASGIApp, Message, Receive, Scope, Send

from cloudverge_protocol.errors import CloudVergeError, Unavailable

BUCKETS: Final = (0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1, 3, 10, 30)
SERVER_FAILED: Final = 500


class RequestMeter:
    """The requests of one server since its start. Outcomes: ``ok``, ``refused``, and ``failed``, the server's fault."""

    def __init__(self, certificate: Path | None = None) -> None:
        self._certificate = certificate
        registry = self._registry = CollectorRegistry()
        self._seconds = Histogram(
            "cloudverge_request_seconds",
            "How long requests took",
            ["kind"],
            buckets=BUCKETS,
            registry=registry,
        )
        self._requests = Counter(
            "cloudverge_requests", "Answered requests", ["kind", "outcome"], registry=registry
        )
        self._series: dict[tuple[str, str], tuple[Histogram, Counter]] = {}  # ``labels`` is slow
        self._expiry = Gauge(
            "cloudverge_certificate_expiry_timestamp_seconds",
            "End of the server's certificate; 0: it has none",
            registry=registry,
        )

    def note(self, kind: str, began_s: float, outcome: str) -> None:
        """A request that began at this time, by the monotonic clock, was answered now."""
        series = self._series.get((kind, outcome))
        if series is None:
            series = self._series[kind, outcome] = (
                self._seconds.labels(kind),
                self._requests.labels(kind, outcome),
            )
        series[0].observe(time.monotonic() - began_s)
        series[1].inc()

    async def measured[T](self, kind: str, answer: Awaitable[T]) -> T:
        """The answer, which is counted."""
        began_s, outcome = time.monotonic(), "failed"
        try:
            result = await answer
            outcome = "ok"
            return result
        except CloudVergeError as error:
            outcome = "failed" if isinstance(error, Unavailable) else "refused"
            raise
        finally:
            self.note(kind, began_s, outcome)

    def text(self) -> bytes:
        """All metrics."""
        self._expiry.set(_end_of(self._certificate) if self._certificate else 0)
        return generate_latest(self._registry)


def _end_of(certificate: Path) -> float:
    try:
        return x509.load_pem_x509_certificate(certificate.read_bytes()).not_valid_after_utc.timestamp()
    except OSError, ValueError:
        return 0.0


class MeasureHttp:
    """Counts the requests of an HTTP application."""

    def __init__(self, app: ASGIApp, meter: RequestMeter) -> None:
        self._app, self._meter = app, meter

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        began_s, status = time.monotonic(), SERVER_FAILED

        async def note_status(message: Message) -> None:
            nonlocal status
            status = message.get("status", status)
            await send(message)

        try:
            await self._app(scope, receive, note_status)
        finally:
            route = getattr(scope.get("route"), "path", None)
            kind = f"{scope['method']} {route}" if route else "other"
            outcome = "failed" if status >= SERVER_FAILED else "ok" if status < 400 else "refused"
            self._meter.note(kind, began_s, outcome)
