"""Notices that the database lacks changes that it once had: an older copy was put back, or a failover lost some.

Such a database would give out ids again, and would have contents deleted that newer files use. So the metaserver writes
*database marks* (``cloudverge_wire.marks``): a random ``run`` and a counter that rises after commits. The last database
mark is also kept outside the database, in three places. The metaserver compares the database with its *mark file*, a
local file with that database mark, when it starts, with its memory for each new connection, and with what each
chunkserver reports.

Example: on Friday, an operator puts Monday's copy of PostgreSQL's folder back. The mark file has Friday's database
mark, which that copy lacks. So the metaserver refuses to start, instead of deleting the week's chunks as unknown.

Without a mark file, the database is *in doubt* until the chunkservers have passed their check. Meanwhile its database
marks are not given to anybody.
"""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import datetime
from typing import Final

import structlog

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, Denied, Unavailable
from cloudverge_protocol.ids import SpaceId
from cloudverge_wire.marks import Mark, MarkFile, Seen

_log = structlog.get_logger("cloudverge.metaserver")

MARK_EVERY_S: Final = 1.0
# How often the database marks get a new random run. Otherwise a virtual machine that is rolled back together with this
# process's memory would write the lost database marks again, with the same run and numbers, and so hide the rollback.
NEW_RUN_EVERY_S: Final = 600.0
# If some chunkservers stay away, the doubt ends this long after the first one has passed its check.
CONFIRMED_AFTER_S: Final = 60.0
OLDER: Final = (
    "the database is an older copy: it lacks changes that this cluster has stored. Put the newest database back. "
    "To go on with this one and lose the later changes, run cv new-history"
)

_WRITE: Final = """
    insert into meta.marks as m values ($1, $2) on conflict (run) do update set number = greatest(m.number, $2)
"""
_UNMARK: Final = "delete from meta.marks where run = $1"
_SERVERS: Final = "select receipt_key from meta.servers where removed_at is null"
_HAS: Final = "select exists (select from meta.marks where run = $1 and number >= $2)"
_LACKS_COMMITS: Final = """
    select exists (
        select from unnest($1::bigint[], $2::bigint[]) k(space, seq)
        join meta.spaces s on s.space = k.space and s.seq < k.seq
    )
"""
_LAST_CHUNK: Final = "select last_value - (not is_called)::int, now() from meta.chunk_ids"
_HEARD_SINCE: Final = (
    "select exists (select from meta.servers where receipt_key = $1 and least(last_seen, last_stored) > $2)"
)
_IS_AHEAD: Final = "select exists (select from meta.servers where receipt_key = $1 and ahead_of = $2)"
_NOTE_AHEAD: Final = "update meta.servers set ahead_of = $2 where receipt_key = $1"
_OF_OTHERS: Final = "select coalesce(sum(number), 0)::bigint from meta.marks where run <> $1"
_PASSED: Final = (
    "select receipt_key from meta.servers where removed_at is null and least(last_seen, last_stored) > $1"
)


