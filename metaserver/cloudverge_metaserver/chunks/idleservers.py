"""Keeps the heartbeats of idle chunkservers in memory (docs/decisions/0040-idle-clusters.md).

The ``last_seen`` of an idle server is 'infinity', so every query counts it as running. When its heartbeats stop, the
true time is stored before the server could count as silent. So no query ever believes an old time.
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
UNKNOWN_S: Final = 11.0  # more than that: for a server that only a former leader has heard
SHORTEST_PAUSE_S: Final = 1.0

_END: Final = """
    update meta.servers set last_seen = clock_timestamp()
        - coalesce(($3::float8[])[array_position($2::bigint[], server)], $4) * interval '1 s'
    where last_seen = 'infinity' and server <> all($1::bigint[])
"""


class IdleServers:
    """The leader keeps ``run`` running."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._heard_s: dict[ServerId, float] = {}  # of all servers whose rows may say that they are idle
        self._idle: set[ServerId] = set()  # those whose rows certainly do
        self._turn = asyncio.Lock()
        self._doubted = asyncio.Event()

    def hear(self, server: ServerId) -> bool:
        """Take a heartbeat without news. Returns False if it must be stored."""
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
        """In this context, the caller stores that the server is idle."""
        async with self._turn:
            self._heard_s[server] = uptime_s()
            yield
            if not self._doubted.is_set():
                self._idle.add(server)

    def end(self, server: ServerId) -> None:
        """The caller will store a true time. If that fails, ``run`` does it."""
        self._idle.discard(server)

    def distrust_rows(self) -> None:
        """A crash or a failover may have lost the beginning or the end of an idle time."""
        self._idle.clear()
        self._doubted.set()

    async def end_unheard(self) -> None:
        """Store a time for each server that this metaserver does not hear. Raises Unavailable."""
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
