"""Lists for the web page and for apps: files by words or by time, a part of a large folder, and the sizes of folders.

All lists show the committed namespace, and only what lies below the caller's root. The lists by words and by time leave
out what is in a vault.
"""

from collections.abc import Sequence
from itertools import batched
from typing import Final

import asyncpg
import pydantic

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.subtree import inside
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.filetypes import FILE, FOLDER, TYPE_BITS
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.namespace.nameindex import NameIndex, folded_name, grams_of
from cloudverge_metaserver.namespace.paths import (
    FOUND_MAX,
    check_epoch,
    name_text,
    no_path,
    real_ino,
    shown_ino,
    shown_names,
)
from cloudverge_metaserver.namespace.vaults import IS_VAULT, in_vaults
from cloudverge_protocol.ids import ID_MAX, ROOT_INODE, SpaceId
from cloudverge_protocol.typed import words_of

LISTED_MAX: Final = 10_000  # files that a request may ask for
# Matches that are read from the whole space, and then filtered for those below one folder.
CANDIDATES_MAX: Final = 50_000
WALKED_MAX: Final = 100_000  # names that one request for folder sizes may count
WALKED_MIN: Final = 500  # names that are counted for each folder in any case
HARD_LINKS_MAX: Final = 10  # names that are listed for a file that is asked for by its number
TIME_MAX_S: Final = 9_000_000_000  # its nanoseconds fit into 64 bits

_COLUMNS: Final = "d.parent, d.name, i.ino, i.mode, i.size, i.mtime_ns, i.ctime_ns"
_INODE: Final = "cross join lateral (select * from meta.inodes where space = $1 and ino = d.ino offset 0) i"
_HAS_WORDS: Final = "not exists (select from unnest($2::bytea[]) w where position(w in {}) = 0)"
_INDEXED: Final = f"""
    select {_COLUMNS} from meta.name_index n cross join lateral (
        select * from meta.dentries where space = $1 and parent = n.parent and name = n.name offset 0
    ) d {_INODE} where {{}} and {_HAS_WORDS.format("n.folded")} limit $3
"""  # noqa: S608  # our own texts
_BY_GRAMS: Final = _INDEXED.format("n.space + 0 = $1 and n.grams @> $4::bigint[]")
_BY_SHORT_WORDS: Final = _INDEXED.format("n.space = $1")
# The search while the index is still being built. It ignores the case of ASCII letters only.
_UNINDEXED: Final = f"""
    select {_COLUMNS} from meta.dentries d {_INODE} where d.space = $1 and not exists (
        select from unnest($2::bytea[]) w
        where position(lower(encode(w, 'escape')) in lower(encode(d.name, 'escape'))) = 0
    ) limit $3
"""  # noqa: S608
_NEWEST: Final = f"""
    select {_COLUMNS} from (
        select * from meta.inodes where space = $1 and mode & {TYPE_BITS} = {FILE} and mtime_ns >= $2 and mtime_ns < $3
        order by mtime_ns desc, ino offset 0
    ) i cross join lateral (
        select * from meta.dentries
        where space + 0 = $1 and ino + 0 = i.ino and lower(encode(name, 'escape')) ~ $4 offset 0
    ) d limit $5
"""  # noqa: S608
# Like _NEWEST, for the files below the folder $6. It reads all of that folder, except vaults, and nothing else.
_NEWEST_BELOW: Final = f"""
    with recursive below(parent, name, ino, kind) as (
        select 0::bigint, ''::bytea, $6::bigint, {FOLDER}
        union all
        select d.* from below b cross join lateral (
            select parent, name, ino, kind from meta.dentries where space = $1 and parent = b.ino offset 0
        ) d where b.kind = {FOLDER} and not {IS_VAULT.format("b.ino")}
    )
    select {_COLUMNS} from below d {_INODE}
    where d.kind = {FILE} and lower(encode(d.name, 'escape')) ~ $4 and i.mtime_ns >= $2 and i.mtime_ns < $3
    order by i.mtime_ns desc, i.ino limit $5
"""  # noqa: S608
_NUMBERED: Final = f"""
    select {_COLUMNS} from unnest($2::bigint[]) with ordinality k(ino, at) cross join lateral (
        select * from meta.dentries where space + 0 = $1 and ino + 0 = k.ino limit {HARD_LINKS_MAX}
    ) d {_INODE} order by k.at, d.dentry
"""  # noqa: S608
_SUBFOLDERS: Final = (
    f"select nlink - 2 from meta.inodes where space = $1 and ino = $2 and mode & {TYPE_BITS} = {FOLDER}"  # noqa: S608
)
_PAGE: Final = f"""
    select {_COLUMNS} from (
        select * from meta.dentries where space = $1 and parent = $2 and (kind = {FOLDER}) = $3
        order by name offset $4 limit $5
    ) d {_INODE} order by d.name
"""  # noqa: S608
_SIZES: Final = f"""
    select k.ino, counted.* from unnest($2::bigint[]) k(ino) cross join lateral (
        with recursive below(ino, kind) as (
            select k.ino, {FOLDER}
            union all
            select d.ino, d.kind from below b cross join lateral (
                select ino, kind from meta.dentries where space = $1 and parent = b.ino offset 0
            ) d where b.kind = {FOLDER}
        )
        select count(*) as names, least(coalesce(sum(
            case when d.kind = {FILE} then (select size from meta.inodes where space = $1 and ino = d.ino) end
        ), 0), 1e18)::bigint as size from (select * from below limit $3) d
    ) counted
"""  # noqa: S608

