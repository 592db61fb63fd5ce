"""Earlier states of a space: the moments that are kept, and inode numbers of the past.

An inode of the past has the number of its moment in the high bits of its own (``cloudverge_protocol/moments``).
``database/past`` reads the rows. Only owners and editors of the whole space may see the moments. All others get the
same answers as for files that do not exist.
"""

from collections.abc import Iterable
from itertools import chain
from typing import Final

import asyncpg
from msgspec.structs import replace

from cloudverge_auth.tokens import Identity
from cloudverge_host.caps import cap
from cloudverge_metaserver.access.admission import check_past
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.past import record_moment
from cloudverge_metaserver.database.places import deleted_with_snapshots, places_of
from cloudverge_metaserver.database.rows import INODE, KEPT_COLUMNS, Connection, inode_of
from cloudverge_protocol.ids import ID_MAX, InodeId, SpaceId
from cloudverge_protocol.inodes import Dentry, Inode, Upload, is_partial
from cloudverge_protocol.messages import (
    Folder,
    Load,
    LoadReply,
    Moment,
    Moments,
    MomentsReply,
    Tree,
    TreeReply,
)
from cloudverge_protocol.moments import at_moment, moment_of, present

MOMENTS_MAX: Final = cap(20_000, tiny=7)  # in one page

# The state of the inode $2 in each moment. A row is valid from its ``version`` until its ``until``, so only the first
# row that ends after a moment can belong to that moment.
_MOMENTS: Final = f"""
    select {INODE}, m.number, m.seq, extract(epoch from meta.date_of(m.at))::float8 as at_s,
        coalesce(s.name, '') as snapshot
    from meta.moments m
    cross join lateral (
        (select {KEPT_COLUMNS}
        from meta.past_inodes where space = $1 and ino = $2 and until > m.seq order by until limit 1)
        union all select {KEPT_COLUMNS} from meta.inodes where space = $1 and ino = $2 limit 1
    ) i
    left join meta.snapshots s on s.space = $1 and s.folder = $2 and s.number = m.number
    where m.space = $1 and i.version <= m.seq and i.nlink > 0 {{}} order by m.seq desc {{}}
"""  # noqa: S608  # column lists are constants
_LATEST: Final = _MOMENTS.format("and m.seq < $3", f"limit {MOMENTS_MAX}")
_NAMED: Final = _MOMENTS.format(
    "and m.number = any(array(select number from meta.snapshots where space = $1 and folder = $2))", ""
)


class History:
    """The handler of MOMENTS."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def moments(self, identity: Identity, message: Moments) -> MomentsReply:
        """The kept moments in which an inode had a name; raises Refused(NOT_FOUND) if the caller may not see them."""
        check_past(identity, message.space)
        await record_moment(self._database, message.space)
        async with self._database.snapshot() as connection:
            ino = present(message.ino)
            rows = await connection.fetch(_LATEST, message.space, ino, message.before or ID_MAX)
            older = rows[-1]["seq"] if len(rows) == MOMENTS_MAX else 0
            if not message.before:
                # Add the older named snapshots to the first page, because ``.snapshots`` shows only this page.
                if older:
                    named = await connection.fetch(_NAMED, message.space, ino)
                    rows += [row for row in named if row["seq"] < older]
                rows += await _inherited(connection, message.space, ino, rows)
        return MomentsReply(tuple(map(_moment, sorted(reversed(rows), key=lambda row: row["seq"]))), older)


async def _inherited(
    connection: Connection, space: SpaceId, folder: InodeId, own: list[asyncpg.Record]
) -> list[asyncpg.Record]:
    """The named snapshots of deleted folders that had this folder's path, unless it has its own of the same name."""
    deleted = await deleted_with_snapshots(connection, space)
    paths = dict(await places_of(connection, space, [folder])) if deleted else {}
    rows: dict[bytes, asyncpg.Record] = {}
    for earlier in sorted(ino for ino, path in deleted.items() if path == paths.get(folder)):
        rows |= {row["snapshot"]: row for row in await connection.fetch(_NAMED, space, earlier)}
    taken = {row["snapshot"] for row in own}
    return [row for name, row in rows.items() if name not in taken]


