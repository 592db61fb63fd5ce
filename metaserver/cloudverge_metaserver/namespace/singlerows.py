"""Reads the single rows that a LOAD request names. One statement reads them, so that they are consistent.

A reply always fits into one message, or the request is refused.
"""

from collections.abc import Collection, Iterable, Mapping
from itertools import chain
from typing import Final

from cloudverge_host.caps import cap
from cloudverge_metaserver.access.admission import no_space
from cloudverge_metaserver.database.past import enter
from cloudverge_metaserver.database.rows import DENTRY, INODE, Connection, dentry_of, inode_of, unpack_extents
from cloudverge_metaserver.namespace.listings import is_id
from cloudverge_metaserver.namespace.past import load_then
from cloudverge_metaserver.namespace.treewalk import EXTENTS_AT_MOST
from cloudverge_protocol.errors import Code, ProtocolFault
from cloudverge_protocol.ids import ID_MAX, InodeId, Seq, SpaceId
from cloudverge_protocol.messages import Load, LoadReply

# If a LOAD finds at most this many names, the reply includes the first extents of their files unasked.
FILES_WITH_EXTENTS: Final = 16
LOAD_BYTES: Final = 6 * 1024 * 1024
LATER_REGIONS: Final = cap(2000, tiny=3)  # regions in one page, for all files of a request together
# For each kind of row, the result ends with the row that takes it over LOAD_BYTES, so that ``_check_size`` notices the
# excess. For the purpose of ``lateral ... offset 0``, see ``commit.load``. The last column has the first extents of the
# files that were asked for by name, because these files will probably be read.
_ROWS: Final = f"""
    with d as (
        select d.* from unnest($2::bigint[], $3::bytea[]) k(parent, name)
        cross join lateral (
            select * from meta.dentries where space = $1 and parent = k.parent and name = k.name offset 0
        ) d
    )
    select seq, array(select row({DENTRY}) from d), array(
        select row({INODE}) from (
            select i.*, sum(length(i.target)) over (rows unbounded preceding) as so_far
            from (select unnest($4::bigint[]) union select ino from d) k(ino)
            cross join lateral (select * from meta.inodes where space = $1 and ino = k.ino offset 0) i
        ) i where so_far - length(target) <= {LOAD_BYTES}
    ), array(
        select row(ino, region, packed) from (
            select e.*, sum(length(e.packed)) over (rows unbounded preceding) as so_far
            from unnest($5::bigint[], $6::bigint[]) k(ino, region)
            cross join lateral (
                select * from meta.extents where space = $1 and ino = k.ino and region = k.region offset 0
            ) e
        ) f where so_far - length(packed) <= {LOAD_BYTES}
    ), array(
        select row(ino, name, value) from (
            select x.*, sum(length(x.name) + length(x.value)) over (rows unbounded preceding) as so_far
            from unnest($7::bigint[]) k(ino)
            cross join lateral (select * from meta.xattrs where space = $1 and ino = k.ino offset 0) x
        ) f where so_far - length(name) - length(value) <= {LOAD_BYTES}
    ), array(
        select row(e.ino, e.region, case when e.pieces <= {EXTENTS_AT_MOST} then e.packed end)
        from (select distinct ino from d where (select count(*) from d) <= {FILES_WITH_EXTENTS}) k
        cross join lateral (select * from meta.extents where space = $1 and ino = k.ino and region = 0 offset 0) e
    ) from meta.spaces where space = $1
"""  # noqa: S608
_LATER: Final = """
    select k.ino, e.region from unnest($2::bigint[], $3::bigint[]) k(ino, region)
    cross join lateral (
        select region from meta.extents where space = $1 and ino = k.ino and region > k.region order by region limit $4
    ) e order by k.ino, e.region
"""


async def load_moments(connection: Connection, parts: Mapping[int, Load]) -> LoadReply:
    """One reply for requests about several moments."""
    replies = []
    for moment, part in parts.items():
        rows = await enter(connection, part.space, moment) if moment else connection
        if rows is not None:
            replies.append(load_then(await load(rows, part), moment))
    return LoadReply(
        max((reply.seq for reply in replies), default=Seq(0)),
        tuple(chain.from_iterable(reply.inodes for reply in replies)),
        tuple(chain.from_iterable(reply.dentries for reply in replies)),
        tuple(chain.from_iterable(reply.regions for reply in replies)),
        tuple(chain.from_iterable(reply.xattrs for reply in replies)),
        has_first_regions=bool(replies) and all(reply.has_first_regions for reply in replies),
        later_regions=tuple(chain.from_iterable(reply.later_regions for reply in replies)),
    )


async def load(connection: Connection, message: Load) -> LoadReply:
    """The requested rows; those that do not exist are left out."""
    names = [(parent, name) for parent, name in message.dentries if is_id(parent)]
    pairs = {(ino, region) for ino, region in message.regions if is_id(ino) and 0 <= region <= ID_MAX}
    found = await connection.fetchrow(
        _ROWS,
        message.space,
        *_columns(names),
        list(filter(is_id, message.inodes)),
        *_columns(pairs),
        list(set(filter(is_id, message.xattrs))),
    )
    if found is None:
        raise no_space()
    seq, dentries, inode_rows, regions, values, first = found
    inodes = tuple(map(inode_of, inode_rows))
    _check_size(
        160 * (len(inodes) + len(dentries))
        + sum(len(inode.target) for inode in inodes)
        + sum(len(packed) for _, _, packed in regions)
        + sum(len(name) + len(value) for _, name, value in values)
    )
    has_first = 0 < len(dentries) <= FILES_WITH_EXTENTS and all(packed is not None for _, _, packed in first)
    if has_first:
        regions += first
    xattrs: dict[InodeId, list[tuple[bytes, bytes]]] = {}
    for ino, name, value in values:
        xattrs.setdefault(ino, []).append((name, value))
    return LoadReply(
        seq,
        inodes,
        tuple(map(dentry_of, dentries)),
        tuple((ino, region, unpack_extents(packed)) for ino, region, packed in regions),
        tuple((ino, tuple(each)) for ino, each in xattrs.items()),
        has_first_regions=has_first,
        later_regions=await _later(connection, message.space, pairs) if message.with_later_regions else (),
    )


async def _later(
    connection: Connection, space: SpaceId, requested: Iterable[tuple[InodeId, int]]
) -> tuple[tuple[InodeId, int], ...]:
    """A page of the regions that follow the requested ones."""
    highest = dict(sorted(requested))
    each = max(1, LATER_REGIONS // max(1, len(highest)))
    rows = await connection.fetch(_LATER, space, *_columns(highest.items()), each)
    return tuple((ino, region) for ino, region in rows)


def _columns(pairs: Collection[tuple[object, object]]) -> tuple[list[object], list[object]]:
    return [first for first, _ in pairs], [second for _, second in pairs]


def _check_size(size_bytes: int) -> None:
    if size_bytes > LOAD_BYTES:
        error = ProtocolFault(Code.BAD_REQUEST, "these rows do not fit one reply: ask for fewer at once")
        error.suspicious = False  # no misconduct: a mount cannot know how large the rows are
        raise error
