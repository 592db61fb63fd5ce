"""Stores in a restored database the highest ids, seqs and epochs that the replaced database had given out.

The servers raise their counters above these values, so that no id is used twice (``cloudverge_wire.clusterid``). They
also derive a lower bound from the clock, but that is too low if the date is wrong, or if an earlier restore has put a
counter ahead of the clock.
"""

from collections.abc import Mapping
from typing import Final

import asyncpg

from cloudverge_wire.clusterid import HAS_REPLACED_COUNTERS

# The schema can be that of any release, so the columns are read as JSON.
_COUNTERS: Final = """
    select schemaname || '.' || sequencename, last_value from pg_sequences
    where schemaname in ('auth', 'meta') and last_value is not null
    union all
    select key, max(value::bigint)
    from (select to_jsonb(s) from meta.spaces s union all select to_jsonb(s) from auth.spaces s) spaces(columns),
        jsonb_each_text(columns)
    where key in ('next_id', 'seq', 'revision', 'lease_epoch', 'home_epoch', 'membership_epoch') and value is not null
    group by key
"""
_TABLE: Final = """
    create table if not exists public.replaced_counters (name text primary key, value bigint not null);
    grant select on public.replaced_counters to public
"""
_NOTE: Final = """
    insert into public.replaced_counters as c select * from unnest($1::text[], $2::bigint[])
    on conflict (name) do update set value = greatest(c.value, excluded.value)
"""


async def counters_in(connection: asyncpg.Connection) -> dict[str, int]:
    """The highest value of each counter in a database.

    This includes the values that ``note_counters`` has stored there, in case no server has started on it since.
    """
    rows = await connection.fetch(_COUNTERS)
    if await connection.fetchval(HAS_REPLACED_COUNTERS):
        rows += await connection.fetch("select name, value from public.replaced_counters")
    return dict(sorted((row[0], row[1]) for row in rows))


async def note_counters(connection: asyncpg.Connection, counters: Mapping[str, int]) -> None:
    """Store the result of ``counters_in`` in the restored database."""
    await connection.execute(_TABLE)
    await connection.execute(_NOTE, list(counters), list(counters.values()))
