"""The file locks of one space in memory, for mounts that share the space. ``lockrules`` has the rules.

sqlite in WAL mode maps a file into the memory of all its processes. Devices cannot share memory, so using the database
on two devices would damage it. Each such process has a shared lock on byte 128 of the mapped file. So only one mount at
a time gets locks of this byte, and sqlite on the other devices reports that the database is locked.
"""

from collections.abc import Callable
from typing import Final

from cloudverge_metaserver.access.subtreenumbers import Scope
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import SessionId
from cloudverge_protocol.lockrules import Claim, Key, LockRules, Outcome, Waiter
from cloudverge_protocol.messages import Lock, LockedRange, LockOwner, Locks, OwnedLocks

POLITE_S: Final = 2.0  # for this time, a shared lock lets an earlier request for an exclusive one go first
OWNERS_MAX: Final = 5_000  # lock owners (processes or open files) of one session
WAL_BYTE: Final = 128
_OWNER_BITS: Final = 64
_REFUSALS: Final = {
    Outcome.DEADLOCK: Refused(Code.DEADLOCK, "the owners of the lock wait for locks of this process"),
    Outcome.CROWDED: Refused(Code.NO_LOCKS, "there are too many locks"),
}


def _owner(session: SessionId, owner: LockOwner) -> int:
    """A number for a lock owner that is unique in the space. A mount's own numbers are unique only in that mount."""
    return int(session) << _OWNER_BITS | owner.owner


def _claim(session: SessionId, owner: LockOwner, wanted: LockedRange) -> Claim:
    return Claim(_owner(session, owner), wanted.start, wanted.end, wanted.exclusive, wanted.pid)


class SpaceLocks:
    """The locks of one space. ``tell`` is called when a waiting request can be answered."""

    def __init__(self, tell: Callable[[], None]) -> None:
        self.rules = LockRules(lambda waiter: tell())
        self._waiters: dict[tuple[SessionId, int], Waiter] = {}
        self._owners: dict[SessionId, set[tuple[Key, int]]] = {}
        self._latest: dict[SessionId, int] = {}  # the number of each session's newest report (LOCKS)
        self._noted: dict[SessionId, int] = {}  # the number of its last report that was stored completely

    def ask(self, message: Lock, key: Key, waited_s: float) -> bool:
        """Whether the lock is granted now. If not, the request joins the queue, unless its ``wait_s`` is 0."""
        me, claim = message.session, _claim(message.session, message.owner, message.wanted)
        waiter = self._waiters.get((me, message.number))
        if waiter is None:
            if claim.start == claim.end == WAL_BYTE and self._has_locks_elsewhere(me, key):
                raise Refused(Code.LOCKED, "sqlite uses this database in WAL mode on another device")
            self._note_owner(me, key, claim.owner)
            if not message.wait_s:
                is_free = self.rules.attempt(key, claim)
                self._drop_idle(me, key, claim.owner)
                return is_free
            waiter = self.rules.ask(key, claim)
            if waiter is None:
                return True
            self._waiters[me, message.number] = waiter
        if waiter.outcome is None and waited_s >= POLITE_S:
            self.rules.hurry(waiter)
        if waiter.outcome is None:
            return False
        del self._waiters[me, message.number]
        if waiter.outcome in _REFUSALS:
            raise _REFUSALS[waiter.outcome]
        return waiter.outcome is Outcome.GRANTED

    def _has_locks_elsewhere(self, me: SessionId, key: Key) -> bool:
        """Whether another mount has locks on ``WAL_BYTE`` of this file."""
        others = (owner for session, owners in self._owners.items() if session != me for owner in owners)
        return any(file == key and self.rules.held(key, owner, WAL_BYTE, WAL_BYTE) for file, owner in others)

    def is_late(self, message: Lock) -> bool:
        """Whether a request that is not waiting yet is older than the mount's newest report.

        It may be a delayed duplicate, which must not take a lock that the mount has released since.
        """
        return message.number < self._latest.get(message.session, 0) and not self.is_waiting(message)

    def is_waiting(self, message: Lock) -> bool:
        """Whether the request is in the queue of waiters, where it keeps its place when the mount repeats it."""
        return (message.session, message.number) in self._waiters

    def _note_owner(self, me: SessionId, key: Key, owner: int) -> None:
        owners = self._owners.setdefault(me, set())
        if len(owners) >= OWNERS_MAX and (key, owner) not in owners:
            raise Refused(Code.NO_LOCKS, f"this mount has locks of {len(owners)} owners already")
        owners.add((key, owner))

    def _drop_idle(self, me: SessionId, key: Key, owner: int) -> None:
        """Do not count an owner that has no locks, unless one of its requests can still get one."""
        waits = any(each.key == key and each.claim.owner == owner for each in self._waiters.values())
        if not waits and not self.rules.held(key, owner):
            self._owners.get(me, set()).discard((key, owner))

    def is_newest(self, message: Locks) -> bool:
        """Whether this is the newest report of a mount, and was not noted completely before."""
        self._latest[message.session] = max(message.number, self._latest.get(message.session, 0))
        return self._latest[message.session] == message.number != self._noted.get(message.session)

    def noted(self, message: Locks) -> None:
        """Remember that this report is stored completely, so that a duplicate of it cannot undo later locks."""
        self._noted[message.session] = message.number

    def note(self, me: SessionId, owned: OwnedLocks, scope: Scope) -> bool:
        """Store the locks that a mount reports for one owner. Returns False if others have taken any of them."""
        key, owner = Key(scope.inward(owned.owner.ino), owned.owner.is_flock), _owner(me, owned.owner)
        waiter = self._waiters.pop((me, owned.ended), None)
        if waiter is not None:
            self.rules.withdraw(waiter)
        if owned.locks:
            self._note_owner(me, key, owner)
        claims = [_claim(me, owned.owner, lock) for lock in owned.locks]
        has_all = self.rules.replace(key, owner, owned.start, owned.end, claims)
        self._drop_idle(me, key, owner)
        return has_all

    def end(self, session: SessionId) -> None:
        """The session is closed or fenced."""
        for key in [key for key in self._waiters if key[0] == session]:
            self.rules.withdraw(self._waiters.pop(key))
        for file, owner in self._owners.pop(session, ()):
            self.rules.forget(file, owner)
        self._latest.pop(session, None)
        self._noted.pop(session, None)

    def in_the_way(self, message: Lock, key: Key) -> tuple[SessionId, LockedRange] | None:
        """The first lock that conflicts with this request, and its session."""
        found = self.rules.first_conflict(key, _claim(message.session, message.owner, message.wanted))
        if found is None:
            return None
        locked = LockedRange(found.start, found.end, found.exclusive, found.pid)
        return SessionId(found.owner >> _OWNER_BITS), locked
