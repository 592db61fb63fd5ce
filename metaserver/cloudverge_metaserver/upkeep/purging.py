"""PURGE: removes files and folders from all of the past, for an owner. Their present state stays.

A folder is purged with everything in it, also with what was deleted from it, but not with files that are elsewhere now.
The log of changes names the purge.

Emptying the trash is a purge that leaves moments with a name as they are, and other items of the trash, too.
"""

from collections.abc import Callable, Sequence
from typing import Final

import asyncpg

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import check_past, fenced
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.keptstates import IN_SNAPSHOT
from cloudverge_metaserver.database.past import IS_ELSEWHERE, WAS_LAST
from cloudverge_metaserver.database.rows import Connection, pack_operation
from cloudverge_metaserver.upkeep.thinning import TABLES, remove, take_out
from cloudverge_protocol.errors import Code, Denied, ProtocolFault, Refused
from cloudverge_protocol.ids import InodeId, Seq, SessionId, SpaceId
from cloudverge_protocol.messages import Empty, Purge
from cloudverge_protocol.messages.past import Period
from cloudverge_protocol.moments import PURGED, present
from cloudverge_protocol.operations import Forget, Operation

AT_ONCE: Final = 1_000
FILES_MAX: Final = 200_000

_SESSION: Final = (
    "select exists (select from meta.sessions where session = $1 and space = $2 and user_id = $3)"
)
_BELOW: Final = f"""
    with recursive below(ino) as (
        select unnest($2::bigint[])
        union
        select d.ino from below b cross join lateral (
            select ino from meta.dentries where space = $1 and parent = b.ino
            union all select ino from meta.past_dentries p where space = $1 and parent = b.ino and not exists (
                select from meta.inodes i where i.space = $1 and i.ino = p.ino and i.nlink > 0 offset 0
            ) and ($3 or p.deleted or not exists (
                select from meta.past_inodes i where i.space = $1 and i.ino = p.ino and i.deleted offset 0
            )) and (p.kind <> 16384 or not exists (  -- ``_reach`` decides about the source of a restored folder
                select from meta.past_dentries s where s.space + 0 = $1 and s.ino + 0 = p.ino
                    and (s.restored_as is not null and s.until <> p.until or {IS_ELSEWHERE.format("s")}) offset 0
            ))
        ) d
    ) select ino from below limit {FILES_MAX + 1}
"""  # noqa: S608  # our own number
_SOURCES: Final = """
    select d.ino, d.parent, exists (
        select from meta.inodes where space = $1 and ino = d.parent and nlink > 0
        union all select from meta.past_inodes where space = $1 and ino = d.parent and deleted
    ) as has_parent from unnest($2::bigint[]) k(ino)
    cross join lateral (select * from meta.past_dentries where space + 0 = $1 and restored_as + 0 = k.ino offset 0) d
"""
_IN_TRASH: Final = """
    select distinct ino from meta.past_inodes p where space = $1 and ino = any($2::bigint[]) and deleted
"""
_EXIST: Final = (
    "select exists (select from meta.inodes where space = $1 and ino = any($2::bigint[]) and nlink > 0)"
)
# These inodes, and the files from which they were restored, unless a hard link of those is still in the trash.
_WITH_ORIGINALS: Final = f"""
    with recursive found(ino) as (
        select unnest($2::bigint[])
        union
        select d.ino from found k cross join lateral (
            select ino from meta.past_dentries p where space + 0 = $1 and restored_file + 0 = k.ino and not exists (
                select from (select * from meta.past_dentries where space + 0 = $1 and ino + 0 = p.ino offset 0) n
                where n.restored_file is null and {WAS_LAST.format("n")}
            ) offset 0
        ) d
    ) select ino from found
"""  # noqa: S608  # our own text
_ALL_PARENTS: Final = """
    select distinct parent from unnest($2::bigint[]) k(ino) cross join lateral (
        select parent from meta.past_dentries where space + 0 = $1 and ino + 0 = k.ino
        union all select parent from meta.dentries where space + 0 = $1 and ino + 0 = k.ino offset 0
    ) d
"""
# Whether the inodes $2 have a version or name from outside the seqs $3 to $4, or a later folder that can have a past.
_HAS_OTHER_TIMES: Final = """
    select exists (select from unnest($2::bigint[]) k(ino) cross join lateral (
        select from meta.past_inodes
        where space = $1 and ino = k.ino and mode & 61440 <> 16384 and (until <= $3 or version > $4)
        union all
        select from meta.past_dentries where space = $1 and parent = k.ino and (until <= $3 or version > $4)
        union all
        select from meta.dentries d where space = $1 and parent = k.ino and version > $4 and exists (
            select from meta.past_dentries where space = $1 and parent = d.ino
            union all select from meta.dentries where space = $1 and parent = d.ino and kind = 16384 offset 0
        ) offset 0
    ) found)
"""
_PRESENT_FOLDERS: Final = """
    select ino from meta.inodes where space = $1 and ino = any($2::bigint[]) and mode & 61440 = 16384 and nlink > 0
"""
_NAMED_ELSEWHERE: Final = """
    select distinct ino from meta.past_dentries where space + 0 = $1 and deleted
        and ino in (select unnest($2::bigint[])) and not exists (select from unnest($2::bigint[]) k where k = parent)
"""
_FOLDERS: Final = (
    "select distinct parent from meta.past_dentries where space = $1 and ino = any($2::bigint[])"
)
_IN: Final = "space = $1 and parent = any($2::bigint[])"
# The name of a source ties it to its restored folder, so it stays unless the source itself is purged.
_SOURCES_IN: Final = f"select ino from meta.past_dentries where {_IN} and restored_as is not null"  # noqa: S608
_IN_BUT: Final = f"{_IN} and ino <> all($3::bigint[])"
_NAMES: Final = f"""{_IN} and ino = any($3::bigint[]) and (ino <> all($4::bigint[]) or exists (
    select from meta.past_dentries n
    where n.space = $1 and n.parent = p.parent and n.name = p.name and n.ino = p.ino and n.until > $5 and n.version < $6
))"""
_OF: Final = "space = $1 and ino = any($2::bigint[])"
_LOG: Final = """
    with logged as (
        insert into meta.oplog (space, seq, session, incarnation, number, op)
        select space, seq + k.n, $2, 0, 0, k.op from meta.spaces, unnest($3::bytea[]) with ordinality k(op, n)
        where space = $1
    ) update meta.spaces set seq = seq + cardinality($3::bytea[]) where space = $1 returning seq
"""