def _moment(row: asyncpg.Record) -> Moment:
    *columns, number, seq, at_s, snapshot = row
    return Moment(seq, at_s, inode_then(inode_of(columns), number), snapshot)  # type: ignore[arg-type]


# --- numbers ------------------------------------------------------------------------------------------------


def tree_present(message: Tree) -> Tree:
    """The request about a moment, with the number of the moment removed from its inode numbers."""
    more = tuple(present(ino) for ino in message.more if moment_of(ino) == moment_of(message.ino))
    return replace(message, ino=present(message.ino), more=more)


def tree_then(reply: TreeReply, number: int) -> TreeReply:
    """The reply, with the number of the moment added to its inode numbers."""
    return replace(
        reply,
        folders=tuple(
            Folder(at_moment(each.ino, number), each.after, each.complete, _dentries(each.dentries, number))
            for each in reply.folders
        ),
        inodes=tuple(inode_then(inode, number) for inode in reply.inodes),
        extents=tuple((at_moment(ino, number), extents) for ino, extents in reply.extents),
        with_xattrs=tuple(at_moment(ino, number) for ino in reply.with_xattrs),
        many_extents=tuple(at_moment(ino, number) for ino in reply.many_extents),
    )


def names_past(message: Load) -> bool:
    """Whether a request names inodes of the past."""
    inos = chain(message.inodes, message.xattrs, (key[0] for key in chain(message.dentries, message.regions)))
    return any(moment_of(ino) for ino in inos)


def load_parts(message: Load) -> dict[int, Load]:
    """Split a request by moment (0: the present), and remove the moment from the inode numbers of each part."""

    def part(number: int) -> Load:
        def chosen(inos: Iterable[InodeId]) -> tuple[InodeId, ...]:
            return tuple(present(ino) for ino in inos if moment_of(ino) == number)

        return Load(
            message.space,
            chosen(message.inodes),
            tuple((present(ino), name) for ino, name in message.dentries if moment_of(ino) == number),
            tuple((present(ino), region) for ino, region in message.regions if moment_of(ino) == number),
            chosen(message.xattrs),
            message.with_later_regions,
        )

    inos = (*message.inodes, *message.xattrs, *(key[0] for key in (*message.dentries, *message.regions)))
    return {number: part(number) for number in sorted({moment_of(ino) for ino in inos})}


def load_then(reply: LoadReply, number: int) -> LoadReply:
    """The reply, with the number of the moment added to its inode numbers."""
    return replace(
        reply,
        inodes=tuple(inode_then(inode, number) for inode in reply.inodes),
        dentries=_dentries(reply.dentries, number),
        regions=tuple((at_moment(ino, number), region, extents) for ino, region, extents in reply.regions),
        xattrs=tuple((at_moment(ino, number), values) for ino, values in reply.xattrs),
        later_regions=tuple((at_moment(ino, number), region) for ino, region in reply.later_regions),
    )


def inode_then(inode: Inode, number: int) -> Inode:
    parent = at_moment(inode.parent, number) if inode.parent else inode.parent
    # No device will complete the upload of an earlier state, so its upload mark names no device.
    if number and inode.upload:
        mark = Upload.unpack(inode.upload)._replace(session=0, device="").pack()
        inode = replace(inode, upload=mark if is_partial(mark) else b"")
    return replace(inode, ino=at_moment(inode.ino, number), parent=parent)


def _dentries(dentries: Iterable[Dentry], number: int) -> tuple[Dentry, ...]:
    return tuple(
        replace(each, parent=at_moment(each.parent, number), ino=at_moment(each.ino, number))
        for each in dentries
    )
