"""Group commit: small statements with the same text share one round trip, one transaction and one flush of the log.

A statement is sent at once if no statement with the same text is running. Otherwise it waits, and forms a group with
all such statements that arrive meanwhile. So a single user waits for nobody, and groups grow with the load.

Invariant: each caller gets the result that its statement would have had alone. If one fails, the transaction is undone,
and each runs again by itself. Statements must not wait for locks that are held for long, and no two of one group may
change the same rows.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

import asyncpg

from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.errors import ProtocolFault

GROUP_MAX: Final = 64
AT_ONCE: Final = 6  # running groups; a caller with many different texts must not occupy all connections
# The longest wait for the previous group, which may be blocked by a lock of one of its spaces.
PATIENCE_S: Final = 0.1

_Member = tuple[Sequence[Any], "asyncio.Future[bool]"]


async def attempt(connection: Connection, text: str, *rows: Sequence[Any]) -> bool:
    """Run a statement with each row of arguments, as one transaction.

    Returns False after a division by zero, which is how a statement undoes itself if its condition does not hold.
    """
    try:
        await (connection.execute(text, *rows[0]) if len(rows) == 1 else connection.executemany(text, rows))
    except asyncpg.DivisionByZeroError:
        return False
    return True


class Grouping:
    """Forms and sends the groups. ``connection`` is ``Database.connection``.

    The queue has no limit of its own, so the callers must limit the number of waiting statements.
    """

    def __init__(self, connection: Callable[[], AbstractAsyncContextManager[Connection]]) -> None:
        self._connection = connection
        self._sending = asyncio.Semaphore(AT_ONCE)
        self._forming: dict[str, list[_Member]] = {}
        self._newest: dict[str, asyncio.Task[None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()  # the loop keeps only weak references

    def execute(self, text: str, arguments: Sequence[Any]) -> asyncio.Future[bool]:
        """Commit a statement; the result is that of ``attempt``. Cancelling the future only ends the waiting."""
        group = self._forming.get(text)
        if group is None or len(group) >= GROUP_MAX:
            group = self._forming[text] = []
            task = self._newest[text] = asyncio.create_task(self._lead(text, group, self._newest.get(text)))
            self._tasks.add(task)
        done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        group.append((arguments, done))
        return done

    async def _lead(self, text: str, group: list[_Member], before: asyncio.Task[None] | None) -> None:
        try:
            if before is not None:
                await asyncio.wait((before,), timeout=PATIENCE_S)
            async with self._sending:
                self._close(text, group)
                await self._send(text, group)
        finally:
            self._close(text, group)
            for _, done in group:
                done.cancel()  # only if this task was cancelled
            me = asyncio.current_task()
            self._tasks.discard(me)
            if self._newest.get(text) is me:
                del self._newest[text]

    def _close(self, text: str, group: list[_Member]) -> None:
        if self._forming.get(text) is group:
            del self._forming[text]

    async def _send(self, text: str, group: Sequence[_Member]) -> None:
        result: bool | Exception
        try:
            async with self._connection() as connection:
                result = await attempt(connection, text, *(arguments for arguments, _ in group))
        except Exception as error:
            result = error
        # Retry the members one by one only if the group was certainly rolled back. After another error, such as a lost
        # connection, it may have been committed.
        if len(group) > 1 and (result is False or isinstance(result, asyncpg.PostgresError | ProtocolFault)):
            for member in group:
                await self._send(text, (member,))
            return
        for _, done in group:
            if done.done():
                continue
            if isinstance(result, bool):
                done.set_result(result)
            else:
                done.set_exception(result)
