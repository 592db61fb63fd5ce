"""Resolves paths given by users in the committed namespace, relative to the folder that the caller may see.

A guest's session, which is confined to one folder, sees this folder as inode 1 with an empty path, like its mount.
Paths outside get the same answer as paths that do not exist. Names are bytes; bytes that are not UTF-8 are escaped in
answers.
"""

import os
import stat
from collections.abc import Sequence
from typing import Final

import pydantic

from cloudverge_auth.tokens import INVALID_MESSAGE, Identity
from cloudverge_metaserver.access.subtree import inside
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.places import whole_and_deep_names
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, Denied, ProtocolFault, Refused
from cloudverge_protocol.ids import NAME_MAX, ROOT_INODE, InodeId

PATH_MAX: Final = 4096
_KINDS: Final = {
    stat.S_IFDIR: "folder",
    stat.S_IFREG: "file",
    stat.S_IFLNK: "symlink",
    stat.S_IFIFO: "fifo",
    stat.S_IFSOCK: "socket",
    stat.S_IFCHR: "device",
    stat.S_IFBLK: "device",
}
_WALK: Final = """
    with recursive walk(depth, ino) as (
        select 0, $2::bigint
        union all
        select w.depth + 1, d.ino from walk w cross join lateral (
            select ino from meta.dentries
            where space = $1 and parent = w.ino and name = ($3::bytea[])[w.depth + 1] offset 0
        ) d where w.depth < cardinality($3::bytea[])
    )
    select w.ino, i.mode, i.size from walk w
    cross join lateral (select mode, size from meta.inodes where space = $1 and ino = w.ino offset 0) i
    order by w.depth
"""
FOUND_MAX: Final = 500
LEFT_OUT: Final = "…"  # in place of the first names of a very deep path
_EPOCH: Final = "select membership_epoch from meta.spaces where space = $1"


class Step(pydantic.BaseModel):
    """One name of a path."""

    ino: int
    name: str


class PathOut(pydantic.BaseModel):
    """The file or folder at a path. ``chain`` begins with the root that the caller may see; its name is empty."""

    ino: int
    kind: str
    size: int
    chain: list[Step]


async def shown_names(
    connection: Connection, identity: Identity, inos: Sequence[int]
) -> dict[InodeId, list[bytes]]:
    """The names from the caller's root to each of these inodes. Removed inodes and those outside are missing.

    A very deep path begins with LEFT_OUT. If it were missing instead, callers would take its file for deleted.
    """
    found, deep = await whole_and_deep_names(connection, identity.space, inos, identity.root)
    visible = await inside(connection, identity.space, identity.root, deep)
    return found | {ino: [LEFT_OUT.encode(), *deep[ino]] for ino in visible}


async def _paths_of(connection: Connection, identity: Identity, inos: Sequence[int]) -> dict[int, str]:
    """The paths of these inodes, as the caller sees them."""
    found = await shown_names(connection, identity, inos)
    return {shown_ino(identity, ino): "/".join(map(name_text, names)) for ino, names in found.items()}


class Paths:
    """Finds inodes by path and paths by inode."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def places(self, identity: Identity, inos: Sequence[int]) -> dict[int, str]:
        """The current path of each of these inodes. Removed inodes and those outside are missing."""
        wanted = [real_ino(identity, ino) for ino in inos]
        async with self._database.snapshot() as connection:
            await check_epoch(connection, identity)
            return await _paths_of(connection, identity, wanted)

    async def find(self, identity: Identity, path: str) -> PathOut:
        """The file or folder at ``path``; raises Refused(NOT_FOUND)."""
        names = names_in(path)
        async with self._database.snapshot() as connection:
            await check_epoch(connection, identity)
            rows = await connection.fetch(_WALK, identity.space, identity.root, names)
        if len(rows) <= len(names):
            raise no_path()
        last = rows[-1]
        return PathOut(
            ino=shown_ino(identity, last["ino"]),
            kind=kind_of(last["mode"]),
            size=last["size"],
            chain=[
                Step(ino=shown_ino(identity, row["ino"]), name=name_text(name))
                for row, name in zip(rows, (b"", *names), strict=True)
            ],
        )


def no_path() -> Refused:
    """The one answer for a path that does not exist or that the caller must not see."""
    return Refused(Code.NOT_FOUND, "there is no file or folder at this path")


async def check_epoch(connection: Connection, identity: Identity) -> None:
    """Raise Denied(UNAUTHORIZED) for a ticket from before a right to its space was revoked."""
    known = await connection.fetchval(_EPOCH, identity.space)
    if known is not None and identity.membership_epoch < known:
        raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)


def names_in(path: str) -> list[bytes]:
    """The names in a path, without empty ones and "."; raises Refused or ProtocolFault for invalid paths."""
    whole = os.fsencode(path)
    if len(whole) > PATH_MAX or b"\0" in whole:
        raise ProtocolFault(Code.BAD_REQUEST, f"a path has at most {PATH_MAX} bytes, and no NUL")
    names = [name for name in whole.split(b"/") if name not in (b"", b".")]
    if b".." in names:
        raise ProtocolFault(Code.BAD_REQUEST, 'a path may not have ".." in it')
    if any(len(name) > NAME_MAX for name in names):
        raise no_path()
    return names


def name_text(name: bytes) -> str:
    """A name as text, for users and for JSON."""
    return name.decode(errors="backslashreplace")


def kind_of(mode: int) -> str:
    """The type of an inode as a word."""
    return _KINDS.get(stat.S_IFMT(mode), "other")


def shown_ino(identity: Identity, ino: int) -> int:
    """The caller's number for an inode."""
    return ROOT_INODE if ino == identity.root else ino


def real_ino(identity: Identity, ino: int) -> InodeId:
    """The inode for the number that the caller sent; 0 for numbers that the caller may not use."""
    if identity.root == ROOT_INODE:
        return InodeId(ino)
    return InodeId(0) if ino == identity.root else identity.root if ino == ROOT_INODE else InodeId(ino)
