"""PURGE: removes files and folders from all of the past, for an owner. Their present state stays.

``purgereach`` decides what goes. The log of changes names the purge.

Emptying the trash is a purge that leaves moments with a name as they are, and other items of the trash, too.

A step takes many transactions, so that it does not stop the work in the space. Only the commits of restores wait for
its end (``Database.turn_of_past``). So the step sees each restore that comes before it, and a later one finds no source
and is refused. A clone from the past does not wait: it needs the row of its inode, which goes before the contents.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.admission import check_past, fenced
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.filetypes import FOLDER
from cloudverge_metaserver.database.keptstates import IN_SNAPSHOT
from cloudverge_metaserver.database.places import last_paths
from cloudverge_metaserver.database.rows import Connection, pack_operation
from cloudverge_metaserver.search.factindex import forget_earlier_facts
from cloudverge_metaserver.upkeep.history.purgereach import Reach, Reaching
from cloudverge_metaserver.upkeep.history.thinning import TABLES, remove, take_out
from cloudverge_protocol.errors import Code, Denied, Refused
from cloudverge_protocol.ids import ID_MAX, InodeId, Seq, SessionId, SpaceId
from cloudverge_protocol.keys import Name
from cloudverge_protocol.messages import Empty, Purge, PurgePreview, PurgeStep
from cloudverge_protocol.messages.past import START
from cloudverge_protocol.moments import PURGED, present
from cloudverge_protocol.operations import Forget, Operation

AT_ONCE: Final = 1_000
SHOWN_MAX: Final = 1_000

_SESSION: Final = (
    "select exists (select from meta.sessions where session = $1 and space = $2 and user_id = $3)"
)
_NAMES: Final = "space + 0 = $1 and ino + 0 = any($2::bigint[])"
_NAMES_IN: Final = f"{_NAMES} and parent = any($3::bigint[])"
_NAMES_IN_PERIOD: Final = f"""{_NAMES} and exists (
    select from meta.past_dentries n
    where n.space = $1 and n.parent = p.parent and n.name = p.name and n.ino = p.ino and n.until > $3 and n.version < $4
)"""  # our own text
_NAMES_OF_ITEMS: Final = f"""
    {_NAMES} and ((ino, coalesce(item, ino)) in (select * from unnest($3::bigint[], $4::bigint[]))) is true
"""  # noqa: S608  # "is true" makes PostgreSQL hash the pairs, instead of joining them
_OF: Final = "space = $1 and ino = any($2::bigint[])"
# A deleted folder needs the last state of each file that it had, also if that file was deleted later.
_NAMELESS: Final = f"""{_OF} and not (p.deleted and p.ino = any($3::bigint[])) and not exists (
    select from meta.names_of_inode($1, p.ino) n
    where n.version < p.until and n.until > p.version or n.deleted and p.deleted and not exists (
        select from meta.inodes where space = $1 and ino = n.parent and nlink > 0 offset 0
    ) offset 0
)"""  # noqa: S608
# These names have lost their last state. If their folder were deleted later, its restore would call them lost files.
_STATELESS: Final = f"""{_NAMES}
    and exists (select from meta.inodes where space = $1 and ino = p.parent and nlink > 0 offset 0)
    and not exists (select from meta.inodes where space = $1 and ino = p.ino offset 0)
    and not exists (select from meta.past_inodes where space = $1 and ino = p.ino and deleted offset 0)
"""  # noqa: S608
# The names of these inodes, as far as they have a past.
_WITH_A_PAST: Final = f"""
    select n.parent, n.name, n.item, n.ino from unnest($2::bigint[]) k(ino)
    cross join lateral meta.names_of_inode($1, k.ino) n where not n.is_now or n.kind <> {FOLDER} and exists (
        select from meta.past_inodes where space = $1 and ino = k.ino and until > n.version offset 0
    )
