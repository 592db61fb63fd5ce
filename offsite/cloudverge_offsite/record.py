"""What off-site backups keep in the cluster's database: their lock, their state, and their backup hold."""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from typing import Any, Final, NamedTuple

import asyncpg
from msgspec.structs import replace

from cloudverge_auth.keys import SigningKey
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_embedded.backup.make import connected
from cloudverge_embedded.backup.samebucket import NOTE_SAME_BUCKET
from cloudverge_embedded.secretfiles import read_dsn
from cloudverge_host.clusterfolder import Folder
from cloudverge_metaserver.chunks.rows import chunk_places
from cloudverge_metaserver.database import witnesses
from cloudverge_metaserver.database.witnesses import Witness
from cloudverge_offsite.formats import Writer
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_protocol.ids import ChunkId, SpaceId
from cloudverge_protocol.jsontext import readable
from cloudverge_protocol.messages import Place
from cloudverge_wire.database import AWAY

HOLD_S: Final = 3600.0  # how long the backup hold lasts after a run has last renewed it
ANSWER_WITHIN_S: Final = 60.0
LOCK_WITHIN_S: Final = 3  # PostgreSQL may still have to end the connection of a killed run

_SET: Final = """
    insert into meta.offsite as o (target, history, is_same_disk, complete_at) values ($1, $2, $3, to_timestamp($4))
    on conflict (one) do update set target = $1, history = $2, is_same_disk = $3, complete_at = to_timestamp($4),
        trouble = case when (o.target, o.history) = ($1, $2) then o.trouble else '' end,
        running_at = null, set_at = case when o.target = $1 then o.set_at else now() end
"""
_STATE: Final = """
    select o.history <> c.history, o.trouble, coalesce(o.running_at > now() - interval '1 min', false),
        o.running_at is not null or o.trouble <> '', o.sent_bytes, o.wanted_bytes, o.running_at is not null
    from meta.offsite o, public.cluster c
"""
_RUNNING: Final = """
    with held as (update meta.backups set keeps_until = now() + $2::float8 * interval '1 s' where name = $1)
    update meta.offsite set running_at = now(), sent_bytes = $3, wanted_bytes = $4
"""
_COMPLETED: Final = "update meta.offsite set complete_at = to_timestamp($1), is_same_disk = $2"
_ENDED: Final = """
    with held as (delete from meta.backups where name = $1) update meta.offsite set running_at = null, trouble = $2
"""
_KEY: Final = """
    select private from meta.signing_keys where private <> '' order by signs_from > now(), signs_from desc, kid limit 1
"""


class State(NamedTuple):
    """The state of a cluster's off-site backups.

    ``is_paused``: the cluster was restored, and has not taken the target over yet. ``was_cut``: the last run failed or
    was killed. ``was_killed``: the last run could not even record its end, for example because the machine was switched
    off.
    """

    is_paused: bool
    trouble: str
    is_running: bool
    was_cut: bool
    sent_bytes: int
    wanted_bytes: int
    was_killed: bool = False

    @property
    def progress(self) -> str:
        """The progress of a running backup, in words."""
        return f"{size_in_words(self.sent_bytes)} of {size_in_words(self.wanted_bytes)} are sent"


