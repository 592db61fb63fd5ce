"""File locks: which requests conflict, and which is granted next (fcntl(2), flock(2)). Pure.

A mount uses these rules for its programs, and the metaserver for spaces that several mounts share.

A file has two independent kinds of locks: locks of byte ranges, and flock(2) locks of the whole file. POSIX locks and
locks of open file descriptions are both range locks; they differ only in their owner. The claims of one owner on a file
are sorted by their start and never overlap. Neighbouring claims of the same mode are merged. Invariants:

- Two claims of different owners on one file and of one kind never collide.
- A waiting request collides with another claim, or waits politely (below). Every change that may end a wait checks all
  waiting requests in the order of their arrival, so no wake-up is lost. An owner's own claims never block its requests.
- A request that would close a cycle of waiting POSIX owners is refused (EDEADLK), as Linux does for local files. A
  request that waits already is refused, too, when a grant to another owner closes a cycle.
- The numbers of locks and of waiting requests are bounded (ENOLCK).

Politeness: a new request that collides with an earlier waiting request lets that one go first. Otherwise, readers in
quick succession would block a writer for ever. The caller ends this with ``hurry`` after a while, because the owner of
the lock may be waiting for this reader (``flock -s F flock -s F true``). An owner that already has a lock of the file
is never polite, and neither is a request that does not want to wait.
"""

import enum
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from cloudverge_protocol.errors import Code, Refused

END_MAX: Final = (1 << 63) - 1  # the end of a lock that reaches to the end of the file, wherever that is
LOCKS_MAX: Final = 20_000
WAITERS_MAX: Final = 2_000
_start_of: Final = attrgetter("start")
_end_of: Final = attrgetter("end")


class Claim(NamedTuple):
    """A range that an owner has locked or wants to lock. It includes ``end``, as in the FUSE protocol.

    ``pid`` is the process of the last request. It does not influence any decision.
    """

    owner: int
    start: int
    end: int
    exclusive: bool
    pid: int


def collide(one: Claim, other: Claim) -> bool:
    """Whether the two claims exclude each other."""
    return (
        one.owner != other.owner
        and (one.exclusive or other.exclusive)
        and one.start <= other.end
        and other.start <= one.end
    )


def within(mine: Sequence[Claim], start: int, end: int) -> tuple[int, int]:
    """Indices [low, high) of the claims of one owner that overlap this range."""
    low = bisect_left(mine, start, key=_end_of)
    return low, bisect_right(mine, end, lo=low, key=_start_of)


def without(mine: Sequence[Claim], start: int, end: int) -> list[Claim]:
    """The claims of one owner after it has unlocked this range."""
    low, high = within(mine, start, end)
    left = list(mine[:low])
    for claim in mine[low:high]:
        if claim.start < start:
            left.append(claim._replace(end=start - 1))
        if claim.end > end:
            left.append(claim._replace(start=end + 1))
    left += mine[high:]
    return left


def including(mine: Sequence[Claim], new: Claim) -> list[Claim]:
    """The claims of one owner with ``new``, which replaces its claims in that range."""
    claims = without(mine, new.start, new.end)
    low = high = bisect_left(claims, new.start, key=_start_of)
    if low and claims[low - 1].end == new.start - 1 and claims[low - 1].exclusive == new.exclusive:
        low -= 1
        new = new._replace(start=claims[low].start)
    if high < len(claims) and claims[high].start == new.end + 1 and claims[high].exclusive == new.exclusive:
        new = new._replace(end=claims[high].end)
        high += 1
    claims[low:high] = [new]
    return claims


class Key(NamedTuple):
    """The locks of one kind of one file."""

    ino: int
    is_flock: bool


class Outcome(enum.Enum):
    """The end of a wait."""

    GRANTED = enum.auto()
    DEADLOCK = enum.auto()
    CROWDED = enum.auto()  # the range was free, but there are too many locks
    GONE = enum.auto()  # the owner has ended
    MOVED = enum.auto()  # the metaserver decides from now on


class Waiter:
    """A request that waits for a claim. ``outcome`` is None until the wait ends.

    A ``paused`` request keeps its place, but must not be granted, because the caller may cancel it.
    """

    __slots__ = ("claim", "key", "outcome", "paused", "polite")

    def __init__(self, key: Key, claim: Claim, *, polite: bool) -> None:
        self.key = key
        self.claim = claim
        self.polite = polite
        self.paused = False
        self.outcome: Outcome | None = None


