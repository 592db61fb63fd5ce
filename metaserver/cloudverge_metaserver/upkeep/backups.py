"""Keeps the contents of deleted files for as long as a backup of the database needs them.

A metadata backup has the names of files and the places of their contents, but not the contents. ``cv backup`` notes it
in ``meta.backups`` before it reads the database, so everything that was in use then is kept from the start.

If the disks lack free space, daily backups can lose their holds (see ``backupholds``). They can still be restored, but
without the contents of files that were deleted since. A restore of the database adds a backup hold for a week, so that
it can be repeated (``database.restored``). That hold can end early, too.

Complete backups, with contents, are made by ``cv offsite``. This module only reads their state, and tells whether the
loss of one disk would take all copies.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cloudverge_metaserver.chunks.servers import ServerRow
from cloudverge_metaserver.database.database import Database

_NEWEST: Final = """
    select coalesce(extract(epoch from meta.date_of(max(taken_at))), 0)::float8 from meta.backups
    where finished_at > taken_at
"""
# The target and the error text may contain paths that only administrators should see, and an identity ticket does not
# say who is one. So this query returns neither. A backup run that was killed stores no error: it counts as failed when
# ``running_at``, which it renews while it works, is a minute old.
_COMPLETE: Final = """
    select true as is_set_up,
        extract(epoch from now() - o.set_at)::float8 as set_up_for_s,
        extract(epoch from o.complete_at)::float8 as complete_at_s,
        abs(extract(epoch from pg_catalog.now() - o.complete_at))::float8 as age_s,
        o.history <> c.history as is_paused,
        o.trouble <> '' or coalesce(o.running_at < now() - interval '1 min', false) as is_failing,
        coalesce(o.running_at >= now() - interval '1 min', false) as is_running,
        o.is_same_disk, o.is_same_bucket, o.sent_bytes, o.wanted_bytes
    from meta.offsite o cross join public.cluster c
"""


@dataclass(frozen=True, slots=True)
class CompleteBackups:
    """What every user may know about the backups of ``cv offsite``."""

    is_set_up: bool = False
    set_up_for_s: float = 0.0
    complete_at_s: float | None = None
    age_s: float | None = None
    is_paused: bool = False
    is_failing: bool = False
    is_running: bool = False
    is_same_disk: bool = False
    is_same_bucket: bool = False
    sent_bytes: int = 0
    wanted_bytes: int = 0


def keeps(unused_at: str) -> str:
    """SQL: whether the backup ``b`` needs contents of the chunk ``c`` that have been unused since ``unused_at``.

    The extra minute covers slow commits: a backup that is taken before a deletion commits still has the file.
    """
    return f"""b.keeps_until > clock_timestamp()
        and b.taken_at < {unused_at} + interval '1 min' and c.created_at < coalesce(b.finished_at, 'infinity')
        and (b.open_chunks is null or coalesce(c.sealed_length, c.limit_bytes)
            > b.open_lengths[array_position(b.open_chunks, c.chunk)])"""


def needed_since(unused_at: str, which: str = "true") -> str:
    """SQL: whether any backup ``keeps`` these contents. ``which``: SQL that selects among the backups ``b``."""
    return f"exists (select from meta.backups b where {which} and {keeps(unused_at)})"


async def newest_backup_s(database: Database) -> float:
    """When the newest finished backup of the database was taken, in seconds since 1970; 0: never."""
    async with database.connection() as connection:
        return float(await connection.fetchval(_NEWEST))


async def complete_backups(database: Database) -> CompleteBackups:
    """The state of the backups of ``cv offsite``. Ages go by the database's clock, which has written the times."""
    async with database.connection() as connection:
        row = await connection.fetchrow(_COMPLETE)
    return CompleteBackups(**dict(row)) if row else CompleteBackups()


def is_on_one_disk(rows: Sequence[ServerRow]) -> bool | None:
    """Whether all chunkservers share one disk; None: not known.

    The name that a server reports for its disk changes with each boot. So different names prove a second disk only if
    their servers are running.
    """
    disks = {row.state.drive for row in rows}
    if len(disks) == 1 and all(disks):
        return True
    current = {row.state.drive for row in rows if row.state.disk and row.is_known and not row.state.silent}
    return False if len(current) > 1 else None
