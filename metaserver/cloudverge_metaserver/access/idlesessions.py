"""Answers the renewals of idle sessions from memory (docs/decisions/0040-idle-clusters.md).

A session is *idle* when it has sent the same renewal several times, and nothing has changed its space meanwhile. It
then gets a row (``idlerows``), which keeps it from expiring until this metaserver has had no renewal from it for a
whole *lease time*, the period that one renewal gives. So a cluster whose devices do nothing need not write to its
database.

Invariant: the last answer to a renewal is repeated from memory only if the session's row was committed before the
database gave that answer, the row has not been given up, and no request that could change or end the session has run
since.
"""

import asyncio
import itertools
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

import structlog
from msgspec.structs import replace

from cloudverge_auth.tokens import Identity
from cloudverge_metaserver.access.idlerows import IdleRows
from cloudverge_metaserver.activity import Activity
from cloudverge_metaserver.database.roster import Member, Roster
from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.messages import SessionRef, SessionRenewed
from cloudverge_wire.clusterclock import uptime_s

_log = structlog.get_logger("cloudverge.metaserver")

IDLE_AFTER_RENEWALS: Final = 3
SESSIONS_MAX: Final = 200_000  # further sessions are renewed in the database
# Work in other spaces changes only the free space that an answer reports. So an answer may be repeated for a while, and
# longer if there are many sessions, up to BUSY_AGE_MAX_S. The aim is at most REFRESHES_PER_S queries a second.
REFRESHES_PER_S: Final = 5.0
BUSY_AGE_MAX_S: Final = 60.0
QUIET_AGE_MAX_S: Final = 600.0
SHORTEST_PAUSE_S: Final = 0.25
ABANDONED_EVERY_S: Final = 60.0

Renew = Callable[[Identity, SessionRef, bool], Awaitable[SessionRenewed]]
_Scope = tuple[str, int]


class _Version:
    """Stands for one state of a *scope*, which is a space, or all spaces of an owner.

    A change of the scope discards the object. So an answer is current only while its objects are still in use.
    """


class _Answer(NamedTuple):
    """The database's answer to a renewal, with the values from just before it that tell if it may be repeated."""

    renewed: SessionRenewed
    versions: list[_Version]
    members: tuple[Member, ...]
    row: int
    activity: int
    asked_s: float


@dataclass(slots=True)
class _Session:
    request: tuple[Identity, SessionRef]
    heard_s: float
    answer: _Answer | None = None
    repeats: int = 0
    row: int = 0  # the number of its committed row; 0: none
    is_forgotten: bool = False


def _scopes(identity: Identity) -> tuple[_Scope, ...]:
    """What an answer depends on: the space, and all other spaces of an owner who has a quota."""
    space = "space", identity.space
    return (space, ("owner", identity.owner)) if _shares_quota(identity) else (space,)


def _shares_quota(identity: Identity) -> bool:
    return bool(identity.owner_quota_bytes or identity.owner_quota_inodes)


def _lacks_quota(message: SessionRef, renewed: SessionRenewed) -> bool:
    """Whether the session waits for a reservation that others hold, or for the history to shrink."""
    if renewed.is_history_full:  # thinning can end that without any request
        return True
    lacks_bytes = renewed.promised_bytes < min(message.claim_bytes, renewed.quota_bytes)
    return lacks_bytes or renewed.promised_inodes < min(message.claim_inodes, renewed.quota_inodes)


