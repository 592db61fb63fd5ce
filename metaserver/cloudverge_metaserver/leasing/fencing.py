"""Ends sessions that do not answer a recall, so that other mounts need not wait for them.

A request that waits for another session checks here whether that session may be fenced. There are three reasons:
- The session has expired, although it had a whole *lease time* (the period that one renewal gives it) in which it could
  have renewed.
- A right to the space was revoked, and the session has not shown an identity ticket from after the revocation within
  ``REVOKED_S``.
- The session is a guest's, and others have waited for it too long (``patience``).

Example: Ann closes her laptop while it holds /docs. Bob's desktop can read /docs as it is committed, but a change must
wait until Ann's session has expired. Fencing then deletes the session's row in ``meta.leases``, so that no delayed
batch of her laptop can overwrite Bob's work.
"""

import time
from collections.abc import Collection
from typing import Final

from cloudverge_metaserver.access.idlerows import EXPIRY
from cloudverge_metaserver.access.leases import fence
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.leasing.meter import LeaseMeter
from cloudverge_metaserver.leasing.patience import Patience
from cloudverge_metaserver.leasing.spaceleases import Member, SpaceLeases
from cloudverge_protocol.ids import Epoch, SessionId, SpaceId

REVOKED_S: Final = 3.0  # after a revocation, a session has this time to show a newer ticket

_HOLD: Final = "select 1 from meta.leases where space = $1 for update"
_ALIVE: Final = f"""
    select session from meta.leases l where space = $1 and session = any($2::bigint[]) and ({EXPIRY} > clock_timestamp()
        or abs(extract(epoch from pg_catalog.now() - pg_postmaster_start_time())) < $3::float8)
"""  # noqa: S608  # our own text
_GUESTS: Final = """
    select l.session, ss.user_id, ss.grant_id from meta.leases l join meta.sessions ss on ss.session = l.session
    where l.space = $1 and l.session = any($2::bigint[]) and ss.grant_id <> 0
"""


class Fencing:
    """Decides which sessions are fenced, and fences them.

    ``revoked`` has the newest membership epoch of each space, and the time when it was raised.
    """

    def __init__(self, database: Database, meter: LeaseMeter) -> None:
        self._database, self._meter = database, meter
        self.revoked: dict[SpaceId, tuple[Epoch, float]] = {}
        self.patience = Patience()

    async def fence_gone(
        self,
        space: SpaceId,
        leases: SpaceLeases,
        sessions: Collection[SessionId],
        lease_s: float,
        *,
        are_late: bool = False,
    ) -> bool:
        """Fence those of ``sessions`` that have expired or were revoked. Returns whether there were any.

        With ``are_late``, another mount is waiting for these sessions to return units, which counts towards the limited
        time that others wait for a guest (``patience``). A guest over that limit is fenced, too.
        """
        async with self._database.connection() as connection:
            gone = await self._gone(connection, space, leases, sessions, lease_s)
            late = await self._too_late(connection, space, sessions) if are_late else set[SessionId]()
        if gone or late:
            async with self._database.on_space(space) as connection:
                # Lock the session leases, and check again. A renewal that arrives from now on waits, and is refused if
                # its session is fenced.
                await connection.execute(_HOLD, space)
                gone = late | await self._gone(connection, space, leases, gone, lease_s)
                await fence(connection, space, gone)
        for session in gone:
            self._meter.fenced()
            leases.end(session)
        return bool(gone)

    async def fence_now(self, space: SpaceId, leases: SpaceLeases, session: SessionId) -> None:
        """Fence a session unconditionally. Its mount must open the session again, and then begins without leases."""
        async with self._database.on_space(space) as connection:
            await fence(connection, space, {session})
        self._meter.fenced()
        leases.end(session)

    async def _too_late(
        self, connection: Connection, space: SpaceId, sessions: Collection[SessionId]
    ) -> set[SessionId]:
        """The sessions of guests for whom others have waited too long."""
        guests = await connection.fetch(_GUESTS, space, list(sessions))
        return {SessionId(row[0]) for row in guests if self.patience.wait((space, row[1], row[2]))}

    async def _gone(
        self,
        connection: Connection,
        space: SpaceId,
        leases: SpaceLeases,
        sessions: Collection[SessionId],
        lease_s: float,
    ) -> set[SessionId]:
        revoked = {session for session in sessions if self._is_revoked(space, leases.members.get(session))}
        if time.monotonic() < self._database.renewable_since_s + lease_s:
            # After an outage of the database or of this server, no session counts as expired for one lease time,
            # because its renewals may have failed through no fault of its own.
            return revoked
        alive = await connection.fetch(_ALIVE, space, list(sessions), lease_s)
        return (set(sessions) - {SessionId(row[0]) for row in alive}) | revoked

    def _is_revoked(self, space: SpaceId, member: Member | None) -> bool:
        epoch, since_s = self.revoked.get(space, (Epoch(0), 0.0))
        is_old = member is not None and member.membership_epoch < epoch
        return is_old and time.monotonic() > since_s + REVOKED_S
