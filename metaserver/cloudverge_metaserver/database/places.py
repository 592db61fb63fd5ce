"""Finds the paths of inodes."""

from collections.abc import Collection, Sequence
from typing import Final

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import ROOT_INODE, InodeId, SpaceId
from cloudverge_protocol.keys import Name

SHOWN_BYTES_MAX: Final = 500  # the longest path shown; thousands of them must fit into one message
DEPTH_MAX: Final = 1024  # names in a path; the cost of a path grows with the square of their number
DEEP_STEPS_MAX: Final = 16  # a path of this many times DEPTH_MAX names still fits into one message
# For how many folders ``long_names_above`` follows the path beyond DEPTH_MAX. Each such step costs as much as a
# thousand usual paths.
DEEP_FOLDERS_MAX: Final = 16

_PLACES: Final = f"""
    with recursive up(ino, at, names) as (
        select ino, ino, '{{}}'::bytea[] from meta.inodes where space = $1 and ino = any($2::bigint[]) and nlink > 0
        union all
        select u.ino, d.parent, d.name || u.names from up u cross join lateral (
            select parent, name from meta.dentries where space + 0 = $1 and ino + 0 = u.at order by dentry limit 1
        ) d where u.at <> $3 and cardinality(u.names) < {DEPTH_MAX}
    )
    select ino, names, at from up where at = $3 or cardinality(names) = {DEPTH_MAX}
"""  # noqa: S608  # our own number
# The paths of deleted folders that have named snapshots. For each deleted folder on the way to the root, it takes the
# last name that the history has.
_OF_SNAPSHOTS: Final = """
    with recursive up(ino, at, names) as (
        select distinct folder, folder, '{}'::bytea[] from meta.snapshots s where space = $1
            and not exists (select from meta.inodes where space = $1 and ino = s.folder and nlink > 0)
        union all
        select u.ino, d.parent, d.name || u.names from up u cross join lateral (
            (select parent, name from meta.dentries where space + 0 = $1 and ino + 0 = u.at limit 1)
            union all (
                select n.parent, n.name from (
                    select parent from meta.past_inodes where space = $1 and ino = u.at order by until desc
                ) i cross join lateral (
                    select parent, name from meta.past_dentries
                    where space = $1 and parent = i.parent and ino = u.at order by until desc limit 1
                ) n limit 1
            ) limit 1
        ) d where u.at <> 1 and cardinality(u.names) < 1024
    )
    select ino, names from up where at = 1
"""
_LAST_PATHS: Final = """
    with recursive up(ino, at, names) as (
        select ino, ino, '{}'::bytea[] from unnest($2::bigint[]) k(ino)
        union all
        select u.ino, d.parent, d.name || u.names from up u
        cross join lateral (select meta.item_of($1, u.at) as item offset 0) own
        cross join lateral meta.last_name($1, own.item) d where u.at <> 1 and cardinality(u.names) < 256
    )
    select ino, names from up where at = 1
"""


async def last_folder_paths(
    connection: Connection, space: SpaceId, folders: Collection[int]
) -> dict[int, bytes]:
    """The present or last path of each folder, with a "/" at both ends.

    A folder is left out if the history lacks a part of its path.
    """
    rows = await connection.fetch(_LAST_PATHS, space, list(folders)) if folders else []
    return {row["ino"]: b"/".join((b"", *row["names"], b"")) for row in rows}


async def last_paths(connection: Connection, space: SpaceId, names: Collection[Name]) -> dict[Name, bytes]:
    """The path to show for each name, with the present or last path of its folder.

    If that path is too long, or not in the history, the name stands alone.
    """
    paths = await last_folder_paths(connection, space, {folder for folder, _ in names})
    shown = {folder: path for folder, path in paths.items() if len(path) <= SHOWN_BYTES_MAX}
    return {(folder, name): shown.get(folder, b"") + name for folder, name in names}


async def deleted_with_snapshots(connection: Connection, space: SpaceId) -> dict[InodeId, bytes]:
    """The last paths of deleted folders that have snapshots.

    A restored folder has another inode number, so only its path connects it with these snapshots.
    """
    return {row["ino"]: b"/".join(row["names"]) for row in await connection.fetch(_OF_SNAPSHOTS, space)}


async def names_above(
    connection: Connection, space: SpaceId, inos: Sequence[int], root: InodeId = ROOT_INODE
) -> dict[InodeId, list[bytes]]:
    """The names on the way from ``root`` to each of these inodes.

    Removed inodes, those outside, and those deeper than DEPTH_MAX are missing.
    """
    return (await whole_and_deep_names(connection, space, inos, root))[0]


async def whole_and_deep_names(
    connection: Connection, space: SpaceId, inos: Sequence[int], root: InodeId
) -> tuple[dict[InodeId, list[bytes]], dict[InodeId, list[bytes]]]:
    """The result of ``names_above``, and the last names of the inodes that are too deep.

    The deep inodes may lie outside ``root``.
    """
    rows = await connection.fetch(_PLACES, space, inos, root)
    return (
        {ino: names for ino, names, at in rows if at == root},
        {ino: names for ino, names, at in rows if at != root},
    )


async def long_names_above(
    connection: Connection, space: SpaceId, inos: Sequence[int], root: InodeId, steps: int = DEEP_STEPS_MAX
) -> dict[InodeId, list[bytes]]:
    """Like ``names_above``, but some inodes can be ``steps`` times as deep as DEPTH_MAX."""
    rows = await connection.fetch(_PLACES, space, inos, root)
    above: dict[InodeId, list[bytes]] = {root: []}
    if steps > 1 and (deep := {row["at"] for row in rows} - {root}):
        above |= await long_names_above(connection, space, sorted(deep)[:DEEP_FOLDERS_MAX], root, steps - 1)
    return {ino: above[at] + names for ino, names, at in rows if at in above}


async def places_of(
    connection: Connection, space: SpaceId, inos: Sequence[int]
) -> tuple[tuple[InodeId, bytes], ...]:
    """The path of each of these inodes from the root of the space, without the first "/". See ``names_above``."""
    found = await names_above(connection, space, inos)
    return tuple((ino, b"/".join(names)) for ino, names in found.items())