"""  # noqa: S608
# The names of these inodes whose items the session $4 is not known to have deleted. The roots $3 also count if their
# item has been restored since, by anybody, because the caller may have chosen them from an old list.
_DELETED_BY_OTHERS: Final = """
    select n.parent, n.item, n.ino from unnest($2::bigint[]) k(ino)
    cross join lateral meta.names_of_inode($1, k.ino) n cross join lateral meta.last_name($1, n.item) last
    cross join lateral (
        select last.until where not last.is_now
        union select n.until where n.deleted and n.ino = any($3::bigint[])
    ) ended(seq) where n.deleted and n.ino = any($3::bigint[]) and last.generation > n.generation or not exists (
        select from meta.oplog o where o.space = $1 and o.seq = ended.seq and o.session = $4 offset 0
    )
"""
# Whether one of these items exists, or was deleted after the seq $3.
_HAS_RETURNED: Final = """
    select exists (select from unnest($2::bigint[]) k(item) cross join lateral meta.last_name($1, k.item) last
        where last.is_now or last.deleted and last.until > $3)
"""
_FILE_NAMES: Final = f"""
    select coalesce(sum(n.count), 0)::bigint from unnest($2::bigint[]) k(ino) cross join lateral (
        select count(*) from meta.names where space = $1 and parent = k.ino and kind <> {FOLDER}
    ) n
"""  # noqa: S608
_LOG: Final = """
    with logged as (
        insert into meta.oplog (space, seq, session, incarnation, number, op)
        select space, seq + k.n, $2, 0, 0, k.op from meta.spaces, unnest($3::bytea[]) with ordinality k(op, n)
        where space = $1
    ) update meta.spaces set seq = seq + cardinality($3::bytea[]) where space = $1 returning seq
