"""CHUNK_ALLOCATE, CHUNK_LOCATE and TICKETS: new chunks, the location of chunks, and the rights to them.

A chunk belongs to the incarnation that asked for it, which also pins it. Two limits apply to uncommitted chunks of a
session: their number, and the quotas of the space and of its owner. The maximum size of each new chunk makes sure
that a session cannot exceed these quotas by more than a small amount (see ``limit_within``), whatever the mount does,
even with several spaces of the same owner.

An open chunk counts with its maximum size, so the empty open chunks of Ann's laptop can take the rest of the quota.
Bob's desktop then gets small chunks from a reserve beyond the quota (``RESERVE_BYTES``), and may have a few of them
open even when the reserve is used up. Sealing the laptop's chunks instead would let any device, even a guest's,
interrupt all other writers.
"""

import random
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import (
    Admitted,
    admit,
    check_space,
    check_writer,
    fenced,
    sharer_of,
)
from cloudverge_metaserver.access.historylimit import history_use
from cloudverge_metaserver.access.tickets import TicketDesk, life_left_s
from cloudverge_metaserver.chunks.buckets import explain_full_disks
from cloudverge_metaserver.chunks.durability import ChunkState, ReplicaState
from cloudverge_metaserver.chunks.placement import CHUNK_AT_LEAST_BYTES, Placement, ServerState, place_chunk
from cloudverge_metaserver.chunks.rangetickets import RangeTickets
from cloudverge_metaserver.chunks.rows import chunk_places
from cloudverge_metaserver.chunks.servers import Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.randomids import CHUNKS, Jumps, below_chunk_step
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, NoRoom, ProtocolFault, Unavailable
from cloudverge_protocol.fulldisk import HISTORY_FULL
from cloudverge_protocol.ids import CHUNK_BYTES, ID_MAX, ChunkId, Epoch, ServerId
from cloudverge_protocol.messages import (
    ChunkAllocate,
    ChunkGrant,
    ChunkGrants,
    ChunkLocate,
    ChunkLocateReply,
    Place,
    Tickets,
    TicketsReply,
)

ALLOCATE_MAX: Final = 16
PINNED_MAX: Final = 256  # the most pinned chunks of one session
SMALL_CHUNKS_PER_PIN: Final = 16  # for ``PINNED_MAX``, this many sealed small chunks count as one
LOCATE_MAX: Final = 10_000
SERVERS_MAX: Final = 1_000
OVER_QUOTA_BYTES: Final = 2 * CHUNK_BYTES
SMALL_CHUNK_BYTES: Final = CHUNK_AT_LEAST_BYTES
RESERVE_BYTES: Final = CHUNK_BYTES // 2  # the part of ``OVER_QUOTA_BYTES`` that only small chunks may take
# The small chunks that each session may have open: two to append to, a spare one, and one that is being sealed.
SESSION_MIN_BYTES: Final = 4 * SMALL_CHUNK_BYTES
# The limit for the open small chunks of all sessions together, because the number of sessions has no limit.
SMALL_CHUNKS_MAX_BYTES: Final = 1024 * SMALL_CHUNK_BYTES
FREED_AFTER_S: Final = 1.0
FEW_SERVERS: Final = 8  # With so few servers, reading all of them costs no more than reading the chosen ones.
FIRST_EPOCH: Final = Epoch(1)

