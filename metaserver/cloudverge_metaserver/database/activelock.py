"""Decides which of the metaservers with the same name is active. The others are its standbys.

The active metaserver has an advisory lock of PostgreSQL, on a connection of its own. PostgreSQL releases the lock when
the process has ended. If the connection is lost for another reason, the metaserver takes the lock again as soon as
PostgreSQL answers. If another metaserver has the lock by then, this one must stop, because its leases are no longer
valid.

No lease is given twice in between: a metaserver that becomes active grants nothing until each session that the database
knows has reported its leases, or has expired (``leasing``).
"""

import asyncio
import os
import secrets
import signal
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import asyncpg
import structlog

from cloudverge_protocol.errors import Unavailable
from cloudverge_wire.database import connect, database_errors

_log = structlog.get_logger("cloudverge.metaserver")

_END_OLD: Final = """
    select pg_terminate_backend(pid) from pg_stat_activity where application_name = $1 and pid <> pg_backend_pid()
"""
# The result is also true if this connection has the lock already.
_TRY: Final = "select pg_try_advisory_lock(hashtext('cloudverge active metaserver' || $1))"
CONNECTION_NAME: Final = "cloudverge-lock-"  # followed by the id of this start of the metaserver
ANSWER_WITHIN_S: Final = 5.0
AGAIN_S: Final = 0.5
PROBE_EVERY_S: Final = 5.0  # a connection can be lost without any notification
REFUSALS_MAX: Final = 5  # tries to get the lock back; our old connection may hold it for a moment
# PostgreSQL notices within 16 s that the machine of the active metaserver is dead.
_SETTINGS: Final = {
    "tcp_keepalives_idle": "10",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
}


class ActiveLock:
    """The lock of the active metaserver. ``take`` waits until this metaserver has it, and ``run`` keeps it.

    ``on_waiting`` is called once if another metaserver is active. ``name`` is the name of this metaserver, and ``run``
    the id of this start, as in ``meta.metaservers``.
    """

    def __init__(
        self, dsn: str, on_waiting: Callable[[], None] = lambda: None, name: str = "", run: str = ""
    ) -> None:
        self._dsn, self._on_waiting, self._key = dsn, on_waiting, name
        self._name = f"{CONNECTION_NAME}{run or secrets.token_hex(8)}"  # of our connections
        self._connection: asyncpg.Connection | None = None
        self._closed = asyncio.Event()

    async def take(self) -> None:
        """Wait until no other metaserver is active, for as long as it takes. Raises Unavailable."""
        is_told = False
        while not await self._has():
            if not is_told:
                _log.warning("another metaserver is active: this one waits until the other one ends")
                self._on_waiting()
                is_told = True
            await asyncio.sleep(AGAIN_S)
        if is_told:
            _log.warning("this metaserver becomes active")

    async def run(self) -> None:
        """Hold the lock. End this process if another metaserver has become active; its supervisor starts it again."""
        refusals = 0
        while refusals < REFUSALS_MAX:
            if refusals or self._connection is None:
                await asyncio.sleep(AGAIN_S)
            else:
                with suppress(TimeoutError):
                    async with asyncio.timeout(PROBE_EVERY_S):
                        await self._closed.wait()
            self._closed.clear()
            try:
                refusals = 0 if await self._has() else refusals + 1
            except Unavailable:
                continue
        _log.critical("another metaserver has become active: this one stops")
        os.kill(os.getpid(), signal.SIGTERM)

    def close(self) -> None:
        """Release the lock."""
        if self._connection is not None:
            self._connection.terminate()
            self._connection = None

    async def _has(self) -> bool:
        """Whether this metaserver has the lock, or gets it now; raises Unavailable."""
        try:
            with database_errors():
                if self._connection is None or self._connection.is_closed():
                    settings = _SETTINGS | {"application_name": self._name}
                    self._connection = await connect(
                        self._dsn, timeout=ANSWER_WITHIN_S, server_settings=settings
                    )
                    self._connection.add_termination_listener(lambda _: self._closed.set())
                    await self._connection.execute(_END_OLD, self._name, timeout=ANSWER_WITHIN_S)
                return bool(await self._connection.fetchval(_TRY, self._key, timeout=ANSWER_WITHIN_S))
        except Unavailable:
            self.close()
            raise
