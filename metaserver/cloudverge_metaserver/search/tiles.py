"""Decides which photos and videos of the search index are shown on the web page's timeline, each as a *tile*.

The timeline leaves out some folders: vaults, hidden ones, those with a file such as ``.nomedia``, and those in which
programs keep thumbnails, earlier versions or deleted files. The index still has a row for each picture in them. A
``.nomedia`` can come or go at any time, and that must not cost a write for each file below it. So a query reads the
rows by date, in batches, and skips those in folders that are left out. It may have to skip very many: a copy of a NAS
can have 50,000 thumbnails with one date. So the batches grow, up to ``BATCH_MAX``, and each folder is judged only once
in a request.

No folder above the caller's root counts. Else a guest would learn of a ``.nomedia`` outside the shared folder.
"""

import calendar
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import batched
from typing import Final, NamedTuple

import asyncpg

from cloudverge_auth.tokens import Identity
from cloudverge_host.caps import cap
from cloudverge_metaserver.database.filetypes import FILE
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.namespace.finding import HARD_LINKS_MAX, TIME_MAX_S, ListedFile
from cloudverge_metaserver.namespace.paths import shown_names
from cloudverge_metaserver.namespace.vaults import IS_VAULT
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.photolibrary import MARKERS, Shot, is_of_program, live_videos, related_names

SCANNED_MAX: Final = cap(200_000, tiny=5)  # rows read for one page, and as many for the list of years
BATCH_MAX: Final = 4000

Position = tuple[int, int]  # a date in seconds, and an inode
# A function that returns up to the given number of positions before a position, the newest first.
Older = Callable[[Position, int], Awaitable[Sequence[Position]]]

_NAMES: Final = f"""
    select k.ino, d.parent, d.name from unnest($2::bigint[]) k(ino) cross join lateral (
        select parent, name, dentry from meta.dentries where space + 0 = $1 and ino + 0 = k.ino limit {HARD_LINKS_MAX}
    ) d order by d.dentry
"""  # noqa: S608  # our own texts
# These folders and those above them, up to the root $3. The root of a space has no name.
_FOLDERS: Final = f"""
    with recursive up(ino) as (
        select unnest($2::bigint[])
        union
        select d.parent from up cross join lateral (
            select parent from meta.dentries where space + 0 = $1 and ino + 0 = up.ino limit 1
        ) d where up.ino <> $3
    )
    select up.ino, d.parent, coalesce(d.name, '') as name, exists (
        select from unnest($4::bytea[]) k(name) cross join lateral (
            select kind from meta.dentries where space = $1 and parent = up.ino and name = k.name offset 0
        ) m where m.kind = {FILE}
    ) or {IS_VAULT.format("up.ino")} as is_marked
    from up left join lateral (
        select parent, name from meta.dentries where space + 0 = $1 and ino + 0 = up.ino limit 1
    ) d on true
"""  # noqa: S608
_FILES: Final = """
    select k.parent, k.name, i.ino, i.mode, i.size, i.mtime_ns, i.ctime_ns, coalesce(f.taken_s, f.changed_s) as at_s,
        f.taken_s is not null or (f.due_at is null and not f.has_failed) as is_read
    from unnest($2::bigint[], $3::bytea[]) k(parent, name)
    cross join lateral (
        select ino from meta.dentries where space = $1 and parent = k.parent and name = k.name offset 0
    ) d
    cross join lateral (select * from meta.inodes where space = $1 and ino = d.ino offset 0) i
    cross join lateral (
        select taken_s, changed_s, due_at, has_failed, stamp = meta.stamp_of($1, ino) as is_current
        from meta.file_facts where space = $1 and ino = d.ino offset 0
    ) f where f.is_current and f.changed_s is not null
"""


class Tile(NamedTuple):
    """One photo or video on the timeline, as rows of ``_FILES``. ``video`` is the video of a Live Photo."""

    file: asyncpg.Record
    video: asyncpg.Record | None

    @property
    def position(self) -> Position:
        """Its place on the timeline."""
        return self.file["at_s"], self.file["ino"]


