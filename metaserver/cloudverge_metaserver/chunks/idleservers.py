"""Keeps the heartbeats of idle chunkservers in memory (docs/decisions/0040-idle-clusters.md).

Storing each heartbeat would keep the database of an unused cluster writing. A server is *idle* if its heartbeats report
no change while the cluster is unused. Its ``last_seen`` in ``meta.servers`` is set to 'infinity' once, and every query
counts it as running. When its heartbeats stop, the true time is stored before the server would count as silent. So no
query takes a dead server for a running one for longer than usual.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

import structlog

from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.ids import ServerId
from cloudverge_wire.clusterclock import uptime_s

_log = structlog.get_logger("cloudverge.metaserver")

MISSED_AFTER_S: Final = 8.0  # less than ``servers.SILENT_AFTER_S``
# A former leader may have left a server's row idle. If this leader has not heard that server, its last heartbeat is
# stored as this old. That is above ``servers.SILENT_AFTER_S``, so the server counts as silent.
UNKNOWN_S: Final = 11.0
SHORTEST_PAUSE_S: Final = 1.0

_END: Final = """
    update meta.servers set last_seen = clock_timestamp()
        - coalesce(($3::float8[])[array_position($2::bigint[], server)], $4) * interval '1 s'
    where last_seen = 'infinity' and server <> all($1::bigint[])
"""


class IdleServers:
    """Tracks the idle chunkservers. The leader must keep ``run`` running."""

    def __init__(self, database: Database) -> None:
        self._database = database
        # The time of the last heartbeat of each server whose row may say that it is idle.
        self._heard_s: dict[ServerId, float] = {}
        self._idle: set[ServerId] = set()  # the servers whose rows certainly say that they are idle
        self._turn = asyncio.Lock()
        self._doubted = asyncio.Event()

    def hear(self, server: ServerId) -> bool:
        """Note a heartbeat that reports no change. Returns False if it must be stored, as the server is not idle."""
        if server not in self._idle:
            return False
        self._heard_s[server] = uptime_s()
        return True

    def unheard_s(self, server: ServerId) -> float:
        """The time since the last heartbeat of a server whose row says that it is idle."""
        now_s = uptime_s()
        return now_s - self._heard_s.get(server, now_s)

    @asynccontextmanager
    async def beginning(self, server: ServerId) -> AsyncIterator[None]:
        """Make a server idle. Inside the ``async with``, the caller must set its ``last_seen`` to 'infinity'."""
        async with self._turn:
            self._heard_s[server] = uptime_s()
            yield
            if not self._doubted.is_set():
                self._idle.add(server)

    def end(self, server: ServerId) -> None:
        """End the idle time of a server. The caller must store its ``last_seen``; if that fails, ``run`` does it."""
        self._idle.discard(server)

    def distrust_rows(self) -> None:
        """Stop counting any server as idle, because a crash or failover of PostgreSQL may have lost recent changes of
        ``last_seen``.
        """
        self._idle.clear()
        self._doubted.set()

    async def end_unheard(self) -> None:
        """Replace 'infinity' by a real time for each server that is not known to be idle. Raises Unavailable."""
        async with self._turn:
            ages = {server: self.unheard_s(server) for server in self._heard_s}
            ended = {server: age_s for server, age_s in ages.items() if age_s >= MISSED_AFTER_S}
            self._idle -= ended.keys()
            self._doubted.clear()
            self._database.activity.note()
            async with self._database.connection() as connection:
                await connection.execute(_END, list(self._idle), list(ages), list(ages.values()), UNKNOWN_S)
            for server in ended:
                del self._heard_s[server]

    async def run(self) -> None:
        """Notice the servers that stop sending heartbeats, until cancelled."""
        self._doubted.set()
        while True:
            left_s = MISSED_AFTER_S - max(map(self.unheard_s, self._heard_s), default=0.0)
            if left_s > 0 and not self._doubted.is_set():
                with suppress(TimeoutError):
                    async with asyncio.timeout(max(SHORTEST_PAUSE_S, left_s)):
                        await self._doubted.wait()
                continue
            try:
                await self.end_unheard()
            except Unavailable as error:
                _log.info("put off", job="idle servers", reason=error.message)
                self._doubted.set()
            await asyncio.sleep(SHORTEST_PAUSE_S)
