"""TREE and LOAD of earlier states, for guests.

``access/guestpast`` decides what a guest may see, and everything else looks as if it did not exist.

The number of an inode of the past contains the number of its moment, and is not translated for guests. Only the present
granted folder is shown as inode 1.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.guestpast import deleted_inside, visible_past
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.namespace.listings import no_folder, tree_at
from cloudverge_metaserver.namespace.missingfiles import missing_in
from cloudverge_metaserver.namespace.past import load_parts
from cloudverge_metaserver.namespace.singlerows import load_moments
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Dentry
from cloudverge_protocol.messages import Load, LoadReply, Tree, TreeReply
from cloudverge_protocol.moments import DELETED, moment_of, present

# The names in the folder $2 that were deleted since the grant, while that folder lay below the granted folder $3.
# ``deleted_inside`` cannot tell that for a file that was removed from the trash early to free space, because it needs
# the file's last state, and only the name is left.
_NAMES_INSIDE: Final = """
    with recursive up(name, ino, at, seq) as (
        select name, ino, parent, until - 1 from meta.past_dentries
        where space = $1 and parent = $2 and name = any($5::bytea[]) and deleted
            and meta.date_of(ended_at) >= to_timestamp($4)
        union
        select u.name, u.ino, d.parent, u.seq from up u cross join lateral (
            (select parent, version, u.seq + 1 as until from meta.dentries
                where space + 0 = $1 and ino + 0 = u.at offset 0)
            union all
            (select parent, version, until from meta.past_dentries where space + 0 = $1 and ino + 0 = u.at offset 0)
        ) d where u.at <> $3 and d.version <= u.seq and d.until > u.seq
    )
    select name, ino from up where at = $3
"""


async def past_tree(connection: Connection, identity: Identity, message: Tree) -> TreeReply:
    """A page of one folder of the past; raises Refused(NOT_FOUND)."""
    if not await visible_past(connection, identity, [message.ino]):
        raise no_folder()
    page = replace(message, deep=False, more=())
    while True:
        reply = await tree_at(connection, page, moment_of(message.ino))
        folder = reply.folders[0]
        dentries = await _shown(connection, identity, folder.dentries)
        if dentries or folder.complete:
            break
        page = replace(page, cursor=folder.dentries[-1].dentry)
    seen = {message.ino, *(each.ino for each in dentries)}
    return TreeReply(
        reply.seq,
        (replace(folder, after=message.cursor, dentries=dentries),),
        tuple(each for each in reply.inodes if each.ino in seen),
        tuple(each for each in reply.extents if each[0] in seen),
        tuple(each for each in reply.with_xattrs if each in seen),
        tuple(each for each in reply.many_extents if each in seen),
        await _missing(connection, identity, message.ino) if folder.complete else (),
    )


async def _missing(connection: Connection, identity: Identity, folder: InodeId) -> tuple[Dentry, ...]:
    """The files of a deleted folder that have left the trash early, as far as the guest could see their names."""
    missing = await missing_in(connection, identity.space, [folder]) if moment_of(folder) == DELETED else ()
    if not missing:
        return ()
    names = [each.name for each in missing]
    rows = await connection.fetch(
        _NAMES_INSIDE, identity.space, present(folder), identity.root, identity.since, names
    )
    inside = {(row["name"], row["ino"]) for row in rows}
    return tuple(each for each in missing if (each.name, present(each.ino)) in inside)


async def with_past_rows(
    connection: Connection, identity: Identity, message: Load, reply: LoadReply
) -> LoadReply:
    """Add the requested rows of the past that the guest may see to ``reply``, which has those of the present."""
    keys = (*message.dentries, *message.regions)
    seen = await visible_past(
        connection, identity, (*message.inodes, *message.xattrs, *(key[0] for key in keys))
    )
    past = await load_moments(connection, load_parts(load_of(message, seen)))
    dentries = await _shown(connection, identity, past.dentries)
    seen.update(each.ino for each in dentries)
    return LoadReply(
        reply.seq,
        (*reply.inodes, *(each for each in past.inodes if each.ino in seen)),
        (*reply.dentries, *dentries),
        (*reply.regions, *(each for each in past.regions if each[0] in seen)),
        (*reply.xattrs, *past.xattrs),
        later_regions=(*reply.later_regions, *past.later_regions),
    )


def load_of(message: Load, inos: set[InodeId]) -> Load:
    """The part of a request that is about these inodes."""
    return replace(
        message,
        inodes=tuple(ino for ino in message.inodes if ino in inos),
        dentries=tuple(key for key in message.dentries if key[0] in inos),
        regions=tuple(key for key in message.regions if key[0] in inos),
        xattrs=tuple(ino for ino in message.xattrs if ino in inos),
    )


async def _shown(
    connection: Connection, identity: Identity, dentries: Iterable[Dentry]
) -> tuple[Dentry, ...]:
    """Those names of visible folders that the guest may see.

    A folder in the trash also has files that were deleted before the grant, or while it lay outside. These are left
    out.
    """
    dentries = tuple(dentries)
    deleted = await deleted_inside(connection, identity, (each.ino for each in dentries if _is_deleted(each)))
    return tuple(
        each
        for each in dentries
        if not _is_deleted(each) or (present(each.ino), present(each.parent)) in deleted
    )


def _is_deleted(dentry: Dentry) -> bool:
    return moment_of(dentry.ino) == DELETED
