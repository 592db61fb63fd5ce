"""The ways to wait: for the next attempt, for the next round of periodic work, and for local state.

Other modules of the client do not sleep, except those that ``tests/test_house.py`` lists.
"""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final, Self

import trio

from cloudverge_protocol.errors import CloudVergeError, Unavailable

DOUBLINGS_MAX: Final = 30
# Idle tasks wake at multiples of this time. It is less than a third of the usual duration of a session lease, so the
# session's renewals can use the same wake-ups.
IDLE_TICK_S: Final = 3.0
IDLE_AFTER_S: Final = 20.0


def is_unavailable(error: CloudVergeError) -> bool:
    """Whether the error is usually worth a retry."""
    return isinstance(error, Unavailable)


@dataclass(frozen=True)
class RetryPolicy:
    """Which errors lead to another attempt, after which pauses, and for how long.

    The pause doubles from ``first_s`` up to ``longest_s``, if that is given. ``within_s`` counts from the beginning of
    the first attempt, and only prevents further attempts: a running one is not cancelled.
    """

    first_s: float
    longest_s: float = 0.0
    within_s: float = math.inf
    retries: Callable[[CloudVergeError], bool] = is_unavailable

    def within(self, seconds: float) -> Self:
        """A copy of this policy with another ``within_s``."""
        return replace(self, within_s=seconds)

    def pause_s(self, failures: int = 1) -> float:
        """The pause after this number of failures in a row."""
        doubled_s = math.ldexp(self.first_s, min(failures - 1, DOUBLINGS_MAX))
        return max(self.first_s, min(self.longest_s, doubled_s))

    async def pause(self, failures: int = 1, *, at_least_s: float = 0.0) -> None:
        """Sleep before a retry. For loops that do more between their attempts than ``call`` does."""
        await trio.sleep(max(at_least_s, self.pause_s(failures)))

    async def call[T](self, action: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """The result of the first attempt that succeeds. Raises the error of the last one."""
        deadline, failures = trio.current_time() + self.within_s, 0
        while True:
            try:
                return await action(*arguments)
            except CloudVergeError as error:
                failures += 1
                if not self.retries(error) or trio.current_time() + self.pause_s(failures) > deadline:
                    raise
            await self.pause(failures)


def tick_within(pause_s: float) -> float:
    """The time at which a periodic pause ends, rounded down to a whole second or a multiple of IDLE_TICK_S.

    The rounding lets a mount wake up once for all its periodic tasks.
    """
    end, step_s = trio.current_time() + pause_s, IDLE_TICK_S if pause_s >= IDLE_TICK_S else 1
    return end // step_s * step_s if 1 <= pause_s < math.inf else end


class IdlePace:
    """Slows a periodic task down to one round in IDLE_TICK_S when it has had no work for a while.

    It never stops the task, so work of which ``has_work`` does not know is only delayed.
    """

    def __init__(self) -> None:
        self._idle_at: float | None = None

    def pause_s(self, usual_s: float, has_work: object) -> float:
        """The next pause."""
        now = trio.current_time()
        if has_work or self._idle_at is None:
            self._idle_at = now + IDLE_AFTER_S
        return usual_s if now < self._idle_at else max(usual_s, IDLE_TICK_S)


class Rounds:
    """``async for _ in Rounds(5):`` repeats its block for ever, with a pause of up to five seconds before each round.

    With ``rest``, a pause is at least this many times as long as the last round. For ``has_work``, see ``IdlePace``.
    """

    def __init__(
        self,
        pause_s: float,
        *,
        rest: float = 0,
        at_once: bool = False,
        has_work: Callable[[], object] = lambda: True,
    ) -> None:
        self._pace, self._has_work = IdlePace(), has_work
        self._pause_s, self._rest, self._at_once = pause_s, rest, at_once
        self._began_at = trio.current_time()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> None:
        if not self._at_once:
            rest_s = self._rest * (trio.current_time() - self._began_at)
            pause_s = self._pace.pause_s(self._pause_s, self._has_work())
            await trio.sleep_until(max(tick_within(pause_s), trio.current_time() + rest_s))
        self._began_at, self._at_once = trio.current_time(), False


class Signal:
    """The owner of some state calls ``notify`` after a change. Others wait for a condition on this state."""

    def __init__(self) -> None:
        self._event: trio.Event | None = None

    def notify(self) -> None:
        """Wake all waiting tasks. It costs little if there are none."""
        if self._event is not None:
            self._event.set()
            self._event = None

    async def wait(self) -> None:
        """Wait for the next change."""
        if self._event is None:
            self._event = trio.Event()
        await self._event.wait()

    async def until(self, holds: Callable[[], object], within_s: float = math.inf) -> bool:
        """Wait until the condition holds, for at most ``within_s``, and return whether it does.

        It does not suspend if the condition holds already.
        """
        with trio.move_on_after(within_s):
            while not holds():
                await self.wait()
            return True
        return False