class LockRules:
    """All locks. ``decided`` is called for each waiter whose wait ends. It must not call methods of this class."""

    def __init__(
        self,
        decided: Callable[[Waiter], None],
        locks_max: int = LOCKS_MAX,
        waiters_max: int = WAITERS_MAX,
    ) -> None:
        self._decided = decided
        self._locks_max = locks_max
        self._waiters_max = waiters_max
        self._held: dict[Key, dict[int, list[Claim]]] = {}
        self._waiting: dict[Key, list[Waiter]] = {}
        self._waits_of: dict[int, list[Waiter]] = {}  # owner of range locks -> its waits, on all files
        self.locks = 0
        self.waiters = 0

    def __bool__(self) -> bool:
        """Whether there are locks or waiting requests."""
        return bool(self._held or self._waiting)

    # --- asking ------------------------------------------------------------------------------------------

    def first_conflict(self, key: Key, claim: Claim) -> Claim | None:
        """The first claim that conflicts with this one; None if it could be granted now."""
        return min(self._conflicts(key, claim), key=lambda held: held.start, default=None)

    def held(self, key: Key, owner: int, start: int = 0, end: int = END_MAX) -> list[Claim]:
        """The locks of an owner in a range."""
        mine = self._held.get(key, {}).get(owner, ())
        if not mine:  # a shortcut, because each close of a file calls this
            return []
        low, high = within(mine, start, end)
        return [
            claim._replace(start=max(claim.start, start), end=min(claim.end, end)) for claim in mine[low:high]
        ]

    def owners(self) -> list[tuple[Key, int]]:
        """All owners of locks."""
        return [(key, owner) for key, claims in self._held.items() for owner in claims]

    def attempt(self, key: Key, claim: Claim) -> bool:
        """Grant a claim if it is free now. Raises Refused(NO_LOCKS)."""
        self._unlock_to_convert(key, claim)
        if any(self._conflicts(key, claim)):
            return False
        self._take(key, claim)
        self._settle(key, {claim.owner})
        return True

    def ask(self, key: Key, claim: Claim) -> Waiter | None:
        """Grant a claim now (returns None), or add a waiting request. Raises Refused: DEADLOCK, NO_LOCKS."""
        self._unlock_to_convert(key, claim)
        blocked = any(self._conflicts(key, claim))
        polite = claim.owner not in self._held.get(key, ())
        if not blocked and not (polite and self._is_behind(claim, self._waiting.get(key, ()))):
            self._take(key, claim)
            self._settle(key, {claim.owner})
            return None
        if self.waiters >= self._waiters_max:
            raise Refused(Code.NO_LOCKS, f"{self.waiters} requests wait for locks already")
        if blocked and self._closes_circle(key, claim):
            raise Refused(Code.DEADLOCK, "the owners of the lock wait for locks of this process")
        return self._enqueue(Waiter(key, claim, polite=polite))

    def hurry(self, waiter: Waiter) -> None:
        """End the politeness of a request, and its pause."""
        waiter.polite = waiter.paused = False
        self._settle(waiter.key, set())

    def withdraw(self, waiter: Waiter) -> None:
        """End a waiting request. Does nothing if it has an outcome."""
        if waiter.outcome is None:
            self._dequeue(waiter)
            self._settle(waiter.key, set())

    def replace(self, key: Key, owner: int, start: int, end: int, wanted: Sequence[Claim]) -> bool:
        """Replace an owner's claims in a range by those of ``wanted`` that conflict with no other owner.

        Returns whether all of ``wanted`` were taken. Raises Refused(NO_LOCKS).
        """
        free = [each for each in wanted if start <= each.start <= each.end <= end]
        free = [each for each in free if not any(self._conflicts(key, each))]
        inner: list[Claim] = []
        for claim in free:
            inner = including(inner, claim)
        mine = self._held.get(key, {}).get(owner, [])
        claims = sorted((*without(mine, start, end), *inner), key=_start_of)
        for claim in (*inner[:1], *inner[-1:]):  # merge the outer ones with adjacent claims
            claims = including(claims, claim)
        self._put(key, owner, mine, claims)
        self._settle(key, {owner})
        return len(free) == len(wanted)

    # --- releasing --------------------------------------------------------------------------------------

    def release(self, key: Key, owner: int, start: int = 0, end: int = END_MAX) -> None:
        """Release a range. Raises Refused(NO_LOCKS) if this splits a lock and there are too many."""
        mine = self._held.get(key, {}).get(owner)
        if mine is not None:
            self._put(key, owner, mine, without(mine, start, end))
            self._settle(key, set())

    def forget(self, key: Key, owner: int) -> None:
        """The owner has ended: remove its locks and its waiting requests."""
        for waiter in [each for each in self._waiting.get(key, ()) if each.claim.owner == owner]:
            self._decide(waiter, Outcome.GONE)
        self.release(key, owner)
        self._settle(key, set())

    def end_waits(self) -> None:
        """End all waits with ``Outcome.MOVED``, so that the requests are repeated at the metaserver."""
        for waiter in [waiter for waiters in self._waiting.values() for waiter in waiters]:
            self._decide(waiter, Outcome.MOVED)

    # --- locks ------------------------------------------------------------------------------------

    def _conflicts(self, key: Key, claim: Claim) -> Iterable[Claim]:
        for owner, claims in self._held.get(key, {}).items():
            if owner != claim.owner:
                low, high = within(claims, claim.start, claim.end)
                yield from (held for held in claims[low:high] if collide(held, claim))

    def _unlock_to_convert(self, key: Key, claim: Claim) -> None:
        """Release an owner's flock(2) lock before it changes between shared and exclusive, as Linux does.

        Waiting requests can then be granted first. Otherwise, two owners that both convert a shared lock would wait for
        each other for ever.
        """
        mine = self._held.get(key, {}).get(claim.owner) if key.is_flock else None
        if mine and mine[0].exclusive != claim.exclusive:
            self.release(key, claim.owner)

    def _take(self, key: Key, claim: Claim) -> None:
        mine = self._held.get(key, {}).get(claim.owner, [])
        self._put(key, claim.owner, mine, including(mine, claim))

    def _put(self, key: Key, owner: int, mine: list[Claim], claims: list[Claim]) -> None:
        growth = len(claims) - len(mine)
        if growth > 0 and self.locks + growth > self._locks_max:
            raise Refused(Code.NO_LOCKS, f"there are {self.locks} locks already")
        self.locks += growth
        if claims:
            self._held.setdefault(key, {})[owner] = claims
        elif mine:
            del self._held[key][owner]
            if not self._held[key]:
                del self._held[key]

    # --- waiting requests ---------------------------------------------------------------------------------------

    def _enqueue(self, waiter: Waiter) -> Waiter:
        self._waiting.setdefault(waiter.key, []).append(waiter)
        if not waiter.key.is_flock:
            self._waits_of.setdefault(waiter.claim.owner, []).append(waiter)
        self.waiters += 1
        return waiter

    def _dequeue(self, waiter: Waiter) -> None:
        owner = waiter.claim.owner
        self._waiting[waiter.key].remove(waiter)
        if not self._waiting[waiter.key]:
            del self._waiting[waiter.key]
        if not waiter.key.is_flock:
            self._waits_of[owner].remove(waiter)
            if not self._waits_of[owner]:
                del self._waits_of[owner]
        self.waiters -= 1

    def _decide(self, waiter: Waiter, outcome: Outcome) -> None:
        self._dequeue(waiter)
        waiter.outcome = outcome
        self._decided(waiter)

    def _is_behind(self, claim: Claim, earlier: Iterable[Waiter]) -> bool:
        return any(collide(claim, other.claim) for other in earlier)

    def _settle(self, key: Key, granted: set[int]) -> None:
        """Grant waiting requests in their order, until none is free. ``granted``: the owners of new locks."""
        while key in self._waiting:
            still: list[Waiter] = []
            before = self.waiters
            for waiter in list(self._waiting[key]):
                if self._must_wait(waiter, still):
                    still.append(waiter)
                else:
                    granted.add(waiter.claim.owner)
                    self._grant(waiter)
            if self.waiters == before:
                break
        if not granted.isdisjoint(self._waits_of):
            self._break_circles(key)

    def _must_wait(self, waiter: Waiter, earlier: list[Waiter]) -> bool:
        if waiter.paused or any(self._conflicts(waiter.key, waiter.claim)):
            return True
        return waiter.polite and self._is_behind(waiter.claim, earlier)

    def _grant(self, waiter: Waiter) -> None:
        try:
            self._take(waiter.key, waiter.claim)
        except Refused:
            self._decide(waiter, Outcome.CROWDED)
        else:
            self._decide(waiter, Outcome.GRANTED)

    # --- cycles -----------------------------------------------------------------------------------------

    def _closes_circle(self, key: Key, claim: Claim) -> bool:
        """Whether an owner that blocks this claim waits, directly or through others, for the owner of the claim."""
        if key.is_flock:
            return False
        seen: set[int] = set()
        todo = [held.owner for held in self._conflicts(key, claim)]
        while todo:
            owner = todo.pop()
            if owner == claim.owner:
                return True
            if owner not in seen:
                seen.add(owner)
                for waiter in self._waits_of.get(owner, ()):
                    todo.extend(held.owner for held in self._conflicts(waiter.key, waiter.claim))
        return False

    def _break_circles(self, key: Key) -> None:
        """An owner with several threads can get a lock while it waits for another one. Refuse new cycles."""
        before = self.waiters
        for waiter in list(self._waiting.get(key, ())):
            if self._closes_circle(key, waiter.claim):
                self._decide(waiter, Outcome.DEADLOCK)
        if self.waiters != before:
            self._settle(key, set())
