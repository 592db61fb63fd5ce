"""Decides which inodes are below the root folder of a confined session, in the current transaction.

A guest's session is *confined* to the granted folder. Requests name inodes by number, so each number must be checked,
or a guest could reach any file of the space.

An inode is below a folder if one of its names is. So a file with several names is inside as long as one of them is
inside, and it is outside as soon as the last inner name is moved or removed. The root itself counts, unless it has been
removed. Files without a name that a session has open belong to this session.

Example: Bob has a grant for /shared, and report.odt has hard links in /shared and in /private. He may read and change
it. Once Ann has removed the name in /shared, he gets the same answer as for a file that does not exist.

This module remembers nothing between transactions and changes no row.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.subtreenumbers import inodes_named
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.filetypes import FOLDER, TYPE_BITS
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, ProtocolFault, Refused
from cloudverge_protocol.ids import ID_MAX, ROOT_INODE, Incarnation, InodeId, SessionId, SpaceId
from cloudverge_protocol.operations import (
    RENAME_EXCHANGE,
    ChunkDone,
    CloneRange,
    Create,
    Link,
    Operation,
    Reap,
    Rename,
    Rmdir,
    Unlink,
)

NAMES_MAX: Final = 200_000  # names on the ways from the requested inodes up to the root

# (inode, folder that one of its names is in), walked up until the root of the sub-tree or of the space
_NAMES_ABOVE: Final = f"""
    with recursive up as (
        select k.ino, d.parent from unnest($2::bigint[]) k(ino)
        cross join lateral (select parent from meta.dentries where space + 0 = $1 and ino + 0 = k.ino offset 0) d
        where k.ino <> $3
        union
        select up.parent, d.parent from up
        cross join lateral (
            select parent from meta.dentries where space + 0 = $1 and ino + 0 = up.parent offset 0
        ) d
        where up.parent <> $3
    ) select ino, parent from up limit {NAMES_MAX + 1}
"""  # noqa: S608  # our own number; "union" drops duplicates
_PARENTS: Final = f"""
    select k.ino, d.parent from unnest($2::bigint[]) k(ino)
    cross join lateral (select parent from meta.dentries where space + 0 = $1 and ino + 0 = k.ino offset 0) d
    limit {NAMES_MAX + 1}
"""  # noqa: S608
_ORPHANS: Final = """
    select o.ino from unnest($2::bigint[]) k(ino)
    cross join lateral (select ino from meta.orphans where space = $1 and ino = k.ino and session = $3 offset 0) o
"""
_OPEN: Final = """
    select o.ino from unnest($2::bigint[]) k(ino)
    cross join lateral (select ino, session from meta.orphans where space = $1 and ino = k.ino offset 0) o
    join meta.sessions ss on ss.session = o.session and ss.user_id = $3 and ss.grant_id = $4
"""
_ROOT: Final = f"""
    select exists (select from meta.inodes where space = $1 and ino = $2
        and (mode & {TYPE_BITS}) = {FOLDER} and nlink > 0)