async def _reach(
    connection: Connection, space: SpaceId, roots: list[InodeId], *, snapshots: bool
) -> tuple[list[InodeId], list[InodeId]]:
    """The outermost inodes of a purge, and all of them. The past of a restored folder includes that of its source.

    A source can have files that were never restored. So the trash keeps it if it can list it in its old place again.
    """
    found, parents, waiting = set[InodeId](), dict[InodeId, InodeId](), roots
    sources: list[asyncpg.Record] = []
    while waiting and len(found) <= FILES_MAX:
        more = [row["ino"] for row in await connection.fetch(_BELOW, space, waiting, snapshots)]
        found.update(more)
        sources += await connection.fetch(_SOURCES, space, more)
        parents |= {
            ino: parent
            for ino, parent, has_parent in sources
            if snapshots or parent in found or not has_parent
        }
        waiting = list(parents.keys() - found)
    outer = [ino for ino, parent in parents.items() if parent not in found]
    return list(dict.fromkeys(roots + outer)), list(found)


async def _check_all_had_the_path(
    connection: Connection, message: Purge, period: Period, found: list[InodeId]
) -> None:
    """The user has named an old path of a folder, and does not mean what has never had that path."""
    below = list(set(found).difference(map(present, message.inodes)))
    folders = {row["parent"] for row in await connection.fetch(_ALL_PARENTS, message.space, below)}
    if folders.difference(found) or await connection.fetchval(
        _HAS_OTHER_TIMES, message.space, found, *period
    ):
        raise Refused(Code.NOT_EMPTY, "the folder has versions that never had this path: purge its new path")


