"""Keeps one row of ``meta.file_facts``, the search index, for each present document, photo and video.

A row has the *facts* that were read from a file's contents: its words, or the date of a photo. A change of the contents
empties the row, and the file waits to be read again. A new mode does not, nor a rename that keeps the ending.

A photo's name can contain a date, too, and a rename can change it. So that date is stored apart from the facts, in the
column ``changed_s``. If the name has no date, that column has the mtime.
"""

from collections.abc import Iterable
from typing import Final

import asyncpg

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.filetypes import FILE, TYPE_BITS
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.namespace.finding import HARD_LINKS_MAX
from cloudverge_metaserver.namespace.following import PASS_S, Follower
from cloudverge_metaserver.search.namedates import date_by_name
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.operations import Operation
from cloudverge_protocol.searchwords import DOCUMENTS, ending_of
from cloudverge_protocol.touched import inodes_met
from cloudverge_wire.databasedisk import DatabaseDisk

EVERY_S: Final = 5.0
SETTLE_S: Final = 3  # a file that is still being written is not read
# Each writer of a space's rows in meta.file_facts holds this lock. So the statements below can find rows and delete
# them by ctid (their physical address), which a concurrent update would change.
LOCK: Final = "select 1 from meta.facts_indexed where space = $1 for update"
IS_ON: Final = "select is_on from meta.cluster_indexing"

_FILES: Final = f"""
    select i.ino, i.mtime_ns, i.ctime_ns, d.name from unnest($2::bigint[]) k(ino) cross join lateral (
        select ino, mtime_ns, ctime_ns from meta.inodes
        where space = $1 and ino = k.ino and mode & {TYPE_BITS} = {FILE} and size > 0 offset 0
    ) i cross join lateral (
        select name from meta.dentries where space + 0 = $1 and ino + 0 = i.ino limit {HARD_LINKS_MAX}
    ) d order by d.name
"""  # noqa: S608  # our own numbers
_DROP_OUTDATED: Final = """
    delete from meta.file_facts where ctid = any(array(
        select f.ctid from unnest($2::bigint[], $3::text[]) k(ino, ending) cross join lateral (
            select ctid, ending, stamp from meta.file_facts where space = $1 and ino = k.ino offset 0
        ) f where f.ending <> k.ending or f.stamp is distinct from meta.stamp_of($1, k.ino)))
"""
_PUT: Final = f"""
    insert into meta.file_facts as f (space, ino, ending, changed_s, stamp, due_at)
    select $1::bigint, k.*, stamp, now() + interval '{SETTLE_S} s'
    from unnest($2::bigint[], $3::text[], $4::bigint[]) k(ino, ending, changed_s), meta.stamp_of($1, k.ino) stamp
    where stamp is not null
    on conflict (space, ino) do update set changed_s = excluded.changed_s where f.changed_s <> excluded.changed_s
"""  # noqa: S608
_DROP_DELETED: Final = """
    delete from meta.file_facts f where space = $1 and not exists (
        select from meta.inodes where space = $1 and ino = f.ino and nlink > 0 offset 0)
"""
_FORGET: Final = """
    delete from meta.file_facts where ctid = any(array(
        select f.ctid from unnest($2::bigint[]) k(ino) cross join lateral (
            select ctid, stamp from meta.file_facts where space = $1 and ino = k.ino offset 0
        ) f where f.stamp is distinct from meta.stamp_of($1, k.ino)))
"""


async def forget_earlier_facts(connection: Connection, space: SpaceId, inos: Iterable[int]) -> None:
    """For a purge, in a transaction: remove what the index still knows of earlier contents of these files."""
    await connection.execute(LOCK, space)
    await connection.execute(_FORGET, space, list(inos))


class FactIndex(Follower):
    """Updates the index from the oplog.

    Its job leaves no operations for the next reader to apply, because the words of deleted files must be removed.
    """

    def __init__(self, database: Database, disk: DatabaseDisk) -> None:
        super().__init__(database, "facts_indexed", lag=0)
        self._disk = disk

    async def run(self) -> bool:
        """A pass of the job."""
        return self._disk.allows_growth() and await super().run()

    async def catch_up(self, space: SpaceId, within_s: float = PASS_S) -> bool:
        """Update the index, unless the database's disk is almost full.

        The last free space is reserved for deletions and revocations (I23).
        """
        if not self._disk.allows_growth():
            return await self._is_current(space)
        return await super().catch_up(space, within_s)

    async def _restart(self, connection: Connection, space: SpaceId) -> None:
        # The rebuild stores times of the cluster clock. Report activity, so that this clock is saved first.
        self._database.activity.note()
        await connection.execute(_DROP_DELETED, space)

    async def _add(self, connection: Connection, space: SpaceId, dentries: list[asyncpg.Record]) -> None:
        await _renew(connection, space, list({row["ino"] for row in dentries}))

    async def _apply(self, connection: Connection, space: SpaceId, operations: list[Operation]) -> None:
        await _renew(connection, space, list({ino for op in operations for ino in inodes_met(op)}))


async def _renew(connection: Connection, space: SpaceId, inos: list[int]) -> None:
    files = {
        ino: (
            ending,
            None if ending in DOCUMENTS else date_by_name(name, mtime_ns // 10**9, ctime_ns // 10**9),
        )
        for ino, mtime_ns, ctime_ns, name in await connection.fetch(_FILES, space, inos)
        if (ending := ending_of(name))
    }
    await connection.execute(
        _DROP_OUTDATED, space, inos, [files[ino][0] if ino in files else "" for ino in inos]
    )
    if files:
        await connection.execute(_PUT, space, list(files), *zip(*files.values(), strict=True))
