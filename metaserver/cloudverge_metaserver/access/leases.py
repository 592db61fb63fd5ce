"""Session leases: a session may send changes as long as it has one. Incarnations are the starts of a session's mount.

A session lease is a row in ``meta.leases``, and is not the lease of a unit. All sessions that answer recalls can have a
session lease at the same time, and ``leasing`` decides which units each may change. A session that does not answer
recalls needs the space for itself.

Times are seconds on the cluster clock. The *lease time* is the period that one renewal gives. To *fence* a session is
to end its lease. A session is fenced as expired only if it had a full lease time to renew it: during this time, the
database and this metaserver must have answered without a break. ``leasing/fencing`` has the other reasons for fencing,
such as a revoked right.

An incarnation is fenced with its session, and *closed* when its journal has been sent: no entry can come any more. It
is *released* when it is closed, or 7 days after it was fenced without contact. Then its orphans may be deleted, and its
chunks are unpinned. If it is not closed, its journal may still arrive, so chunks that hold bytes stay pinned for a year
(``upkeep/orphans``). Its inode numbers stay reserved for the session, because a mount may still use numbers that it got
earlier.

Example: Ann's laptop crashes with unsent changes, and its incarnation is fenced. Her next mount is a new incarnation of
the same session. It sends the old journal, whose chunks are still pinned, and then closes the old incarnation.
"""

import math
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, Denied
from cloudverge_protocol.ids import Incarnation, SessionId, SpaceId

RETRY_AT_LEAST_S = 0.5


@dataclass(frozen=True, slots=True)
class Held:
    """A session lease. ``left_s`` is negative after it has expired. ``shares``: the session answers recalls."""

    session: SessionId
    incarnation: Incarnation
    user_name: str  # with the label of the machine token, if it is one
    device_name: str
    mountpoint: str  # empty: unknown
    left_s: float
    shares: bool = False


def in_the_way(held: Iterable[Held], session: SessionId, *, shares: bool) -> list[Held]:
    """The leases of mounts that cannot use the space together with this one. The one that expires last comes last."""
    found = [each for each in held if each.session != session and not (shares and each.shares)]
    return sorted(found, key=lambda each: each.left_s)


def wait_to_open(found: Sequence[Held], steady_s: float, lease_s: float) -> float:
    """How long a session must wait for the end of these leases; 0: they may be ended now.

    ``steady_s``: for how long renewals have been possible without a break.
    """
    return max(0.0, found[-1].left_s, lease_s - steady_s) if found else 0.0


def in_use(held: Held, wait_s: float, *, shares: bool) -> Denied:
    """The refusal for a mount that must wait. It names the active device, and the one that needs an update."""
    seconds = max(1, math.ceil(wait_s))
    place = f", mounted at {held.mountpoint}" if held.mountpoint else ""
    outdated = "there" if shares else "here"
    error = Denied(
        Code.SPACE_IN_USE,
        f"this space is in use by {held.user_name} on the device '{held.device_name}'{place}. "
        f"To use it on both devices, update CloudVerge {outdated}. Until then, unmount it there, or mount it here "
        f"with -o ro to read only. If that device is gone, the space is free in {seconds} s at the latest.",
    )
    error.retry_after_s = max(RETRY_AT_LEAST_S, wait_s)
    return error


async def fence(connection: Connection, space: SpaceId, sessions: Collection[SessionId]) -> None:
    """End the leases of these sessions. They can send nothing more until they are opened again.

    The space's lock must be held.
    """
    await connection.execute(
        "delete from meta.leases where space = $1 and session = any($2::bigint[])", space, list(sessions)
    )
    await connection.execute(
        """update meta.incarnations set fenced_at = clock_timestamp()
            where session = any($1::bigint[]) and fenced_at is null""",
        list(sessions),
    )


async def add_range(
    connection: Connection, session: SessionId, incarnation: Incarnation, first: int, count: int
) -> None:
    """Store a range of inode numbers, merged with the range before it if they are adjacent."""
    grown = await connection.fetchval(
        "update meta.id_ranges set count = count + $3 where incarnation = $1 and first + count = $2 returning 1",
        incarnation,
        first,
        count,
    )
    if grown is None:
        await connection.execute(
            "insert into meta.id_ranges (incarnation, first, count, session) values ($1, $2, $3, $4)",
            incarnation,
            first,
            count,
            session,
        )


async def close_incarnation(connection: Connection, session: SessionId, incarnation: Incarnation) -> None:
    """Close an incarnation: no entry of it will come any more. The space's lock must be held."""
    await connection.execute(
        """update meta.incarnations set fenced_at = coalesce(fenced_at, clock_timestamp()),
            closed_at = coalesce(closed_at, clock_timestamp()) where incarnation = $1 and session = $2""",
        incarnation,
        session,
    )
    await release_incarnation(connection, session, incarnation)


async def release_incarnation(connection: Connection, session: SessionId, incarnation: Incarnation) -> None:
    """Unpin the chunks of an incarnation. The job ``orphans`` finds its orphans by ``released_at``."""
    await connection.execute(
        "update meta.chunks set pinned_by = null, idle_since = clock_timestamp() where pinned_by = $1",
        incarnation,
    )
    await connection.execute(
        """update meta.incarnations set released_at = coalesce(released_at, clock_timestamp())
            where incarnation = $1 and session = $2""",
        incarnation,
        session,
    )
