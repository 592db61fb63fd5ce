"""Finds the lines of the audit log below a folder, so that a guest need not read the log of a whole large space.

Commits do not write this index. It follows the log in steps, and readers look through the lines that it lacks.
A line counts for the folders that are above it at the time of its step.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import islice
from typing import Final

from cloudverge_metaserver.audit.pastpaths import Whereabouts
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import ROOT_INODE, InodeId, SpaceId

STEP: Final = 500  # lines

_HEAD: Final = "select n, first_n, indexed_n from meta.audited where space = $1"
# A line without a name has only its inode, which may be a folder itself.
_LINES: Final = """
    select n, coalesce(parent, ino) as near, new_parent, parent is null and not exists (
        select from meta.inodes where space = $1 and ino = a.ino and mode & 61440 = 16384 offset 0
    ) as is_file from meta.audit a where space = $1 and n >= $2 and n <= $3 order by n
"""
_ADVANCE: Final = "update meta.audited set indexed_n = $3 where space = $1 and indexed_n = $2 returning true"
_BELOW: Final = """
    select first_n, lines from meta.audit_folders where space = $1 and folder = $2 and first_n < $3
    order by first_n desc limit $4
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
        for ino in filter(None, (row["near"], row["new_parent"])):
            near[ino, row["is_file"]] |= 1 << row["n"] - first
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


async def forget(connection: Connection, space: SpaceId, last_n: int) -> None:
    """The lines up to this one were deleted."""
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
