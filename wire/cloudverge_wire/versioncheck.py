"""Names the protocol version in each HTTP answer, and refuses requests that name another one.

A request that names none is served: it comes from a browser, a script or a monitor.
"""

lazy from starlette.types import ASGIApp, Message, Receive, Scope, Send

from cloudverge_protocol.ids import PROTOCOL_VERSION
from cloudverge_protocol.versions import HEADER, mismatch, version_in
from cloudverge_wire.httperrors import send_error

_NAME = HEADER.encode()
_OURS = _NAME, str(PROTOCOL_VERSION).encode()


class CheckVersion:
    """ASGI middleware. It comes before the check of tokens, which may have another format in another version."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_version(message: Message) -> None:
            if message["type"] == "http.response.start":
                message = {**message, "headers": [*message.get("headers", ()), _OURS]}
            await send(message)

        named = dict(scope["headers"]).get(_NAME)
        if named is None or (version := version_in(named.decode("latin-1"))) == PROTOCOL_VERSION:
            await self._app(scope, receive, send_with_version)
        else:
            await send_error(send_with_version, mismatch(version, PROTOCOL_VERSION))
