"""Keeps an index of a space, such as ``nameindex``, almost up to date, without adding work to commits.

A space has no index until it is first asked for. The index is built from the names, and then follows the oplog.
"""

import time
from abc import ABC, abstractmethod
from typing import Final

import asyncpg

from cloudverge_host.caps import cap
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.rows import Connection, unpack_operation
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.operations import Operation

STEP: Final = cap(1_000, tiny=7)  # names or operations in one transaction
PASS_S: Final = 2.0

_BEGIN: Final = (
    "insert into meta.{} (space) select space from meta.spaces where space = $1 on conflict do nothing"
)
_LOCK: Final = "select 1 from meta.{} where space = $1 for update"
_STATE: Final = (
    "select n.*, s.seq as last, s.feed_from from meta.{} n join meta.spaces s using (space) where space = $1"
)
_DUE: Final = """
    select space from meta.{} n join meta.spaces s using (space)
    where not n.is_built or s.seq - n.seq > $1 order by random() limit 10
"""
_ADVANCE: Final = "update meta.{} set seq = $2, is_built = $3, parent = $4, name = $5 where space = $1"
_NEXT_NAMES: Final = f"""
    select parent, name, ino from meta.dentries where space = $1 and (parent, name) > ($2, $3)
    order by parent, name limit {STEP}
"""  # noqa: S608  # our own number
_NEXT_OPERATIONS: Final = f"""
    select seq, op from meta.oplog where space = $1 and seq > $2 and seq <= $3 order by seq limit {STEP}
"""  # noqa: S608


class Follower(ABC):
    """The base class of indexes that follow the oplog. Several processes may update one index at once.

    ``table`` has the progress of each space. The job lets an index fall behind by up to ``lag`` operations, which the
    next reader then applies.
    """

    def __init__(self, database: Database, table: str, lag: int) -> None:
        self._database, self._table, self._lag = database, table, lag

    @abstractmethod
    async def _restart(self, connection: Connection, space: SpaceId) -> None:
        """Prepare for a new build. The rows that the index has may be outdated in any way."""

    @abstractmethod
    async def _add(self, connection: Connection, space: SpaceId, dentries: list[asyncpg.Record]) -> None:
        """Index these names, which may be in the index already."""

    @abstractmethod
    async def _apply(self, connection: Connection, space: SpaceId, operations: list[Operation]) -> None:
        """Update the index, from the present state, for what these operations have touched."""

    async def run(self) -> bool:
        """A pass of the job that finishes new indexes, and keeps the others near the present."""
        async with self._database.connection() as connection:
            due = [SpaceId(row[0]) for row in await connection.fetch(_DUE.format(self._table), self._lag)]
        done = [await self.catch_up(space, PASS_S / len(due)) for space in due]
        return not all(done)

    async def catch_up(self, space: SpaceId, within_s: float = PASS_S) -> bool:
        """Work on the index of a space for about this time; returns whether it has all committed changes."""
        end_s = time.monotonic() + within_s
        if await self._is_current(space):
            return True
        while not await self._step(space):
            if time.monotonic() > end_s:
                return False
        return True

    async def _is_current(self, space: SpaceId) -> bool:
        async with self._database.connection() as connection:
            state = await connection.fetchrow(_STATE.format(self._table), space)
        return state is not None and state["is_built"] and state["seq"] == state["last"]

    async def _step(self, space: SpaceId) -> bool:
        advance = _ADVANCE.format(self._table)
        async with self._database.transaction() as connection:
            await connection.execute(_BEGIN.format(self._table), space)
            await connection.execute(_LOCK.format(self._table), space)
            state = await connection.fetchrow(_STATE.format(self._table), space)
            if state is None:  # nobody has opened this space yet
                return True
            if not state["feed_from"] - 1 <= state["seq"] <= state["last"]:  # the oplog lacks some changes
                await self._restart(connection, space)
                await connection.execute(advance, space, state["last"], False, 0, b"")
                return False
            if not state["is_built"]:
                rows = await connection.fetch(_NEXT_NAMES, space, state["parent"], state["name"])
                await self._add(connection, space, rows)
                last = rows[-1][:2] if rows else (0, b"")
                await connection.execute(advance, space, state["seq"], len(rows) < STEP, *last)
                return False
            rows = await connection.fetch(_NEXT_OPERATIONS, space, state["seq"], state["last"])
            await self._apply(connection, space, [unpack_operation(row["op"]) for row in rows])
            is_done = len(rows) < STEP
            await connection.execute(
                advance, space, state["last"] if is_done else rows[-1]["seq"], True, 0, b""
            )
            return is_done