_HELD: Final = f"""
    select count(*) filter (where is_own and (is_open or not is_small))
            + count(*) filter (where is_own and is_small and not is_open) / $5 as pinned,
        coalesce(sum(c.unreferenced) filter (where c.space = $1), 0)::bigint as unreferenced,
        coalesce(sum(c.unreferenced), 0)::bigint as unreferenced_of_owner,
        (select coalesce(sum(s.used_bytes), 0)::bigint from meta.spaces s where s.owner = $3) as used_of_owner,
        coalesce(sum(c.unreferenced) filter (where is_ignored and c.space = $1), 0)::bigint as ignored,
        coalesce(sum(c.unreferenced) filter (where is_ignored), 0)::bigint as ignored_of_owner,
        coalesce(sum(c.unreferenced) filter (where is_open and is_small), 0)::bigint as open_small,
        coalesce(sum(c.unreferenced) filter (where is_open and is_small and is_own), 0)::bigint as own_open_small
    from (select $1::bigint union select s.space from meta.spaces s where s.owner = $3 and $3 <> 0) k(space)
    cross join lateral (
        select space, session = $2 as is_own, state = {ChunkState.OPEN} as is_open, limit_bytes <= $4 as is_small,
            session <> $2 and (state = {ChunkState.OPEN} or limit_bytes > $4) as is_ignored,
            greatest(0, case when state = {ChunkState.OPEN} then limit_bytes else sealed_length end - live_bytes)
                as unreferenced
        from meta.chunks where pinned_by is not null and space = k.space and not exists (
            -- a device that may be lost must not use up the quota
            select from meta.incarnations i where i.incarnation = pinned_by and i.released_at is not null
        ) offset 0
    ) c
"""  # noqa: S608
_ALLOCATE: Final = """
    with made as (
        insert into meta.chunks (chunk, space, session, incarnation, pinned_by, limit_bytes, wanted_replicas, epoch)
        values (nextval('meta.chunk_ids') - $8, $1, $2, $3, $3, $4, $5, $6) returning chunk
    ), placed as (
        insert into meta.replicas (chunk, server, position)
        select made.chunk, k.server, k.position from made, unnest($7::bigint[]) with ordinality k(server, position)
    ) select chunk from made
"""
# Whether deleted or replaced contents still use disk space that will be freed, so that a refused mount should retry.
# The conditions repeat those of the partial indexes, so that PostgreSQL uses these.
_FREEABLE: Final = f"""
    select exists (select from meta.chunks
        where state in ({ChunkState.SEALED}, {ChunkState.DAMAGED}) and live_bytes = 0 and pinned_by is null)
        or exists (select from meta.replicas where state = {ReplicaState.DOOMED}
            and state in ({ReplicaState.UNTOLD}, {ReplicaState.BAD}, {ReplicaState.STALE}, {ReplicaState.DOOMED}))
        or exists (select from meta.chunks where state = {ChunkState.SEALED} and pinned_by is null and live_bytes > 0
            and (coalesce(kept_bytes, sealed_length) - live_bytes + past_bytes) * 8 > sealed_length)
        or exists (select from meta.chunks
            where space = $1 and pinned_by is not null and session = $2 and state = {ChunkState.SEALED}
            and (sealed_length - live_bytes) * 8 > sealed_length)
"""  # noqa: S608  # our own number
_APPENDABLE: Final = f"""
    select c.chunk, c.epoch, c.limit_bytes,
        array_agg((r.server, s.host, s.frame_port) order by r.position) as places
    from unnest($6::bigint[]) k(chunk)
    join meta.chunks c on c.chunk = k.chunk and c.space = $1 and c.state = {ChunkState.OPEN} and not c.sealing
        and c.session = $2 and c.incarnation = $3
    join meta.replicas r on r.chunk = c.chunk
    join meta.servers s on s.server = r.server
    join meta.leases l on l.space = $1 and l.session = $2 and l.incarnation = $3 and l.epoch = $4
    join meta.sessions ss on ss.session = $2 and ss.user_id = $5 and ss.grant_id = $7
    group by c.chunk
"""  # noqa: S608


def limit_within(quota_bytes: int, used_bytes: int, unreferenced_bytes: int) -> int:
    """The maximum size of a new chunk; 0: no chunk.

    ``unreferenced_bytes``: what pinned chunks have, or may still get, beyond their committed bytes. These count like
    ``used_bytes``. A little more than the quota is allowed, so that programs can overwrite files in a full space.
    """
    if not quota_bytes:
        return CHUNK_BYTES
    left = max(0, quota_bytes - used_bytes) + OVER_QUOTA_BYTES - RESERVE_BYTES - unreferenced_bytes
    return max(0, min(CHUNK_BYTES, left))


