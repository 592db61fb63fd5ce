"""SESSION_OPEN: a mount gets a session, a new incarnation of it, and a session lease if it may write.

A session is one cache folder of one user on one space. Each start of its mount is an incarnation, with a new *lease
epoch*, a number that its requests must name. So requests of an earlier incarnation are refused from then on.
Incarnations that lose the lease are fenced: their chunks stay pinned until their journal has been sent (by the next
mount with the same cache folder), or for a year.

A session that only reads has no lease, either because of the user's role or because the mount asked for read access
only. Its lease epoch is 0, which no lease has.

The first session on a space creates the space.
"""

import time
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from cloudverge_auth.tokens import INVALID_MESSAGE, Identity
from cloudverge_metaserver.access.admission import (
    check_space,
    is_limited,
    sharer_of,
    terms_of,
)
from cloudverge_metaserver.access.historylimit import is_history_full
from cloudverge_metaserver.access.idlerows import EXPIRY
from cloudverge_metaserver.access.quotas import alone_of, attribute_use, promise, tell
from cloudverge_metaserver.access.subtree import check_root
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.randomids import INCARNATIONS, InodeSkips, Jumps
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, Denied, ProtocolFault
from cloudverge_protocol.ids import EntryNumber, Epoch, Incarnation, SessionId
from cloudverge_protocol.inodes import root_inode
from cloudverge_protocol.messages import (
    SessionOpen,
    SessionReply,
    Spare,
)

CACHE_ID_BYTES: Final = 16
TEXT_MAX: Final = 512
IDS_AT_OPEN: Final = 16_384
_ALL: Final = (1 << 62, 1 << 62)  # asks for a reservation of all the free quota
_ROOT_MODE: Final = 0o755
NO_LEASE: Final = Epoch(0)

_NEW_SPACE: Final = """
    with made as (
        insert into meta.spaces (space, replicas, membership_epoch, quota_bytes, quota_inodes,
            owner, owner_quota_bytes, owner_quota_inodes)
        values ($1, $2, $3, $4, $5, $6, $7, $8) on conflict do nothing returning space
    )
    insert into meta.inodes (space, ino, mode, uid, gid, nlink, size,
        atime_ns, mtime_ns, ctime_ns, btime_ns, parent, version)
    select space, $9, $10, 0, 0, 2, 0, $11, $11, $11, $11, $9, 0 from made
"""
_MEMBERSHIP_EPOCH: Final = "select membership_epoch from meta.spaces where space = $1"
_HAS_LEASE: Final = f"""
    select exists (select from meta.leases l where space = $1 and session = $2 and {EXPIRY} > clock_timestamp())
"""  # noqa: S608  # our own text
_LOCK: Final = "update meta.spaces set revision = revision + 1 where space = $1"
_HOLD_LEASES: Final = "select 1 from meta.leases where space = $1 for update"
_SESSION: Final = """
    with former as (
        update meta.incarnations i set former_device = ss.device, former_name = ss.device_name from meta.sessions ss
        where (ss.space, ss.user_id, ss.cache_id, ss.grant_id) = ($1, $2, $3, $7) and i.session = ss.session
            and (ss.device, ss.device_name) <> ($4, $5) and i.former_name is null
    )
    insert into meta.sessions (space, user_id, cache_id, device, device_name, mountpoint, grant_id, user_name)
    values ($1, $2, $3, $4, $5, $6, $7, $8)
    on conflict (space, cache_id, user_id, grant_id) do update set device = excluded.device,
        device_name = excluded.device_name, mountpoint = excluded.mountpoint, user_name = excluded.user_name,
        opened_at = now(), closed_at = null
    returning session
"""
_INCARNATION: Final = """
    insert into meta.incarnations (session, space) values ($1, $2) returning incarnation
"""
# The files with an upload mark of this session. "+ 0" keeps the planner from reading all inodes of the space. A mount
# clears only the upload marks that it is told of, so the limit is well above the 100,000 unsent files that it can have.
_UPLOADS: Final = """
    select ino from meta.inodes where upload <> '' and substr(upload, 1, 8) = int8send($2::bigint) and space + 0 = $1
    limit 200000
"""
_END_EARLIER: Final = """
    update meta.incarnations set fenced_at = clock_timestamp()
    where session = $1 and incarnation <> $2 and fenced_at is null
"""
_TAKE_LEASE: Final = """
    with raised as (
        update meta.spaces set lease_epoch = lease_epoch + 1, next_id = next_id + $5 + $12,
            membership_epoch = greatest(membership_epoch, $6), quota_bytes = $7, quota_inodes = $8,
            owner = $9, owner_quota_bytes = $10, owner_quota_inodes = $11
        where space = $1 returning *
    ), granted as (
        insert into meta.leases (space, session, incarnation, epoch, granted_at, expires_at)
        select space, $2, $3, lease_epoch, clock_timestamp(), clock_timestamp() + $4::float8 * interval '1 s'
        from raised
        on conflict (space, session) do update set incarnation = excluded.incarnation, epoch = excluded.epoch,
            granted_at = excluded.granted_at, expires_at = excluded.expires_at
    ), ranged as (
        insert into meta.id_ranges (incarnation, first, count, session) select $3, next_id - $5, $5, $2 from raised
    )
    select raised.*, raised.next_id - $5 as first_id,
        (select array_agg((i.incarnation, i.high_water) order by i.incarnation) from meta.incarnations i
            where i.session = $2 and i.closed_at is null) as open_incarnations
    from raised
"""
_SPARE: Final = """
    with made as (
        insert into meta.incarnations (session, space) values ($2, $1) returning incarnation
    ), raised as (
        update meta.spaces set next_id = next_id + $3 where space = $1 returning next_id - $3 as first
    )
    insert into meta.id_ranges (incarnation, first, count, session) select incarnation, first, $3, $2 from made, raised
    returning incarnation, first, count
"""
READER: Final = """
    select s.seq, s.used_bytes, s.used_inodes, s.replicas
    from meta.spaces s join meta.sessions ss on ss.space = s.space and ss.session = $2 and ss.user_id = $4
        and ss.grant_id = $5
    join meta.incarnations i on i.session = ss.session and i.incarnation = $3 and i.closed_at is null
    where s.space = $1
"""


