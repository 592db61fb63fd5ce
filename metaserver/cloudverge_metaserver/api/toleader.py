"""Passes the HTTP requests of chunkservers and operators on to the leader.

They need state that the leader has in its memory, such as that of the chunkservers.
"""

import asyncio
import ssl
from typing import Final

import httpx
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

from cloudverge_metaserver.database.roster import Member, Roster
from cloudverge_protocol import versions
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.receipts import HEARTBEAT_HEADER
from cloudverge_wire.httperrors import response_of

ANSWER_WITHIN_S: Final = 120.0
CONNECT_S: Final = 2.0
# This header marks a forwarded request, which is not forwarded again. Otherwise it could loop between two metaservers
# that take each other for the leader.
_PASSED: Final = "x-passed-to-leader"
_OF_REQUEST: Final = ("authorization", "content-type", HEARTBEAT_HEADER, versions.HEADER)
_OF_ANSWER: Final = ("content-type", "retry-after", "www-authenticate")


class Leader:
    """The HTTP client that forwards requests to the leader."""

    def __init__(self, roster: Roster, tls: ssl.SSLContext | None) -> None:
        self._roster = roster
        self._client = httpx.AsyncClient(
            verify=tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
            timeout=httpx.Timeout(ANSWER_WITHIN_S, connect=CONNECT_S),
            trust_env=False,
        )

    @property
    def is_here(self) -> bool:
        """Whether this metaserver leads."""
        return self._roster.leads

    async def close(self) -> None:
        """Close the connections."""
        await self._client.aclose()

    async def answer(self, request: Request) -> Response:
        """The leader's answer to a request, or a 503."""
        leader, body = self._roster.leader, await request.body()
        if leader is None or not leader.http_url or _PASSED in request.headers:
            return _no_leader()
        asking = asyncio.ensure_future(self._ask(leader, request, body))
        gone = asyncio.ensure_future(self._roster.until(lambda: self._roster.member(leader.run) is None))
        try:
            await asyncio.wait((asking, gone), return_when=asyncio.FIRST_COMPLETED)
            return asking.result() if asking.done() else _no_leader()
        finally:
            asking.cancel()
            gone.cancel()

    async def _ask(self, leader: Member, request: Request, body: bytes) -> Response:
        headers = [(name, value) for name, value in request.headers.raw if name.decode() in _OF_REQUEST]
        query = request.scope["query_string"]
        try:
            url = httpx.URL(leader.http_url).copy_with(
                raw_path=request.scope["raw_path"] + b"?" * bool(query) + query
            )
            answer = await self._client.request(
                request.method, url, content=body, headers=[*headers, (_PASSED.encode(), b"1")]
            )
        except httpx.HTTPError, httpx.InvalidURL, UnicodeError:
            return _no_leader()
        kept = {name: answer.headers[name] for name in _OF_ANSWER if name in answer.headers}
        return Response(answer.content, answer.status_code, kept)


def _no_leader() -> Response:
    return response_of(Unavailable(Code.UNAVAILABLE, "the leading metaserver does not answer now: try again"))


class ToLeader:
    """Middleware for the paths that begin with one of ``paths``. The caller's token must have been checked."""

    def __init__(self, app: ASGIApp, leader: Leader, paths: tuple[str, ...]) -> None:
        self._app, self._leader, self._paths = app, leader, paths

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or self._leader.is_here or not scope["path"].startswith(self._paths):
            await self._app(scope, receive, send)
            return
        try:
            response = await self._leader.answer(Request(scope, receive))
        except ClientDisconnect:
            return
        await response(scope, receive, send)
