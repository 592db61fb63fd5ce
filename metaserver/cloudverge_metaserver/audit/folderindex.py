"""Finds the lines of the audit log below a folder, so that a guest need not read the log of a whole large space.

This module keeps an index from folders to lines (``meta.audit_folders``). Commits do not write it. A job extends it in
*steps* of ``STEP`` lines, and readers scan the newest lines, which it still lacks. Each step stores, for each folder, a
bitmap of the step's lines that lie below that folder. A line is entered for the folders that are above its file at the
time of the step. When a folder is moved, its lines are added to the folders above its new place. They are never removed
from the old ones: readers check each line, so a surplus does no harm.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import reduce
from itertools import islice
from operator import or_
from typing import Final

from cloudverge_metaserver.audit.pastpaths import Whereabouts
from cloudverge_metaserver.database.filetypes import FOLDER, TYPE_BITS
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import ROOT_INODE, InodeId, SpaceId

STEP: Final = 500  # lines

_HEAD: Final = "select n, first_n, indexed_n from meta.audited where space = $1"
# For each line, the inodes from which to walk up when it is indexed. ``near`` is the line's folder, and ``other``
# the target folder of a rename. A line without a name, such as a write, has only its inode as ``near``, which may be a
# folder itself. If that inode has been moved since, ``other`` is the folder in its next line with a name: the inode was
# there at the time of the line, and may return there.
_LINES: Final = f"""
    select n, coalesce(parent, ino) as near, case when parent is not null then new_parent else (
        select parent from meta.audit where space = $1 and ino = a.ino and n > a.n and name is not null
        order by n limit 1
    ) end as other, parent is null and not exists (
        select from meta.inodes where space = $1 and ino = a.ino and mode & {TYPE_BITS} = {FOLDER} offset 0
    ) as is_file from meta.audit a where space = $1 and n >= $2 and n <= $3 order by n
"""  # noqa: S608
_ADVANCE: Final = "update meta.audited set indexed_n = $3 where space = $1 and indexed_n = $2 returning true"
_BELOW: Final = """
    select first_n, lines from meta.audit_folders where space = $1 and folder = $2 and first_n < $3
    order by first_n desc limit $4
"""
_INDEXED: Final = """
    select k.ino from unnest($2::bigint[]) k(ino)
    where exists (select from meta.audit_folders where space = $1 and folder = k.ino offset 0)
"""
_TO_MERGE: Final = """
    select m.first_n, array_agg(m.lines), (
        select lines from meta.audit_folders where space = $1 and folder = $2 and first_n = m.first_n
    ) from unnest($3::bigint[]) k(ino)
    cross join lateral (select * from meta.audit_folders where space = $1 and folder = k.ino offset 0) m
    group by m.first_n
"""
_PUT: Final = """
    insert into meta.audit_folders select $1, $2, * from unnest($3::bigint[], $4::bytea[])
    on conflict (space, folder, first_n) do update set lines = excluded.lines
"""
_FORGET: Final = "delete from meta.audit_folders where space = $1 and first_n <= $2"


async def extend(connection: Connection, space: SpaceId) -> bool:
    """Do one step in the open transaction, if there are enough new lines; returns whether there were."""
    head = await connection.fetchrow(_HEAD, space)
    if head is None or head["n"] - head["indexed_n"] < STEP:
        return False
    first = max(head["indexed_n"] + 1, head["first_n"])
    last = min(first + STEP - 1, head["n"])
    if not await connection.fetchval(_ADVANCE, space, head["indexed_n"], last):
        return True  # another process has done this step
    near, below = defaultdict[tuple[InodeId, bool], int](int), defaultdict[InodeId, int](int)
    for row in await connection.fetch(_LINES, space, first, last):
        near[row["near"], row["is_file"]] |= 1 << row["n"] - first
        if row["other"]:
            near[row["other"], False] |= 1 << row["n"] - first
    where = Whereabouts(connection, space)
    await where.learn_parents(ino for ino, _ in near)
    for (ino, is_file), bits in near.items():
        for folder in islice(where.upwards(ino), int(is_file), None):
            below[folder] |= bits
    below.pop(ROOT_INODE, None)
    records = [(space, ino, first, bits.to_bytes(STEP // 8 + 1)) for ino, bits in below.items()]
    if records:
        await connection.copy_records_to_table("audit_folders", schema_name="meta", records=records)
    return True


async def follow_moves(connection: Connection, space: SpaceId, moved: Sequence[InodeId]) -> None:
    """Add the lines of moved folders to the folders above their new places.

    The space's row in meta.audited must be locked.
    """
    folders = [InodeId(row[0]) for row in await connection.fetch(_INDEXED, space, moved)]
    where, arrived = Whereabouts(connection, space), defaultdict[InodeId, list[InodeId]](list)
    await where.learn_parents(folders)
    for ino in folders:
        for above in islice(where.upwards(ino), 1, None):
            arrived[above].append(ino)
    arrived.pop(ROOT_INODE, None)
    for above, inos in arrived.items():
        changed = {}
        for first, more, own in await connection.fetch(_TO_MERGE, space, above, inos):
            lines = reduce(or_, map(int.from_bytes, (own or b"", *more))).to_bytes(STEP // 8 + 1)
            if lines != own:
                changed[first] = lines
        await connection.execute(_PUT, space, above, list(changed), list(changed.values()))


async def forget(connection: Connection, space: SpaceId, last_n: int) -> None:
    """Delete the bitmaps of the steps that end at or before line ``last_n``, because their lines were deleted."""
    await connection.execute(_FORGET, space, last_n - STEP + 1)


async def candidates(
    connection: Connection, space: SpaceId, folder: InodeId, before: int, limit: int
) -> list[int]:
    """The numbers of the newest lines before ``before`` that may be about something below a folder."""
    head = await connection.fetchrow(_HEAD, space)
    if head is None:
        return []
    known = max(head["first_n"] - 1, 0 if folder == ROOT_INODE else head["indexed_n"])
    found = list(range(min(head["n"], before - 1), known, -1)[:limit])
    if len(found) < limit and folder != ROOT_INODE:
        rows = await connection.fetch(_BELOW, space, folder, before, limit + 1)
        older = (n for row in rows for n in _numbers(*row) if head["first_n"] <= n < before)
        found += islice(older, limit - len(found))
    return found


def _numbers(first: int, lines: bytes) -> Iterator[int]:
    bits = int.from_bytes(lines)
    while bits:
        highest = bits.bit_length() - 1
        yield first + highest
        bits ^= 1 << highest