class SessionOpener:
    """Opens sessions, with the lease time and the number of replicas that the operator has set.

    ``spare_ids`` decides how many ids a spare incarnation gets.
    """

    def __init__(
        self,
        database: Database,
        lease_s: float,
        replicas: int,
        spare_ids: Callable[[Identity], int],
        skips: InodeSkips,
    ) -> None:
        self._database, self._lease_s, self._replicas = database, lease_s, replicas
        self._spare_ids, self._skips, self._incarnations = spare_ids, skips, Jumps(database, INCARNATIONS)

    async def open(self, identity: Identity, message: SessionOpen) -> SessionReply:
        """Open a session. Raises Denied(UNAUTHORIZED) if a right to the space has ended since the ticket was made."""
        check_space(identity, message.space)
        if len(message.cache_id) != CACHE_ID_BYTES:
            raise ProtocolFault(Code.BAD_REQUEST, f"a cache id has {CACHE_ID_BYTES} bytes")
        await self._incarnations.prepare()
        reply = await self._open(identity, message)
        if reply.ids:
            self._skips.note(identity.space)
        return reply

    async def _open(self, identity: Identity, message: SessionOpen) -> SessionReply:
        async with self._database.on_space(message.space, sharer_of(identity)) as connection:
            if is_limited(terms_of(identity)):
                await alone_of(connection, identity.owner)
            if identity.membership_epoch < await self._membership_epoch(connection, identity):
                raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)
            if identity.is_confined:
                await check_root(connection, identity)
            session = await self._session(connection, identity, message)
            if message.read_only or not identity.may_write:
                return await self._open_reader(connection, identity, session)
            reply = await self._take(connection, identity, session)
            if not message.wants_spare:
                return reply
            (spare,) = await connection.fetch(_SPARE, identity.space, session, self._spare_ids(identity))
            return replace(reply, spare=Spare(*spare))

    async def _membership_epoch(self, connection: Connection, identity: Identity) -> int:
        """The space's membership epoch. This creates the space if necessary.

        The session leases of the space are locked: renewals wait until this transaction ends.
        """
        await connection.execute(_HOLD_LEASES, identity.space)
        epoch: int | None = await connection.fetchval(_MEMBERSHIP_EPOCH, identity.space)
        if epoch is None:
            await make_space(connection, identity, self._replicas)
            await connection.execute(_LOCK, identity.space)
            epoch = await connection.fetchval(_MEMBERSHIP_EPOCH, identity.space)
        assert epoch is not None
        return epoch

    async def _session(self, connection: Connection, identity: Identity, message: SessionOpen) -> SessionId:
        name = _shown(identity.device_name or message.device_name)
        mountpoint = _shown(message.mountpoint)
        return SessionId(
            await connection.fetchval(
                _SESSION,
                identity.space,
                identity.user,
                message.cache_id,
                identity.device,
                name,
                mountpoint,
                identity.grant,
                _shown(identity.name),
            )
        )

    async def _take(self, connection: Connection, identity: Identity, session: SessionId) -> SessionReply:
        """Begin an incarnation, and give it the session lease."""
        # If the session's lease has not expired, its reservation of quota still counts.
        keeps = await connection.fetchval(_HAS_LEASE, identity.space, session)
        incarnation = await connection.fetchval(_INCARNATION, session, identity.space)
        await connection.execute(_END_EARLIER, session, incarnation)
        row = await connection.fetchrow(
            _TAKE_LEASE,
            identity.space,
            session,
            incarnation,
            self._lease_s,
            IDS_AT_OPEN,
            identity.membership_epoch,
            *terms_of(identity),
            self._skips.due(identity.space),
        )
        assert row is not None
        if is_limited(terms_of(identity)):
            told = await promise(connection, identity.space, session, _ALL, keeps=keeps)
        else:
            told, _ = await tell(connection, identity.space)
        return SessionReply(
            session,
            Incarnation(incarnation),
            row["lease_epoch"],
            self._lease_s,
            row["seq"],
            tuple((i, n) for i, n in row["open_incarnations"]),
            row["first_id"],
            IDS_AT_OPEN,
            row["replicas"],
            told.allowed_bytes,
            told.allowed_inodes,
            row["used_bytes"],
            row["used_inodes"],
            confined=not identity.sees_past,
            promised_bytes=told.promised_bytes,
            promised_inodes=told.promised_inodes,
            attribute_bytes=(await attribute_use(connection, identity.space, told.allowed_bytes))[0],
            uploads=tuple(row[0] for row in await connection.fetch(_UPLOADS, identity.space, session)),
            is_history_full=await is_history_full(connection, identity.space, told.allowed_bytes),
        )

    async def _open_reader(
        self, connection: Connection, identity: Identity, session: SessionId
    ) -> SessionReply:
        """A reader gets neither a lease nor inode numbers, and does not affect other sessions."""
        incarnation = Incarnation(await connection.fetchval(_INCARNATION, session, identity.space))
        row = await connection.fetchrow(
            READER, identity.space, session, incarnation, identity.user, identity.grant
        )
        assert row is not None
        told, _ = await tell(connection, identity.space)
        seq, used_bytes, used_inodes, replicas = row
        return SessionReply(
            session, incarnation, NO_LEASE, self._lease_s, seq, ((incarnation, EntryNumber(0)),), 0, 0,
            replicas, told.allowed_bytes, told.allowed_inodes, used_bytes, used_inodes,
            read_only=True, confined=not identity.sees_past,
        )  # fmt: skip


async def make_space(connection: Connection, identity: Identity, replicas: int) -> None:
    """Create the ticket's space with its root folder, unless it exists."""
    root = root_inode(time.time_ns(), _ROOT_MODE)
    await connection.execute(
        _NEW_SPACE,
        identity.space,
        replicas,
        identity.membership_epoch,
        *terms_of(identity),
        root.ino,
        root.mode,
        root.mtime_ns,
    )


def _shown(text: str) -> str:
    """Text that other users may see: short, and without characters that control a terminal."""
    return "".join(letter for letter in text[:TEXT_MAX] if letter.isprintable())
