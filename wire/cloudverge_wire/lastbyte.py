"""Tells when a download reaches the end of its file."""

from collections.abc import Callable

from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send


class Watched(Response):
    """Sends ``inner``, and calls ``reached`` when ``left`` bytes of its body have gone to the connection."""

    def __init__(self, inner: Response, left: int, reached: Callable[[], None]) -> None:
        self.status_code, self.raw_headers, self.background = inner.status_code, inner.raw_headers, None
        self._inner, self._left, self._reached = inner, left, reached

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def counted(message: Message) -> None:
            self._left -= len(message.get("body", b""))
            if self._left == 0:  # before it is sent, because the client then leaves, which cancels this task
                self._reached()
            await send(message)

        await self._inner(scope, receive, counted)
