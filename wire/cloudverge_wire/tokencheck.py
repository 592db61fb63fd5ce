"""The token check in front of every HTTP route: ASGI middleware that runs before routing and parsing.

FastAPI answers 404, 405 and 422 before any dependency runs. So a check inside a route would tell unauthorized callers
which routes and fields exist. Here, a request without a valid token gets one fixed 401, whatever its path, method or
body, and the body is not read. Exceptions are the exact paths in ``public``, and all paths that begin with one of
``public_below``. The application must answer all of the latter.
"""

from collections.abc import Awaitable, Callable, Collection, Hashable
from contextlib import nullcontext
from typing import Any

lazy from starlette.types import ASGIApp, Receive, Scope, Send

from cloudverge_protocol.errors import CloudVergeError, Code, Denied
from cloudverge_wire.httperrors import UNAUTHORIZED_BODY, send_error, send_json
from cloudverge_wire.limits import Turns

AT_ONCE = 2
MAX_HEADER_BYTES = 4096 + len("Bearer ")
Verify = Callable[[str], Awaitable[object]]


def bearer_of(headers: Collection[tuple[bytes, bytes]]) -> str:
    """The bearer token in the headers; "" if there is none, or more than one Authorization header."""
    values = [value for name, value in headers if name.lower() == b"authorization"]
    if len(values) != 1 or len(values[0]) > MAX_HEADER_BYTES or not values[0].isascii():
        return ""
    scheme, _, token = values[0].decode().partition(" ")
    return token.strip() if scheme.lower() == "bearer" else ""


class RequireToken:
    """Passes a request on with ``request.state.claims`` set to the result of ``verify(token)``.

    ``verify`` raises Denied(UNAUTHORIZED) for invalid tokens. Other CloudVergeErrors (for example, the keys are not
    available) become the answer. At most ``AT_ONCE`` requests of one caller are handled at a time. ``caller_of``
    identifies the caller by its claims; None: there is no limit.
    """

    def __init__(
        self,
        app: ASGIApp,
        *,
        public: Collection[str],
        verify: Verify,
        public_below: tuple[str, ...] = (),
        caller_of: Callable[[object], Hashable | None] = lambda claims: None,
    ) -> None:
        self._app, self._public, self._verify = app, frozenset(public), verify
        self._public_below, self._caller_of = public_below, caller_of
        self._turns = Turns(AT_ONCE)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan" or (scope["type"] == "http" and self._is_public(scope["path"])):
            await self._app(scope, receive, send)
        elif scope["type"] != "http":
            await send({"type": "websocket.close", "code": 1008})
        else:
            await self._check(scope, receive, send)

    def _is_public(self, path: str) -> bool:
        return path in self._public or path.startswith(self._public_below)

    async def _check(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            claims = await self._claims(scope)
        except CloudVergeError as error:
            if error.code == Code.UNAUTHORIZED:
                await send_json(send, 401, UNAUTHORIZED_BODY, [(b"www-authenticate", b"Bearer")])
            else:
                await send_error(send, error)
            return
        state: dict[str, Any] = {**scope.get("state", {}), "claims": claims}
        caller = self._caller_of(claims)
        async with self._turns.of(caller) if caller is not None else nullcontext():
            await self._app({**scope, "state": state}, receive, send)

    async def _claims(self, scope: Scope) -> object:
        token = bearer_of(scope["headers"])
        if not token:
            raise Denied(Code.UNAUTHORIZED)
        return await self._verify(token)
