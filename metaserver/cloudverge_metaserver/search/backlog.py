"""Hands out the files that wait to be read for the search index, and stores what the web server has found in them.

The web server reads the files with the rights of an owner or editor.

The *facts* of a file are its words, or the date of a photo. Its *stamp* changes with its contents. Facts are stored
only if the stamp is the same as when the file was handed out, so they never describe other contents. A migration has
all files read again by setting ``due_at`` to -infinity, as schema/0058 does. Searches use their old facts until they
have been read again.
"""

from typing import Annotated, Final, Literal

import asyncpg
import pydantic

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.namespace.finding import TIME_MAX_S
from cloudverge_metaserver.namespace.paths import check_epoch
from cloudverge_metaserver.search.factindex import IS_ON, LOCK, FactIndex
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.ids import ID_MAX
from cloudverge_protocol.searchwords import WORDS_BYTES_MAX, bounded_words
from cloudverge_wire.databasedisk import DatabaseDisk

AT_ONCE: Final = 100
RETRY_S: Final = 600
COUNTED_MAX: Final = 100_000  # for each space
GROWTH_MAX: Final = 16  # bytes of words for each byte of a file, so that a quota also bounds the index

_DUE: Final = f"""
    select ino, ending, stamp from meta.file_facts f where space - 0 = $1 and due_at <= (select now())
        and exists (select from meta.inodes where space = $1 and ino = f.ino and upload = '' offset 0)
        and stamp = meta.stamp_of($1, ino)
    order by due_at = '-infinity', changed_s is not null, due_at limit {AT_ONCE}
"""  # noqa: S608  # our own texts
_UNCHANGED: Final = f"""
    space = $1 and ino = $2 and ending = $3 and stamp = $4 and stamp = meta.stamp_of($1, $2)
    and due_at is not null and ({IS_ON})
"""
_POSTPONE: Final = f"""
    update meta.file_facts set due_at = now() + interval '{RETRY_S} s' where {_UNCHANGED} returning true
"""  # noqa: S608
# Records that a file could not be read. Any facts from an earlier reading stay, because the contents are the same.
_FAIL: Final = f"""
    update meta.file_facts set due_at = null, has_failed = true where {_UNCHANGED} returning true
"""  # noqa: S608
_STORE: Final = f"""
    update meta.file_facts set due_at = null, has_failed = false, taken_s = $5, words = (
        select array_to_tsvector(array_agg(space || '/' || word)) from unnest(string_to_array($6, ' ')) word
    ) where {_UNCHANGED} returning true
"""  # noqa: S608
_SIZE: Final = "select size - hole_bytes from meta.inodes where space = $1 and ino = $2"
_SPACES: Final = f"""
    select space, coalesce(n.is_built, false) as is_listed, (select count(*) from (
        select from meta.file_facts where space - 0 = s.space and due_at is not null limit {COUNTED_MAX}
    ) f) as waiting, (select count(*) from (
        select from meta.file_facts where space * 1 = s.space and has_failed limit {COUNTED_MAX}
    ) f) as failed
    from meta.spaces s left join meta.facts_indexed n using (space) where s.used_inodes > 1
"""  # noqa: S608


class DueFile(pydantic.BaseModel):
    """A file to read. ``stamp`` changes with its contents."""

    ino: Annotated[int, pydantic.Field(ge=1, le=ID_MAX)]
    ending: Annotated[str, pydantic.Field(pattern="^[a-z0-9]{1,10}$")]
    stamp: Annotated[str, pydantic.Field(pattern="^[0-9-]{1,64}$")]


class BacklogOut(pydantic.BaseModel):
    """The reader must know all changes up to ``seq`` before it reads these files."""

    is_on: bool
    seq: int = 0
    files: list[DueFile] = []


class FactsIn(DueFile):
    """``outcome``: a file that has failed gets another attempt only after a change, an unavailable one later."""

    outcome: Literal["read", "failed", "unavailable"]
    words: Annotated[str, pydantic.Field(max_length=WORDS_BYTES_MAX)] = ""
    taken_s: Annotated[int, pydantic.Field(ge=-TIME_MAX_S, le=TIME_MAX_S)] | None = None


class SpaceBacklog(pydantic.BaseModel):
    """``is_listed``: all its files are counted."""

    space: int
    is_listed: bool
    waiting: int
    failed: int


class IndexingOut(pydantic.BaseModel):
    """The setting of the cluster, and all spaces that are not empty."""

    is_on: bool
    is_disk_full: bool
    spaces: list[SpaceBacklog]


class Backlog:
    """The handlers of the routes that hand out files and take their facts."""

    def __init__(self, database: Database, index: FactIndex, disk: DatabaseDisk) -> None:
        self._database, self._index, self._disk = database, index, disk

    async def due(self, identity: Identity) -> BacklogOut:
        """The next files to read: documents before photos, each in the order in which they became due.

        Files that only a migration wants read again come last. If the space has not changed, this call writes nothing
        to the database.
        """
        async with self._database.connection() as connection:
            await check_epoch(connection, identity)
            if not (self._disk.allows_growth() and await connection.fetchval(IS_ON)):
                return BacklogOut(is_on=False)
        await self._index.catch_up(identity.space)
        async with self._database.snapshot() as connection:
            seq = await connection.fetchval("select seq from meta.spaces where space = $1", identity.space)
            rows = await connection.fetch(_DUE, identity.space)
        return BacklogOut(is_on=True, seq=seq or 0, files=[DueFile(**row) for row in rows])

    async def store(self, identity: Identity, facts: FactsIn) -> bool:
        """Store the facts of a file, or its failure. Returns False if the file has changed, or was not waiting."""
        if not self._disk.allows_growth():
            raise self._disk.refusal("words for the search")
        key = identity.space, facts.ino, facts.ending, facts.stamp
        # A crash may lose the last facts, whose files are then read again. That saves a flush for each file.
        async with self._database.transaction("begin; set local synchronous_commit = off") as connection:
            await check_epoch(connection, identity)
            await connection.execute(LOCK, identity.space)
            if facts.outcome == "unavailable":
                return bool(await connection.fetchval(_POSTPONE, *key))
            if facts.outcome == "failed":
                return bool(await connection.fetchval(_FAIL, *key))
            words = bounded_words(facts.words, GROWTH_MAX * (await connection.fetchval(_SIZE, *key[:2]) or 0))
            return bool(await connection.fetchval(_STORE, *key, facts.taken_s, words))

    async def overview(self) -> IndexingOut:
        """For administrators: whether indexing is on, and how many files of each space wait or have failed."""
        async with self._database.snapshot() as connection:
            is_on = await connection.fetchval(IS_ON)
            spaces = [SpaceBacklog(**row) for row in await connection.fetch(_SPACES)] if is_on else []
        return IndexingOut(is_on=is_on, is_disk_full=not self._disk.allows_growth(), spaces=spaces)

    async def switch(self, *, is_on: bool) -> None:
        """Turn indexing on or off for the cluster. Turning it off deletes all words and dates."""
        # Give up after 2 s. A running dump can block the truncate for minutes, and all searches would queue behind it.
        async with self._database.transaction("begin; set local lock_timeout = '2s'") as connection:
            await connection.execute("update meta.cluster_indexing set is_on = $1", is_on)
            try:
                if not is_on:
                    await connection.execute("truncate meta.facts_indexed, meta.file_facts")
            except asyncpg.LockNotAvailableError:
                raise Unavailable(
                    Code.UNAVAILABLE, "the index is in use, perhaps by a backup: try again later"
                ) from None
