"""Keeps an append in one piece, although the kernel may send it in several requests.

The kernel ends a request at the end of a page that it has not cached, and at the largest size of a request. It does not
say that more will follow. If another device got the file's lease between two such requests, its line would land inside
ours. So after a request that looks like the beginning of a longer append, a recall of the file waits a moment.

A mount normally hands a file's lease to another device only after uploading its dirty bytes, but a busy log file always
has some. So the mount can pause the file's writers until the handover.
"""

import mmap
from collections.abc import Callable, Iterable
from typing import Final

import trio

from cloudverge_client.waiting import Signal

REST_WITHIN_S: Final = 0.5  # the kernel sends the next request at once, unless the machine is very busy
# The longest pause; on a busy network, the last bytes of a log queue for seconds behind other uploads.
PAUSE_S: Final = 10.0
# No kernel splits a write because of its size if it is smaller than this.
SMALLEST_LIMIT_BYTES: Final = 128 << 10


def may_continue(offset: int, length: int) -> bool:
    """Whether the kernel may have cut this request from a longer write. ``offset`` is as the kernel sent it."""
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
        """End the pause of the files for which ``is_done`` is true."""
        self.paused = {ino: until for ino, until in self.paused.items() if not is_done(ino)}
        self._resumed.notify()

    async def pause_ended(self, ino: int) -> None:
        """Wait until the pause of this file has ended.

        A request that may continue an incomplete append does not wait.
        """
        if ino not in self._expected():
            with trio.move_on_at(self.paused[ino]):
                await self._resumed.until(lambda: ino not in self.paused)

    async def admit(self, ino: int) -> None:
        """Delay a new append while its file is paused or ``finish`` runs.

        The rest of an incomplete append is not delayed.
        """
        if ino in self.paused:
            await self.pause_ended(ino)
        if self._finishing is not None and ino not in self._incomplete:
            await self._finishing.wait()

    def stored(self, ino: int, offset: int, length: int) -> None:
        """Note that one request of an append has been stored, and whether another may follow."""
        if may_continue(offset, length):
            self._incomplete[ino] = trio.current_time() + REST_WITHIN_S
        elif self._incomplete.pop(ino, None):
            self._completed.notify()

    def closed(self, ino: int) -> None:
        """Stop waiting for the rest of an append, because no program has this file open any more."""
        if self._incomplete.pop(ino, None):
            self._completed.notify()

    async def finish(self, is_leaving: Callable[[int], bool]) -> None:
        """Wait at most REST_WITHIN_S for the rest of the appends to the files for which ``is_leaving`` is true.

        The caller must block changes of these files before its next await, or a new append could begin.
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