class Purging:
    """The handler. ``logged`` tells mounts the new seq of a space."""

    def __init__(self, database: Database, logged: Callable[[SpaceId, Seq], None]) -> None:
        self._database, self._logged = database, logged

    async def purge(self, identity: Identity, message: Purge) -> Empty:
        """Raises Denied(FORBIDDEN) for editors, and Refused(NOT_FOUND) for callers who may not see the past."""
        check_past(identity, message.space, "file")
        if identity.role != "owner":
            raise Denied(Code.FORBIDDEN, "only an owner of the space can remove files from its past")
        roots = [present(ino) for ino in message.inodes]
        async with self._database.connection() as connection:
            if not await connection.fetchval(_SESSION, message.session, message.space, identity.user):
                raise fenced()
            snapshots = message.snapshots
            if snapshots is None:
                snapshots = await connection.fetchval(_EXIST, message.space, roots)
            elif not snapshots:
                roots = [row["ino"] for row in await connection.fetch(_IN_TRASH, message.space, roots)]
            if snapshots and not message.period:
                roots = [row["ino"] for row in await connection.fetch(_WITH_ORIGINALS, message.space, roots)]
            roots, found = await _reach(connection, message.space, roots, snapshots=snapshots)
            staying = set[InodeId]()
            if message.period:  # other states show the present files only with the past of their folders
                await _check_all_had_the_path(connection, message, message.period, found)
                staying = {
                    row["ino"] for row in await connection.fetch(_PRESENT_FOLDERS, message.space, found)
                }
            named = await connection.fetch(_SOURCES_IN, message.space, found)
        spared = list({row["ino"] for row in named}.difference(found))
        if len(found) > FILES_MAX:
            raise ProtocolFault(
                Code.BAD_REQUEST, f"more than {FILES_MAX} files at once: purge smaller folders"
            )
        if not snapshots and len(found) > len(roots):
            async with self._database.connection() as connection:
                shared = {
                    row["ino"] for row in await connection.fetch(_NAMED_ELSEWHERE, message.space, found)
                }
            found = list(set(found) - shared | set(roots))
        await self._log(message.space, message.session, [Forget(ino) for ino in roots])
        for start in range(0, len(found), AT_ONCE):
            part = found[start : start + AT_ONCE]
            for table in TABLES:
                own = list(set(part) - staying)
                which, keys = (_IN_BUT, (part, spared)) if table == "dentries" else (_OF, (own,))
                await self._remove(table, which, message.space, *keys, snapshots=snapshots)
        await self._remove_names(message, roots, staying, snapshots=snapshots)
        # Emptying the trash changes the unnamed moments, too, and mounts have cached their rows.
        await self._log(message.space, message.session, [PURGED])
        return Empty()

    async def _remove_names(
        self, message: Purge, roots: list[InodeId], staying: set[InodeId], *, snapshots: bool
    ) -> None:
        """The folders that are ``staying`` lose only the name that they had in the period."""
        async with self._database.connection() as connection:  # this reads all past names
            folders = [row["parent"] for row in await connection.fetch(_FOLDERS, message.space, roots)]
        but = list(staying.intersection(roots)), *(message.period or (0, 0))
        for folder in folders:
            await self._remove("dentries", _NAMES, message.space, [folder], roots, *but, snapshots=snapshots)

    async def _remove(self, table: str, which: str, space: SpaceId, *keys: object, snapshots: bool) -> None:
        if not snapshots:
            await take_out(self._database, table, f"{which} and {IN_SNAPSHOT}", space, *keys)
            which = f"{which} and not {IN_SNAPSHOT}"
        await remove(self._database, table, which, space, *keys)

    async def _log(self, space: SpaceId, session: SessionId, done: Sequence[Operation]) -> None:
        operations = [pack_operation(op) for op in done]
        async with self._database.on_space(space) as connection:
            seq = await connection.fetchval(_LOG, space, session, operations)
        self._logged(space, seq)