class _Held(NamedTuple):
    """The chunks and bytes that a session, its space and the owner of the space already use."""

    pinned: int  # chunks
    unreferenced_bytes: int
    unreferenced_of_owner_bytes: int
    used_of_owner_bytes: int
    ignored_bytes: int  # the part of ``unreferenced_bytes`` in open or large chunks of other sessions
    ignored_of_owner_bytes: int
    open_small_bytes: int
    own_open_small_bytes: int

    def may_use_reserve(self, quota_bytes: int, used_bytes: int, owner_quota_bytes: int) -> bool:
        """Whether the session gets a small chunk from the reserve.

        The open and the large chunks of other sessions do not count here, because these devices may sleep for days.
        """
        in_space = self.unreferenced_bytes - self.ignored_bytes
        of_owner = self.unreferenced_of_owner_bytes - self.ignored_of_owner_bytes
        has_few = self.own_open_small_bytes + SMALL_CHUNK_BYTES <= SESSION_MIN_BYTES
        left = min(
            limit_within(quota_bytes, used_bytes, in_space - RESERVE_BYTES),
            limit_within(owner_quota_bytes, self.used_of_owner_bytes, of_owner - RESERVE_BYTES),
            (SMALL_CHUNKS_MAX_BYTES if has_few else RESERVE_BYTES) - self.open_small_bytes,
        )
        return left >= SMALL_CHUNK_BYTES

    def largest_chunk(self, admitted: Admitted) -> int:
        """The maximum size that the quotas allow for a new chunk."""
        quota_bytes, _, _, owner_quota_bytes, _ = admitted.limits
        return min(
            limit_within(quota_bytes, admitted.used_bytes, self.unreferenced_bytes),
            limit_within(owner_quota_bytes, self.used_of_owner_bytes, self.unreferenced_of_owner_bytes),
        )

    def leaves_room(self, admitted: Admitted) -> bool:
        """Whether the session is at most halfway to ``PINNED_MAX``, and the quotas allow a chunk of full size."""
        return self.pinned <= PINNED_MAX // 2 and self.largest_chunk(admitted) == CHUNK_BYTES

    def with_pin(self, unreferenced_bytes: int) -> _Held:
        """These numbers after a sealed chunk was pinned again."""
        return self._replace(
            pinned=self.pinned + 1,
            unreferenced_bytes=self.unreferenced_bytes + unreferenced_bytes,
            unreferenced_of_owner_bytes=self.unreferenced_of_owner_bytes + unreferenced_bytes,
        )

    def with_another(self, limit_bytes: int) -> _Held:
        """These numbers after another chunk of this maximum size was allocated."""
        small_bytes = limit_bytes if limit_bytes <= SMALL_CHUNK_BYTES else 0
        return self._replace(
            pinned=self.pinned + 1,
            unreferenced_bytes=self.unreferenced_bytes + limit_bytes,
            unreferenced_of_owner_bytes=self.unreferenced_of_owner_bytes + limit_bytes,
            open_small_bytes=self.open_small_bytes + small_bytes,
            own_open_small_bytes=self.own_open_small_bytes + small_bytes,
        )


async def held_by(connection: Connection, admitted: Admitted) -> _Held:
    """Read the present use from which the limits for this session's new chunks are computed."""
    _, _, owner, owner_quota_bytes, _ = admitted.limits
    held = await connection.fetchrow(
        _HELD,
        admitted.space,
        admitted.session,
        owner if owner_quota_bytes else 0,
        SMALL_CHUNK_BYTES,
        SMALL_CHUNKS_PER_PIN,
    )
    assert held is not None
    return _Held(*held)


def _sites(placement: Placement) -> set[tuple[ServerId, str, str, str]]:
    return {(each.server, each.host, each.rack, each.disk) for each in placement.servers}


