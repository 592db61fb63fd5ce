"""Lets long loops give way to all other work of the event loop, which in a server also serves other users.

A thread would not help: it holds the GIL, and the event loop would have to wait for the GIL after each system call.
Instead, long loops take turns, and each turn begins when nothing else is ready to run.
"""

import heapq
import time
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from operator import itemgetter
from typing import Any, Final

import trio

FREE_S: Final = 0.005  # a loop that ends within this time never waits
TURN_S: Final = 0.001
IDLE_PASS_S: Final = 0.00025  # a shorter pass of the event loop means that no other task has run
WAIT_MAX_S: Final = 0.01  # the longest wait for a turn, so that a busy server still finishes long requests
SORTED_AT_ONCE: Final = 128

_QUEUE: Final = trio.lowlevel.RunVar[trio.StrictFIFOLock | None]("the queue of long loops")


class Pace:
    """Paces one loop. ``rest_s`` is a pause after each turn, for a loop that gives other tasks much to do."""

    def __init__(self, rest_s: float = 0.0) -> None:
        self._rest_s = rest_s
        self._until_s = time.monotonic() + FREE_S

    async def give_way(self) -> None:
        """Call this in each round of the loop. If the turn is over, it waits for the next one."""
        if time.monotonic() < self._until_s:
            return
        if self._rest_s:
            await trio.sleep(self._rest_s)
        if (queue := _QUEUE.get(None)) is None:
            _QUEUE.set(queue := trio.StrictFIFOLock())
        async with queue:
            last_s = time.monotonic() + WAIT_MAX_S
            while (began_s := time.monotonic()) < last_s:
                await trio.lowlevel.checkpoint()
                if time.monotonic() < began_s + IDLE_PASS_S:
                    break
        self._until_s = time.monotonic() + TURN_S


class _Paced[T](AsyncIterator[T]):
    """The iterator of ``paced``. It is no generator, because trio warns of a generator that a loop leaves early."""

    def __init__(self, items: Iterable[T]) -> None:
        self._items, self._pace = iter(items), Pace()

    async def __anext__(self) -> T:
        await self._pace.give_way()
        for item in self._items:
            return item
        raise StopAsyncIteration


def paced[T](items: Iterable[T]) -> AsyncIterator[T]:
    """The items, for a loop that gives way."""
    return _Paced(items)


async def sorted_in_turns[T](
    items: Sequence[T], key: Callable[[T], Any], *, reverse: bool = False
) -> list[T]:
    """Like ``sorted``, but gives way to other work meanwhile."""
    first = itemgetter(0)
    runs = [
        sorted(((key(item), item) for item in items[at : at + SORTED_AT_ONCE]), key=first, reverse=reverse)
        async for at in paced(range(0, len(items), SORTED_AT_ONCE))
    ]
    return [item async for _, item in paced(heapq.merge(*runs, key=first, reverse=reverse))]