class Continuity:
    """Writes database marks, and checks the database against them. Call ``begin`` first.

    ``stop`` ends this metaserver. ``accept`` is called with each new connection that has passed the check, and may
    still refuse it.
    """

    def __init__(
        self,
        database: Database,
        history: str,
        file: MarkFile | None,
        stop: Callable[[], None],
        accept: Callable[[Connection], Awaitable[None]],
    ) -> None:
        self._database, self._file, self._stop, self._accept = database, file, stop, accept
        self._of_others = 0  # grows with each database mark that another metaserver writes
        self.mark = Mark(history, secrets.token_hex(16), 0)
        # The database histories that have ended on this machine, the latest last. The list comes from the mark file, so
        # it is empty after a restore into an empty folder.
        self.ended = file.seen.after(self.mark).ended if file is not None else ()
        self._run_began_s, self._writing = time.monotonic(), asyncio.Lock()
        # How many writes of a database mark have begun, and which of them was the last to succeed.
        self._begun = self._written = 0
        # For each space, the last seq that was confirmed to a mount after the last database mark.
        self._unmarked: dict[SpaceId, int] = {}
        self._last_chunk = 0  # the highest chunk id when this metaserver started
        self._began_at: datetime | None = None
        self._has_lost = False
        self._awaited: set[bytes] = set()  # the keys of the chunkservers that have not passed yet
        self._confirmed_at_s = float("inf")

    @property
    def confirmed_mark(self) -> Mark | None:
        """The database mark that others may remember, or None while the database is in doubt.

        If they remembered the database mark of a wrong database, they would later refuse the right one.
        """
        return self.mark if time.monotonic() >= self._confirmed_at_s else None

    async def begin(self) -> None:
        """Write the first database mark. Raises Unavailable if the database is older than the mark file."""
        async with self._database.connection() as connection:
            if self._file is not None and await self._lacks(connection, self._file.seen):
                raise Unavailable(Code.UNAVAILABLE, OLDER)
            ((self._last_chunk, self._began_at),) = await connection.fetch(_LAST_CHUNK)
            self._awaited = {row["receipt_key"] for row in await connection.fetch(_SERVERS)}
        if self._file is not None and self._file.seen.mark is not None:
            self._confirmed_at_s = time.monotonic()
        await self._write_mark()
        self._database.check_connection = self._check_connection

    def committed(self, space: SpaceId, seq: int) -> None:
        """A mount is told that its changes are committed."""
        self._unmarked[space] = max(seq, self._unmarked.get(space, 0))

    async def run(self) -> bool:
        """Write a database mark if files have changed since the last one."""
        if self._unmarked:
            await self._write_mark()
        elif self._file is not None and self.confirmed_mark not in (None, self._file.seen.mark):
            await self._save()
        return False

    async def mark_now(self) -> Mark:
        """A database mark that covers all that is committed. Callers at the same time share one."""
        begun = self._begun
        async with self._writing:
            if self._written <= begun:
                await self._store_mark()
        return self.mark

    async def lacks(self, mark: Mark) -> bool:
        """Whether this database mark belongs to the present database history, but is missing in the database."""
        if mark.run == self.mark.run and mark.number <= self.mark.number:
            return False
        async with self._database.connection() as connection:
            return await self._lacks(connection, Seen(mark))

    async def cover_others(self) -> None:
        """Write a database mark if another metaserver has written one. The leader calls this.

        Chunkservers keep only the leader's database mark, so it must also cover the commits of the other metaservers.
        """
        async with self._database.connection() as connection:
            of_others = await connection.fetchval(_OF_OTHERS, self.mark.run)
        if of_others != self._of_others:
            await self._write_mark()
            self._of_others = of_others

    async def trust_leader(self) -> None:
        """Count a chunkserver as checked if the leader has stored its heartbeat.

        Metaservers that do not lead call this.
        """
        if self.confirmed_mark is None:
            async with self._database.connection() as connection:
                passed = {row["receipt_key"] for row in await connection.fetch(_PASSED, self._began_at)}
            if passed:
                await self._note_passed(passed)

    async def check_server(self, receipt_key: bytes, seen: Seen, last_chunk: int) -> None:
        """Raise Denied(FORBIDDEN) if a chunkserver has seen a newer state of the database.

        A chunkserver without a database mark is judged by ``last_chunk``, the highest chunk id that it has.
        """
        server = receipt_key, self.mark.history
        async with self._database.connection() as connection:
            has_passed = await connection.fetchval(_HEARD_SINCE, receipt_key, self._began_at)
            if last_chunk > self._last_chunk and not has_passed:
                # Store the refusal. The chunk ids of this database will catch up, and the comparison would then pass.
                await connection.execute(_NOTE_AHEAD, *server)
                raise Denied(Code.FORBIDDEN, OLDER)
            if await self._lacks(connection, seen) or await connection.fetchval(_IS_AHEAD, *server):
                raise Denied(Code.FORBIDDEN, OLDER)
        await self._note_passed({receipt_key})

    async def _note_passed(self, receipt_keys: set[bytes]) -> None:
        self._awaited -= receipt_keys
        due_s = time.monotonic() + (CONFIRMED_AFTER_S if self._awaited else 0)
        self._confirmed_at_s = min(self._confirmed_at_s, due_s)
        await self._save()

    async def _lacks(self, connection: Connection, seen: Seen) -> bool:
        if seen.mark is None or seen.mark.history != self.mark.history:
            return self.mark.history in seen.ended
        return not await connection.fetchval(_HAS, seen.mark.run, seen.mark.number)

    async def _write_mark(self) -> None:
        await self.mark_now()
        await self._save()

    async def _store_mark(self) -> None:
        self._begun += 1
        covered, mark = dict(self._unmarked), replace(self.mark, number=self.mark.number + 1)
        if time.monotonic() > self._run_began_s + NEW_RUN_EVERY_S:
            mark = replace(mark, run=secrets.token_hex(16), number=1)
        async with self._database.connection() as connection:
            await connection.execute(_WRITE, mark.run, mark.number)
        if mark.run != self.mark.run:
            self._run_began_s = time.monotonic()
        self.mark, self._written = mark, self._begun
        self._unmarked = {space: seq for space, seq in self._unmarked.items() if covered.get(space) != seq}

    async def _save(self) -> None:
        if self._file is not None and self.confirmed_mark:
            self._file.note(self.mark)
            await asyncio.to_thread(self._file.save)

    async def _check_connection(self, connection: Connection) -> None:
        """Stop this metaserver if a new connection leads to a database that lacks confirmed commits.

        Replacing the database breaks all connections. So checking each new one ensures that no request sees such a
        database.
        """
        seen, commits = Seen(self.mark), dict(self._unmarked)
        is_empty = await connection.fetchval("select to_regclass('meta.marks') is null")
        if not is_empty and await connection.fetchval(_LACKS_COMMITS, list(commits), list(commits.values())):
            await connection.execute(_UNMARK, self.mark.run)  # so that the next start notices it, too
        has_lost = is_empty or await self._lacks(connection, seen)
        if has_lost and not self._has_lost:
            self._has_lost = True
            _log.critical("the database has lost changes that were confirmed: this metaserver stops")
            self._stop()
        if self._has_lost:
            raise Unavailable(Code.UNAVAILABLE, "the metadata database has lost changes; try again")
        await self._accept(connection)
