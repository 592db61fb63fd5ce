"""Shortens a page of the audit log for the web page, so that copying many files does not hide all other changes.

A *run* here is a series of lines in which one session adds or changes files, or repeats another action such as
removing, without a pause. The page shows the newest lines of a long run, and skips older ones. But a run can include
several unrelated things that a person did. So only lines like the shown ones are skipped: the same kind of change,
below the same folder.

Example: Ann saves report.odt, and at once copies 10,000 photos to /trip. The page shows the last few hundred photos,
skips the others, and goes on with report.odt.
"""

from typing import Final

import asyncpg

from cloudverge_metaserver.audit.lines import TOGETHER_S
from cloudverge_metaserver.audit.pastpaths import Whereabouts
from cloudverge_metaserver.database.rows import Connection

_ADDING: Final = ("created", "linked", "wrote", "changed")

_BEFORE_RUN: Final = """
    select n from (
        select n, session, action, lag(at) over (order by n desc) - at as pause
        from meta.audit where space = $1 and n <= $2 and n >= $3 order by n desc
    ) a where session <> $4 or action <> all($5::text[]) or pause > $6::float8 * interval '1 s' limit 1
"""
# Groups the lines of a run by kind of change and folder. Writing a new file counts as a part of creating it. Files that
# never got a name do not count.
_PARTS: Final = """
    select kind, coalesce(
        parent, (select d.parent from meta.dentries d where space + 0 = $1 and d.ino + 0 = f.ino limit 1), ino
    ) as folder, max(older) as older, bool_or(is_shown) as is_shown from (
        select ino, max(coalesce(new_parent, parent)) as parent,
            case when bool_or(action in ('created', 'linked')) then 'created' else max(action) end as kind,
            max(n) filter (where n < $3) as older, max(n) >= $3 as is_shown
        from (select * from meta.audit where space = $1 and n >= $2 and n <= $4 order by n) a
        where session = $5 group by ino
    ) f where kind <> 'created' or parent is not null group by 1, 2
"""
# The outermost of the folders $2 that the run has created or removed.
_WHOLE: Final = """
    select k.ino from unnest($2::bigint[]) with ordinality k(ino, height) where exists (
        select from meta.audit where space = $1 and ino = k.ino and name is not null and n > $3 and session = $4
            and action = any($5::text[]) and action <> 'renamed' and at < $6::timestamptz + interval '1 h' offset 0
    ) order by height desc limit 1
"""


async def skip(
    connection: Connection, where: Whereabouts, row: asyncpg.Record, sample: int, most: int
) -> int:
    """Skip the older lines of the run that ``row`` belongs to. Returns the line number below which the page goes on.

    The ``sample`` lines after ``row`` are on the page. They determine the kinds of change and the folder whose lines
    are skipped. At most ``most`` lines are skipped.
    """
    space, n, session, lowest = row["space"], row["n"], row["session"], max(1, row["n"] - most)
    other = await connection.fetchval(_BEFORE_RUN, space, n, lowest, session, _alike(row), TOGETHER_S) or 0
    start = max(lowest, other + 1)
    parts = await connection.fetch(_PARTS, space, start, n, n + sample, session)
    await where.learn_parents(each["folder"] for each in parts)
    shown = [each for each in parts if each["is_shown"]]
    chains = [list(where.upwards(each["folder"])) for each in shown] or [[]]
    shared = set(chains[0]).intersection(*chains)
    if not (above := [each for each in chains[0] if each in shared]):
        return int(n)
    top = await connection.fetchval(_WHOLE, space, above, other, session, _alike(row), row["at"]) or above[0]
    kinds = {each["kind"] for each in shown}
    others = (each for each in parts if each["kind"] not in kinds or not where.is_below(each["folder"], top))
    return int(max((each["older"] + 1 for each in others if each["older"]), default=start))


def _alike(row: asyncpg.Record) -> tuple[str, ...]:
    return _ADDING if row["action"] in _ADDING else (row["action"],)


def is_same_run(newer: asyncpg.Record, row: asyncpg.Record) -> bool:
    """Whether two neighbouring lines belong to one run."""
    pause_s = (newer["at"] - row["at"]).total_seconds()
    return bool(
        row["session"] == newer["session"] and row["action"] in _alike(newer) and pause_s <= TOGETHER_S
    )
