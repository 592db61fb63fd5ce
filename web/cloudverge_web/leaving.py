"""Ends a request that only reads when its client leaves before the answer begins.

Hypercorn lets each request run to its end, so work that nobody waits for would keep the servers busy and take the
turns of its user. Long answers that have begun watch the connection themselves. Changes always finish: half of a move
would be worse than a move without an answer.
"""

import math
from collections.abc import Awaitable, Callable
from typing import Final

import trio
from starlette.types import Message, Receive, Send

READS: Final = ("GET", "HEAD", "PROPFIND", "SEARCH", "REPORT")
GRACE_S: Final = 1.0  # a script may close only its sending half, and still wait for the answer
UNREAD_MAX: Final = 4  # messages; a client's leaving is seen only after all pieces of its body


async def while_client_waits(
    answer: Callable[[Receive, Send], Awaitable[None]], receive: Receive, send: Send
) -> None:
    """Run ``answer``, and cancel it if it has sent nothing ``GRACE_S`` after the end of the connection."""
    arrived, unread = trio.open_memory_channel[Message](UNREAD_MAX)
    has_begun, scope = False, trio.CancelScope()

    async def listen() -> None:
        while True:
            message = await receive()
            # Hypercorn also says this after a complete answer, when the request may still be tidying up.
            if message["type"] == "http.disconnect" and not has_begun:
                scope.deadline = min(scope.deadline, trio.current_time() + GRACE_S)
            await arrived.send(message)

    async def send_noted(message: Message) -> None:
        nonlocal has_begun
        has_begun, scope.deadline = True, math.inf
        await send(message)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(listen)
        with scope:
            await answer(unread.receive, send_noted)
        nursery.cancel_scope.cancel()
