"""Chooses what the trash lists (its *entries*), for all lists and for ``cv restore PATH`` (I12).

A name can have been deleted many times, and not each deletion was that of a file: a save by rename deletes an inode,
too, and its item lives on. So the entry of a name is its newest deleted item that is *gone* (has no later inode), and
only while the name is free. Example: ``scan.pdf`` is deleted; a second ``scan.pdf`` is saved twice, and renamed to
``invoice.pdf``. The entry of ``scan.pdf`` is the first file. ``_ENTRIES`` is the only place with this rule.

The trash lists the names in folders that exist. A deleted folder is one entry, so a list reads none of the names in it.
But when a folder has come back, or a new one has its path, the deleted files that the present folder lacks are listed
there. The deleted folder is then a *source* of the present one.

Pages go back in time. Names are ordered by the seq of their last deletion, and a page ends at such a seq.

*Empty the trash* asks for the entries of an earlier seq, ``until``, at which the user saw the list. The caller purges
what it gets, so it must get nothing that the user has not seen. The history lacks names that lasted for less than a
minute, so it cannot give that list exactly. But a deleted name can only join the list when something leaves that name,
when its item ends, or when its file loses the last hard link. An entry with such an event after ``until`` is left out.
There is one exception: a purge after ``until`` can make an earlier state of the purged item the entry, and that state
is then deleted, too.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

import asyncpg

from cloudverge_host.caps import cap
from cloudverge_metaserver.database.departures import departures_in, vacated_key
from cloudverge_metaserver.database.filetypes import FOLDER
from cloudverge_metaserver.database.past import SUCCESSOR, WAS_LAST
from cloudverge_metaserver.database.rows import INODE, Connection
from cloudverge_protocol.ids import ID_MAX, InodeId, SpaceId

TRASH_MAX: Final = cap(10_000, tiny=3)  # entries in one page
EXAMINED_MAX: Final = cap(50_000, tiny=5)  # deleted names read for one page; most may be in use again
NOW: Final = ID_MAX - 1  # later than each change; present names end at ID_MAX

# SQL that tells who made the change with a seq
WHO: Final = """
    left join lateral (
        select extract(epoch from meta.date_of(o.at))::float8 as at_s, coalesce(ss.user_name, '') as user_name,
            coalesce(ss.device_name, '') as device_name
        from meta.oplog o left join meta.authors ss on ss.incarnation = o.incarnation
        where o.space = $1 and o.seq = {} offset 0
    ) who on true
"""
HAS_SUCCESSOR: Final = f"exists (select from {SUCCESSOR} offset 0)"  # our own text
_IS_GONE: Final = f"{WAS_LAST} and not {HAS_SUCCESSOR}".format("d")
_DELETED_NAMES: Final = "from meta.past_dentries where space * 1 = $1 and deleted"
_DELETED_FOLDERS: Final = f"select * {_DELETED_NAMES} and kind = {FOLDER} and parent - 0"
_EXISTS: Final = "exists (select from meta.inodes where space = $1 and ino = {} and nlink > 0 offset 0)"
# The folder exists, or was deleted after the seq $2.
_EXISTED: Final = f"""{_EXISTS} or exists (
    select from meta.past_inodes where space = $1 and ino = {{}} and until > $2 and deleted offset 0
)"""
# The folders that existed at the seq $2, and from which names were deleted. Each step of the recursion skips to the
# next folder in the index, without reading the names between.
_FOLDERS: Final = f"""
    with recursive folders(ino) as (
        select 0::bigint
        union all
        select (select parent {_DELETED_NAMES} and parent * 1 > f.ino order by parent * 1 limit 1)
        from folders f where f.ino is not null
    ) select ino from folders f where {_EXISTED.format("f.ino", "f.ino")}
