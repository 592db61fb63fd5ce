"""How a metaserver joins those that work on one database.

The first metaserver has no ``--name``. Only it migrates the database, begins a new database history, and chooses the
shared settings. A *further* metaserver, which has a name, waits until that is done. It gets work once the leader has
connected to its ports.
"""

import asyncio
import secrets
import ssl
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlsplit

import asyncpg
import stamina
import structlog

from cloudverge_metaserver.access.authserver import Authority
from cloudverge_metaserver.database.activelock import AGAIN_S, CONNECTION_NAME, ActiveLock
from cloudverge_metaserver.database.clusterpolicy import store_start_option
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.restored import RAISE_COUNTERS
from cloudverge_metaserver.database.roster import Member, Roster
from cloudverge_metaserver.settings import MetaSettings
from cloudverge_protocol.errors import CloudVergeError, Unavailable
from cloudverge_wire.clusterid import ClusterIds, ensure_cluster, enter_history, present_ids
from cloudverge_wire.database import connect, database_errors, read_dsn
from cloudverge_wire.migrate import is_migrated, migrate

_log = structlog.get_logger("cloudverge.metaserver")

START_WITHIN_S: Final = 60.0
ANSWER_WITHIN_S: Final = 5.0
REACH_EVERY_S: Final = 0.5
LEFT_BEHIND: Final = (
    "the cluster has begun a new history, and this metaserver has the former one: it stops. If the cluster has "
    "another database now, join again with a new command from cv add-node --metaserver"
)
_PACKAGE: Final = "cloudverge_metaserver"

_ANY_ACTIVE: Final = f"""
    select exists (
        select from pg_locks l join pg_stat_activity a using (pid)
        where l.locktype = 'advisory' and a.datname = current_database()
            and a.application_name like '{CONNECTION_NAME}%' and a.application_name <> '{CONNECTION_NAME}' || $1
    )
"""  # noqa: S608  # our own text
_SHARE: Final = """
    insert into meta.shared_settings (settings) values ($1) on conflict (one) do update set settings = $1
"""


@dataclass(frozen=True)
class Joined:
    """An active metaserver that does not listen yet. ``settings`` include the shared ones."""

    settings: MetaSettings
    lock: ActiveLock
    roster: Roster
    ids: ClusterIds
    database: Database
    dsn: str = field(repr=False)


async def prepare_database(dsn: str, cluster_id: str = "") -> ClusterIds:
    """Migrate the schema and return the cluster's ids; raises Unavailable while the database is away."""
    with database_errors():
        connection = await connect(dsn, timeout=5)
        try:
            ids = await ensure_cluster(connection, cluster_id)
            await migrate(connection, _PACKAGE, "meta")
            ids = await enter_history(connection, "meta", ids, RAISE_COUNTERS)
        finally:
            await connection.close(timeout=5)
    return ids


async def join(
    stack: AsyncExitStack, settings: MetaSettings, on_waiting: Callable[[], None], stop: Callable[[], None]
) -> Joined:
    """Become an active metaserver of the database.

    This waits for PostgreSQL, for an active metaserver of the same name to end, and for a migration that is due.
    ``on_waiting`` is called if it must wait for another metaserver.
    """
    dsn, run = read_dsn(settings.dsn_file), secrets.token_hex(8)
    lock, roster = ActiveLock(dsn, on_waiting, settings.name, run), Roster(dsn, settings.name, run, stop)
    stack.callback(lock.close)
    stack.push_async_callback(roster.leave)
    async for attempt in stamina.retry_context(
        on=Unavailable, attempts=None, timeout=START_WITHIN_S, wait_initial=0.1, wait_max=1.0
    ):
        with attempt:
            enter = _as_further if settings.name else _as_first
            ids, shared = await enter(_Start(dsn, settings, run, lock, on_waiting))
            await roster.join(shared)
    database = Database(dsn, run=run)
    database.check_connection = roster.admit
    await database.open()
    stack.push_async_callback(database.close)
    return Joined(settings.with_shared(shared), lock, roster, ids, database, dsn)


@dataclass(frozen=True)
class _Start:
    dsn: str
    settings: MetaSettings
    run: str
    lock: ActiveLock
    on_waiting: Callable[[], None]


