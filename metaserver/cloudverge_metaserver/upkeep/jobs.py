"""Runs the background jobs, and seals abandoned chunks.

Each job runs in passes: at once when its event ``kicked`` is set, otherwise at intervals. If a pass may have left work,
another one follows. All jobs start from the state in the database, so nothing is lost when a process dies. Jobs that
two metaservers must not do at the same time have ``exclusive_on``.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from dataclasses import dataclass, field
from typing import Final

import structlog

from cloudverge_metaserver.access.idlerows import EXPIRY
from cloudverge_metaserver.activity import Activity
from cloudverge_metaserver.chunks.durability import ChunkState
from cloudverge_metaserver.chunks.seal import Sealer
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.purgedbytes import HAS_WAITED
from cloudverge_metaserver.wakeups import Wakeup
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ChunkId, SpaceId

_log = structlog.get_logger("cloudverge.metaserver")

SEALS_AT_ONCE: Final = 64
AGAIN_AFTER_S: Final = 5.0
AWAY_AFTER_S: Final = 600.0  # an active mount seals its chunks itself after this time without writes
PAUSE_S: Final = 0.2  # between passes that follow each other

_ABANDONED: Final = f"""
    select c.space, c.chunk from meta.chunks c join meta.incarnations i on i.incarnation = c.incarnation
    where c.state in ({ChunkState.OPEN}, {ChunkState.DAMAGED})
        and (c.state = {ChunkState.DAMAGED} or c.sealing or c.pinned_by is null or i.fenced_at is not null or exists (
            select from meta.leases l where l.space = c.space and l.session = c.session
                and extract(epoch from clock_timestamp() - {EXPIRY}) > $3::float8
        ) or exists (
            select from meta.replicas r join meta.servers s on s.server = r.server
            where r.chunk = c.chunk and s.draining and s.removed_at is null
        ) or exists (select from meta.purged_bytes b where b.chunk = c.chunk and {HAS_WAITED} offset 0))
        and (c.tried_at is null or c.tried_at < clock_timestamp() - $1::float8 * interval '1 s')
    order by c.tried_at nulls first limit $2
"""  # noqa: S608  # our own text


@dataclass
class Job:
    """One kind of work. ``run`` does a pass and returns whether there may be more."""

    name: str
    run: Callable[[], Awaitable[bool]]
    every_s: float
    exclusive_on: Database | None = None  # only one metaserver at a time does this work for this database
    kicked: Wakeup = field(default_factory=Wakeup)
    activity: Activity | None = None  # If this is set, the job runs less often while the cluster is quiet.
    # While this returns True, the job keeps its usual interval even in a quiet cluster. That is for jobs whose passes
    # each do only a fixed amount of work.
    keeps_pace: Callable[[], bool] = lambda: False

    async def loop(self) -> None:
        """Run passes until cancelled."""
        while True:
            pause_s = await self._pass()
            if self.activity is not None and not self.keeps_pace():
                await self.activity.pause(pause_s, self.kicked)
                continue
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self.kicked.wait()

    def _alone(self) -> AbstractAsyncContextManager[bool]:
        """Whether this metaserver may do the work now."""
        if self.exclusive_on is None:
            return nullcontext(True)
        return self.exclusive_on.alone(f"cloudverge {self.name}")

    async def _pass(self) -> float:
        """Run once; returns the pause until the next pass."""
        was_kicked, may_have_more = self.kicked.is_set(), True
        self.kicked.clear()
        try:
            async with self._alone() as is_mine:
                if not is_mine:
                    return min(AGAIN_AFTER_S, self.every_s)
                self.kicked.is_running = True
                may_have_more = await self.run()
                return PAUSE_S if may_have_more else self.every_s
        except CloudVergeError as error:
            _log.info("put off", job=self.name, reason=error.message)
        except Exception:
            _log.exception("failed", job=self.name)
        finally:
            self.kicked.is_running = False
            if (was_kicked or may_have_more) and self.activity is not None:
                self.activity.note()
        return self.every_s


class Abandoned:
    """The job that seals the chunks that no writer will seal.

    These are OPEN chunks whose writer is gone, away or has finished, whose server is being drained, or that have
    purged bytes. It also retries interrupted seals, and those of DAMAGED chunks, for which no reachable replica was
    long enough. Only sealed chunks are repaired and cleaned, so the chunks of a sleeping laptop must not stay OPEN
    until it returns.
    """

    def __init__(self, database: Database, sealer: Sealer) -> None:
        self._database, self._sealer = database, sealer

    async def run(self) -> bool:
        """One pass."""
        can_renew_s = time.monotonic() - self._database.steady_since_s
        away_s = AWAY_AFTER_S if can_renew_s > AWAY_AFTER_S else math.inf
        async with self._database.connection() as connection:
            rows = await connection.fetch(_ABANDONED, AGAIN_AFTER_S, SEALS_AT_ONCE, away_s)
        results = await asyncio.gather(
            *(self._sealer.seal(SpaceId(space), ChunkId(chunk)) for space, chunk in rows),
            return_exceptions=True,
        )
        for result in results:
            if isinstance(result, CloudVergeError):
                _log.info("chunk not sealed yet", reason=result.message)
            elif isinstance(result, BaseException):
                raise result
        return len(rows) == SEALS_AT_ONCE