"""  # noqa: S608  # our own texts
_NAMESAKE: Final = f"""cross join lateral (
    select ino from meta.dentries
    where space = $1 and parent = {{}} and name = d.name and kind = {FOLDER} and version <= $2 offset 0
) n"""  # noqa: S608
# Pairs of a present folder and a source. A deleted folder is a source of the folder that has its item now, or else its
# path. A folder that got its name after the seq $2 has no sources, because the list at that seq may not have shown
# their files in it.
_SOURCES: Final = f"""
    with recursive folders as ({_DELETED_FOLDERS} is not null), pairs(earlier, item, folder) as (
        select d.ino, null::bigint, n.ino from folders d cross join lateral (
            select ino from meta.dentries
            where space * 1 = $1 and item + 0 = coalesce(d.item, d.ino) and version <= $2 offset 0
        ) n
        union
        select d.ino, d.item, n.ino from folders d {_NAMESAKE.format("d.parent")} where {_IS_GONE}
        union
        select more.* from pairs p cross join lateral (
            select d.ino, d.item, n.ino from ({_DELETED_FOLDERS} = p.earlier offset 0) d {_NAMESAKE.format("p.folder")}
            where {_IS_GONE}
            union all
            select ino, null, p.folder from meta.names_of_item($1, p.item) where ino <> p.earlier
        ) more
    ) select distinct folder, earlier from pairs
"""  # noqa: S608
# The names that were last deleted before the seq $5: in the folders $2, and in the folders $3 with their sources $4.
_CANDIDATES: Final = f"""
    select d.until as seq, k.folder, d.name, array[k.folder]::text as parents from unnest($2::bigint[]) k(folder)
    cross join lateral (
        select until, name {_DELETED_NAMES} and parent * 1 = k.folder and until * 1 < $5
        order by until * 1 desc fetch first ($6::bigint) rows with ties
    ) d
    union all
    select max(d.until), k.folder, d.name, array_agg(distinct k.parent)::text
    from unnest($3::bigint[], $4::bigint[]) k(folder, parent)
    cross join lateral (select until, name {_DELETED_NAMES} and parent * 1 = k.parent and until * 1 <= $7 offset 0) d
    group by k.folder, d.name having max(d.until) < $5
    order by seq desc fetch first ($6::bigint) rows with ties
"""  # noqa: S608
# The entries as they were at the seq $6: a file that has got the name since then does not hide an entry. A short-lived
# file may have had the name at that seq, and have left no row in the history, only a departure in the oplog. If that is
# possible, the name counts as in use. The "case" skips the slower test for names that are in use. A file does not hide
# a deleted folder of the same name.
_ENTRIES: Final = f"""
    select {INODE}, k.seq, k.folder, d.parent as deleted_from, d.name, coalesce(d.item, d.ino) as item,
        extract(epoch from meta.date_of(d.ended_at))::float8 as ended_s,
        extract(epoch from meta.date_of(now()) - (now() - d.ended_at))::float8 as kept_from_s,
        d.until, who.user_name, who.device_name
    from (
        select * from unnest($2::bigint[], $3::bigint[], $4::bytea[], $5::text[]) k(seq, folder, name, parents)
        where not exists (
            select from meta.past_dentries
            where space = $1 and parent = k.folder and name = k.name and until > k.seq and until <= $6 and deleted
            offset 0
        ) and not exists (
            select from meta.oplog o
            where $6 < {NOW} and o.space + 0 = $1 and vacated = int8send(k.folder) || k.name and o.seq > $6
            and not exists (
                select from meta.past_dentries
                where space = $1 and parent = k.folder and name = k.name and until = o.seq offset 0
            ) offset 0
        ) offset 0
    ) k cross join lateral (
        select * from (
            select n.* from unnest(k.parents::bigint[]) s(parent) cross join lateral (
                select * from meta.past_dentries
                where space = $1 and parent = s.parent and name = k.name and until <= $6 and deleted offset 0
            ) n order by n.until desc offset 0
        ) d where case when exists (
            select from meta.names n
            where n.space = $1 and n.parent = k.folder and n.name = k.name and n.until > $6
                and least(n.generation, n.version) <= $6
                and (n.kind = {FOLDER} or d.kind <> {FOLDER})
            offset 0
        ) then false else {_IS_GONE} end limit 1
    ) d
    cross join lateral (select * from meta.inodes_deleted where space = $1 and ino = d.ino offset 0) i
    {WHO.format("d.until")}
    where $6 = {NOW} or exists (
        select from meta.past_inodes where space = $1 and ino = d.ino and until <= $6 and deleted offset 0
    )
    order by k.seq desc
"""  # noqa: S608
_DEPARTED_SINCE: Final = """
    select seq, departure, vacated_by_others from meta.oplog
    where space = $1 and seq > $2 and (departure is not null or vacated_by_others is not null) order by seq limit $3
