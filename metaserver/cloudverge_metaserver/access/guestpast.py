"""Decides which earlier states a guest may see and restore: those that lay in the granted folder since the grant.

Example: Ann moves report.odt from /private to /shared on Tuesday, and grants /shared to Bob on Wednesday. He sees the
state that it had at the grant, and the later ones. He does not see Monday's, which lay outside, nor a state that was
replaced before the grant.

The history has gaps between its moments. For a deleted file, the oplog fills them. Where neither can prove that a
state lay inside, the guest does not see it.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Mapping
from operator import itemgetter
from typing import Final

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.subtree import inside
from cloudverge_metaserver.database.past import enter
from cloudverge_metaserver.database.places import DEPTH_MAX
from cloudverge_metaserver.database.rows import Connection, unpack_operation
from cloudverge_protocol.ids import ROOT_INODE, InodeId, SpaceId
from cloudverge_protocol.moments import DELETED, at_moment, moment_of, present
from cloudverge_protocol.operations import Rename

MOMENTS_MAX: Final = 200  # in one request; each takes a few statements
MOVES_MAX: Final = 50_000  # operations that are searched for the renames of one folder

# Whether the moment $2 began after the grant (at the time $3), or was still the present state at that time.
_IS_SINCE: Final = """
    select meta.date_of(m.at) >= to_timestamp($3) or m.seq = (select seq from meta.spaces where space = $1) or exists (
        select from meta.oplog where space = $1 and seq = m.seq + 1 and meta.date_of(at) >= to_timestamp($3)
    ) from meta.moments m where space = $1 and number = $2
"""
# The name with which each file was deleted. A name that ended before the file's last state does not count: it was one
# of several hard links, and the file may have changed outside the grant afterwards. ``is_logged``: the oplog has all
# later renames of folders, and marks them, which it did not before there were items.
_DELETED: Final = """
    select k.ino, d.parent, d.until - 1 as seq, (d.deletion is not null or d.generation > 0) and exists (
        select from meta.oplog where space = $1 and seq = d.until offset 0
    ) as is_logged from unnest($2::bigint[]) k(ino)
    cross join lateral (
        select version from meta.past_inodes where space = $1 and ino = k.ino and deleted order by until desc limit 1
    ) i
    cross join lateral (select * from meta.past_dentries where space + 0 = $1 and ino + 0 = k.ino offset 0) d
    where d.deleted and d.until > i.version and meta.date_of(d.ended_at) >= to_timestamp($3)
"""
# Walks up from the folders $3, as they were at the seqs $4, to the granted folder $5. Returns where each walk ends: at
# the granted folder, at the root, or at a folder whose name at that seq the history lacks.
_TOPS: Final = """
    with recursive up(walk, at, seq, is_end) as (
        select *, false from unnest($2::integer[], $3::bigint[], $4::bigint[])
        union
        select u.walk, coalesce(d.parent, u.at), u.seq, d.parent is null from up u left join lateral (
            select parent from meta.names_of_inode($1, u.at) where u.at <> $5 and version <= u.seq and until > u.seq
            limit 1
        ) d on true where not u.is_end
    )
    select walk, at from up where is_end
"""
# The operations after the seq $3 that may have moved the folder $2, until it gets its first name after the seq $4 that
# the history has. Each rename of a folder has ``vacated_by_others``.
_MOVES: Final = f"""
    select seq, op from meta.oplog where space = $1 and seq > $3 and vacated_by_others is not null and seq <= (
        select coalesce(min(version) filter (where version > $4), max(version)) from meta.names_of_inode($1, $2)
    ) order by seq limit {MOVES_MAX}
"""  # noqa: S608  # our own number
_FOLDERS: Final = "select distinct parent from meta.dentries where space + 0 = $1 and ino + 0 = $2"


async def deleted_inside(
    connection: Connection, identity: Identity, inos: Iterable[int]
) -> set[tuple[InodeId, InodeId]]:
    """Those of these files that were deleted inside since the grant, each with the folder that had it."""
    wanted = list(set(map(present, inos)))
    if not wanted or not identity.sees_own_past:
        return set()
    space, root = identity.space, identity.root
    names = await connection.fetch(_DELETED, space, wanted, identity.since)
    found, walks = set[tuple[InodeId, InodeId]](), {walk: row["parent"] for walk, row in enumerate(names)}
    for _ in range(DEPTH_MAX):
        if not walks:
            break
        seqs, in_gaps = [names[walk]["seq"] for walk in walks], defaultdict[InodeId, dict[int, int]](dict)
        for walk, top in await connection.fetch(_TOPS, space, list(walks), list(walks.values()), seqs, root):
            if top == root:
                found.add((names[walk]["ino"], names[walk]["parent"]))
            elif top != ROOT_INODE and names[walk]["is_logged"]:
                in_gaps[top][walk] = names[walk]["seq"]
        walks = {}
        for folder, gap in in_gaps.items():
            walks |= await _parents_then(connection, space, folder, gap)
    return found


async def _parents_then(
    connection: Connection, space: SpaceId, folder: InodeId, seqs: Mapping[int, int]
) -> dict[int, InodeId]:
    """For each of these seqs, the parent that a folder had then: the one that its next rename has taken it from."""
    moves = list[tuple[int, InodeId]]()
    for seq, packed in await connection.fetch(_MOVES, space, folder, min(seqs.values()), max(seqs.values())):
        if isinstance(op := unpack_operation(packed), Rename) and folder in (op.ino, op.target):
            moves.append((seq, op.parent if op.ino == folder else op.new_parent))
    following = {key: bisect_right(moves, seq, key=itemgetter(0)) for key, seq in seqs.items()}
    return {key: moves[index][1] for key, index in following.items() if index < len(moves)}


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
