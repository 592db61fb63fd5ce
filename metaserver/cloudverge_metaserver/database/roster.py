"""The list of running metaservers (``meta.metaservers``): joining it, signs of life, the leader, and fencing.

A metaserver that is silent is *expelled* by the others, in three steps. Its row gets the flag ``is_expelled``, so that
``admit`` refuses its new connections. PostgreSQL ends those that it has, with their transactions and locks. When none
is left, the row is deleted, and with it the rows that make it the home of spaces. So whatever it believes when it wakes
up, it can neither read nor change anything.

A *member* is a metaserver in the list. The member with the lowest *rank*, a number in its row, is the leader. A new
member gets a higher rank than all others, so a leader leads until its row is gone. Each start of a metaserver is a new
member, with a random id called its *run*.

After a failover of PostgreSQL, each member must *vouch* for the database, by checking that none of its commits is
missing, before any of them goes on. If one cannot, all stop, and the first metaserver begins a new database history at
its next start.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import asyncpg
import structlog

from cloudverge_metaserver.database.failovers import NOTE_TIMELINE
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_wire.clusterid import ACCEPT_TIMELINE, TIMELINE
from cloudverge_wire.database import connect, database_errors

_log = structlog.get_logger("cloudverge.metaserver")

BEAT_S: Final = 0.5
# A metaserver that is alone pauses this many times as long between signs of life. Nobody could expel it, and a
# metaserver that joins wakes it.
ALONE_BEATS: Final = 4
# A metaserver is expelled after this time without a sign of life. A mount must find the new home well before its
# session expires.
SILENT_S: Final = 4.0
# The limit for a metaserver that has no work yet. On a busy machine, its start can block it for a long time.
STARTING_S: Final = 60.0
VOUCH_WITHIN_S: Final = 20.0  # after a failover; another metaserver may need long to leave the old primary
ANSWER_WITHIN_S: Final = 5.0
_END_EVERY_S: Final = 0.02
_END_TRIES: Final = 50
_CHANNEL: Final = "cloudverge_roster"
# Do not wait for PostgreSQL's standby. If that is away, signs of life would hang, and the metaserver would look dead.
_SETTINGS: Final = {"synchronous_commit": "local"}

_INSTANCE: Final = f"{TIMELINE} || extract(epoch from pg_postmaster_start_time())::text"
_OF_RUN: Final = "application_name like 'cloudverge-%-' || {}"
# The lock makes ranks commit in their order. Otherwise a lower rank could appear later, and displace the leader.
_NEXT_RANK: Final = (
    "(select nextval('meta.metaserver_ranks') from pg_advisory_xact_lock(hashtext('cloudverge rank')))"
)
_JOIN: Final = f"""
    insert into meta.metaservers (run, name, timeline, rank)
    values ($1, $2, (select timeline from public.timeline), case when $2 = '' then {_NEXT_RANK} end)
    on conflict (run) do nothing
"""  # noqa: S608  # our own text
_RANK: Final = f"update meta.metaservers set rank = {_NEXT_RANK} where run = $1 and rank is null"  # noqa: S608
_ANNOUNCE: Final = "update meta.metaservers set http_url = $2, frames = $3 where run = $1"
_FORMER: Final = "select run from meta.metaservers where name = $2 and run <> $1"
_BEAT: Final = f"""
    with beaten as (
        update meta.metaservers set last_seen = meta.clock_timestamp()
        where run = $1 and exists (select from meta.metaservers where run <> $1)
    )
    select m.run, m.name, m.rank, m.http_url, m.frames, m.is_expelled,
        m.run <> $1 and (not exists (select from pg_stat_activity where {_OF_RUN.format("m.run")})
            or extract(epoch from meta.clock_timestamp() - m.last_seen)
                > case when m.rank is null or m.frames = '' then $3::float8 else $2::float8 end
        ) as is_silent,
        m.timeline = {TIMELINE} as has_vouched, (select settings from meta.shared_settings) as settings
    from meta.metaservers m order by m.rank, m.name
"""  # noqa: S608
_EXPEL: Final = "update meta.metaservers set is_expelled = true where run = $1"
_END: Final = f"""
    select count(pg_terminate_backend(pid)) from pg_stat_activity
    where {_OF_RUN.format("$1")} and pid <> pg_backend_pid()
"""  # noqa: S608
_DELETE: Final = f"delete from meta.metaservers where run = $1 and timeline = {TIMELINE}"  # noqa: S608
_STANDING: Final = f"""
    select bool_or(run = $1 and not is_expelled) as is_member, bool_and(timeline = {TIMELINE}) as have_vouched,
        {_INSTANCE}
    from meta.metaservers
