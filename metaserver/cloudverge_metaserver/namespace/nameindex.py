"""The index with which names are found by their parts, regardless of case, accents and Unicode form.

A space that nobody searches has no index. A row may be outdated: readers join it with ``meta.dentries``.

Python *folds* the names, which removes these differences. So the index needs no extension of PostgreSQL, and does not
depend on the database's locale.
"""

from collections.abc import Iterable
from typing import Final

import asyncpg

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_metaserver.namespace.following import STEP, Follower
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.operations import Operation
from cloudverge_protocol.touched import names_met
from cloudverge_protocol.typed import folded

EVERY_S: Final = 5.0
_SPACE_BITS: Final = (1 << 39) - 1

_EXISTING: Final = """
    select k.parent, k.name from unnest($2::bigint[], $3::bytea[]) k(parent, name) cross join lateral (
        select from meta.dentries where space = $1 and parent = k.parent and name = k.name offset 0) d
"""
_FORGET: Final = """
    delete from meta.name_index where ctid = any(array(
        select t.ctid from unnest($2::bigint[], $3::bytea[]) k(parent, name) cross join lateral (
            select ctid from meta.name_index where space = $1 and parent = k.parent and name = k.name offset 0) t))
"""

Name = tuple[int, bytes]


def folded_name(name: bytes) -> bytes:
    """The form in which a name is compared. Bytes that are not UTF-8 stay."""
    return folded(name.decode(errors="surrogateescape")).encode(errors="surrogateescape")


def grams_of(space: SpaceId, texts: Iterable[bytes]) -> list[int]:
    """The index keys of folded texts: each sequence of three bytes, combined with the space.

    A name that contains a text has all keys of that text.
    """
    high = (space & _SPACE_BITS) << 24
    return list({high | int.from_bytes(text[at : at + 3]) for text in texts for at in range(len(text) - 2)})


class NameIndex(Follower):
    """Builds the index of names, and updates it from the oplog."""

    def __init__(self, database: Database) -> None:
        super().__init__(database, "name_indexed", lag=STEP)

    async def _restart(self, connection: Connection, space: SpaceId) -> None:
        """Outdated rows can stay, because readers ignore them."""

    async def _add(self, connection: Connection, space: SpaceId, dentries: list[asyncpg.Record]) -> None:
        names = [(row["parent"], row["name"]) for row in dentries]
        await _replace(connection, space, names, names)

    async def _apply(self, connection: Connection, space: SpaceId, operations: list[Operation]) -> None:
        if names := list({name for op in operations for name in names_met(op)}):
            existing = await connection.fetch(_EXISTING, space, *zip(*names, strict=True))
            await _replace(connection, space, names, [(row[0], row[1]) for row in existing])


async def _replace(connection: Connection, space: SpaceId, old: list[Name], new: list[Name]) -> None:
    if old:
        await connection.execute(_FORGET, space, *zip(*old, strict=True))
    records = [(space, *key, text := folded_name(key[1]), grams_of(space, [text])) for key in new]
    if records:
        await connection.copy_records_to_table("name_index", schema_name="meta", records=records)