class IdleSessions:
    """Answers renewals from memory where it can, and else with ``renew``. The task ``run`` must be running."""

    def __init__(
        self, renew: Renew, rows: IdleRows, roster: Roster, activity: Activity, lease_s: float
    ) -> None:
        self._renew, self._rows, self._roster = renew, rows, roster
        self._activity, self._lease_s = activity, lease_s
        self._sessions: dict[tuple[int, ...], _Session] = {}
        self._versions: WeakValueDictionary[_Scope, _Version] = WeakValueDictionary()
        self._changing = Counter[_Scope]()
        self._numbers = itertools.count(1)
        self._rows_in_use: set[int] = set()
        self._abandoned = asyncio.Event()

    def begin_change(self, identity: Identity) -> None:
        """A request begins that may change this space or its sessions. ``end_change`` must follow."""
        # The cluster clock is not saved while the cluster is quiet. Have it saved before this request stores a time.
        self._activity.note()
        for scope in _scopes(identity):
            self._changing[scope] += 1

    def end_change(self, identity: Identity) -> None:
        """The request has ended, in whatever way."""
        for scope in _scopes(identity):
            self._changing[scope] -= 1
            if not self._changing[scope]:
                self._changing.pop(scope)
        self._changed(identity)

    def look_for_abandoned(self) -> None:
        """Make ``run`` end the rows of metaservers that are gone, because one may just have gone."""
        self._abandoned.set()

    def distrust_rows(self) -> None:
        """Give up all rows, because a failover of the database may have lost some. The sessions get new rows.

        Their stored expiries may be outdated, so the caller must ensure that no session is fenced for one lease time.
        """
        self._rows_in_use.clear()
        for session in self._sessions.values():
            session.row = 0
        self._abandoned.set()

    async def renew(self, identity: Identity, message: SessionRef) -> SessionRenewed:
        """The handler of SESSION_RENEW."""
        key = identity.space, identity.user, identity.grant, message.session, message.incarnation
        request = replace(identity, exp=0), message
        session = self._sessions.get(key)
        if session is not None and session.request == request:
            return await self._renew_again(session, identity, message)
        # A renewal that asks for another reservation, or has other quotas, can change the reservations of other
        # sessions.
        self.begin_change(identity)
        try:
            renewed = await self._renew(identity, message, False)
        finally:
            self.end_change(identity)
        if (session := self._sessions.get(key)) is not None:
            session.request, session.heard_s = request, uptime_s()
        elif len(self._sessions) < SESSIONS_MAX:
            self._sessions[key] = _Session(request, uptime_s())
        return renewed

    async def run(self) -> None:
        """Let the sessions expire that are not renewed any more, until cancelled."""
        looked_s = float("-inf")
        while True:
            try:
                oldest_s = uptime_s() - self._lease_s
                await self._forget([key for key, each in self._sessions.items() if each.heard_s <= oldest_s])
                if self._abandoned.is_set() or uptime_s() > looked_s + ABANDONED_EVERY_S:
                    self._abandoned.clear()
                    await self._rows.end_abandoned(self._rows_in_use.__contains__)
                    looked_s = uptime_s()
            except Unavailable as error:
                _log.info("put off", job="idle sessions", reason=error.message)
                self._abandoned.set()
                await asyncio.sleep(1.0)
            oldest_s = min((each.heard_s for each in self._sessions.values()), default=uptime_s())
            with suppress(TimeoutError):
                async with asyncio.timeout(max(SHORTEST_PAUSE_S, oldest_s + self._lease_s - uptime_s())):
                    await self._abandoned.wait()

    async def _renew_again(
        self, session: _Session, identity: Identity, message: SessionRef
    ) -> SessionRenewed:
        versions = [self._version_of(scope) for scope in _scopes(identity)]
        last, members = session.answer, self._roster.members
        # Other metaservers do not tell this one about the owner's other spaces.
        sees_changes = len(members) == 1 or not _shares_quota(identity)
        # A session that lacks quota is not idle: another session's reservation can expire without any request.
        is_waiting = last is not None and _lacks_quota(message, last.renewed)
        is_idle = False
        if (
            last is None
            or last.versions != versions
            or last.members is not members
            or not sees_changes
            or is_waiting
        ):
            session.repeats = 0
        elif is_idle := self._may_extend(session, last):
            session.heard_s = uptime_s()
            if self._is_fresh(last):
                return last.renewed
        # Invalidate the last answer first, so that it is not repeated if the database fails or refuses below.
        session.answer = last and last._replace(row=0)
        session.repeats += 1
        if session.repeats >= IDLE_AFTER_RENEWALS and not session.row:
            await self._add_row(session, identity.space, message)
        before = versions, members, session.row, self._activity.count, uptime_s()
        renewed = await self._renew(identity, message, is_idle)
        session.answer, session.heard_s = _Answer(renewed, *before), uptime_s()
        return renewed

    def _may_extend(self, session: _Session, last: _Answer) -> bool:
        is_alive = uptime_s() < session.heard_s + self._lease_s
        return is_alive and last.row in self._rows_in_use and self._roster.is_current

    def _is_fresh(self, last: _Answer) -> bool:
        age_max_s = QUIET_AGE_MAX_S
        if last.activity != self._activity.count:
            age_max_s = min(BUSY_AGE_MAX_S, len(self._sessions) / REFRESHES_PER_S)
        return uptime_s() < last.asked_s + age_max_s

    def _version_of(self, scope: _Scope) -> _Version:
        return _Version() if scope in self._changing else self._versions.setdefault(scope, _Version())

    def _changed(self, identity: Identity) -> None:
        self._activity.note()
        for scope in _scopes(identity):
            self._versions.pop(scope, None)

    async def _add_row(self, session: _Session, space: SpaceId, message: SessionRef) -> None:
        number = next(self._numbers)
        self._rows_in_use.add(number)
        try:
            await self._rows.add(number, space, message)
            if number in self._rows_in_use and not session.is_forgotten and not session.row:
                session.row = number
        finally:
            if session.row != number:
                self._rows_in_use.discard(number)
                self._abandoned.set()

    async def _forget(self, keys: list[tuple[int, ...]]) -> None:
        sessions = [self._sessions.pop(key) for key in keys]
        for session in sessions:
            session.is_forgotten = True
            self._rows_in_use.discard(session.row)
            self._activity.note()  # have the cluster clock saved before the expiry is stored
        try:
            await self._rows.end({each.row: uptime_s() - each.heard_s for each in sessions if each.row})
        except BaseException:
            self._abandoned.set()
            raise
        for session in sessions:
            self._changed(session.request[0])  # its part of the quota is free
