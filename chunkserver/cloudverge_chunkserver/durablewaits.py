"""Lets the metaserver wait until bytes are durable that a mount has sent at the same time as their commit."""

import asyncio
from contextlib import suppress
from typing import Final

from cloudverge_protocol.ids import ChunkId

WAIT_S: Final = 0.8  # less than the metaserver waits for the answer


class DurableWaits:
    """Each wait belongs to an unanswered request, which limits their number."""

    def __init__(self) -> None:
        self._waiting: dict[ChunkId, dict[asyncio.Event, int]] = {}

    async def wait(self, chunk: ChunkId, length: int) -> None:
        """Return when ``reached`` tells of this length, or after ``WAIT_S``."""
        event, waiting = asyncio.Event(), self._waiting.setdefault(chunk, {})
        waiting[event] = length
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT_S):
                    await event.wait()
        finally:
            del waiting[event]
            if not waiting:
                del self._waiting[chunk]

    def reached(self, chunk: ChunkId, length: int) -> None:
        """So many bytes of the chunk are durable."""
        for event, wanted in self._waiting.get(chunk, {}).items():
            if wanted <= length:
                event.set()
