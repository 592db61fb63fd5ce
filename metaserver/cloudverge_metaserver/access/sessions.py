"""Requests of open sessions: SESSION_RENEW, SESSION_CLOSE, INCARNATION_CLOSE, IDS (see ``opensession``)."""

import time
from collections import Counter
from typing import Final

import asyncpg

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import admit, check_writer, fenced, sharer_of, terms_of
from cloudverge_metaserver.access.freespace import placeable_now
from cloudverge_metaserver.access.historylimit import is_history_full
from cloudverge_metaserver.access.leases import add_range, close_incarnation
from cloudverge_metaserver.access.opensession import IDS_AT_OPEN, NO_LEASE, READER, SessionOpener
from cloudverge_metaserver.access.quotas import Told, alone_of, attribute_use, promise, tell
from cloudverge_metaserver.access.subtree import check_root
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.devicemarks import DeviceMarks
from cloudverge_metaserver.database.randomids import InodeSkips
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, ProtocolFault, Refused, Unavailable
from cloudverge_protocol.ids import UserId
from cloudverge_protocol.messages import Ids, IdsReply, IncarnationClose, SessionRef, SessionRenewed

IDS_MAX: Final = 1_000_000
IDS_A_MINUTE: Final = 10_000_000  # for one space; at this rate, its inode numbers last for three years
IDS_OF_ONE_A_MINUTE: Final = 2_000_000  # for one user, who must not use up the rate of the whole space
SPARE_IDS: Final = 200_000  # the ids of a spare incarnation, enough for 100,000 new files

_RENEW: Final = """
    update meta.leases l set expires_at = clock_timestamp() + $5::float8 * interval '1 s'
    from meta.spaces s, meta.sessions ss
    where l.space = $1 and l.session = $2 and l.incarnation = $3 and l.epoch = $4
        and s.space = l.space and ss.session = l.session and ss.user_id = $6 and ss.grant_id = $7
    returning s.replicas
"""
_HOLDS: Final = """
    select s.replicas from meta.leases l join meta.spaces s on s.space = l.space
    where l.space = $1 and l.session = $2 and l.incarnation = $3 and l.epoch = $4
"""
_READS: Final = "update meta.sessions set read_at = clock_timestamp() where session = $1"
_STILL_HOLDS: Final = """
    select 1 from meta.leases where space = $1 and session = $2 and epoch = $3 for update
"""
_IS_OWN: Final = "select true from meta.incarnations where incarnation = $1 and session = $2"
_QUOTA: Final = """
    update meta.spaces set membership_epoch = greatest(membership_epoch, $2), quota_bytes = $3, quota_inodes = $4,
        owner = $5, owner_quota_bytes = $6, owner_quota_inodes = $7, revision = revision + 1
    where space = $1 and membership_epoch <= $2 and
        (quota_bytes, quota_inodes, owner, owner_quota_bytes, owner_quota_inodes) is distinct from ($3, $4, $5, $6, $7)
"""


