"""Session leases: a session may send changes as long as it has one. Incarnations are the starts of a session's mount.

A session lease is a row in ``meta.leases``, and is not the lease of a unit. Any number of sessions can have a session
lease at the same time, and ``leasing`` decides which units each may change.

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

from collections.abc import Collection

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import Incarnation, SessionId, SpaceId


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