"""  # noqa: S608
_VOUCH: Final = f"""
    update meta.metaservers set timeline = {TIMELINE} where run = $1 and not is_expelled and timeline <> {TIMELINE}
"""  # noqa: S608


@dataclass(frozen=True, slots=True)
class Member:
    """One start of a metaserver.

    Except for the first metaserver, ``rank`` is None until another metaserver has reached it. Until then it gets no
    work.
    """

    run: str
    name: str
    rank: int | None
    http_url: str
    frames: str

    @property
    def label(self) -> str:
        """Its name in messages."""
        return self.name or "metaserver-1"


class Roster:
    """This metaserver's view of the list. Call ``join``, then keep ``watch`` running. ``stop`` ends this metaserver.

    The roster has a connection of its own, so that a metaserver whose pool is busy stays a member.
    """

    def __init__(self, dsn: str, name: str, run: str, stop: Callable[[], None]) -> None:
        self._dsn, self._name, self.run, self._stop = dsn, name, run, stop
        self._connection: asyncpg.Connection | None = None
        self._asking = asyncio.Lock()
        self._settings = ""
        self._instance = ""  # changes with each failover and restart of PostgreSQL
        self._beaten_s = self._regular_since_s = float("-inf")
        self._is_out = False
        self._changed = asyncio.Event()
        self._beat_now = asyncio.Event()
        self.members: tuple[Member, ...] = ()  # by rank. The same object until something changes
        self.on_gone: list[Callable[[Member], None]] = []
        self.on_changed: list[Callable[[], None]] = []
        # These are called before a database is used that may have lost commits.
        self.on_break: list[Callable[[], None]] = []

    @property
    def leader(self) -> Member | None:
        """The member that does the work for the whole cluster."""
        return next((member for member in self.members if member.rank is not None), None)

    @property
    def leads(self) -> bool:
        """Whether this metaserver is the leader."""
        return self.leader is not None and self.leader.run == self.run

    @property
    def is_current(self) -> bool:
        """False if the others may have expelled this metaserver without its knowledge."""
        return not self._is_out and time.monotonic() < self._beaten_s + SILENT_S

    @property
    def serving(self) -> tuple[Member, ...]:
        """The members that can be homes."""
        ranked = (member for member in self.members if member.rank is not None)
        return tuple(member for member in ranked if member.frames or member.run == self.run)

    def member(self, run: str) -> Member | None:
        """The member of this run, if it is known."""
        return next((member for member in self.members if member.run == run), None)

    async def until(self, holds: Callable[[], object]) -> None:
        """Wait for a condition on ``members``."""
        while not holds():
            await self._changed.wait()

    async def join(self, settings: str) -> None:
        """Take the place of the last metaserver of this name, whose ``ActiveLock`` we have. Raises Unavailable.

        ``settings`` are the cluster's shared settings with which this metaserver has started. It stops when they
        change.
        """
        self._settings = settings
        ((self._instance,),) = await self._ask(f"select {_INSTANCE}")
        for (former,) in await self._ask(_FORMER, self.run, self._name):
            await self._expel(former)
        if await self._ask(_FORMER, self.run, self._name):
            raise Unavailable(
                Code.UNAVAILABLE, "the last metaserver of this name has not ended yet: try again"
            )
        await self._ask(_JOIN, self.run, self._name)
        await self._ask(NOTE_TIMELINE)
        await self._ask(f"notify {_CHANNEL}")
        await self.beat()

    async def announce(self, http_url: str, frames: str) -> None:
        """Publish the addresses at which this metaserver listens. Raises Unavailable."""
        await self._ask(_ANNOUNCE, self.run, http_url, frames)
        await self.beat()

    async def rank(self, member: Member) -> None:
        """Give a rank, and so work, to a metaserver that was reached at its addresses. Raises Unavailable."""
        await self._ask(_RANK, member.run)
        await self.beat()

    async def leave(self) -> None:
        """Leave the list, and so stop being a home or the leader.

        Call it when nothing else uses the database any more.
        """
        self._is_out = True
        with suppress(Unavailable, asyncpg.PostgresError, TimeoutError):
            async with asyncio.timeout(SILENT_S / 2):
                await self._ask(_DELETE, self.run)
        self._close()

    async def admit(self, connection: Connection) -> None:
        """Raise Unavailable unless this new connection may be used.

        This vouches for the database, so the caller must have checked that it has all commits of this metaserver.
        """
        await connection.execute(_VOUCH, self.run)
        ((is_member, have_vouched, instance),) = await connection.fetch(_STANDING, self.run)
        if instance != self._instance:
            self._instance = instance
            self._tell_of_break()
        if not is_member:
            raise Unavailable(Code.UNAVAILABLE, "this metaserver has been replaced: try again")
        if not have_vouched:
            raise Unavailable(Code.UNAVAILABLE, "the other metaservers are checking the database: try again")
        await connection.execute(NOTE_TIMELINE)
        await connection.execute(ACCEPT_TIMELINE)

    async def watch(self) -> None:
        """Show that we are alive, and expel those that are not, until cancelled."""
        while not self._is_out:
            await self._pause()
            try:
                await self._judge(await self.beat())
            except (Unavailable, asyncpg.PostgresError) as error:
                self._regular_since_s = float("inf")
                _log.debug("no sign of life was stored", why=str(error))

    async def beat(self) -> list[asyncpg.Record]:
        """Store a sign of life and read the list. Raises Unavailable."""
        asked_s = time.monotonic()
        rows = await self._ask(_BEAT, self.run, SILENT_S, STARTING_S)
        if time.monotonic() > self._beaten_s + SILENT_S / 2 or self._regular_since_s > asked_s:
            self._regular_since_s = time.monotonic()
        self._beaten_s = asked_s
        mine = next((row for row in rows if row["run"] == self.run), None)
        if mine is None or mine["is_expelled"]:
            self._end("this metaserver was replaced while it did not answer, or the database was: it stops")
        elif mine["settings"] != self._settings:
            self._end("the first metaserver has other settings now: this one stops, to start with them")
        else:
            self._note(tuple(Member(*row[:5]) for row in rows))
        return rows

    async def _pause(self) -> None:
        if len(self.members) > 1 or self._connection is None:
            await asyncio.sleep(BEAT_S)
        else:
            with suppress(TimeoutError):
                async with asyncio.timeout(ALONE_BEATS * BEAT_S):
                    await self._beat_now.wait()
        self._beat_now.clear()

    async def _judge(self, rows: list[asyncpg.Record]) -> None:
        """Expel the silent metaservers, but only if this one has reached the database regularly for ``SILENT_S``.

        Otherwise their silence may be the fault of the database.
        """
        if self._is_out or time.monotonic() < self._regular_since_s + SILENT_S:
            return
        for row in rows:
            if not row["is_silent"] and not row["is_expelled"]:
                continue
            if not row["has_vouched"]:
                if time.monotonic() > self._regular_since_s + VOUCH_WITHIN_S:
                    self._end("the database has failed over while a metaserver was away: this one stops")
                return
            _log.warning("a metaserver does not answer: its spaces move", name=Member(*row[:5]).label)
            await self._expel(row["run"])
            await self.beat()

    async def _expel(self, run: str) -> None:
        await self._ask(_EXPEL, run)
        for _ in range(_END_TRIES):
            ((left,),) = await self._ask(_END, run)
            if not left:
                await self._ask(_DELETE, run)
                return
            await asyncio.sleep(_END_EVERY_S)

    def _note(self, members: tuple[Member, ...]) -> None:
        if members == self.members:
            return
        before, self.members = self.members, members
        for gone in (member for member in before if self.member(member.run) is None):
            for callback in self.on_gone:
                callback(gone)
        for tell in self.on_changed:
            tell()
        self._changed.set()
        self._changed = asyncio.Event()

    def _tell_of_break(self) -> None:
        for tell in self.on_break:
            tell()

    def _end(self, why: str) -> None:
        if not self._is_out:
            self._is_out = True
            _log.critical(why)
            self._stop()

    async def _ask(self, text: str, *arguments: Any) -> list[asyncpg.Record]:  # noqa: ANN401  # any value of SQL
        """Run one statement as a transaction of its own, so that a frozen process holds no lock on the list."""
        async with self._asking:
            try:
                with database_errors():
                    if self._connection is None:
                        settings = _SETTINGS | {"application_name": f"cloudverge-roster-{self.run}"}
                        self._connection = await connect(
                            self._dsn, timeout=ANSWER_WITHIN_S, server_settings=settings
                        )
                        self._tell_of_break()
                        self._connection.add_termination_listener(lambda _: self._beat_now.set())
                        async with asyncio.timeout(ANSWER_WITHIN_S):
                            await self._connection.add_listener(_CHANNEL, lambda *_: self._beat_now.set())
                    return await self._connection.fetch(text, *arguments, timeout=ANSWER_WITHIN_S)
            except BaseException:
                self._close()
                raise

    def _close(self) -> None:
        if self._connection is not None:
            self._connection.terminate()
            self._connection = None