class Record:
    """The queries of off-site backups, all on one connection to the database.

    The advisory lock that ``lock`` takes ends with that connection. So each later call that succeeds also proves that
    the lock is still held.
    """

    def __init__(self, connection: asyncpg.Connection) -> None:
        self._connection, self._turn = connection, asyncio.Lock()

    @asynccontextmanager
    async def _asking(self) -> AsyncIterator[asyncpg.Connection]:
        try:
            async with self._turn, asyncio.timeout(ANSWER_WITHIN_S):
                yield self._connection
        except asyncpg.UndefinedTableError, asyncpg.UndefinedColumnError:
            raise Unavailable(
                Code.UNAVAILABLE,
                "the running servers are older than this command: run cv down --force, then cv up",
            ) from None
        except AWAY:
            raise Unavailable(
                Code.UNAVAILABLE,
                "the cluster's database stopped answering: run this again when the cluster is up",
            ) from None

    async def _rows(self, statement: str, *arguments: object) -> list[Any]:
        async with self._asking() as connection:
            return await connection.fetch(statement, *arguments)

    async def lock(self) -> None:
        """Take the lock that allows one process at a time to change the target. Raises Refused(BUSY)."""
        for _ in range(LOCK_WITHIN_S * 10):
            if (await self._rows("select pg_try_advisory_lock(hashtext('cloudverge offsite'))"))[0][0]:
                return
            await asyncio.sleep(0.1)
        state = await self.state()
        how_far = f" ({state.progress})" if state and state.is_running else ""
        raise Refused(Code.BUSY, f"another backup is running{how_far}: wait until it has ended")

    async def writer(self) -> Writer:
        """The ids of this cluster and its database history, in the form that a target stores."""
        return Writer(*(await self._rows("select cluster, history from public.cluster"))[0])

    async def marked_writer(self) -> Writer:
        """The result of ``writer`` with a new database mark, to be stored in the target."""
        async with self._asking() as connection:
            mark = await witnesses.new_mark(connection, Witness.TARGET)
        return replace(await self.writer(), mark=mark)

    async def check_mark(self, mark: str) -> None:
        """Raise Refused if the target's database mark, or another witness, shows a later state of the cluster."""
        async with self._asking() as connection:
            await witnesses.examine_mark(connection, Witness.TARGET, mark)
            problem = await witnesses.rollback_problem(connection)
        if problem:
            raise Refused(Code.BUSY, f"{problem}. Then run cv offsite set --take-over")

    async def clock_s(self) -> float:
        """The cluster's clock, which does not follow leaps of the date."""
        return float((await self._rows("select extract(epoch from now())"))[0][0])

    async def undecided_chunks(self) -> set[int]:
        """The chunks whose copies differ, with no digest to tell which is right.

        A read can return any of the copies.
        """
        query = "select chunk from meta.differing_copies except select chunk from meta.digests"
        return {row[0] for row in await self._rows(query)}

    async def note_same_bucket(self, is_same: bool) -> None:
        """Record whether the target is in a bucket that also stores the cluster's chunks."""
        await self._rows(NOTE_SAME_BUCKET, is_same)

    async def state(self) -> State | None:
        """The state of the off-site backups, or None if no target is set."""
        return next((State(*row) for row in await self._rows(_STATE)), None)

    async def set_target(self, location: str, is_same_disk: bool, complete_at_s: float | None) -> None:
        """Record the target to which backups go."""
        await self._rows(_SET, readable(location), (await self.writer()).history, is_same_disk, complete_at_s)

    async def unset(self) -> None:
        """Record that the cluster has no target."""
        await self._rows("delete from meta.offsite")

    async def running(self, hold: str, sent_bytes: int, wanted_bytes: int) -> None:
        """Record that the run is alive and how far it is, and renew the backup hold of the metadata backup ``hold``."""
        await self._rows(_RUNNING, hold, HOLD_S, sent_bytes, wanted_bytes)

    async def completed(self, taken_at_s: float, is_same_disk: bool) -> None:
        """Record that the target has a complete backup of this time."""
        await self._rows(_COMPLETED, taken_at_s, is_same_disk)

    async def restored(self, taken_at_s: float) -> None:
        """Record in a restored database that its backup was completed.

        The dump cannot show that, because it was made while the run was still going on.
        """
        await self._rows(
            "update meta.offsite set complete_at = to_timestamp($1), running_at = null", taken_at_s
        )

    async def found_damage(self, trouble: str) -> None:
        """Record a problem. Backups count as failing until the next good run."""
        await self._rows("update meta.offsite set trouble = $1", readable(trouble))

    async def ended(self, hold: str, trouble: str) -> None:
        """Record the end of a run, and release its backup hold. ``trouble`` is empty after a success."""
        await self._rows(_ENDED, hold, readable(trouble))

    async def signing_key(self) -> SigningKey:
        """The metaserver's key for tickets."""
        return SigningKey.from_bytes((await self._rows(_KEY))[0][0])

    async def places(self, space: SpaceId, chunk: ChunkId) -> Collection[Place]:
        """Where the replicas of a chunk are now, the best first."""
        async with self._asking() as connection:
            found = await chunk_places(connection, space, (chunk,))
        return found[chunk].places if found else ()


@asynccontextmanager
async def opened(folder: Folder, *, locked: bool = True) -> AsyncIterator[Record]:
    """Connect to the database of a running cluster. With ``locked``, also take the lock for its target."""
    async with connected(read_dsn(folder, "owner")) as connection:
        record = Record(connection)
        if locked:
            await record.lock()
        yield record
