"""Keeps an append in one piece, although the kernel may send it in several requests.

The kernel ends a request at the end of a page that it has not cached, and at the largest size of a request. It does not
say that more will follow. If another device got the file between two such requests, its line would land inside ours.
So a file stays here for a moment after a request that looks like the beginning of a longer append.

A busy log is never without dirty bytes, so no other device could get it. For that, its writers can be paused here.
"""

import mmap
from collections.abc import Callable, Iterable
from typing import Final

import trio

from cloudverge_client.waiting import Signal

REST_WITHIN_S: Final = 0.5  # the kernel sends the next request at once, unless the machine is very busy
PAUSE_S: Final = 10.0  # on a full network, the last bytes of a log follow seconds of other uploads
SMALLEST_LIMIT_BYTES: Final = 128 << 10  # no kernel cuts a request for its size below this


def may_continue(offset: int, length: int) -> bool:
    """Whether the kernel may have cut this request from a longer write. ``offset`` is the kernel's. Pure."""
    if (offset + length) % mmap.PAGESIZE:
        return False
    return bool(offset % mmap.PAGESIZE) or length >= SMALLEST_LIMIT_BYTES


class Appends:
    """The open files whose last append may be incomplete."""

    def __init__(self) -> None:
        self._incomplete: dict[int, float] = {}  # inode -> the time until which the rest is expected
        self._completed = Signal()
        self._finishing: trio.Event | None = None
        self.paused: dict[int, float] = {}  # inode -> the end of its pause
        self._resumed = Signal()

    def pause(self, logs: Iterable[int]) -> None:
        """Hold back all writes to these files until ``resume``, or for PAUSE_S."""
        now = trio.current_time()
        running = {ino: until for ino, until in self.paused.items() if now < until}
        self.paused = dict.fromkeys(logs, now + PAUSE_S) | running

    def resume(self, is_done: Callable[[int], bool]) -> None:
        """End the pause of these files."""
        self.paused = {ino: until for ino, until in self.paused.items() if not is_done(ino)}
        self._resumed.notify()

    async def pause_ended(self, ino: int) -> None:
        """Wait before a write to a file in ``paused``. The rest of an append passes."""
        if ino not in self._expected():
            with trio.move_on_at(self.paused[ino]):
                await self._resumed.until(lambda: ino not in self.paused)

    async def admit(self, ino: int) -> None:
        """Hold back a new append while ``finish`` waits for others. The rest of an append passes."""
        if ino in self.paused:
            await self.pause_ended(ino)
        if self._finishing is not None and ino not in self._incomplete:
            await self._finishing.wait()

    def stored(self, ino: int, offset: int, length: int) -> None:
        """One request of an append has been stored."""
        if may_continue(offset, length):
            self._incomplete[ino] = trio.current_time() + REST_WITHIN_S
        elif self._incomplete.pop(ino, None):
            self._completed.notify()

    def closed(self, ino: int) -> None:
        """No program has this file open any more."""
        if self._incomplete.pop(ino, None):
            self._completed.notify()

    async def finish(self, is_leaving: Callable[[int], bool]) -> None:
        """Wait for the rest of the appends to these files, for at most REST_WITHIN_S.

        The caller must stop changes of the files before it suspends again.
        """
        self._finishing = finishing = trio.Event()
        try:
            with trio.move_on_after(REST_WITHIN_S):
                while any(map(is_leaving, expected := self._expected())):
                    with trio.move_on_at(min(until for ino, until in expected.items() if is_leaving(ino))):
                        await self._completed.wait()
        finally:
            self._finishing = None
            finishing.set()

    def _expected(self) -> dict[int, float]:
        now = trio.current_time()
        return {ino: until for ino, until in self._incomplete.items() if now < until}
