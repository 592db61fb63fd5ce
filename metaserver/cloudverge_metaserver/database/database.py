"""Connections to PostgreSQL, and transactions on one space.

``on_space`` starts a transaction that changes a space. BEGIN and the lock of the space's row need one round trip
together, and all later statements see everything that was committed before the lock was obtained. Errors of the
database itself become Unavailable, so that the caller can try again. Other errors are not caught here.

Query plans are fixed: every statement finds its rows by index (nested loops). A planner that sees an empty table
would choose to scan it. That is right once, and slow as soon as the table grows. So all other plans are switched off
for these connections, and so is JIT.

On these connections, ``now()`` and ``clock_timestamp()`` are the cluster clock (``schema/0033_clock.sql``), and so are
the stored times. ``meta.date_of`` turns such a time into a date for users, and ``pg_catalog.now()`` is the date.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import Final
from weakref import WeakValueDictionary

import asyncpg
import structlog

from cloudverge_metaserver.activity import Activity
from cloudverge_metaserver.database.grouping import Grouping
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import Code, ProtocolFault, Unavailable
from cloudverge_protocol.ids import SpaceId, UserId
from cloudverge_wire.clusterclock import ClockKeeper
from cloudverge_wire.database import UNUSED_FOR_S, connect, needs_no_reset

_log = structlog.get_logger()

STATEMENT_TIMEOUT_S: Final = 20
STALL_S: Final = 5.0  # a longer time without any answer is a stall; mounts renew more often
KEEP_TIME_EVERY_S: Final = 3.5
ACQUIRE_TIMEOUT_S: Final = 8.0
TURN_WITHIN_S: Final = 10.0
ROLLBACK_WITHIN_S: Final = 2.0
NOBODY: Final = UserId(0)
_SETTINGS: Final = {
    "application_name": "cloudverge-metaserver",
    "search_path": "meta, pg_catalog",
    "timezone": "UTC",
    "jit": "off",
    "plan_cache_mode": "force_generic_plan",
    "enable_seqscan": "off",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "enable_bitmapscan": "off",
    "enable_material": "off",
    "synchronous_commit": "on",
    "statement_timeout": str(STATEMENT_TIMEOUT_S * 1000),
    "lock_timeout": "10000",
    "idle_in_transaction_session_timeout": "60000",
    "tcp_keepalives_idle": "10",  # the locks of ``alone`` end soon after their machine has died
    "tcp_keepalives_interval": "5",
    "tcp_keepalives_count": "3",
}

_ABSENT: Final = (
    OSError,
    TimeoutError,
    asyncpg.PostgresConnectionError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
    asyncpg.OperatorInterventionError,  # shutdown, crash, cancelled by a timeout
    asyncpg.InsufficientResourcesError,  # no disk, no memory, no connection
    asyncpg.LockNotAvailableError,
    asyncpg.TransactionRollbackError,  # deadlock, serialization
    asyncpg.InvalidAuthorizationSpecificationError,  # while it is starting
    asyncpg.ReadOnlySQLTransactionError,  # it is a standby now
    asyncpg.TargetServerAttributeNotMatched,
)
_BUSY: Final = (asyncpg.QueryCanceledError, asyncpg.LockNotAvailableError, asyncpg.TransactionRollbackError)


async def _roll_back(connection: Connection) -> None:
    """End a failed transaction. If that fails, too, close the connection, and PostgreSQL ends the transaction."""
    try:
        if not connection.is_closed():
            await connection.execute("rollback", timeout=ROLLBACK_WITHIN_S)
    except (*_ABSENT, asyncpg.PostgresError):
        connection.terminate()


async def _unlock(connection: Connection, work: str) -> None:
    """End ``Database.alone``. If that fails, close the connection, and PostgreSQL ends it."""
    try:
        await connection.execute("select pg_advisory_unlock(hashtext($1))", work)
    except BaseException:
        connection.terminate()
        raise


class Database:
    """A pool of connections.

    ``steady_since_s`` is the time since which the database has been reachable without a break. Earlier heartbeats of
    chunkservers and renewals of sessions may be missing without a fault of their senders. The end of another metaserver
    counts as a break, but a request that failed because of load or a lock does not. ``run``, the id of this start,
    becomes part of the names of the connections (see ``roster``).
    """

    def __init__(self, dsn: str, size: int = 12, run: str = "") -> None:
        self._dsn, self._size = dsn, size
        self._settings = _SETTINGS | ({"application_name": f"cloudverge-metaserver-{run}"} if run else {})
        self._pool: asyncpg.Pool[asyncpg.Record] | None = None
        self.steady_since_s = self._answered_s = time.monotonic()
        self._stalled_until_s = float("-inf")
        # This is called with each new connection, and raises to refuse it.
        self.check_connection: Callable[[Connection], Awaitable[None]] | None = None
        self._turns: WeakValueDictionary[Hashable, asyncio.Lock] = WeakValueDictionary()
        self.grouping = Grouping(self.connection)
        self._clock = ClockKeeper("meta")
        self.activity = Activity()  # while the cluster is quiet, its clock need not be saved

    async def open(self) -> None:
        """Connect for the first time; raises Unavailable."""
        try:
            self._pool = await asyncpg.create_pool(  # type: ignore[call-overload]  # they want a generic ``connect``
                self._dsn,
                min_size=1,
                max_inactive_connection_lifetime=UNUSED_FOR_S,
                max_size=self._size,
                command_timeout=STATEMENT_TIMEOUT_S + 5,
                timeout=ACQUIRE_TIMEOUT_S,
                statement_cache_size=400,
                max_cached_statement_lifetime=0,
                max_cacheable_statement_size=64 * 1024,
                server_settings=self._settings,
                reset=needs_no_reset,
                connect=connect,
                init=self._check,
            )
        except _ABSENT as error:
            raise self._absent(error) from error
        self.steady_since_s = time.monotonic()

    @property
    def stalled_until_s(self) -> float:
        """When the last stall ended: a time of more than ``STALL_S`` without any answer from the database.

        This detects a frozen process, such as in a suspended machine, which gets no error.
        """
        now_s = time.monotonic()
        return now_s if now_s > self._answered_s + STALL_S else self._stalled_until_s

    @property
    def renewable_since_s(self) -> float:
        """Since when mounts could renew their sessions. A session that expired earlier must not be fenced yet."""
        return max(self.steady_since_s, self.stalled_until_s)

    def note_break(self) -> None:
        """Heartbeats and renewals may have been lost until now."""
        self.steady_since_s = time.monotonic()

    async def keep_time(self) -> bool:
        """Take a connection, which advances the cluster clock. This job must run at least every ``STALL_S``."""
        async with self.connection():
            return False

    async def _check(self, connection: Connection) -> None:
        self._clock.doubt()
        if self.check_connection is not None:
            await self.check_connection(connection)

    async def close(self) -> None:
        """Close the connections; wait a few seconds for those in use."""
        if self._pool is None:
            return
        try:
            await asyncio.wait_for(self._pool.close(), timeout=5)
        except (TimeoutError, *_ABSENT):
            self._pool.terminate()

    def _absent(self, error: BaseException, *, is_full: bool = False) -> Unavailable:
        if not is_full and not isinstance(error, _BUSY):
            self.steady_since_s = time.monotonic()
        _log.warning("database unavailable", error=f"{type(error).__name__}: {error}")
        absent = Unavailable(Code.UNAVAILABLE, "the metadata database does not answer now; try again")
        absent.retry_after_s = 0.5
        return absent

    @asynccontextmanager
    async def connection(self) -> AsyncIterator[Connection]:
        """A connection without a transaction, for single statements."""
        if self._pool is None:
            raise Unavailable(Code.UNAVAILABLE, "the metadata database is not connected yet; try again")
        is_waiting = True
        try:
            async with self._pool.acquire(timeout=ACQUIRE_TIMEOUT_S) as connection:
                is_waiting = False
                await self._clock.check(connection, may_rest=self.activity.is_quiet)
                yield connection  # type: ignore[misc]  # a proxy of one
            self._stalled_until_s, self._answered_s = self.stalled_until_s, time.monotonic()
        except asyncpg.DataError as error:
            raise ProtocolFault(Code.BAD_REQUEST, "a number in the request is out of range") from error
        except _ABSENT as error:
            if isinstance(error, ValueError) and isinstance(error, asyncpg.InterfaceError):
                raise ProtocolFault(Code.BAD_REQUEST, "a number in the request is out of range") from error
            answers = time.monotonic() < self._answered_s + ACQUIRE_TIMEOUT_S
            raise self._absent(error, is_full=is_waiting and answers) from error

    @asynccontextmanager
    async def transaction(self, begin: str = "begin") -> AsyncIterator[Connection]:
        """A transaction: committed at the end, rolled back after any exception."""
        async with self.connection() as connection:
            try:
                await connection.execute(begin)
                yield connection
            except BaseException:
                await _roll_back(connection)
                raise
            await connection.execute("commit")

    @asynccontextmanager
    async def alone(self, work: str) -> AsyncIterator[bool]:
        """Try to lock ``work`` against other metaservers until the context ends. Yields whether that succeeded."""
        async with self.connection() as connection:
            is_mine = await connection.fetchval("select pg_try_advisory_lock(hashtext($1))", work)
            try:
                yield is_mine
            finally:
                if is_mine:
                    await _unlock(connection, work)

    @asynccontextmanager
    async def on_space(self, space: SpaceId, sharer: UserId = NOBODY) -> AsyncIterator[Connection]:
        """A transaction with the lock of ``space``, which need not exist. It raises the space's revision, which
        invalidates cached rows (``commit.recentrows``).

        ``sharer`` is the owner whose quota the transaction will lock, too.
        """
        lock = f"begin; update meta.spaces set revision = revision + 1 where space = {int(space)}"  # noqa: S608
        async with self.turn(space), self.sharing(sharer), self.transaction(lock) as connection:
            yield connection

    def turn(self, space: SpaceId) -> AbstractAsyncContextManager[None]:
        """The *turn* of a space: a lock in memory that a change takes before it takes a connection.

        Otherwise the changes of one busy space would occupy all connections while they wait for its row.
        """
        return self._turn((space, NOBODY))

    def turn_of_past(self, space: SpaceId) -> AbstractAsyncContextManager[None]:
        """A lock that keeps restores from committing during one step of a purge. It is taken before ``turn``.

        A step checks which files are deleted, and then erases their versions. Without this lock, it could erase the
        versions of a file that was restored in between.

        A lock in memory is enough, because only the home of a space answers its requests.
        """
        return self._turn((space, "past"))

    def is_changing(self, space: SpaceId) -> bool:
        """Whether a task has the turn of ``space``."""
        lock = self._turns.get((space, NOBODY))
        return lock is not None and lock.locked()

    def sharing(self, owner: UserId) -> AbstractAsyncContextManager[None]:
        """Like ``turn``, for the quota of an owner. It is taken after the space's turn. NOBODY takes no lock."""
        return self._turn((None, owner)) if owner else nullcontext()

    @asynccontextmanager
    async def _turn(self, key: Hashable) -> AsyncIterator[None]:
        lock = self._turns.get(key)
        if lock is None:
            lock = self._turns[key] = asyncio.Lock()
            await lock.acquire()  # a new lock is free, so this needs no timeout
        else:
            try:
                async with asyncio.timeout(TURN_WITHIN_S):
                    await lock.acquire()
            except TimeoutError as error:
                raise self._absent(error, is_full=True) from error
        try:
            yield
        finally:
            lock.release()

    def snapshot(self) -> AbstractAsyncContextManager[Connection]:
        """A read-only transaction that sees one state of the database."""
        return self.transaction("begin isolation level repeatable read read only")
