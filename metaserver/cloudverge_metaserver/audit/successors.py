"""Finds the files that have taken the place of deleted ones, as after a save by rename or a restore from the trash.

This goes by names, so any new file with the old name counts. The web page needs it for those favourites that are stored
by inode number, and not yet by item.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

import pydantic

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import InodeId, SpaceId

ROUNDS_MAX: Final = 100  # calls of ``present`` in one request; each level of restored folders takes about two

_NAMELESS: Final = """
    select k.ino from unnest($2::bigint[]) k(ino)
    where not exists (select from meta.inodes where space = $1 and ino = k.ino and nlink > 0 offset 0)
"""
# The last name of each deleted inode. Some editors rename the old file to a backup just before they remove it. Then the
# name before that rename is returned, too, and is tried first.
_LAST_NAMES: Final = """
    select k.ino, a.parent, a.name, a.n from unnest($2::bigint[]) k(ino) cross join lateral (
        select *, lag(action) over w as next_action, lag(at) over w as next_at from meta.audit
        where space = $1 and ino = k.ino and name is not null window w as (order by n desc) order by n desc limit 2
    ) a where next_action is null or next_action = 'removed' and new_parent = parent and next_at < at + interval '1 min'
    order by a.n
"""
_HOLDERS: Final = """
    select k.ino, coalesce((select ino from meta.dentries where space = $1 and parent = k.parent and name = k.name), (
        select ino from meta.audit where space = $1 and parent = k.parent and name = k.name and n > k.n
            and action in ('removed', 'renamed', 'replaced') order by n desc limit 1
    )) from unnest($2::bigint[], $3::bigint[], $4::bytea[], $5::bigint[]) k(ino, parent, name, n) order by k.n
"""


class SuccessorsOut(pydantic.BaseModel):
    """The present inode for each deleted one whose place another has taken."""

    successors: dict[InodeId, InodeId]


@dataclass
class Succession:
    """Finds successors for one request, and limits its number of ``rounds``."""

    connection: Connection
    space: SpaceId
    rounds: int = 0

    async def deleted(self, inos: Collection[InodeId]) -> list[InodeId]:
        """Those of these inodes that have no name."""
        return [row[0] for row in await self.connection.fetch(_NAMELESS, self.space, list(inos))]

    async def present(self, inos: Collection[InodeId]) -> dict[InodeId, InodeId]:
        """Map each inode to itself, or to its successor if it is deleted. Deleted inodes without one are left out."""
        self.rounds += 1
        if not inos or self.rounds > ROUNDS_MAX:
            return {}
        deleted = await self.deleted(inos)
        found = {ino: ino for ino in set(inos).difference(deleted)}
        if deleted and (rows := await self.connection.fetch(_LAST_NAMES, self.space, deleted)):
            old, parents, names, numbers = zip(*rows, strict=True)
            folders = await self.present(set(parents))
            now = [folders.get(each, each) for each in parents]
            holders = await self.connection.fetch(_HOLDERS, self.space, old, now, names, numbers)
            living = await self.present({holder for _, holder in holders if holder})
            found |= {ino: living[holder] for ino, holder in reversed(holders) if holder in living}
        return found