class Chunks:
    """Handles CHUNK_ALLOCATE, CHUNK_LOCATE and TICKETS."""

    def __init__(
        self, database: Database, servers: Servers, desk: TicketDesk, free_space: Callable[[], bool]
    ) -> None:
        self._database, self._servers, self._desk = database, servers, desk
        self._ranges, self._ids = RangeTickets(database, desk), Jumps(database, CHUNKS)
        # Wakes the jobs that free disk space, and returns whether they are at work.
        self._free_space = free_space

    async def allocate(self, identity: Identity, message: ChunkAllocate) -> ChunkGrants:
        """Create chunks for this incarnation."""
        check_writer(identity)
        if not 0 < message.count <= ALLOCATE_MAX:
            raise ProtocolFault(Code.BAD_REQUEST, f"a request may ask for 1 to {ALLOCATE_MAX} chunks")
        grants: list[ChunkGrant] = []
        await self._ids.prepare()
        async with self._database.on_space(identity.space, sharer_of(identity)) as connection:
            admitted = await admit(
                connection, identity, message.session, message.incarnation, message.lease_epoch
            )
            if admitted.quota_bytes and (await history_use(connection, admitted.space)).refuses_chunks:
                raise NoRoom(Code.QUOTA, HISTORY_FULL)
            held = await held_by(connection, admitted)
            for _ in range(message.count):
                try:
                    grant = await self._allocate(
                        connection, identity, admitted, held, frozenset(message.avoid)
                    )
                except NoRoom:
                    if not grants:
                        raise
                    break
                grants.append(grant)
                held = held.with_another(grant.limit)
        return ChunkGrants(tuple(grants))

    async def _allocate(
        self,
        connection: Connection,
        identity: Identity,
        admitted: Admitted,
        held: _Held,
        avoid: frozenset[ServerId],
    ) -> ChunkGrant:
        quota_bytes, _, _, owner_quota_bytes, _ = admitted.limits
        if held.pinned >= PINNED_MAX:
            raise NoRoom(
                Code.QUOTA,
                f"this mount has {PINNED_MAX} uncommitted chunks: it must commit its changes first",
            )
        most = held.largest_chunk(admitted)
        if most < CHUNK_AT_LEAST_BYTES:
            if not held.may_use_reserve(quota_bytes, admitted.used_bytes, owner_quota_bytes):
                raise NoRoom(Code.QUOTA, f"the quota of {admitted.quota_bytes} bytes is used up")
            most = SMALL_CHUNK_BYTES
        try:
            placement = await self._place(
                connection,
                lambda servers: place_chunk(servers, admitted.replicas, avoid, random.random, most),
            )
        except NoRoom as error:
            is_freeing = self._free_space() or self._servers.will_report_more()
            is_freeing |= await explain_full_disks(connection, self._servers, error)
            if is_freeing or await connection.fetchval(_FREEABLE, admitted.space, admitted.session):
                error.retry_after_s = FREED_AFTER_S
            raise
        return await self._grant(connection, identity, admitted, placement)

    async def _place(
        self, connection: Connection, among: Callable[[Sequence[ServerState]], Placement]
    ) -> Placement:
        """Choose servers for a chunk without reading all of them from the database.

        The choice uses their cached state, and only the chosen ones are read to confirm it. If that fails, all are
        read.
        """
        if len(recent := self._servers.recent()) > FEW_SERVERS:
            with suppress(NoRoom, Unavailable):
                guess = among(recent)
                found = among(await self._servers.reread(connection, guess.servers))
                if found.limit >= guess.limit and _sites(found) == _sites(guess):
                    return found
        return among([row.state for row in await self._servers.snapshot(connection)])

    async def _grant(
        self, connection: Connection, identity: Identity, admitted: Admitted, placement: Placement
    ) -> ChunkGrant:
        servers = [s.server for s in placement.servers]
        chunk = ChunkId(
            await connection.fetchval(
                _ALLOCATE,
                admitted.space,
                admitted.session,
                admitted.incarnation,
                placement.limit,
                admitted.replicas,
                FIRST_EPOCH,
                servers,
                below_chunk_step(),
            )
        )
        places = tuple(s.place for s in placement.servers)
        ticket = self._desk.append(
            identity,
            chunk,
            FIRST_EPOCH,
            placement.limit,
            places,
            admitted.session,
            admitted.incarnation,
            time.time(),
        )
        return ChunkGrant(chunk, FIRST_EPOCH, placement.limit, places, ticket)

    async def locate(self, identity: Identity, message: ChunkLocate) -> ChunkLocateReply:
        """The addresses of the servers that have these chunks. Chunks of other spaces are left out.

        A session that may read only with range tickets gets no addresses here. It gets them together with those
        tickets.
        """
        check_space(identity, message.space)
        if not identity.sees_past:
            return ChunkLocateReply(())
        wanted = [chunk for chunk in set(message.chunks) if 0 < chunk <= ID_MAX]
        if len(wanted) > LOCATE_MAX:
            raise ProtocolFault(Code.BAD_REQUEST, f"more than {LOCATE_MAX} chunks at once")
        async with self._database.connection() as connection:
            found = await chunk_places(connection, message.space, wanted)
        return ChunkLocateReply(tuple(found.values()))

    async def tickets(self, identity: Identity, message: Tickets) -> TicketsReply:
        """Read tickets for servers or for parts of files, and append tickets for chunks of this incarnation."""
        check_space(identity, message.space)
        if len(message.servers) > SERVERS_MAX:
            raise ProtocolFault(Code.BAD_REQUEST, f"more than {SERVERS_MAX} servers at once")
        now_s = time.time()
        read = [
            (server, *self._desk.read(identity, message.session, server, now_s))
            for server in dict.fromkeys(message.servers)
        ]
        life_s = min([life_left_s(now_s, now_s, identity.until), *(left for _, _, left in read)])
        append: list[tuple[ChunkId, str]] = []
        if message.chunks:
            check_writer(identity)
            append = await self._append_tickets(identity, message, now_s)
        ranges = await self._ranges.tickets(identity, message.spans, now_s) if message.spans else ()
        return TicketsReply(life_s, tuple((server, t) for server, t, _ in read), tuple(append), ranges)

    async def _append_tickets(
        self, identity: Identity, message: Tickets, now_s: float
    ) -> list[tuple[ChunkId, str]]:
        if len(message.chunks) > PINNED_MAX:
            raise ProtocolFault(Code.BAD_REQUEST, f"more than {PINNED_MAX} chunks at once")
        wanted = [chunk for chunk in set(message.chunks) if 0 < chunk <= ID_MAX]
        async with self._database.connection() as connection:
            records = await connection.fetch(
                _APPENDABLE,
                message.space,
                message.session,
                message.incarnation,
                message.lease_epoch,
                identity.user,
                wanted,
                identity.grant,
            )
            if not records:
                await self._check_lease(connection, identity, message)
        return [
            (
                ChunkId(chunk),
                self._desk.append(
                    identity,
                    chunk,
                    epoch,
                    limit,
                    [Place(*place) for place in places],
                    message.session,
                    message.incarnation,
                    now_s,
                ),
            )
            for chunk, epoch, limit, places in records
        ]

    async def _check_lease(self, connection: Connection, identity: Identity, message: Tickets) -> None:
        held = await connection.fetchval(
            """select 1 from meta.leases l join meta.sessions ss on ss.session = l.session and ss.user_id = $5
                and ss.grant_id = $6
            where l.space = $1 and l.session = $2 and l.incarnation = $3 and l.epoch = $4""",
            message.space,
            message.session,
            message.incarnation,
            message.lease_epoch,
            identity.user,
            identity.grant,
        )
        if held is None:
            raise fenced()
