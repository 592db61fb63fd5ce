"""Finds the path of a file at a given time, from the audit log and the current namespace.

The audit log contains every change of a name, so it gives the path at any of its lines. Names from before the start
of the log come from the current namespace.

Queries ask for many inodes at once, level by level upwards. The results are kept for one request.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import ROOT_INODE, InodeId, SpaceId

DEPTH_MAX: Final = 1024
NOWHERE: Final = InodeId(0)

_AS_OF: Final = """
    select k.ino, k.n, coalesce(b.parent, a.parent), coalesce(b.name, a.name)
    from unnest($2::bigint[], $3::bigint[]) k(ino, n)
    left join lateral (
        select coalesce(new_parent, parent) as parent, coalesce(new_name, name) as name from meta.audit
        where space = $1 and ino = k.ino and n <= k.n and name is not null order by n desc limit 1
    ) b on true
    left join lateral (
        select parent, name from meta.audit where space = $1 and ino = k.ino and n > k.n and name is not null
            and action in ('renamed', 'removed', 'replaced') and b.parent is null order by n limit 1
    ) a on true
"""
_NOW: Final = """
    select k.ino, d.parent, d.name from unnest($2::bigint[]) k(ino)
    cross join lateral (
        select parent, name from meta.dentries where space + 0 = $1 and ino + 0 = k.ino order by dentry limit 1
    ) d
"""
_PARENTS: Final = """
    select k.ino, coalesce(i.parent, a.parent, d.parent, 0) from unnest($2::bigint[]) k(ino)
    left join lateral (
        select parent from meta.inodes where space = $1 and ino = k.ino and parent <> 0 offset 0
    ) i on true
    left join lateral (
        select coalesce(new_parent, parent) as parent from meta.audit
        where space = $1 and ino = k.ino and name is not null and i.parent is null order by n desc limit 1
    ) a on true
    left join lateral (
        select parent from meta.dentries
        where space + 0 = $1 and ino + 0 = k.ino and i.parent is null and a.parent is null order by dentry limit 1
    ) d on true
"""


class Moment(NamedTuple):
    """An inode at the time of line ``n`` of the audit log. Despite the name, this is no automatic snapshot."""

    ino: InodeId
    n: int


class Whereabouts:
    """The paths of one space, for one request."""

    def __init__(self, connection: Connection, space: SpaceId) -> None:
        self._connection, self._space = connection, space
        self._names: dict[Moment, tuple[InodeId, bytes] | None] = {}
        self._parents: dict[InodeId, InodeId] = {ROOT_INODE: ROOT_INODE, NOWHERE: NOWHERE}

    # --- as it was ------------------------------------------------------------------------------------

    async def learn(self, moments: Iterable[Moment]) -> None:
        """Load the names of these inodes and of all folders above them, for ``path``."""
        level = {moment for moment in moments if self._is_news(moment)}
        for _ in range(DEPTH_MAX):
            if not level:
                return
            await self._learn(list(level))
            above = {Moment(named[0], moment.n) for moment in level if (named := self._names[moment])}
            level = {moment for moment in above if self._is_news(moment)}

    def _is_news(self, moment: Moment) -> bool:
        return moment.ino != ROOT_INODE and moment not in self._names

    async def _learn(self, moments: list[Moment]) -> None:
        inos, numbers = zip(*moments, strict=True)
        unknown = []
        for ino, n, parent, name in await self._connection.fetch(_AS_OF, self._space, inos, numbers):
            self._names[Moment(ino, n)] = None if parent is None else (parent, name)
            if parent is None:
                unknown.append(ino)
        found = {}
        if unknown:
            rows = await self._connection.fetch(_NOW, self._space, list(set(unknown)))
            found = {row[0]: (row[1], row[2]) for row in rows}
        for moment in moments:
            if self._names[moment] is None:
                self._names[moment] = found.get(moment.ino)

    def named(self, moment: Moment) -> tuple[InodeId, bytes] | None:
        """Folder and name of an inode that was loaded."""
        return self._names.get(moment)

    def path(self, folder: Moment, name: bytes, root: InodeId) -> list[bytes] | None:
        """The names from ``root`` down to ``name`` in ``folder``; None if it was not below ``root``. Call ``learn``
        first.
        """
        names, at = [name], folder
        for _ in range(DEPTH_MAX):
            if at.ino == root:
                return names[::-1]
            known = self._names.get(at)
            if known is None:
                return None
            at, above = Moment(known[0], at.n), known[1]
            names.append(above)
        return None

    # --- as it is -------------------------------------------------------------------------------------

    async def learn_parents(self, inos: Iterable[InodeId]) -> None:
        """Load the folders above these inodes, for ``is_below``. A removed inode counts as lying in its last folder."""
        level = {ino for ino in inos if ino not in self._parents}
        for _ in range(DEPTH_MAX):
            if not level:
                return
            rows = await self._connection.fetch(_PARENTS, self._space, list(level))
            self._parents.update((InodeId(ino), InodeId(parent)) for ino, parent in rows)
            level = {parent for ino in level if (parent := self._parents[ino]) not in self._parents}

    def parent(self, ino: InodeId) -> InodeId:
        """The folder of ``ino``, or NOWHERE. Call ``learn_parents`` first."""
        return self._parents.get(ino, NOWHERE)

    def is_below(self, ino: InodeId, folder: InodeId) -> bool:
        """Whether ``ino`` is ``folder`` or below it. Call ``learn_parents`` first."""
        return folder in self.upwards(ino)

    def upwards(self, ino: InodeId) -> Iterator[InodeId]:
        """``ino`` and the folders above it. Call ``learn_parents`` first."""
        for _ in range(DEPTH_MAX):
            yield ino
            above = self.parent(ino)
            if above in (ino, NOWHERE):
                return
            ino = above