"""  # noqa: S608


def not_here() -> Refused:
    """The one answer for files that are outside and for files that do not exist."""
    return Refused(Code.NOT_FOUND, "there is no such file in the folder that was shared with you")


async def check_root(connection: Connection, identity: Identity) -> None:
    """Refuse a grant whose folder does not exist any more."""
    if not await connection.fetchval(_ROOT, identity.space, identity.root):
        raise Refused(Code.NOT_FOUND, "the folder that was shared with you does not exist any more")


async def inside(
    connection: Connection, space: SpaceId, root: InodeId, inodes: Iterable[InodeId]
) -> set[InodeId]:
    """The inodes that are below ``root``, or ``root`` itself."""
    wanted = {ino for ino in inodes if 0 < ino <= ID_MAX}
    if root == ROOT_INODE or not wanted:
        return wanted
    if not await connection.fetchval(_ROOT, space, root):
        return set()
    names = await connection.fetch(_NAMES_ABOVE, space, list(wanted), root)
    _check_names(names)
    return wanted & _below(root, ((row[0], row[1]) for row in names))


def _check_names(found: Sequence[object]) -> None:
    if len(found) > NAMES_MAX:
        error = ProtocolFault(Code.BAD_REQUEST, "too many names at once: ask for less")
        error.suspicious = False  # no misconduct: a mount does not know the names outside its folder
        raise error


def _below(root: InodeId, names: Iterable[tuple[int, int]]) -> set[InodeId]:
    """``root`` and all inodes below it, found through these names: (inode, folder)."""
    held: dict[int, list[int]] = {}
    for ino, folder in names:
        held.setdefault(folder, []).append(ino)
    found: set[int] = {root}
    at: list[int] = [root]
    while at:
        for ino in held.get(at.pop(), ()):
            if ino not in found:
                found.add(ino)
                at.append(ino)
    return {InodeId(ino) for ino in found}


async def readable(connection: Connection, identity: Identity, inodes: Iterable[InodeId]) -> set[InodeId]:
    """The inodes that are inside, or are orphans that a session of the same user and grant has open."""
    wanted = set(inodes)
    found = await inside(connection, identity.space, identity.root, wanted)
    rest = [ino for ino in wanted - found if 0 < ino <= ID_MAX]
    if rest:
        rows = await connection.fetch(_OPEN, identity.space, rest, identity.user, identity.grant)
        found.update(InodeId(row[0]) for row in rows)
    return found


Openers = tuple[tuple[SessionId, Incarnation], ...]  # the other mounts that have an inode open


async def openers_inside(
    database: Database, space: SpaceId, roots: Mapping[SessionId, InodeId], found: Mapping[InodeId, Openers]
) -> dict[InodeId, Openers]:
    """``found``, with only those sessions for each inode whose root folder (``roots``) contains it."""
    if set(roots.values()) <= {ROOT_INODE}:
        return dict(found)
    async with database.connection() as connection:
        reach = {root: await inside(connection, space, root, found) for root in set(roots.values())}
    return {ino: tuple(each for each in found[ino] if ino in reach[roots[each[0]]]) for ino in found}


@dataclass(slots=True)
class Confinement:
    """The inodes that a batch of a confined session may touch; updated while its operations are applied."""

    # For each known inode, how many of its names are inside the granted folder. The folder itself counts 1.
    names: dict[InodeId, int] = field(default_factory=dict)
    own: set[InodeId] = field(default_factory=set)  # orphans that this session has open
    # Earlier states that the guest may copy, see ``guestpast``.
    past: set[InodeId] = field(default_factory=set)

    def check(self, op: Operation) -> None:
        """Refuse an operation on anything outside."""
        if isinstance(op, ChunkDone):
            return
        named = (
            [op.parent] if isinstance(op, Create) else inodes_named(op)
        )  # the new inode does not exist yet
        if isinstance(op, CloneRange) and op.src in self.past:
            named = [op.dst]
        if isinstance(op, Create) and op.like and op.like not in self.past:
            raise not_here()
        if not all(map(self._holds, named)):
            raise not_here()

    def _holds(self, ino: InodeId) -> bool:
        return self.names.get(ino, 0) > 0 or ino in self.own

    def applied(self, op: Operation, is_orphan: Callable[[InodeId], bool]) -> None:
        """Update the number of inner names after an operation was applied."""
        if isinstance(op, Create) and not op.name:
            self.own.add(op.ino)
        elif isinstance(op, Create | Link):
            self.own.discard(op.ino)
            self.names[op.ino] = self.names.get(op.ino, 0) + 1
        elif isinstance(op, Unlink | Rmdir):
            self._lost(op.ino, is_orphan)
        elif isinstance(op, Rename) and op.target not in (0, op.ino) and not op.flags & RENAME_EXCHANGE:
            self._lost(op.target, is_orphan)
        elif isinstance(op, Reap):
            self.own.discard(op.ino)

    def _lost(self, ino: InodeId, is_orphan: Callable[[InodeId], bool]) -> None:
        self.names[ino] = self.names.get(ino, 0) - 1
        if is_orphan(ino):
            self.own.add(ino)


async def confinement_of(
    connection: Connection, identity: Identity, session: SessionId, ops: Sequence[Operation]
) -> Confinement:
    """The inodes in ``ops`` that are inside now. The space's lock must be held."""
    space, root = identity.space, identity.root
    confined = Confinement()
    wanted = {ino for op in ops for ino in inodes_named(op) if 0 < ino <= ID_MAX}
    if not wanted:
        return confined
    pairs = [(row[0], row[1]) for row in await connection.fetch(_PARENTS, space, list(wanted))]
    _check_names(pairs)
    folders = await inside(connection, space, root, {root, *(InodeId(parent) for _, parent in pairs)})
    if root in folders:
        confined.names[root] = 1
    for ino, parent in pairs:
        if parent in folders:
            confined.names[InodeId(ino)] = confined.names.get(InodeId(ino), 0) + 1
    rows = await connection.fetch(_ORPHANS, space, list(wanted), session)
    confined.own = {InodeId(row[0]) for row in rows}
    return confined
