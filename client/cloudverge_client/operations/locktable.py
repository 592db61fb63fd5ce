"""The interface of a table of file locks, and an implementation that adds waiting to the pure ``lockrules``.

``MountLocks`` implements the interface for one mount, and ``sharedlocks`` for all mounts of a space.

- A call that returns has the lock. A call that raises, also ``Cancelled``, does not have it. So every lock has an owner
  that knows of it.
- Waiting has no time limit. It ends with the lock, with a cancellation, or with the end of the owner.

Releasing a lock must never wait.
"""

from typing import Final, Protocol

import trio

from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.lockrules import END_MAX, Claim, Key, LockRules, Outcome, Waiter

POLITE_S: Final = 2.0  # for this time, a reader lets an earlier waiting writer go first

_REFUSALS: Final = {
    Outcome.DEADLOCK: (Code.DEADLOCK, "the owners of the lock wait for locks of this process"),
    Outcome.CROWDED: (Code.NO_LOCKS, "there are too many locks"),
    Outcome.GONE: (Code.BAD_HANDLE, "the file was closed during the wait for its lock"),
}


class Moved(Exception):
    """Not an error: the metaserver has taken over the locks from this mount, so the request must be sent there."""


class LockTable(Protocol):
    """File locks. A ``Key`` is an inode and the kind of lock (flock or fcntl). A ``Claim`` is an owner and a range."""

    async def test(self, key: Key, claim: Claim) -> Claim | None:
        """A claim that conflicts with this one, or None."""

    async def attempt(self, key: Key, claim: Claim) -> bool:
        """Take a lock if it is free. Returns whether it was. Raises Refused(NO_LOCKS)."""

    async def acquire(self, key: Key, claim: Claim) -> None:
        """Take a lock, waiting without a time limit. Raises Refused: DEADLOCK, NO_LOCKS, BAD_HANDLE (owner ended)."""

    async def release(self, key: Key, owner: int, start: int = 0, end: int = END_MAX) -> None:
        """Release a range. Raises Refused(NO_LOCKS) if this splits a lock and there are too many."""

    async def forget(self, key: Key, owner: int) -> None:
        """The owner has ended: end its locks and waiting requests."""

    def holds(self, key: Key, owner: int) -> bool:
        """Whether this owner has a lock of the file."""

    def take_away(self, key: Key, owner: int) -> None:
        """End all locks of this owner at once."""

    async def is_open_elsewhere(self, ino: int) -> bool:
        """Whether a program on another device has this file open. This mount must hold its lease."""


class MountLocks:
    """The ``LockTable`` of one mount."""

    def __init__(self) -> None:
        self._parked: dict[Waiter, trio.lowlevel.Task] = {}
        self.rules = LockRules(self._wake)

    def holds(self, key: Key, owner: int) -> bool:
        """See ``LockTable``."""
        return bool(self.rules.held(key, owner))

    def take_away(self, key: Key, owner: int) -> None:
        """See ``LockTable``."""
        self.rules.release(key, owner)

    async def is_open_elsewhere(self, ino: int) -> bool:
        """See ``LockTable``."""
        return False

    def _wake(self, waiter: Waiter) -> None:
        task = self._parked.pop(waiter, None)
        if task is not None:
            trio.lowlevel.reschedule(task)

    async def test(self, key: Key, claim: Claim) -> Claim | None:
        """See ``LockTable``."""
        return self.rules.first_conflict(key, claim)

    async def attempt(self, key: Key, claim: Claim) -> bool:
        """See ``LockTable``."""
        return self.rules.attempt(key, claim)

    async def acquire(self, key: Key, claim: Claim) -> None:
        """See ``LockTable``."""
        waiter = self.rules.ask(key, claim)
        if waiter is None:
            return
        try:
            await self._decision(waiter)
        finally:
            self.rules.withdraw(waiter)
        if waiter.outcome is Outcome.MOVED:
            raise Moved
        if waiter.outcome in _REFUSALS:
            raise Refused(*_REFUSALS[waiter.outcome])

    async def _decision(self, waiter: Waiter) -> None:
        """Wait for the outcome of a request.

        No await may follow once the lock is granted: a cancellation there would leave a lock of which its owner does
        not know.
        """
        if waiter.polite:
            with trio.move_on_after(POLITE_S):
                await self._park(waiter)
            if waiter.outcome is None:
                self.rules.hurry(waiter)
        if waiter.outcome is None:
            await self._park(waiter)

    async def _park(self, waiter: Waiter) -> None:
        """Wait for the outcome. From the moment of a cancellation, the request is not granted any more."""
        self._parked[waiter] = trio.lowlevel.current_task()

        def abort(_: object) -> trio.lowlevel.Abort:
            waiter.paused = True
            del self._parked[waiter]
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)

    async def release(self, key: Key, owner: int, start: int = 0, end: int = END_MAX) -> None:
        """See ``LockTable``."""
        if self.rules:
            self.rules.release(key, owner, start, end)

    async def forget(self, key: Key, owner: int) -> None:
        """See ``LockTable``."""
        if self.rules:
            self.rules.forget(key, owner)
