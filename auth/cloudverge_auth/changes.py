"""Wakes the tasks that wait for a change of keys or revocations, whichever auth server has made it.

A notification (``schema/0013_notifications.sql``) has no contents: a task that is woken reads the whole state again.
So while notifications may be lost, it is enough to wake all tasks twice a second.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import asyncpg
import structlog

from cloudverge_wire.database import AWAY, CONNECT_WITHIN_S, connect

CHANNEL: Final = "cloudverge_auth"
CONNECTION_NAME: Final = "cloudverge-auth-listener"
POLL_S: Final = 0.5
PROBE_EVERY_S: Final = 2.0
PROBE_WITHIN_S: Final = 1.0

_log = structlog.get_logger("cloudverge.auth")


class Changes:
    """Counts notifications, and lets tasks wait for the next one. It needs ``run`` in a background task.

    To miss no change, a task first notes ``count``, then reads the database, and then calls ``wait`` with that count.
    """

    def __init__(self) -> None:
        self.count = 0
        self.is_listening = False
        self._changed = asyncio.Event()
        self._is_closed = False

    async def wait(self, count: int, within_s: float) -> bool:
        """Wait for a notification after the one numbered ``count``; returns False after a timeout without any.

        While notifications may be lost, it returns True after at most POLL_S.
        """
        if count == self.count and not self._is_closed:
            with suppress(TimeoutError):
                async with asyncio.timeout(within_s if self.is_listening else min(within_s, POLL_S)):
                    await self._changed.wait()
        return count != self.count or not self.is_listening

    def close(self) -> None:
        """End all waits, because the server stops."""
        self._is_closed = True
        self._wake()

    async def run(self, dsn: str, probe: Callable[[asyncpg.Connection], Awaitable[None]]) -> None:
        """Listen until cancelled.

        ``probe`` runs a query regularly, since silence alone does not reveal a frozen database.
        """
        while True:
            try:
                await self._listen(dsn, probe)
            except (*AWAY, asyncpg.PostgresError) as error:
                _log.debug("no notifications from the database: polling instead", why=str(error))
            await asyncio.sleep(POLL_S)

    async def _listen(self, dsn: str, probe: Callable[[asyncpg.Connection], Awaitable[None]]) -> None:
        settings = {"application_name": CONNECTION_NAME}
        connection = await connect(dsn, timeout=CONNECT_WITHIN_S, server_settings=settings)
        try:
            connection.add_termination_listener(lambda _: self._set_listening(is_listening=False))
            async with asyncio.timeout(CONNECT_WITHIN_S):
                await connection.add_listener(CHANNEL, lambda *_: self._wake())
            while True:
                await self._probe(connection, probe)
                await asyncio.sleep(PROBE_EVERY_S)
        finally:
            self._set_listening(is_listening=False)
            connection.terminate()

    async def _probe(
        self, connection: asyncpg.Connection, probe: Callable[[asyncpg.Connection], Awaitable[None]]
    ) -> None:
        """Run the probe.

        If it is slow, fall back to polling, but keep the connection: new ones would burden a busy database.
        """
        loop = asyncio.get_running_loop()
        doubt = loop.call_later(PROBE_WITHIN_S, lambda: self._set_listening(is_listening=False))
        try:
            async with asyncio.timeout(CONNECT_WITHIN_S):
                await probe(connection)
        finally:
            doubt.cancel()
        self._set_listening(is_listening=True)

    def _set_listening(self, *, is_listening: bool) -> None:
        if is_listening != self.is_listening:
            self.is_listening = is_listening
            self._wake()

    def _wake(self) -> None:
        self.count += 1
        self._changed.set()
        self._changed = asyncio.Event()
