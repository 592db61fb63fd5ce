"""Tells a restored database how far the counters of the replaced one had come.

The servers raise their counters above these (``cloudverge_wire.clusterid``). The clock alone is not enough when the
date is wrong, or when an earlier restore has put a counter ahead of it.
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
    """The highest value of each counter. A database that was restored and never started passes on what it was told."""
    rows = await connection.fetch(_COUNTERS)
    if await connection.fetchval(HAS_REPLACED_COUNTERS):
        rows += await connection.fetch("select name, value from public.replaced_counters")
    return dict(sorted((row[0], row[1]) for row in rows))


async def note_counters(connection: asyncpg.Connection, counters: Mapping[str, int]) -> None:
    """Store the result of ``counters_in`` in the restored database."""
    await connection.execute(_TABLE)
    await connection.execute(_NOTE, list(counters), list(counters.values()))
