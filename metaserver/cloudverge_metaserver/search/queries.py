"""Finds documents by their words, and lists photos and videos by their dates.

The search index (``meta.file_facts``) has a row for each such file, with a *stamp* of the contents that were read. A
row counts only while the file still has that stamp, so nobody finds the words of an earlier version. For a guest, each
query reads only the rows of the shared folder. So no flag, count or delay tells what other files contain.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final, NamedTuple

import asyncpg
import pydantic

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.filetypes import FOLDER
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.namespace.finding import TIME_MAX_S, WALKED_MAX, ListedFile, listed_by_number
from cloudverge_metaserver.namespace.paths import check_epoch
from cloudverge_metaserver.search.factindex import IS_ON, FactIndex
from cloudverge_metaserver.search.tiles import Older, Position, Tiles
from cloudverge_protocol.ids import ROOT_INODE, SpaceId
from cloudverge_protocol.searchwords import WAITING_COUNTED, Term, terms_of

FOUND_MAX: Final = 200

_WALK: Final = f"""
    with recursive below(ino, kind) as (
        select $2::bigint, {FOLDER}
        union all
        select d.ino, d.kind from below b cross join lateral (
            select ino, kind from meta.dentries where space = $1 and parent = b.ino offset 0
        ) d where b.kind = {FOLDER}
    )
    select array_agg(distinct ino), count(*) < {WALKED_MAX} from (select ino from below limit {WALKED_MAX}) d
"""  # noqa: S608  # our own texts
# The rows that the queries below read. $2 has the inodes of a shared folder, and is null for a whole space.
_OF_SPACE: Final = "(select * from meta.file_facts where $2::bigint[] is null) f"
_OF_FOLDER: Final = """(
    select f.* from unnest($2::bigint[]) k(ino)
    cross join lateral (select * from meta.file_facts where space = $1 and ino = k.ino offset 0) f
) f"""
_MATCHING: Final = f"""
    select ino from (select ino, stamp from {{rows}} where space / 1 = $1::bigint and words @@ $3::tsquery offset 0) f
    where stamp = meta.stamp_of($1, ino) limit {FOUND_MAX + 1}
"""  # noqa: S608
_WAITING: Final = f"""
    select count(*) from (select from {{rows}} where space - 0 = $1 and due_at is not null limit {WAITING_COUNTED}) f
"""  # noqa: S608
_DATE: Final = "coalesce(taken_s, changed_s)"
_OLDER: Final = f"""
    select {_DATE}, ino from {{rows}} where space + 0 = $1 and changed_s is not null and ({_DATE}, ino + 0) < ($3, $4)
    order by {_DATE} desc, ino + 0 desc limit $5
"""  # noqa: S608


class IndexedOut(pydantic.BaseModel):
    """Files of the index."""

    files: list[ListedFile] = []
    is_complete: bool = pydantic.Field(description="no limit has hidden a file")
    is_on: bool = pydantic.Field(description="the cluster reads the contents of files")
    waiting: int = pydantic.Field(
        default=0, description=f"files that are not read yet, up to {WAITING_COUNTED}"
    )


class PhotosOut(IndexedOut):
    """Photos and videos, the newest first."""

    times: dict[int, int] = pydantic.Field(
        description="by inode: the camera's date read as UTC, or else the mtime"
    )
    rest: tuple[int, int] | None = pydantic.Field(description="before and ino for the next page")
    years: list[int]
    videos: dict[int, ListedFile] = pydantic.Field(
        default={}, description="by the inode of a Live Photo: its video, which is not among the files"
    )


class _Scope(NamedTuple):
    """The rows that a caller may see. ``is_whole`` is False if a shared folder has too many names to list all."""

    connection: Connection
    space: SpaceId
    inos: list[int] | None = None
    is_whole: bool = True

    async def fetch(self, query: str, *values: object) -> list[asyncpg.Record]:
        rows = _OF_SPACE if self.inos is None else _OF_FOLDER
        return await self.connection.fetch(query.format(rows=rows), self.space, self.inos, *values)


async def _scope_of(connection: Connection, identity: Identity) -> _Scope:
    if identity.root == ROOT_INODE:
        return _Scope(connection, identity.space)
    [(inos, is_whole)] = await connection.fetch(_WALK, identity.space, identity.root)
    return _Scope(connection, identity.space, inos, is_whole)


def _tsquery(space: SpaceId, terms: Sequence[Term]) -> str:
    """The query for PostgreSQL. Terms have only letters, accents and digits, so the quotes need no escapes."""
    return " & ".join(f"'{space}/{term.word}'{':*' * term.is_prefix}" for term in terms)


async def _older_in(scope: _Scope) -> Older:
    """A function that lists the photos before a position.

    For a shared folder, each query would read all of its rows. So they are read once, and then served from memory.
    """

    async def of_index(before: Position, count: int) -> list[Position]:
        return [(at_s, ino) for at_s, ino in await scope.fetch(_OLDER, *before, count)]

    if scope.inos is None:
        return of_index
    rising = (await of_index((2 * TIME_MAX_S, 0), WALKED_MAX))[::-1]

    async def of_list(before: Position, count: int) -> list[Position]:
        end = bisect_left(rising, before)
        return rising[max(0, end - count) : end][::-1]

    return of_list


class Queries:
    """The handlers of the searches for documents and photos."""

    def __init__(self, database: Database, index: FactIndex) -> None:
        self._database, self._index = database, index

    async def documents(self, identity: Identity, text: str) -> IndexedOut:
        """Up to FOUND_MAX documents that contain each word of ``text``."""
        is_on, terms = await self._admit(identity), terms_of(text)
        if not (is_on and terms):
            return IndexedOut(is_complete=True, is_on=is_on)
        is_listed = await self._index.catch_up(identity.space)
        async with self._database.snapshot() as connection:
            scope = await _scope_of(connection, identity)
            await connection.execute("set local enable_bitmapscan = on")  # the only way to read a GIN index
            rows = await scope.fetch(_MATCHING, _tsquery(identity.space, terms))
            await connection.execute("set local enable_bitmapscan = off")
            listed = await listed_by_number(connection, identity, [row["ino"] for row in rows[:FOUND_MAX]])
            return IndexedOut(
                files=listed.files,
                is_complete=is_listed and scope.is_whole and len(rows) <= FOUND_MAX,
                is_on=True,
                waiting=(await scope.fetch(_WAITING))[0][0],
            )

    async def photos(self, identity: Identity, before: tuple[int, int], limit: int) -> PhotosOut:
        """A page of the photos and videos whose date and inode are lower than ``before``.

        The page can be short if very many photos lie in folders that the timeline leaves out (see ``tiles``).
        """
        is_on = await self._admit(identity)
        is_listed = await self._index.catch_up(identity.space)
        async with self._database.snapshot() as connection:
            scope = await _scope_of(connection, identity)
            timeline = Tiles(connection, identity, await _older_in(scope))
            tiles, rest = await timeline.page(before, limit)
            files, videos = await timeline.listed(tiles)
            return PhotosOut(
                files=files,
                is_complete=is_listed and scope.is_whole,
                is_on=is_on,
                waiting=(await scope.fetch(_WAITING))[0][0] if is_on else 0,
                times={each.file["ino"]: each.file["at_s"] for each in tiles},
                rest=rest,
                years=await timeline.years(),
                videos=videos,
            )

    async def _admit(self, identity: Identity) -> bool:
        """Refuse a revoked ticket; returns whether indexing is on."""
        async with self._database.connection() as connection:
            await check_epoch(connection, identity)
            return bool(await connection.fetchval(IS_ON))