class Tiles:
    """The timeline of one caller, within one snapshot of the database."""

    def __init__(self, connection: Connection, identity: Identity, older: Older) -> None:
        self._connection, self._identity, self._older = connection, identity, older
        self._is_shown: dict[int, bool] = {}  # by folder
        self._budget = 0

    async def page(self, before: Position, limit: int) -> tuple[list[Tile], Position | None]:
        """Up to ``limit`` tiles, and the position below which the next page begins."""
        self._budget = SCANNED_MAX
        tiles, stop = await self._first(before, limit + 1)
        return tiles[:limit], tiles[limit - 1].position if len(tiles) > limit else stop

    async def years(self) -> list[int]:
        """The years that have a tile.

        After ``SCANNED_MAX`` rows, a year is listed even if its photos may all be left out, so that no year is missing.
        """
        self._budget, before, years = SCANNED_MAX, (2 * TIME_MAX_S, 0), list[int]()
        while True:
            tiles, stop = await self._first(before, 1)
            if (found := tiles[0].position if tiles else stop) is None:
                return years
            years.append(time.gmtime(found[0]).tm_year)
            before = calendar.timegm((years[-1], 1, 1, 0, 0, 0)), 0

    async def listed(self, tiles: Sequence[Tile]) -> tuple[list[ListedFile], dict[int, ListedFile]]:
        """The files of these tiles with their paths, and the videos of Live Photos by the inode of the photo."""
        above = await shown_names(
            self._connection, self._identity, list({each.file["parent"] for each in tiles})
        )

        def with_path(row: asyncpg.Record) -> ListedFile:
            path = b"/".join((*above[InodeId(row["parent"])], row["name"]))
            values = {key: row[key] for key in ("ino", "mode", "size", "mtime_ns", "ctime_ns")}
            return ListedFile(path_hex=path.hex(), **values)

        videos = {file["ino"]: with_path(video) for file, video in tiles if video}
        return [with_path(each.file) for each in tiles], videos

    async def _first(self, before: Position, count: int) -> tuple[list[Tile], Position | None]:
        """The newest ``count`` tiles before a position.

        If ``_budget``, the number of rows that may still be read, runs out first, also returns the position reached.
        """
        tiles, size = list[Tile](), count
        while True:
            rows = await self._older(before, size)
            names = await self._shown_names([ino for _, ino in rows])
            for part in batched(names, count):
                tiles += await self._tiles_of(part)
                if len(tiles) >= count:
                    return tiles[:count], None
            if len(rows) < size:
                return tiles, None
            before, size, self._budget = rows[-1], min(4 * size, BATCH_MAX), self._budget - size
            if self._budget <= 0:
                return tiles, before

    async def _shown_names(self, inos: list[int]) -> list[tuple[int, bytes]]:
        """The folder and name of those files that are not left out. Of several hard links, the oldest counts."""
        rows = await self._fetch(_NAMES, inos) if inos else []
        if new := {row["parent"] for row in rows} - self._is_shown.keys():
            self._judge(await self._fetch(_FOLDERS, list(new), self._identity.root, MARKERS))
        found = {
            ino: (parent, name)
            for ino, parent, name in reversed(rows)
            if self._is_shown[parent] and not name.startswith(b".")
        }
        return [found[ino] for ino in inos if ino in found]

    def _judge(self, rows: Iterable[asyncpg.Record]) -> None:
        """Note in ``_is_shown`` whether the timeline shows each of these folders.

        A folder is shown if its parent is, and it is not left out itself. Folders outside the caller's root are not.
        """
        folders, root, is_shown = {row["ino"]: row for row in rows}, self._identity.root, self._is_shown
        if root in folders:
            is_shown[root] = not folders[root]["is_marked"]
        for start in folders:
            way, at = list[asyncpg.Record](), start
            while at in folders and at not in is_shown:
                is_shown[at] = False
                way.append(folders[at])
                at = folders[at]["parent"]
            for ino, parent, name, is_marked in reversed(way):
                if is_shown.get(parent) and not is_marked:
                    is_shown[ino] = not is_of_program(name, folders[parent]["name"])

    async def _tiles_of(self, names: Sequence[tuple[int, bytes]]) -> list[Tile]:
        """The tiles for these names, except for videos of Live Photos and files that have changed since their
        indexing.
        """
        asked = {(parent, each) for parent, name in names for each in related_names(name)}
        rows = await self._fetch(_FILES, *zip(*asked, strict=True))
        files, tiles = {(row["parent"], row["name"]): row for row in rows}, list[Tile]()
        for parent, name in names:
            related = {each: files[parent, each] for each in related_names(name) if (parent, each) in files}
            # Pair only files whose dates have been read. Until then, all files that were copied together have the same
            # date, and an unrelated video could be taken for that of a Live Photo.
            videos = live_videos(
                Shot(each, row["at_s"], row["size"]) for each, row in related.items() if row["is_read"]
            )
            if name in related and name not in videos.values():
                tiles.append(Tile(related[name], related[videos[name]] if name in videos else None))
        return tiles

    async def _fetch(self, query: str, *values: object) -> list[asyncpg.Record]:
        return await self._connection.fetch(query, self._identity.space, *values)
