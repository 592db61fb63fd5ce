"""Stores the steps of ``makingroom``, and compares them with what the servers report. ``stepcheck`` decides.

A *step* is one early deletion of history, or the end of one backup hold, to free a full disk. No more history may go
until the disk has gained enough of that space. The steps are in the database, so that this rule also binds a restarted
or another metaserver (I36).

A *pool* is a group of chunkservers that share their free space, usually those on one disk.
"""

import math
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import structlog

from cloudverge_metaserver.chunks.durability import ReplicaState
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.chunks.shortage import Shortage
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.earlylosses import end_stop_warning
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.upkeep.history.freeable import held_bytes, released_bytes
from cloudverge_metaserver.upkeep.history.roomplan import Wait
from cloudverge_metaserver.upkeep.history.stepcheck import (
    Gauge,
    Need,
    Pool,
    Reading,
    State,
    Step,
    judge,
    pools_of,
    reading_of,
    with_new_steps,
)
from cloudverge_protocol.ids import ChunkId, ServerId

_log = structlog.get_logger("cloudverge.metaserver")

SHOWN_AFTER_S: Final = 90.0  # btrfs and ZFS show freed space only after their next commits

# The fields of ``Gauge``. A server has no ``available_bytes`` before its first heartbeat, so they are estimated from
# what it has registered with.
_GAUGES: Final = """
    select server, disk, disk_free_bytes - open_bytes > free_bytes, capacity_bytes,
        coalesce(available_bytes, greatest(disk_free_bytes, free_bytes + open_bytes)), stored_bytes, freed_bytes
    from meta.servers where removed_at is null and bucket is null
"""
_STEPS: Final = """
    select servers, is_limited, expected_bytes, usable_bytes, freed_bytes, held_bytes, stored_bytes, state, retries,
        is_doubtful
    from meta.room_steps order by servers
"""
_STORE: Final = """
    insert into meta.room_steps values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10) on conflict (servers) do update set
        is_limited = $2, expected_bytes = $3, usable_bytes = $4, freed_bytes = $5, held_bytes = $6, stored_bytes = $7,
        state = $8, retries = $9, is_doubtful = $10
"""
# Stores the result of ``judge``. This only updates, because ``allow_retry`` may have deleted the step's row meanwhile.
_JUDGED: Final = """
    update meta.room_steps set usable_bytes = $2, freed_bytes = $3, held_bytes = $4, stored_bytes = $5, state = $6,
        retries = $7, is_doubtful = $8
    where servers = $1
"""
_FORGET: Final = "delete from meta.room_steps where servers = $1"
_FORGET_FAILED: Final = "delete from meta.room_steps where state <> 'waiting'"
# Sums the sizes $2 of the chunks $1 by server. The row without a server has the chunks that are only in a bucket.
_BY_SERVER: Final = f"""
    select r.server, sum(k.size)::bigint from unnest($1::bigint[], $2::bigint[]) k(chunk, size)
    left join meta.replicas r on r.chunk = k.chunk and r.state <> {ReplicaState.DOOMED} group by r.server
"""  # noqa: S608


class Checked(NamedTuple):
    """What the stored steps allow next.

    ``is_stopped``: a step has failed on a disk that still lacks space.
    ``proven_bytes``: the size of the steps whose gain was just confirmed.
    """

    may_delete: bool = True
    may_end_holds: bool = True
    is_stopped: bool = False
    proven_bytes: int = 0


class Baseline(NamedTuple):
    """The stored steps, and a reading of each pool that is low on space, just before a deletion."""

    steps: list[Step]
    readings: Mapping[Pool, Reading]


