"""Decides which earlier states a guest may see and restore: those that lay in the granted folder since the grant.

Example: Ann moves report.odt from /private to /shared on Tuesday, and grants /shared to Bob on Wednesday. He sees the
state that it had at the grant, and the later ones. He does not see Monday's, which lay outside, nor a state that was
replaced before the grant.

The history has gaps between its moments. Where it cannot prove that a state lay inside, the guest does not see it.
"""

from collections.abc import Iterable
from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.subtree import inside
from cloudverge_metaserver.database.past import enter
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.moments import DELETED, at_moment, moment_of, present

MOMENTS_MAX: Final = 200  # in one request; each takes a few statements

# Whether the moment $2 began after the grant (at the time $3), or was still the present state at that time.
_IS_SINCE: Final = """
    select meta.date_of(m.at) >= to_timestamp($3) or m.seq = (select seq from meta.spaces where space = $1) or exists (
        select from meta.oplog where space = $1 and seq = m.seq + 1 and meta.date_of(at) >= to_timestamp($3)
    ) from meta.moments m where space = $1 and number = $2
"""
# Finds the name with which each file was deleted, and walks up the folders as they were just before, to the granted
# folder $3. A name that ended before the file's last state does not count: it was one of several hard links, and the
# file may have changed outside the grant afterwards.
_DELETED_INSIDE: Final = """
    with recursive up(ino, folder, at, seq) as (
        select k.ino, d.parent, d.parent, d.until - 1 from unnest($2::bigint[]) k(ino)
        cross join lateral (
            select version from meta.past_inodes where space = $1 and ino = k.ino and deleted
            order by until desc limit 1
        ) i
        cross join lateral (select * from meta.past_dentries where space + 0 = $1 and ino + 0 = k.ino offset 0) d
        where d.deleted and d.until > i.version and meta.date_of(d.ended_at) >= to_timestamp($4)
        union
        select u.ino, u.folder, d.parent, u.seq from up u cross join lateral (
            (select parent, version, u.seq + 1 as until from meta.dentries
                where space + 0 = $1 and ino + 0 = u.at offset 0)
            union all
            (select parent, version, until from meta.past_dentries where space + 0 = $1 and ino + 0 = u.at offset 0)
        ) d where u.at <> $3 and d.version <= u.seq and d.until > u.seq
    )
    select ino, folder from up where at = $3
"""
_FOLDERS: Final = "select distinct parent from meta.dentries where space + 0 = $1 and ino + 0 = $2"


async def deleted_inside(
    connection: Connection, identity: Identity, inos: Iterable[int]
) -> set[tuple[InodeId, InodeId]]:
    """Those of these files that were deleted inside since the grant, each with the folder that had it."""
    wanted = list(set(map(present, inos)))
    if not wanted or not identity.sees_own_past:
        return set()
    rows = await connection.fetch(_DELETED_INSIDE, identity.space, wanted, identity.root, identity.since)
    return {(row[0], row[1]) for row in rows}


async def visible_past(connection: Connection, identity: Identity, inos: Iterable[int]) -> set[InodeId]:
    """Those of these inodes of the past that the guest may see.

    This needs a transaction. It calls ``database.past.enter``, so a connection that an earlier ``enter`` has returned
    may show another moment afterwards.
    """
    by_moment: dict[int, list[InodeId]] = {}
    for ino in inos if identity.sees_own_past else ():
        if 0 < moment_of(ino) <= DELETED:
            by_moment.setdefault(moment_of(ino), []).append(present(ino))
    found: set[InodeId] = set()
    for moment, wanted in list(by_moment.items())[:MOMENTS_MAX]:
        seen: set[InodeId] = set()
        if moment == DELETED:
            seen = {ino for ino, _ in await deleted_inside(connection, identity, wanted)}
        elif await connection.fetchval(_IS_SINCE, identity.space, moment, identity.since) and (
            rows := await enter(connection, identity.space, moment)
        ):
            seen = await inside(rows, identity.space, identity.root, wanted)
        found.update(at_moment(ino, moment) for ino in seen)
    return found


async def is_only_inside(connection: Connection, identity: Identity, state: InodeId) -> bool:
    """Whether the guest may see this earlier state, and its inode now has names only inside the grant.

    This has the side effect of ``visible_past``.
    """
    folders = {row[0] for row in await connection.fetch(_FOLDERS, identity.space, present(state))}
    if not folders or folders != await inside(connection, identity.space, identity.root, folders):
        return False
    return bool(await visible_past(connection, identity, [state]))
