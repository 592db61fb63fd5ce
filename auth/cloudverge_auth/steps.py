"""Stores the state of a sign-in that takes several requests, from one request to the next, under a random secret.

Callers without a token can add rows. The rate limit for each address and the short life bound their number.
"""

from datetime import timedelta
from typing import Final

import asyncpg
import msgspec

from cloudverge_auth.passwords import hash_of
from cloudverge_wire.database import connection

LIFE: Final = timedelta(minutes=10)


def _key(kind: type, secret: str) -> bytes:
    """The key of a row. It includes the kind, so that a secret from one kind of sign-in is useless for another."""
    return hash_of(f"{kind.__name__} {secret}")


async def put(pool: asyncpg.Pool, secret: str, facts: msgspec.Struct) -> None:
    """Keep the facts for LIFE."""
    async with connection(pool) as connected:
        await connected.execute(_PUT, _key(type(facts), secret), msgspec.json.encode(facts).decode(), LIFE)


async def look[Facts: msgspec.Struct](pool: asyncpg.Pool, kind: type[Facts], secret: str) -> Facts | None:
    """The facts, unless they are taken or too old."""
    return await _fetch(pool, _LOOK, kind, secret)


async def take[Facts: msgspec.Struct](pool: asyncpg.Pool, kind: type[Facts], secret: str) -> Facts | None:
    """Return the facts and delete them. Of several callers, only one gets them."""
    return await _fetch(pool, _TAKE, kind, secret)


async def _fetch[Facts: msgspec.Struct](
    pool: asyncpg.Pool, query: str, kind: type[Facts], secret: str
) -> Facts | None:
    async with connection(pool) as connected:
        found = await connected.fetchval(query, _key(kind, secret))
    return None if found is None else msgspec.json.decode(found, type=kind)


_PUT = """
insert into steps (hash, facts, until) values ($1, $2, now() + $3::interval)
on conflict (hash) do update set facts = excluded.facts, until = excluded.until
"""
_LOOK = "select facts from steps where hash = $1 and until > now()"
_TAKE = "delete from steps where hash = $1 and until > now() returning facts"