"""


class Purging:
    """The handler. ``logged`` tells mounts the new seq of a space."""

    def __init__(self, database: Database, logged: Callable[[SpaceId, Seq], None]) -> None:
        self._database, self._logged = database, logged

    async def purge(self, identity: Identity, message: Purge) -> Empty:
        """Raises Denied(FORBIDDEN) for editors, and Refused(NOT_FOUND) for callers who may not see the past."""
        await self.step(identity, replace(message, after=None))
        return Empty()

    async def step(self, identity: Identity, message: Purge) -> PurgeStep:
        """The part of a purge that follows ``message.after``, with the same refusals."""
        _check_owner(identity, message)  # before the turn, so that nobody else holds up restores
        async with self._database.turn_of_past(message.space):
            reach = await self._reach(identity, message)
            if message.snapshots is False and message.items:
                await self._check_still_in_trash(message, message.items)
            return await self._erase(message, reach)

    async def _check_still_in_trash(self, message: Purge, items: Sequence[int]) -> None:
        """The user has chosen entries of the trash, and does not mean the versions of a file that has come back."""
        async with self._database.connection() as connection:
            if await connection.fetchval(_HAS_RETURNED, message.space, items, message.until or ID_MAX):
                raise Refused(Code.NOT_FOUND, "this item has been restored meanwhile: list the trash again")

    async def _erase(self, message: Purge, reach: Reach) -> PurgeStep:
        space, total = message.space, 0
        if message.after in (None, START):
            total = reach.names if reach.last is None else await self._count_names(space, reach)
            await self._log(space, message.session, [Forget(ino) for ino in sorted(reach.roots)])
        for part in _parts(reach.whole.union(reach.partly, reach.roots)):
            async with self._database.transaction() as connection:
                await forget_earlier_facts(connection, space, part)
        for table, which, *keys in _steps(reach, message):
            confirmed = f"{which} and p.until - 0 <= ${len(keys) + 2}"  # "- 0": no index has this expression
            await self._remove(
                table, confirmed, space, *keys, message.until or ID_MAX, snapshots=reach.snapshots
            )
        for part in _parts(set(reach.partly)):
            await take_out(self._database, "dentries", _STATELESS, space, part)
        # Emptying the trash changes the unnamed moments, too, and mounts have cached their rows.
        await self._log(space, message.session, [PURGED])
        return PurgeStep(reach.last, reach.names, total)

    async def _count_names(self, space: SpaceId, reach: Reach) -> int:
        async with self._database.connection() as connection:
            return sum(
                [await connection.fetchval(_FILE_NAMES, space, part) for part in _parts(reach.folders)]
            )

    async def preview(self, identity: Identity, message: Purge) -> PurgePreview:
        """The paths whose past ``purge`` would remove, with the same refusals, except that of a restored entry."""
        _check_owner(identity, message)
        reach, names = await self._reach(identity, message), set[Name]()
        async with self._database.connection() as connection:
            is_own = not reach.snapshots and await _is_own(connection, message, reach)
            for part in _parts(reach.whole.union(reach.partly) - reach.staying):
                names.update(
                    (parent, name)
                    for parent, name, item, ino in await connection.fetch(_WITH_A_PAST, message.space, part)
                    if reach.takes(parent, item, ino)
                )
            # Users expect what is in a purged folder, so other names must not be the ones that are cut off.
            shown = sorted(names, key=lambda name: (name[0] in reach.whole, name))[:SHOWN_MAX]
            paths = await last_paths(connection, message.space, shown)
        return PurgePreview(tuple(dict.fromkeys(paths.values())), len(names) - len(shown), reach.last, is_own)

    async def _reach(self, identity: Identity, message: Purge) -> Reach:
        async with self._database.snapshot() as connection:
            if not await connection.fetchval(_SESSION, message.session, message.space, identity.user):
                raise fenced()
            reach = await Reaching(connection, message).find()
            if message.only_own and not await _is_own(connection, message, reach):
                raise Refused(Code.STALE, "another device has restored or deleted a part of this item")
        return reach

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


def _check_owner(identity: Identity, message: Purge) -> None:
    check_past(identity, message.space, "file")
    if identity.role != "owner":
        raise Denied(Code.FORBIDDEN, "only an owner of the space can remove files from its past")


async def _is_own(connection: Connection, message: Purge, reach: Reach) -> bool:
    """Whether the caller's session, which belongs to one cache folder, has deleted all that this step takes.

    The device in a ticket cannot tell that: two machines of a user are one device if they have the same name.
    """
    roots = list(map(present, message.inodes))
    for part in _parts(reach.whole.union(reach.partly)):
        rows = await connection.fetch(_DELETED_BY_OTHERS, message.space, part, roots, message.session)
        if any(reach.takes(*row) for row in rows):
            return False
    return True


def _steps(reach: Reach, message: Purge) -> Iterator[tuple[str, str, *tuple[object, ...]]]:
    """Each table, with the rows to remove from it."""
    contents = [table for table in TABLES if table != "dentries"]
    # The roots come last, so that the user can still name them if the purge is interrupted.
    roots = reach.roots & reach.whole
    for part in _parts(reach.whole - roots - reach.staying):
        yield from ((table, _OF, part) for table in contents)
    for inside in (reach.files_inside, reach.folders_inside):
        for part in _parts(inside.keys() - reach.spared):
            yield "dentries", _NAMES_IN, part, list({folder for ino in part for folder in inside[ino]})
    for part in _parts(roots - reach.staying):
        yield from ((table, _OF, part) for table in contents)
    for part in _parts(set(reach.partly)):
        pairs = [(ino, item) for ino in part for item in reach.partly[ino]]
        yield "dentries", _NAMES_OF_ITEMS, part, [ino for ino, _ in pairs], [item for _, item in pairs]
        yield from ((table, _NAMELESS, part, list(reach.listed.intersection(part))) for table in contents)
    for part in _parts((roots | reach.earlier) - reach.staying):
        yield "dentries", _NAMES, part
    if message.period:
        yield "dentries", _NAMES_IN_PERIOD, list(roots & reach.staying), *message.period


def _parts(inos: set[InodeId]) -> Iterator[list[InodeId]]:
    ordered = sorted(inos)
    return (ordered[start : start + AT_ONCE] for start in range(0, len(ordered), AT_ONCE))