"""
_IS_FOLDER: Final = f"select {_EXISTS.format('$2')}"


class Page(NamedTuple):
    """Entries of the trash, the highest ``seq`` first. Older entries lie before the seq ``next``; 0: there are none."""

    rows: list[asyncpg.Record]
    next: int

    def first(self, count: int) -> Page:
        """The page cut to ``count`` entries, or to a few more if those share the last seq."""
        rows = next(_parts(self.rows, count), [])
        return self if len(rows) == len(self.rows) else Page(rows, rows[-1]["seq"])


async def trash_page(
    connection: Connection, space: SpaceId, folder: InodeId, before: int, until: int = 0
) -> Page:
    """One page of the space's trash, or of one ``folder`` without its sources.

    ``before`` is the ``next`` of the previous page, and ``until`` the seq at which the list is wanted (0: now).
    """
    until = min(until or NOW, NOW)
    pairs = [] if folder else [tuple(row) for row in await connection.fetch(_SOURCES, space, until)]
    if folder:
        folders = {folder} if await connection.fetchval(_IS_FOLDER, space, folder) else set()
    else:
        folders = {row[0] for row in await connection.fetch(_FOLDERS, space, until)}
    merged = {present for present, _ in pairs}
    pairs += ((present, present) for present in merged)
    where = list(folders - merged), [present for present, _ in pairs], [source for _, source in pairs]
    rows, end = list[asyncpg.Record](), min(before or ID_MAX, until + 1)
    candidates = await connection.fetch(_CANDIDATES, space, *where, end, EXAMINED_MAX, until)
    is_last = len(candidates) < EXAMINED_MAX
    for part in _parts(candidates, TRASH_MAX):
        rows += await _entries_among(connection, space, part, until)
        end = part[-1]["seq"]
        if len(rows) >= TRASH_MAX and not (is_last and part[-1] is candidates[-1]):
            return Page(rows, end).first(TRASH_MAX)
    return Page(rows, 0 if is_last else end).first(TRASH_MAX)


async def _entries_among(
    connection: Connection, space: SpaceId, candidates: list[asyncpg.Record], until: int
) -> list[asyncpg.Record]:
    rows = await connection.fetch(_ENTRIES, space, *map(list, zip(*candidates, strict=True)), until)
    if until == NOW or not rows:
        return rows
    names, items = {vacated_key(row["folder"], row["name"]) for row in rows}, {row["item"] for row in rows}
    after = until
    while events := await connection.fetch(_DEPARTED_SINCE, space, after, EXAMINED_MAX):
        names.difference_update(key for each in events for key in each["vacated_by_others"] or ())
        departures = departures_in(each["departure"] for each in events if each["departure"])
        items.difference_update(each.item.number for each in departures if each.to is None)
        after = events[-1]["seq"]
    return [row for row in rows if row["item"] in items and vacated_key(row["folder"], row["name"]) in names]


async def entry_called(connection: Connection, space: SpaceId, folder: InodeId, name: bytes) -> Page:
    """The entry for this name in the trash of the whole space, if any, as a page."""
    if not await connection.fetchval(_IS_FOLDER, space, folder):
        return Page([], 0)
    sources = [
        source for present, source in await connection.fetch(_SOURCES, space, NOW) if present == folder
    ]
    parents = "{" + ",".join(map(str, (folder, *sources))) + "}"
    return Page(await connection.fetch(_ENTRIES, space, [ID_MAX], [folder], [name], [parents], NOW), 0)


async def listed_among(connection: Connection, space: SpaceId, items: Collection[int]) -> set[int]:
    """Those of these items that the trash of the whole space lists."""
    found, before = set[int](), ID_MAX
    while before:
        rows, before = await trash_page(connection, space, InodeId(0), before)
        found.update(row["item"] for row in rows if row["item"] in items)
    return found


def _parts(rows: Sequence[asyncpg.Record], count: int) -> Iterator[list[asyncpg.Record]]:
    """Split rows into parts of about ``count``, but never between two rows with the same seq.

    One rename can end two names. If a page ended between them, the next page would skip the second.
    """
    part = list[asyncpg.Record]()
    for row in rows:
        if len(part) >= count and row["seq"] != part[-1]["seq"]:
            yield part
            part = []
        part.append(row)
    if part:
        yield part
