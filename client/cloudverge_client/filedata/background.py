"""Restarts background tasks after an unexpected error, which is logged, and a pause."""

from collections.abc import Awaitable, Callable

import structlog
import trio

log = structlog.get_logger(__name__)

PAUSE_S = 1.0


async def keep_going(name: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run ``work`` for ever, and start it again after any exception except a cancellation."""
    while True:
        try:
            await work()
        except Exception as error:
            log.error("a background task failed and starts again", work=name, exc_info=error)
            await trio.sleep(PAUSE_S)
        else:
            return