class RoomSteps:
    """Checks the stored steps. Only the metaserver that runs the job ``thin`` may use this class."""

    def __init__(self, database: Database, servers: Servers) -> None:
        self._database, self._servers = database, servers
        # For each step, the wait for its space to be freed. A restart begins these waits anew. That only delays the
        # report of a failed step, because no history is deleted while a step waits.
        self._waits: dict[Step, Wait] = {}

    async def check(self, shortage: Shortage | None) -> Checked:
        """Compare each stored step with the free space of its pool.

        This must also run when there is no shortage, because a successful step ends the shortage before it is checked.
        """
        blocking, may_end_holds, proven = [], True, 0
        async with self._database.connection() as connection:
            steps = [step for step in await _steps(connection) if step.state != State.ALLOWS_NEXT]
            gauges = await self._gauges(connection) if steps else []
            self._waits = {step: wait for step, wait in self._waits.items() if step in steps}
            for step in steps:
                need = step.need_in(shortage)
                is_awaited = step.state == State.WAITING and step.is_measurable
                needs_held = is_awaited or (need != Need.NONE and step.state != State.GAINED)
                # Measure the backup holds only if the result matters, because that reads all chunks.
                held = (
                    await held_bytes(connection, step.pool.servers) if needs_held else step.before.held_bytes
                )
                after = await self._judge(connection, step, gauges, held, need)
                if after is not None and (step.state, after.state) == (State.WAITING, State.GAINED):
                    proven += step.expected_bytes
                elif after is not None and need != Need.NONE and not after.allows_next:
                    blocking.append(after)
                    may_end_holds &= after.lets_holds_end(held, need)
        is_stopped = any(step.state != State.WAITING for step in blocking)
        return Checked(not blocking, may_end_holds, is_stopped, proven)

    async def baseline(self, connection: Connection, servers: Sequence[ServerId]) -> Baseline:
        """Measure the pools of these servers before a deletion, so that its gain can be computed later."""
        gauges, readings = await self._gauges(connection), {}
        for pool in pools_of(gauges):
            if {*pool.servers} & {*servers} and (
                reading := reading_of(pool, gauges, await held_bytes(connection, pool.servers))
            ):
                readings[pool] = reading
        return Baseline(await _steps(connection), readings)

    async def _judge(
        self, connection: Connection, step: Step, gauges: Sequence[Gauge], held: int, need: Need
    ) -> Step | None:
        servers = step.pool.servers
        after: Step | None = step._replace(state=State.ALLOWS_NEXT)
        # The readings of a pool cannot be compared any more once the operator has removed one of its servers.
        if {*servers} <= {each.server for each in gauges}:
            if (now := reading_of(step.pool, gauges, held)) is None:
                # The servers of the pool are away, and will free their pages when they return.
                self._waits.pop(step, None)
                return step
            is_overdue = step.state == State.WAITING and await self._is_overdue(connection, step)
            after = judge(step, now, need, is_overdue=is_overdue)
        if after is None:
            await connection.execute(_FORGET, servers)
        elif after != step:
            await connection.execute(
                _JUDGED, servers, *after.before, after.state, after.retries, after.is_doubtful
            )
            if after.state == State.FAILED != step.state:
                _log.warning("deleting history has made no room", servers=servers, size=step.expected_bytes)
        return after

    async def _is_overdue(self, connection: Connection, step: Step) -> bool:
        released, now_s = await released_bytes(connection, step.pool.servers), time.monotonic()
        wait = self._waits.get(step, Wait(now_s, math.inf, SHOWN_AFTER_S))
        self._waits[step] = wait = wait.after_seeing(released, step.expected_bytes, now_s)
        return not wait.lasts(now_s)

    async def _gauges(self, connection: Connection) -> list[Gauge]:
        silent = {row.state.server for row in await self._servers.snapshot(connection) if row.state.silent}
        return [Gauge._make((*row, row["server"] in silent)) for row in await connection.fetch(_GAUGES)]


async def expect_pages(connection: Connection, baseline: Baseline, freed: Mapping[ChunkId, int]) -> None:
    """Store a step that should free ``freed`` bytes of each chunk. A later call with the same baseline replaces it."""
    rows = await connection.fetch(_BY_SERVER, list(freed), list(freed.values()))
    sizes = Counter({server: size for server, size in rows})
    # Deleting from a full bucket lets as many bytes move there from the disks. It is not known from which disks, so
    # each pool expects an equal share.
    share = sizes[None] // max(1, len(baseline.readings))
    new = [
        Step(pool, share + sum(sizes[each] for each in pool.servers), reading)
        for pool, reading in baseline.readings.items()
    ]
    await _store(connection, with_new_steps(baseline.steps, new))


async def expect_holds(connection: Connection, baseline: Baseline) -> None:
    """Store a step that should free the bytes whose backup holds have ended since ``baseline`` was taken."""
    new = []
    for pool, reading in baseline.readings.items():
        held = await held_bytes(connection, pool.servers)
        new.append(Step(pool, reading.held_bytes - held, reading._replace(held_bytes=held)))
    await _store(connection, with_new_steps(baseline.steps, new))


async def allow_retry(connection: Connection) -> None:
    """At the operator's request, forget all steps that are not waiting, so that failed ones stop no deletion."""
    await connection.execute(_FORGET_FAILED)
    await end_stop_warning(connection)


async def failed_steps(connection: Connection) -> list[Step]:
    """The steps whose space the disks have not gained, whether or not these disks lack space now."""
    return [step for step in await _steps(connection) if step.state in (State.FAILED, State.DISTURBED)]


async def _steps(connection: Connection) -> list[Step]:
    return [
        Step(Pool(tuple(servers), is_limited), expected, Reading(*before), State(state), retries, is_doubtful)
        for servers, is_limited, expected, *before, state, retries, is_doubtful in await connection.fetch(
            _STEPS
        )
    ]


async def _store(connection: Connection, steps: Sequence[Step]) -> None:
    old = await _steps(connection)
    for step in {*old} - {*steps}:
        await connection.execute(_FORGET, step.pool.servers)
    for step in {*steps} - {*old}:
        await connection.execute(
            _STORE, *step.pool, step.expected_bytes, *step.before, step.state, step.retries, step.is_doubtful
        )