async def _as_first(start: _Start) -> tuple[ClusterIds, str]:
    async with AsyncExitStack() as stack:
        stack.enter_context(database_errors())
        waiting = _Waiting(
            start, "another metaserver is active with an older version: this one waits until all end"
        )
        connection = await _connect(stack, start.dsn)
        while await connection.fetchval(_ANY_ACTIVE, start.run) and not await is_migrated(
            connection, _PACKAGE, "meta"
        ):
            await waiting.pause()
    await start.lock.take()
    ids = await prepare_database(start.dsn, start.settings.cluster_id)
    async with AsyncExitStack() as stack:
        stack.enter_context(database_errors())
        connection, settings = await _connect(stack, start.dsn), start.settings
        if settings.retention:
            await store_start_option(connection, settings.retention)
        await connection.execute(_SHARE, settings.shared)
    return ids, settings.shared


async def _as_further(start: _Start) -> tuple[ClusterIds, str]:
    waiting = _Waiting(
        start, "the first metaserver has not prepared the database for this version yet: this one waits"
    )
    while True:
        if await _prepared(start):
            await start.lock.take()
            # Check again: a standby may have waited months for the lock, and the database may have changed since.
            if found := await _prepared(start):
                return found
            start.lock.close()  # the first metaserver migrates only while no other is active
        await waiting.pause()


async def _prepared(start: _Start) -> tuple[ClusterIds, str] | None:
    async with AsyncExitStack() as stack:
        stack.enter_context(database_errors())
        connection = await _connect(stack, start.dsn)
        if not await is_migrated(connection, _PACKAGE, "meta"):
            return None
        ids = await present_ids(connection, "meta")
        shared = await connection.fetchval("select settings from meta.shared_settings")
        if ids is None or shared is None:
            return None
        await ensure_cluster(connection, start.settings.cluster_id)
        return ids, shared


async def _connect(stack: AsyncExitStack, dsn: str) -> asyncpg.Connection:
    connection = await connect(dsn, timeout=ANSWER_WITHIN_S, command_timeout=START_WITHIN_S)
    stack.push_async_callback(connection.close, timeout=ANSWER_WITHIN_S)
    return connection


class _Waiting:
    """Says once why this metaserver waits."""

    def __init__(self, start: _Start, why: str) -> None:
        self._on_waiting, self._why = start.on_waiting, why

    async def pause(self) -> None:
        if self._why:
            _log.warning(self._why)
            self._on_waiting()
            self._why = ""
        await asyncio.sleep(AGAIN_S)


async def is_left_behind(joined: Joined, authority: Authority) -> bool:
    """Whether the cluster was restored into another database, while this metaserver still has the former one.

    It must then stop. Otherwise it would accept changes that nobody will see, and delete the chunks of newer files.
    """
    try:
        if await authority.history() == joined.ids.history:
            return False
        # Auth is in another database history. That proves nothing if auth has a database of its own.
        async with joined.database.connection() as connection:
            return bool(await connection.fetchval("select to_regnamespace('auth') is not null"))
    except CloudVergeError:
        return False


class Welcoming:
    """The job that admits each new metaserver to work, by giving it a *rank*, once the leader can reach its ports.

    Without this check, a metaserver behind a firewall would become the home of spaces that nobody could then use.
    """

    def __init__(self, roster: Roster, tls: ssl.SSLContext | None) -> None:
        self._roster, self._tls = roster, tls
        self._told: set[str] = set()  # the unreachable metaservers that were logged already

    async def run(self) -> bool:
        """Try the ports of each metaserver that has no rank."""
        new = [member for member in self._roster.members if member.rank is None and member.frames]
        self._told &= {member.run for member in new}
        if self._roster.leads:
            await asyncio.gather(*map(self._welcome, new))
        return False

    async def _welcome(self, member: Member) -> None:
        for url in (f"//{member.frames}", member.http_url):
            address = urlsplit(url)
            try:
                async with asyncio.timeout(ANSWER_WITHIN_S):
                    _, writer = await asyncio.open_connection(address.hostname, address.port, ssl=self._tls)
                writer.transport.abort()
            except OSError as error:
                if member.run not in self._told:
                    self._told.add(member.run)
                    why = str(error) or "no answer"
                    _log.error(
                        "a new metaserver cannot be reached, and gets no work", at=address.netloc, why=why
                    )
                return
        await self._roster.rank(member)