_Placed = dict[bytes, asyncpg.Record]  # by their paths from the caller's root


class ListedFile(pydantic.BaseModel):
    """A file or folder. ``path_hex``: the bytes of its path, or in a folder's list those of its name."""

    ino: int
    path_hex: str
    mode: int
    size: int
    mtime_ns: int
    ctime_ns: int


class ListedOut(pydantic.BaseModel):
    """``is_complete``: no other file matches. ``paths``: those of ``files`` as text, by inode."""

    files: list[ListedFile]
    is_complete: bool
    paths: dict[int, str]


class SizesOut(pydantic.BaseModel):
    """The bytes below folders, by inode. ``partial``: the folders with so many names that only a part was counted."""

    sizes: dict[int, int]
    partial: list[int] = []


class Finding:
    """The handlers of the HTTP routes for these lists."""

    def __init__(self, database: Database, index: NameIndex) -> None:
        self._database, self._index = database, index

    async def search(
        self, identity: Identity, text: str, limit: int = FOUND_MAX, ino: int = ROOT_INODE
    ) -> ListedOut:
        """Up to ``limit`` files and folders below the folder ``ino`` whose name contains each word of ``text``."""
        space, most = identity.space, _candidates(identity, ino, limit)
        async with self._database.connection() as connection:
            await check_epoch(connection, identity)
        is_indexed = await self._index.catch_up(space)
        async with self._database.snapshot() as connection:
            way = await _way_to(connection, identity, ino)
            rows = await _named(connection, space, text, most, is_indexed=is_indexed)
            found = await _placed(connection, identity, rows, limit, way)
            # Names in vaults are left out, and may have used up the limit. So search again with a higher one.
            if len(found) <= limit and most <= len(rows) < CANDIDATES_MAX:
                most = CANDIDATES_MAX
                rows = await _named(connection, space, text, most, is_indexed=is_indexed)
                found = await _placed(connection, identity, rows, limit, way)
        return _listed(found, limit, is_indexed and len(rows) < most)

    async def newest(
        self,
        identity: Identity,
        limit: int,
        after_s: int,
        before_s: int,
        endings: Sequence[str],
        ino: int = ROOT_INODE,
    ) -> ListedOut:
        """The files below the folder ``ino`` that were changed last, from ``after_s`` until before ``before_s``.

        Reads all inodes of a space.
        """
        pattern, most = rf"\.({'|'.join(endings)})$" if endings else "", _candidates(identity, ino, limit)
        asked = identity.space, after_s * 10**9, before_s * 10**9, pattern
        async with self._database.snapshot() as connection:
            await check_epoch(connection, identity)
            way = await _way_to(connection, identity, ino)
            rows = await connection.fetch(_NEWEST, *asked, most)
            found = await _placed(connection, identity, rows, limit, way)
            if len(found) <= limit and len(rows) == most:  # newer files of other folders have filled the list
                most += limit  # ask for more, because very deep files have no path, and are left out
                rows = await connection.fetch(_NEWEST_BELOW, *asked, most, real_ino(identity, ino))
                found = await _placed(connection, identity, rows, limit, way)
        return _listed(found, limit, len(rows) < most)

    async def numbered(self, identity: Identity, inos: Sequence[int]) -> ListedOut:
        """These files and folders, except those that are deleted or not below the caller's root."""
        async with self._database.snapshot() as connection:
            await check_epoch(connection, identity)
            return await listed_by_number(connection, identity, inos)

    async def page(self, identity: Identity, ino: int, offset: int, limit: int) -> ListedOut:
        """A part of a folder: its folders, then the rest, each in the order of the bytes of their names."""
        space, folder, rows = identity.space, real_ino(identity, ino), []
        async with self._database.snapshot() as connection:
            await check_epoch(connection, identity)
            folders = await connection.fetchval(_SUBFOLDERS, space, folder)
            if folders is None or not await inside(connection, space, identity.root, [folder]):
                raise no_path()
            if offset < folders:
                rows = await connection.fetch(
                    _PAGE, space, folder, True, offset, min(limit, folders - offset)
                )
            rows += await connection.fetch(
                _PAGE, space, folder, False, max(0, offset - folders), limit - len(rows)
            )
        return ListedOut(
            files=[_file(row, row["name"]) for row in rows], is_complete=len(rows) < limit, paths={}
        )

    async def sizes(self, identity: Identity, inos: Sequence[int], *, whole: bool = False) -> SizesOut:
        """The bytes of the files below each of these folders. With ``whole``, there is no limit on the names
        counted.
        """
        async with self._database.snapshot() as connection:
            await check_epoch(connection, identity)
            found = await inside(
                connection, identity.space, identity.root, (real_ino(identity, each) for each in inos)
            )
            most = ID_MAX if whole else max(WALKED_MIN, WALKED_MAX // max(1, len(found)))
            rows = await connection.fetch(_SIZES, identity.space, list(found), most)
        return SizesOut(
            sizes={shown_ino(identity, ino): size for ino, _, size in rows},
            partial=[shown_ino(identity, ino) for ino, names, _ in rows if names == most],
        )


async def listed_by_number(connection: Connection, identity: Identity, inos: Sequence[int]) -> ListedOut:
    """Those of these inodes that lie below the caller's root, in the same order."""
    rows = await connection.fetch(_NUMBERED, identity.space, inos)
    found = await _placed(connection, identity, rows, len(rows), [], with_vaults=True)
    return _listed(found, len(rows), True)


async def _named(
    connection: Connection, space: SpaceId, text: str, most: int, *, is_indexed: bool
) -> list[asyncpg.Record]:
    """The names in the whole space that contain each word of ``text``."""
    typed, rows = text.encode(errors="surrogateescape"), []
    words = [each.encode(errors="surrogateescape") for each in words_of(text)] or [folded_name(typed)]
    if not is_indexed:
        rows = await connection.fetch(_UNINDEXED, space, typed.split() or words, most)
    if grams := grams_of(space, words):
        await connection.execute("set local enable_bitmapscan = on")  # the only way to read this index
        rows += await connection.fetch(_BY_GRAMS, space, words, most, grams)
        await connection.execute("set local enable_bitmapscan = off")
    else:
        rows += await connection.fetch(_BY_SHORT_WORDS, space, words, most)
    return rows


def _candidates(identity: Identity, ino: int, wanted: int) -> int:
    return wanted + 1 if identity.root == ino == ROOT_INODE else CANDIDATES_MAX


async def _way_to(connection: Connection, identity: Identity, ino: int) -> list[bytes]:
    """The names from the caller's root to a folder. Raises Refused(NOT_FOUND)."""
    if ino == ROOT_INODE:
        return []
    if not (found := await shown_names(connection, identity, [real_ino(identity, ino)])):
        raise no_path()
    return found.popitem()[1]


async def _placed(
    connection: Connection,
    identity: Identity,
    rows: list[asyncpg.Record],
    limit: int,
    way: list[bytes],
    *,
    with_vaults: bool = False,
) -> _Placed:
    """The first of ``rows`` that lie below the folder with the path ``way``, keyed by their paths.

    If there are more than ``limit``, the result has more, too, so that the caller knows that its list is cut.
    """
    folders: dict[int, list[bytes] | None] = {}
    found = _Placed()
    for part in batched(rows, FOUND_MAX):
        if new := list({row["parent"] for row in part} - folders.keys()):
            above = await shown_names(connection, identity, new)
            hidden = set() if with_vaults else await in_vaults(connection, identity, above)
            folders |= {ino: None if ino in hidden else above.get(ino) for ino in new}
        for row in part:
            if (names := folders[row["parent"]]) is not None and names[: len(way)] == way:
                found[b"/".join((*names, row["name"]))] = row
        if len(found) > limit:
            break
    return found


def _listed(found: _Placed, limit: int, is_complete: bool) -> ListedOut:
    first = list(found.items())[:limit]
    return ListedOut(
        files=[_file(row, path) for path, row in first],
        is_complete=is_complete and len(found) <= limit,
        paths={row["ino"]: name_text(path) for path, row in first},
    )


def _file(row: asyncpg.Record, path: bytes) -> ListedFile:
    values = {key: row[key] for key in ("ino", "mode", "size", "mtime_ns", "ctime_ns")}
    return ListedFile(path_hex=path.hex(), **values)
