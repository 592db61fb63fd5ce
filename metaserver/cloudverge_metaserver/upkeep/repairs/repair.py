"""Restores R good replicas of sealed chunks. Chunks with the fewest copies come first.

Each chunkserver makes one copy at a time, so repair becomes faster with their number. A chunkserver that does not
answer gets no more work in the same pass.

Each pass first sends the final length to replicas that have missed it at the seal (UNTOLD), and ``openchunks`` seals
open chunks that have lost a server. Then the job carries out the decisions of ``repairplan``. A replica is removed only
after R others have been verified completely (REPLICA_VERIFY). With nothing else to do, it takes the chunks that
``spreading`` finds, such as those with all replicas on one disk. A chunk in a bucket needs no replicas, unless it is
RETURNING to the disks. If no running server has a whole replica, ``salvage`` copies the blocks that are left.

For example, a chunk has replicas on the servers A and B, and B dies. Once B counts as lost, C fetches the chunk from A.
The replicas on A and C are then read completely, and only after that is the one on B marked for deletion.
"""

import asyncio
import random
import time
from collections import Counter, defaultdict, deque
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Final

import structlog

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.chunks.digests import OBJECT, Digests
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.objects import GATEWAYS, NEEDS_NO_REPLICAS, VERIFY_AGAIN, ObjectState
from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_metaserver.chunks.seal import Sealer, confirms
from cloudverge_metaserver.chunks.servers import Servers, is_lost
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.repairs.movedcopies import MovedCopies
from cloudverge_metaserver.upkeep.repairs.openchunks import OpenChunks
from cloudverge_metaserver.upkeep.repairs.repairplan import (
    WELL,
    RepairPlan,
    SealedChunk,
    by_urgency,
    is_idle,
    plan_repair,
)
from cloudverge_metaserver.upkeep.repairs.salvage import Salvage
from cloudverge_metaserver.upkeep.repairs.spreading import Spreading
from cloudverge_protocol import messages
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, Unavailable
from cloudverge_protocol.ids import ChunkId, ServerId
from cloudverge_protocol.messages import (
    FrameType,
    Message,
    Place,
    ReplicaFetch,
    ReplicaVerified,
    ReplicaVerify,
)

_log = structlog.get_logger("cloudverge.metaserver")


AT_ONCE: Final = 200
COPY_WITHIN_S: Final = 120.0
# A chunk that has enough copies, and only waits for a server to return, is looked at again after this time.
COMPLETE_AGAIN_S: Final = 300.0
SPEED_OVER_S: Final = 60.0
FAILURES_MAX: Final = 2  # after so many failures, a chunkserver gets no more work in this pass
DAMAGED_MAX: Final = 10_000
WRITES_AT_ONCE: Final = 3  # so that repair leaves database connections for others

