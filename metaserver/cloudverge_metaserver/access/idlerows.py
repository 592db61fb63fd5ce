"""The table ``meta.idle_sessions``: sessions whose stored expiry does not count, because they are renewed in memory.

A session with a row here does not expire. Deleting the row stores the true expiry in ``meta.leases`` in the same
statement, so no query ever takes the outdated expiry for true.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import batched
from typing import Final

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.roster import SILENT_S
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.messages import SessionRef

ROWS_AT_ONCE: Final = 500

# SQL for the latest time at which the session lease ``l`` may expire. Queries must use it instead of the column
# ``expires_at``.
EXPIRY: Final = """greatest(l.expires_at, (
    select clock_timestamp() + max(idle.lease_s) * interval '1 s' from meta.idle_sessions idle
    where idle.session = l.session and idle.incarnation = l.incarnation group by idle.session
))"""

_ADD: Final = "insert into meta.idle_sessions values ($1, $2, $3, $4, $5, $6)"
_END: Final = """
    with ended as (
        delete from meta.idle_sessions i using unnest($1::text[], $2::bigint[], $3::float8[]) k(run, number, unheard_s)
        where i.ctid = (select ctid from meta.idle_sessions where run = k.run and number = k.number)
        returning space, session, incarnation, lease_s - unheard_s as left_s
    )
    update meta.leases l set expires_at = greatest(l.expires_at, (select clock_timestamp()) + e.left_s * interval '1 s')
    from (select space, session, incarnation, max(left_s) as left_s from ended group by 1, 2, 3) e
    where l.space = e.space and l.session = e.session and l.incarnation = e.incarnation
"""
_NOT_OF_OTHERS: Final = """
    select run, number from meta.idle_sessions i
    where run = $1 or not exists (select from meta.metaservers m where m.run = i.run)
"""


class IdleRows:
    """Adds and deletes the rows of one start (``run``) of a metaserver. All methods raise Unavailable."""

    def __init__(self, database: Database, run: str, lease_s: float) -> None:
        self._database, self._run, self._lease_s = database, run, lease_s

    async def add(self, number: int, space: SpaceId, ref: SessionRef) -> None:
        """Add a row for this session, which keeps it from expiring."""
        async with self._database.connection() as connection:
            await connection.execute(
                _ADD, self._run, number, space, ref.session, ref.incarnation, self._lease_s
            )

    async def end(self, unheard_s: Mapping[int, float]) -> None:
        """Delete rows, so that their sessions can expire. ``unheard_s``: by row, the time since the last renewal."""
        await self._end([(self._run, *each) for each in unheard_s.items()])

    async def end_abandoned(self, is_in_use: Callable[[int], bool]) -> None:
        """End the rows of metaservers that are gone, and this metaserver's rows whose insertion or deletion has failed.

        A metaserver that was replaced without its knowledge goes on renewing for up to ``SILENT_S``, so its sessions
        get that much more time.
        """
        async with self._database.connection() as connection:
            rows = await connection.fetch(_NOT_OF_OTHERS, self._run)
        own = [(run, number, 0.0) for run, number in rows if run == self._run and not is_in_use(number)]
        await self._end(own + [(run, number, -SILENT_S) for run, number in rows if run != self._run])

    async def _end(self, rows: Sequence[tuple[str, int, float]]) -> None:
        for part in batched(rows, ROWS_AT_ONCE):
            async with self._database.connection() as connection:
                await connection.execute(_END, *zip(*part, strict=True))
