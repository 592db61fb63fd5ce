"""Which metaserver serves a space: its *home*, recorded in ``meta.homes``.

A space gets a home at its first request. ``wanted_home`` decides which one, and a home hands a space over when that
function names another metaserver. So spaces spread when a metaserver joins, and when a metaserver is lost, only its own
spaces move.

Invariant: a space is served here only while its row names this *run*, which is one start of this metaserver. Nobody
else changes the row before the other metaservers have expelled this one (``database.roster``). A handover ends all
requests and forgets the leases before it deletes the row, so the new home begins its term as after a restart.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from hashlib import blake2b
from itertools import islice
from typing import Final

import asyncpg

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.roster import Member, Roster
from cloudverge_metaserver.leasing.requests import Leasing
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.ids import SpaceId
from cloudverge_wire.limits import Turns

EVERY_S: Final = 0.5
SPACES_MAX: Final = 100_000  # in memory; a space that is forgotten is looked up again
MOVES_AT_ONCE: Final = 32
# How long a handover waits for running requests. It is short, because renewals of sessions wait meanwhile.
DRAIN_WITHIN_S: Final = 2.0
_DRAIN_EVERY_S: Final = 0.01

# Finds the home of the space $1, or makes the run $2 its home. ``since`` is renewed when the space returns to this run
# ($3). So a delayed _GIVE_UP from an earlier handover does not match the row, and cannot delete it while the space is
# served.
_FIND: Final = """
    with claimed as (
        insert into meta.homes as h (space, run) select $1, run from meta.metaservers
        where run = $2 and not exists (select from meta.homes where space = $1 and run <> $3)
        on conflict (space) do update set since = case when h.run = $3 then clock_timestamp() else h.since end
        returning run, since
    )
    select run, since from claimed union all select run, since from meta.homes where space = $1 and run <> $3
    limit 1
"""
_GIVE_UP: Final = "delete from meta.homes where space = $1 and run = $2 and since = $3"
_COUNTS: Final = "select run, count(*) from meta.homes group by run"


def wanted_home(space: SpaceId, members: Sequence[Member]) -> Member:
    """The metaserver that should serve a space. Pure.

    This is rendezvous hashing by the metaservers' names, so a metaserver gets the same spaces after a restart.
    """
    return max(members, key=lambda member: blake2b(f"{space}/{member.name}".encode(), digest_size=8).digest())


def is_moving() -> Unavailable:
    """The answer while a space has no home that can be reached."""
    error = Unavailable(Code.UNAVAILABLE, "this space is moving to another metaserver: try again")
    error.retry_after_s = EVERY_S
    return error


@dataclass(slots=True)
class _Stay:
    since: datetime
    requests: int = 0


class Homes:
    """Finds the homes of spaces, and tracks the spaces that are served here. The job ``run`` hands spaces over."""

    def __init__(self, database: Database, roster: Roster, leasing: Leasing) -> None:
        self._database, self._roster, self._leasing = database, roster, leasing
        self._here: dict[SpaceId, _Stay] = {}
        self._turns = Turns(1)  # one lookup or handover at a time for each space
        self._misplaced: dict[SpaceId, None] = {}  # spaces to hand over, in the order of their next tries
        self._sorted_for: tuple[Member, ...] = ()

    def is_here(self, space: SpaceId) -> bool:
        """Whether this metaserver is known to be the home."""
        return space in self._here

    @contextmanager
    def serving(self, space: SpaceId) -> Iterator[None]:
        """A request to a space that ``is_here`` is answered within this block."""
        stay = self._here[space]
        stay.requests += 1
        try:
            yield
        finally:
            stay.requests -= 1

    async def find(self, space: SpaceId) -> Member | None:
        """The home of a space, or None if that is this metaserver. Raises Unavailable.

        A space without a home gets one.
        """
        async with self._turns.of(space):
            if space in self._here:
                return None
            row = await self._claim(space)
            if row is not None and row["run"] == self._roster.run:
                self._arrive(space, row["since"])
                return None
        if row is not None and self._roster.member(row["run"]) is None:
            await self._roster.beat()  # the home may have just joined, so read the list again
        home = self._roster.member(row["run"]) if row is not None else None
        if home is None or not home.frames:
            raise Unavailable(Code.NOT_HOME)
        return home

    async def counts(self) -> dict[str, int]:
        """How many spaces each running metaserver serves, by its run."""
        async with self._database.connection() as connection:
            return {run: count for run, count in await connection.fetch(_COUNTS)}

    async def run(self) -> bool:
        """Hand over some spaces that belong elsewhere; returns whether there are more."""
        if self._sorted_for is not self._roster.members:
            self._sorted_for, serving = self._roster.members, self._roster.serving
            self._misplaced = dict.fromkeys(s for s in self._here if self._belongs_elsewhere(s, serving))
        spaces = list(islice(self._misplaced, MOVES_AT_ONCE))
        for result in await asyncio.gather(*map(self._hand_over, spaces), return_exceptions=True):
            if result is not None:
                raise result
        return bool(self._misplaced)

    async def _claim(self, space: SpaceId) -> asyncpg.Record | None:
        if not (serving := self._roster.serving):
            return None
        try:
            async with self._database.connection() as connection:
                return await connection.fetchrow(
                    _FIND, space, wanted_home(space, serving).run, self._roster.run
                )
        except asyncpg.ForeignKeyViolationError:  # the wanted metaserver has just gone
            return None

    def _belongs_elsewhere(self, space: SpaceId, serving: Sequence[Member]) -> bool:
        return len(serving) > 1 and wanted_home(space, serving).run != self._roster.run

    def _arrive(self, space: SpaceId, since: datetime) -> None:
        if len(self._here) >= SPACES_MAX:
            idle = (each for each, stay in self._here.items() if not stay.requests)
            for each in list(islice(idle, SPACES_MAX // 10)):
                del self._here[each]
        self._here[space] = _Stay(since)
        if self._belongs_elsewhere(space, self._roster.serving):
            self._misplaced[space] = None

    async def _hand_over(self, space: SpaceId) -> None:
        async with self._turns.of(space):  # new requests wait here
            self._misplaced.pop(space, None)
            stay = self._here.pop(space, None)
            if stay is None:
                return
            if not await self._drained(space, stay):
                self._here[space], self._misplaced[space] = stay, None
                return
            self._leasing.forget(space)
            async with self._database.connection() as connection:
                await connection.execute(_GIVE_UP, space, self._roster.run, stay.since)

    async def _drained(self, space: SpaceId, stay: _Stay) -> bool:
        end_s = time.monotonic() + DRAIN_WITHIN_S
        while stay.requests and time.monotonic() < end_s:
            self._leasing.wake(space)  # repeated, because a request may have begun to wait since
            await asyncio.sleep(_DRAIN_EVERY_S)
        return not stay.requests