_UNTOLD: Final = f"""
    select r.chunk, c.epoch, c.sealed_length, r.server, s.host, s.frame_port
    from meta.replicas r join meta.chunks c on c.chunk = r.chunk and c.state = {ChunkState.SEALED}
    join meta.servers s on s.server = r.server
    where r.state = {ReplicaState.UNTOLD} and r.server = any($1::bigint[])
        and r.changed_at not between clock_timestamp() - interval '2 s' and clock_timestamp()
    limit $2
"""  # noqa: S608
# The next chunks that may need repair: those with a BAD (damaged) or STALE (not counted, as after a missed seal)
# replica, with a replica on a lost, draining ($1) or removed server, or with a RETURNING object. A lost server can have
# had hundreds of thousands of chunks, so the query stops at the first $3.
# - Each chunk is tried once in a round, which began at $4. So chunks that cannot be repaired keep no others waiting.
# - A STALE replica gets $2 seconds to come back, unless its server has been gone for that long already ($5).
# - A chunk that had enough copies has a ``tried_at`` up to COMPLETE_AGAIN_S in the future. It is skipped until then,
# but only while it still has enough. Other times in the future come from a wrong clock, and delay nothing.
_UNWELL: Final = f"""
    select c.chunk from (
        select chunk from meta.replicas where state in ({ReplicaState.BAD}, {ReplicaState.STALE})
            and (state = {ReplicaState.BAD} or server = any($5::bigint[])
                or changed_at not between clock_timestamp() - $2::float8 * interval '1 s' and clock_timestamp())
        union all
        select k.chunk from (
            select unnest($1::bigint[]) union select server from meta.servers where removed_at is not null
        ) l(server) cross join lateral (
            select chunk from meta.replicas
                where server + 0 = l.server and state in ({ReplicaState.GOOD}, {ReplicaState.UNTOLD}) offset 0
        ) k
        union all
        select chunk from meta.objects where state = {ObjectState.RETURNING}
    ) unwell join meta.chunks c on c.chunk = unwell.chunk and c.state = {ChunkState.SEALED} and not {NEEDS_NO_REPLICAS}
        and (c.tried_at is null or c.tried_at > clock_timestamp() + interval '{COMPLETE_AGAIN_S} s'
            or c.tried_at < least($4::timestamptz, clock_timestamp() - $2::float8 * interval '1 s')
            or c.tried_at > clock_timestamp() and c.wanted_replicas > (
                select count(*) from meta.replicas r join meta.servers s on s.server = r.server
                where r.chunk = c.chunk and r.state in ({ReplicaState.GOOD}, {ReplicaState.UNTOLD})
                    and s.removed_at is null
                    and r.server <> all($1::bigint[])))
    limit $3
"""  # noqa: S608  # our own text
_CHUNKS: Final = f"""
    select c.chunk, c.space, c.epoch, c.sealed_length, c.wanted_replicas, c.kept_bytes is not null as cleaned,
        r.servers, r.states, array(select g.server from {GATEWAYS} where o.chunk = c.chunk) as gateways, d.differing
    from unnest($1::bigint[]) k(chunk)
    join meta.chunks c on c.chunk = k.chunk and c.state = {ChunkState.SEALED} and not {NEEDS_NO_REPLICAS}
    cross join lateral (select array(select server from meta.differing_copies where chunk = c.chunk) as differing) d
    cross join lateral (
        select coalesce(array_agg(server), '{{}}') as servers, coalesce(array_agg(state), '{{}}') as states
        from meta.replicas where chunk = c.chunk and state <> {ReplicaState.DOOMED} and server <> all(d.differing)
    ) r
"""  # noqa: S608  # our own text
# The DAMAGED chunks, which cannot be sealed because no known replica is long enough. ``movedcopies`` searches for other
# copies of them. The order is random, or chunks that no server has would keep all later ones from being searched for.
_DAMAGED: Final = (
    f"select chunk from meta.chunks where state in ({ChunkState.OPEN}, {ChunkState.DAMAGED}) "  # noqa: S608
    f"and state = {ChunkState.DAMAGED} order by random() limit $1"
)
_TRIED: Final = """
    update meta.chunks set tried_at = clock_timestamp() + $2::float8 * interval '1 s' where chunk = any($1::bigint[])
"""
# Stores the state of a replica, but only if its chunk is still SEALED and the replica is not DOOMED. A repair can wait
# long for a busy chunkserver, and the chunk may be deleted meanwhile.
_PUT: Final = f"""
    insert into meta.replicas as r (chunk, server, state, position)
    select chunk, $2, $3, 100 from meta.chunks where chunk = $1 and state = {ChunkState.SEALED}
    on conflict (chunk, server) do update set state = excluded.state, changed_at = clock_timestamp()
        where r.state <> {ReplicaState.DOOMED}
"""  # noqa: S608
# Marks the replicas $2 for deletion (DOOMED), but only if enough of the just verified replicas $3 are still listed.
# Another metaserver may have removed some of these meanwhile.
_DOOM: Final = f"""
    update meta.replicas set state = {ReplicaState.DOOMED}, changed_at = clock_timestamp()
    where chunk = $1 and server = any($2::bigint[])
        and server not in (select server from meta.differing_copies where chunk = $1)
        and (select wanted_replicas from meta.chunks where chunk = $1) <= (
            select count(*) from meta.replicas r
            where r.chunk = $1 and r.server = any($3::bigint[])
                and r.state in ({ReplicaState.GOOD}, {ReplicaState.UNTOLD}))
"""  # noqa: S608
_WHOLE: Final = f"""
    update meta.chunks c set durable_length = c.sealed_length where c.chunk = $1 and c.wanted_replicas <= (
        select count(*) from meta.replicas r where r.chunk = c.chunk and r.state = {ReplicaState.GOOD})
"""  # noqa: S608