class Sessions:
    """The handlers of all requests about sessions."""

    def __init__(self, database: Database, lease_s: float, replicas: int, marks: DeviceMarks | None) -> None:
        self._database, self._lease_s, self._marks = database, lease_s, marks
        self._minute, self._given = 0, Counter[tuple[int, ...]]()
        self._skips = InodeSkips()
        self.open = SessionOpener(database, lease_s, replicas, self._spare_ids, self._skips).open

    async def renew(self, identity: Identity, message: SessionRef, is_idle: bool = False) -> SessionRenewed:
        """Extend the session lease. This works after it has expired, too, unless the session has been fenced.

        With ``is_idle``, the lease is extended in memory (``idlesessions``), so only the answer is needed.
        """
        if not identity.may_write and message.lease_epoch != NO_LEASE:
            raise fenced()  # the user has become a reader: the mount must open a session for reading
        async with self._database.connection() as connection:
            if identity.is_confined:
                await check_root(connection, identity)
            row = await self._extend(connection, identity, message, is_idle)
            if row is None:
                raise fenced()
            await connection.execute(_QUOTA, identity.space, identity.membership_epoch, *terms_of(identity))
            told, sharer = await tell(connection, identity.space)
            free_bytes = await placeable_now(connection, row["replicas"])
            attribute_bytes, _ = await attribute_use(connection, identity.space, told.allowed_bytes)
            is_full = identity.may_write and await is_history_full(
                connection, identity.space, told.allowed_bytes
            )
        if sharer and _may_write(identity, message):
            told = await self._promise(sharer, identity, message)
        return SessionRenewed(
            self._lease_s,
            told.seq,
            told.allowed_bytes,
            told.allowed_inodes,
            told.used_bytes,
            told.used_inodes,
            free_bytes,
            told.promised_bytes,
            told.promised_inodes,
            attribute_bytes,
            await self._mark(identity, told.seq, message),
            is_full,
        )

    async def _extend(
        self, connection: Connection, identity: Identity, message: SessionRef, is_idle: bool
    ) -> asyncpg.Record | None:
        if not _may_write(identity, message):
            row = await self._reader_row(connection, identity, message)
            if row is not None and not is_idle:
                await connection.execute(_READS, message.session)
            return row
        lease = identity.space, message.session, message.incarnation, message.lease_epoch
        if is_idle:
            return await connection.fetchrow(_HOLDS, *lease)
        return await connection.fetchrow(_RENEW, *lease, self._lease_s, identity.user, identity.grant)

    async def _mark(self, identity: Identity, seq: int, message: SessionRef) -> str:
        if self._marks is None or seq <= message.marked_seq:
            return ""
        return await self._marks.covering(identity.space, seq)

    async def _promise(self, sharer: UserId, identity: Identity, message: SessionRef) -> Told:
        async with self._database.sharing(sharer), self._database.transaction() as connection:
            await alone_of(connection, sharer)
            if not await connection.fetchval(
                _STILL_HOLDS, identity.space, message.session, message.lease_epoch
            ):
                raise fenced()
            claims = message.claim_bytes, message.claim_inodes
            known = message.used_bytes, message.used_inodes
            return await promise(connection, identity.space, message.session, claims, keeps=True, told=known)

    async def _reader_row(
        self, connection: Connection, identity: Identity, message: SessionRef
    ) -> asyncpg.Record | None:
        return await connection.fetchrow(
            READER, identity.space, message.session, message.incarnation, identity.user, identity.grant
        )

    async def close(self, identity: Identity, message: SessionRef) -> None:
        """End the session of a mount whose journal is empty: release its session lease, pinned chunks and orphans."""
        async with self._database.on_space(identity.space, sharer_of(identity)) as connection:
            if _may_write(identity, message):
                await admit(connection, identity, message.session, message.incarnation, message.lease_epoch)
                await connection.execute(
                    "delete from meta.leases where space = $1 and session = $2",
                    identity.space,
                    message.session,
                )
            elif not await self._reader_row(connection, identity, message):
                raise fenced()
            await close_incarnation(connection, message.session, message.incarnation)
            await connection.execute(
                "update meta.sessions set closed_at = clock_timestamp() where session = $1", message.session
            )

    async def close_old(self, identity: Identity, message: IncarnationClose) -> None:
        """Close an older incarnation whose journal has been sent, and release its pinned chunks and orphans."""
        check_writer(identity)
        async with self._database.on_space(identity.space, sharer_of(identity)) as connection:
            await admit(connection, identity, message.session, message.incarnation, message.lease_epoch)
            is_own = await connection.fetchval(_IS_OWN, message.old, message.session)
            if not is_own or message.old == message.incarnation:
                raise Refused(Code.NOT_FOUND, "there is no such older incarnation of this session")
            await close_incarnation(connection, message.session, message.old)

    async def ids(self, identity: Identity, message: Ids) -> IdsReply:
        """Reserve another range of inode numbers for the incarnation."""
        check_writer(identity)
        if not 0 < message.count <= IDS_MAX:
            raise ProtocolFault(Code.BAD_REQUEST, f"a request may ask for 1 to {IDS_MAX} ids")
        self._count_ids(identity, message.count)
        async with self._database.on_space(identity.space, sharer_of(identity)) as connection:
            await admit(connection, identity, message.session, message.incarnation, message.lease_epoch)
            first = await connection.fetchval(
                "update meta.spaces set next_id = next_id + $2 + $3 where space = $1 returning next_id - $2",
                identity.space,
                message.count,
                self._skips.due(identity.space),
            )
            await add_range(connection, message.session, message.incarnation, first, message.count)
        self._skips.note(identity.space)
        return IdsReply(first, message.count)

    def _spare_ids(self, identity: Identity) -> int:
        """How many ids a spare incarnation gets: fewer if the limits on ids per minute are reached."""
        try:
            self._count_ids(identity, SPARE_IDS, is_spare=True)
        except Unavailable:
            return IDS_AT_OPEN
        return SPARE_IDS

    def _count_ids(self, identity: Identity, count: int, *, is_spare: bool = False) -> None:
        """Raise Unavailable if a space gets numbers so fast that they could run out."""
        minute = int(time.monotonic() // 60)
        if minute != self._minute:
            self._minute, self._given = minute, Counter()
        space, caller = (identity.space,), (identity.space, identity.user, identity.grant, is_spare)
        if self._given[space] + count > IDS_A_MINUTE or self._given[caller] + count > IDS_OF_ONE_A_MINUTE:
            raise Unavailable(Code.BUSY, "this space has got very many inode numbers: try again in a minute")
        self._given.update({space: count, caller: count})


def _may_write(identity: Identity, message: SessionRef) -> bool:
    """Whether this session may change the space, as long as it has a lease."""
    return identity.may_write and message.lease_epoch != NO_LEASE
