"""The index with which names are found by their parts, regardless of case, accents and Unicode form.

Commits do not write it, and a space that nobody searches has none. It is built from the names, and then follows the
oplog. A row may be outdated: readers join it with ``meta.dentries``.

Python folds the names, so the index needs no extension of PostgreSQL, and does not depend on the database's locale.
"""

import time
from collections.abc import Iterable
from typing import Final

import asyncpg

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection, unpack_operation
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.touched import names_met
from cloudverge_protocol.typed import folded

STEP: Final = 1_000  # names or operations in one transaction
PASS_S: Final = 2.0
EVERY_S: Final = 5.0
_SPACE_BITS: Final = (1 << 39) - 1

_BEGIN: Final = """
    insert into meta.name_indexed (space) select space from meta.spaces where space = $1 on conflict do nothing
"""
_STATE: Final = """
    select n.*, s.seq as last, s.feed_from from meta.name_indexed n join meta.spaces s using (space) where space = $1
"""
_DUE: Final = f"""
    select space from meta.name_indexed n join meta.spaces s using (space)
    where not n.is_built or s.seq - n.seq > {STEP} order by random() limit 10
"""  # noqa: S608  # our own number
_NEXT_NAMES: Final = f"""
    select parent, name from meta.dentries where space = $1 and (parent, name) > ($2, $3)
    order by parent, name limit {STEP}
"""  # noqa: S608
_NEXT_OPERATIONS: Final = f"""
    select seq, op from meta.oplog where space = $1 and seq > $2 and seq <= $3 order by seq limit {STEP}
"""  # noqa: S608
_EXISTING: Final = """
    select k.parent, k.name from unnest($2::bigint[], $3::bytea[]) k(parent, name) cross join lateral (
        select from meta.dentries where space = $1 and parent = k.parent and name = k.name offset 0) d
"""
_FORGET: Final = """
    delete from meta.name_index where ctid = any(array(
        select t.ctid from unnest($2::bigint[], $3::bytea[]) k(parent, name) cross join lateral (
            select ctid from meta.name_index where space = $1 and parent = k.parent and name = k.name offset 0) t))
"""
_ADVANCE: Final = (
    "update meta.name_indexed set seq = $2, is_built = $3, parent = $4, name = $5 where space = $1"
)

Name = tuple[int, bytes]


def folded_name(name: bytes) -> bytes:
    """The form in which a name is compared. Bytes that are not UTF-8 stay."""
    return folded(name.decode(errors="surrogateescape")).encode(errors="surrogateescape")


def grams_of(space: SpaceId, texts: Iterable[bytes]) -> list[int]:
    """The keys of folded texts. A name that contains a text has all of its keys."""
    high = (space & _SPACE_BITS) << 24
    return list({high | int.from_bytes(text[at : at + 3]) for text in texts for at in range(len(text) - 2)})


class NameIndex:
    """Keeps the index. Several processes may do so at once."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def run(self) -> bool:
        """A pass of the job that finishes new indexes, and keeps the others near the present."""
        async with self._database.connection() as connection:
            due = [SpaceId(row[0]) for row in await connection.fetch(_DUE)]
        for space in due:
            await self.catch_up(space, PASS_S / len(due))
        return bool(due)

    async def catch_up(self, space: SpaceId, within_s: float = PASS_S) -> bool:
        """Work on the index of a space for about this time; returns whether it has all committed names."""
        end_s = time.monotonic() + within_s
        async with self._database.connection() as connection:
            state = await connection.fetchrow(_STATE, space)
        if state is not None and state["is_built"] and state["seq"] == state["last"]:
            return True
        while not await self._step(space):
            if time.monotonic() > end_s:
                return False
        return True

    async def _step(self, space: SpaceId) -> bool:
        async with self._database.transaction() as connection:
            await connection.execute(_BEGIN, space)
            await connection.execute("select 1 from meta.name_indexed where space = $1 for update", space)
            state = await connection.fetchrow(_STATE, space)
            if state is None:  # nobody has opened this space yet
                return True
            if not state["feed_from"] - 1 <= state["seq"] <= state["last"]:  # the oplog lacks some changes
                await connection.execute(_ADVANCE, space, state["last"], False, 0, b"")
                return False
            return await (_follow if state["is_built"] else _build)(connection, space, state)


async def _build(connection: Connection, space: SpaceId, state: asyncpg.Record) -> bool:
    rows = await connection.fetch(_NEXT_NAMES, space, state["parent"], state["name"])
    names = [(row[0], row[1]) for row in rows]
    await _replace(connection, space, names, names)
    await connection.execute(
        _ADVANCE, space, state["seq"], len(names) < STEP, *(names[-1] if names else (0, b""))
    )
    return False


async def _follow(connection: Connection, space: SpaceId, state: asyncpg.Record) -> bool:
    rows = await connection.fetch(_NEXT_OPERATIONS, space, state["seq"], state["last"])
    if names := list({name for row in rows for name in names_met(unpack_operation(row["op"]))}):
        existing = await connection.fetch(_EXISTING, space, *zip(*names, strict=True))
        await _replace(connection, space, names, [(row[0], row[1]) for row in existing])
    is_done = len(rows) < STEP
    await connection.execute(_ADVANCE, space, state["last"] if is_done else rows[-1]["seq"], True, 0, b"")
    return is_done


async def _replace(connection: Connection, space: SpaceId, old: list[Name], new: list[Name]) -> None:
    if old:
        await connection.execute(_FORGET, space, *zip(*old, strict=True))
    records = [(space, *key, text := folded_name(key[1]), grams_of(space, [text])) for key in new]
    if records:
        await connection.copy_records_to_table("name_index", schema_name="meta", records=records)