class Repairer:
    """The job that repairs sealed chunks."""

    def __init__(
        self,
        database: Database,
        servers: Servers,
        links: Links,
        desk: TicketDesk,
        sealer: Sealer,
        settle_s: float,
    ) -> None:
        self._database, self._servers, self._links, self._desk = database, servers, links, desk
        self._sealer = sealer
        self._settle_s = settle_s  # a server that was only restarted is back within this time
        self._alone_with: defaultdict[ServerId, asyncio.Lock] = defaultdict(asyncio.Lock)
        # The failures of each server in this pass. One timeout is forgiven, because the server from which it was
        # fetching may have caused it.
        self._failures: Counter[ServerId] = Counter()
        self._moved, self._digests = (
            MovedCopies(database, servers, links, desk),
            Digests(database, links, desk),
        )
        self._open = OpenChunks(database, sealer)
        self._salvage = Salvage(database, servers, links, desk, self._verify, self._fetch)
        self.spreading = Spreading(database, sealer)
        self._writing = asyncio.Semaphore(WRITES_AT_ONCE)
        self._round_began_at: datetime | None = None  # $4 of ``_UNWELL``; None: the next pass begins a round
        self._copied: deque[tuple[float, int]] = deque(maxlen=10_000)  # when, and how many bytes

    def bytes_per_s(self) -> float:
        """How fast replicas were copied in the last minute."""
        since_s = time.monotonic() - SPEED_OVER_S
        return sum(size for at_s, size in self._copied if at_s > since_s) / SPEED_OVER_S

    async def run(self) -> bool:
        """Repair what can be repaired now; returns whether there may be more."""
        rows = await self._servers.all()
        servers = {row.state.server: row.state for row in rows}
        leaving = {row.state.server for row in rows if row.lost or row.state.draining}
        await self._tell_untold([s.server for s in servers.values() if not s.silent])
        steady_s = time.monotonic() - self._database.steady_since_s
        gone = [
            row.state.server
            for row in rows
            if row.lost or (row.state.silent and is_lost(row.unheard_s, steady_s, self._settle_s))
        ]
        seals_more = await self._open.seal_due(servers.values(), gone)
        async with self._database.connection() as connection:
            damaged = [row["chunk"] for row in await connection.fetch(_DAMAGED, DAMAGED_MAX)]
        if await self._moved.find(damaged):
            self.spreading.retry()  # look at these chunks again once they are sealed
        unwell = await self._plans(await self._unwell(leaving, gone), servers, leaving)
        idle = [plan for plan in unwell if is_idle(plan)]
        await self._note_tried([plan.chunk for plan in idle if plan.copies < plan.chunk.wanted])
        complete = [plan.chunk for plan in idle if plan.copies >= plan.chunk.wanted]
        await self._note_tried(complete, COMPLETE_AGAIN_S)
        if len(idle) < len(unwell):
            await self._carry_out(unwell)
            return True
        misplaced = await self._plans(
            await self._chunks(await self.spreading.next(servers)), servers, leaving
        )
        lacks_room = any(is_idle(p) and p.sources and p.copies < p.chunk.wanted for p in misplaced)
        if not await self._carry_out(misplaced) or lacks_room:
            self.spreading.retry()
        return bool(unwell) or seals_more or self.spreading.goes_on

    async def _plans(
        self, chunks: Sequence[SealedChunk], servers: Mapping[ServerId, ServerState], leaving: set[ServerId]
    ) -> list[RepairPlan]:
        answering = {server.server for server in servers.values() if not server.silent}
        hopeless = [
            chunk.chunk
            for chunk in chunks
            if not any(state in WELL and server in answering for server, state in chunk.replicas.items())
        ]
        if found := await self._moved.find(hopeless):
            chunks = [*(chunk for chunk in chunks if chunk.chunk not in found), *await self._chunks(found)]
        return [
            plan_repair(chunk, servers, lambda s: s in leaving or s not in servers, random.random)
            for chunk in chunks
        ]

    async def _carry_out(self, plans: Sequence[RepairPlan]) -> bool:
        """Carry out the plans, the most urgent first. Returns whether each of them had an effect."""
        plans = by_urgency([plan for plan in plans if not is_idle(plan)])
        self._failures.clear()
        worked = await asyncio.gather(*(self._try(plan) for plan in plans))
        copied: list[ChunkId] = [
            p.chunk.chunk for p, did in zip(plans, worked, strict=True) if did and not p.surplus
        ]
        if copied:
            self.spreading.follow_up(copied)
        return all(worked)

    async def _tell_untold(self, answering: list[ServerId]) -> None:
        async with self._database.connection() as connection:
            rows = await connection.fetch(_UNTOLD, answering, AT_ONCE)
        for chunk, epoch, length, server, host, port in rows:
            await self._sealer.tell(chunk, epoch, length, [Place(ServerId(server), host, port)])

    async def _unwell(self, leaving: set[ServerId], gone: list[ServerId]) -> list[SealedChunk]:
        async with self._database.connection() as connection:
            began_at = self._round_began_at or await connection.fetchval("select clock_timestamp()")
            found = await connection.fetch(_UNWELL, list(leaving), self._settle_s, AT_ONCE, began_at, gone)
            self._round_began_at = began_at if len(found) == AT_ONCE else None
        return await self._chunks({row[0] for row in found})

    async def _chunks(self, wanted: Collection[int]) -> list[SealedChunk]:
        if not wanted:
            return []
        async with self._database.connection() as connection:
            rows = await connection.fetch(_CHUNKS, list(wanted))
            gateways = (
                await self._servers.read_gateways(connection) if any(r["gateways"] for r in rows) else []
            )
        working = [each.state for each in gateways if each.reaches_bucket and not each.state.silent]
        return [
            SealedChunk(
                row["chunk"],
                row["space"],
                row["epoch"],
                row["sealed_length"],
                row["wanted_replicas"],
                {s: ReplicaState(state) for s, state in zip(row["servers"], row["states"], strict=True)},
                row["cleaned"],
                tuple(
                    each
                    for each in working
                    if each.server in row["gateways"] and OBJECT not in row["differing"]
                ),
                frozenset(row["differing"]),
            )
            for row in rows
        ]

    async def _note_tried(self, chunks: Sequence[SealedChunk], rest_s: float = 0.0) -> None:
        if chunks:
            async with self._writing, self._database.connection() as connection:
                await connection.execute(_TRIED, [chunk.chunk for chunk in chunks], rest_s)

    async def _try(self, plan: RepairPlan) -> bool:
        try:
            return await self._repair(plan)
        except CloudVergeError as error:
            _log.info("repair put off", chunk=plan.chunk.chunk, reason=error.message)
            return False

    async def _work[R: Message](
        self, server: ServerState, kind: FrameType, message: Callable[[], Awaitable[Message]], reply: type[R]
    ) -> R:
        """Let a chunkserver copy or verify a replica, once it has finished its earlier work.

        ``message`` builds the request only after that wait, because its tickets are valid for just a minute.
        """
        async with self._alone_with[server.server]:
            if self._failures[server.server] >= FAILURES_MAX:
                raise Unavailable(Code.UNREACHABLE, f"chunkserver {server.server} did not answer")
            request = await message()
            try:
                return await self._links.call(server.place, kind, request, reply, timeout_s=COPY_WITHIN_S)
            except Unavailable as error:
                self._failures[server.server] += FAILURES_MAX if error.code == Code.UNREACHABLE else 1
                raise

    async def _repair(self, plan: RepairPlan) -> bool:
        """Carry out one plan. Returns whether a replica was made good, or the surplus replicas were removed."""
        chunk = plan.chunk
        await self._note_tried([chunk])
        if not await self._has_same_contents(plan):
            return False  # if a copy differs, that has been recorded, and the next plan leaves it out
        if plan.surplus:
            return await self._drop_surplus(plan)
        is_doubtful = bool(plan.holders) and len(plan.holders) == len(plan.mend) + len(plan.take_back)
        if is_doubtful and (has_copied := await self._salvage.run(plan)) is not None:
            return has_copied
        missing = before = max(chunk.wanted - plan.copies, len(plan.copy_to))
        for server in plan.mend:
            missing -= await self._fetch(chunk, server, plan.sources)
        for server in plan.take_back:
            if missing > 0:
                with suppress(CloudVergeError):  # a failing disk must not keep others from getting the copy
                    missing -= await self._take_back(chunk, server)
        for server in plan.copy_to[: max(0, missing)]:
            missing -= await self._fetch(chunk, server, plan.sources)
        return missing < before

    async def _has_same_contents(self, plan: RepairPlan) -> bool:
        """Whether the replicas that the plan would use, replace or remove have the contents of this chunk.

        After a rollback of the database, a replica can have other contents under the same id (``chunks.digests``).
        """
        for server in plan.holders:
            try:
                if not await self._digests.is_same(server.place, plan.chunk.chunk):
                    return False
            except Unavailable:
                # A removal must wait for the comparison. Making a missing copy must not, and the new copy is compared
                # afterwards.
                if plan.surplus:
                    return False
        return True

    async def _take_back(self, chunk: SealedChunk, server: ServerState) -> bool:
        """Seal a stale replica, and list it as GOOD if it has the whole chunk after all. Returns whether it has."""
        ticket = self._desk.control(server.server, time.time())
        seal = messages.ReplicaSeal(ticket, chunk.chunk, chunk.epoch, chunk.length)
        state = await self._links.call(server.place, FrameType.REPLICA_SEAL, seal, messages.ReplicaState)
        if not confirms(state, chunk.length) or not await self._digests.is_same(server.place, chunk.chunk):
            return False
        await self._note(chunk, server.server, ReplicaState.GOOD)
        return True

    async def _fetch(
        self,
        chunk: SealedChunk,
        server: ServerState,
        sources: Sequence[ServerState],
        lost: tuple[int, ...] = (),
    ) -> bool:
        """Copy the chunk without ``lost`` blocks to ``server``, or repair it there; returns whether that worked."""
        others = tuple(source.place for source in sources if source.server != server.server)
        # There is no other source. But the replica may be whole again, as after ``salvage`` has restored its checksums.
        if not others:
            return not lost and await self._take_back(chunk, server)

        async def message() -> ReplicaFetch:
            state = chunk.replicas.get(server.server, ReplicaState.STALE)
            if not await self._note(chunk, server.server, state):
                raise ChunkFault(Code.NO_CHUNK, "the chunk has been deleted")
            now_s = time.time()
            # The ticket also names the fetching server, so that it becomes invalid if that server is removed.
            named = [*(place.server for place in others), server.server]
            return ReplicaFetch(
                self._desk.control(server.server, now_s),
                chunk.chunk,
                chunk.space,
                chunk.epoch,
                chunk.length,
                others,
                self._desk.read_one(chunk.space, chunk.chunk, named, now_s),
                chunk.is_cleaned,
                lost,
            )

        try:
            state = await self._work(server, FrameType.REPLICA_FETCH, message, messages.ReplicaState)
        except CloudVergeError as error:
            _log.warning("copy failed", chunk=chunk.chunk, server=server.server, reason=error.message)
            return False
        is_whole = confirms(state, chunk.length)
        is_partial = bool(lost) and state.held_length >= chunk.length
        if not (is_whole or is_partial) or not await self._digests.is_same(server.place, chunk.chunk):
            return False
        await self._note(chunk, server.server, ReplicaState.GOOD if is_whole else ReplicaState.BAD)
        self._copied.append((time.monotonic(), chunk.length))
        event = "replica made good" if is_whole else "partial copy made"
        _log.warning(event, chunk=chunk.chunk, server=server.server, length=chunk.length)
        return True

    async def _note(self, chunk: SealedChunk, server: ServerId, state: ReplicaState) -> bool:
        """Store the state of a replica; returns False if the chunk or the replica is being deleted."""
        async with self._writing, self._database.on_space(chunk.space) as connection:
            done = await connection.execute(_PUT, chunk.chunk, server, int(state))
            await connection.execute(_WHOLE, chunk.chunk)
            await connection.execute(VERIFY_AGAIN, chunk.chunk)
        return bool(done == "INSERT 0 1")

    async def _drop_surplus(self, plan: RepairPlan) -> bool:
        """Mark the surplus replicas for deletion if R others are verified. Returns whether any was marked."""
        chunk = plan.chunk
        whole: list[ServerId] = []
        for server in plan.sources:
            if (
                server.server not in plan.surplus
                and len(whole) < chunk.wanted
                and await self.is_whole(chunk, server)
            ):
                whole.append(server.server)
        async with self._writing, self._database.on_space(chunk.space) as connection:
            return bool(await connection.execute(_DOOM, chunk.chunk, list(plan.surplus), whole) != "UPDATE 0")

    async def _verify(self, chunk: SealedChunk, server: ServerState) -> ReplicaVerified:
        async def message() -> ReplicaVerify:
            return ReplicaVerify(self._desk.control(server.server, time.time()), chunk.chunk)

        return await self._work(server, FrameType.REPLICA_VERIFY, message, ReplicaVerified)

    async def is_whole(self, chunk: SealedChunk, server: ServerState) -> bool:
        """Whether every block of the replica is correct now. Otherwise the replica is marked BAD."""
        verified = await self._verify(chunk, server)
        if verified.bad or verified.length < chunk.length:
            await self._note(chunk, server.server, ReplicaState.BAD)
            return False
        return True
