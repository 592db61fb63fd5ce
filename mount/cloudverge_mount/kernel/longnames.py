"""Lets the long-lived names in the kernel expire, one by one, when a mount is no longer alone.

Example: a laptop has worked alone for an hour, and its kernel knows 200,000 names. A second device now wants to change
one folder. The laptop begins with the folders that it has used last, and goes through the others in the background. A
recall waits only for its own folders. Each notification needs the kernel's lock on the folder, so threads send them.
"""

import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import Final

import structlog
import trio

from cloudverge_client.waiting import Signal
from cloudverge_mount.kernel.lasting import LONG_S, SPARE_S, Lasting

# After this long, a notification counts as blocked. It may be waiting for a system call that in turn waits for the
# recall, so the recall must stop waiting for it.
BLOCKED_S: Final = 2.0
AGAIN_S: Final = 1.0  # on a busy machine, a reply can take so long to reach the kernel's cache
WORKERS: Final = 3  # so that a locked folder does not stop the others

KnownNames = Callable[[int], Iterable[Collection[bytes]]]  # gives the names in a folder, in batches
Send = Callable[[Iterable[tuple[int, bytes]]], None]
_log = structlog.get_logger()


async def _try(work: Callable[[], Awaitable[None]]) -> None:
    """Run ``work``, and only log a failure, because each recall tries again.

    The mount's copy of the metadata, which has the names, can fail, or be closed because the right has ended.
    """
    try:
        await work()
    except Exception:
        _log.exception("names in the kernel could not be made to expire")


class LongNames:
    """Expires the long-lived names of one mount. ``send`` may block. ``run`` does the work in the background."""

    def __init__(self, lasting: Lasting, send: Send) -> None:
        self._lasting, self._send = lasting, send
        self._known: KnownNames = lambda folder: ()
        self._changed = Signal()
        self._is_due = False
        self._ready_at = 0.0  # by then, the last long-lived names have usually reached the kernel
        self._done_by = 0.0

    def begin(self, known: KnownNames) -> None:
        """Start to expire the long-lived names. From now on, the kernel must get no new ones."""
        self._known, self._is_due = known, True
        self._ready_at = max(self._lasting.long.values(), default=0.0) + SPARE_S
        self._done_by = time.monotonic() + BLOCKED_S
        self._changed.notify()

    async def wait(self) -> None:
        """Return when all have expired, but at most ``BLOCKED_S`` after ``begin``."""
        await self._changed.until(lambda: not self._lasting.long, max(0.0, self._done_by - time.monotonic()))

    async def end_in(self, folders: Collection[int]) -> bool:
        """Expire the long-lived names that a change of these folders can make wrong. The folder 0 means all folders.

        Returns False if a locked folder prevents that.
        """
        lasting = self._lasting
        with trio.CancelScope() as patience:

            def go_on() -> None:
                patience.deadline = trio.current_time() + BLOCKED_S

            go_on()
            while lasting.is_brief and (todo := self._depending_on(folders)):
                for folder in todo:
                    await self._expire(folder, go_on)
        return not patience.cancelled_caught

    def _depending_on(self, folders: Collection[int]) -> set[int]:
        long = self._lasting.long
        return set(long) if 0 in folders else self._lasting.linking.union(filter(long.__contains__, folders))

    def all_ended(self) -> None:
        """Record that the kernel has forgotten all names in another way."""
        self._lasting.long.clear()
        self._lasting.linking.clear()
        self._changed.notify()

    async def run(self) -> None:
        """Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            while await self._changed.until(lambda: self._is_due):
                self._is_due, long = False, self._lasting.long
                recent = [each for each in long if long[each] > self._ready_at - AGAIN_S]
                nursery.start_soon(_try, partial(self._again, recent))
                await _try(self._expire_all)

    async def _expire_all(self) -> None:
        long = self._lasting.long
        while long and self._lasting.is_brief:
            todo = sorted(long, key=long.__getitem__)
            async with trio.open_nursery() as workers:
                for _ in range(WORKERS):
                    workers.start_soon(self._work, todo)

    async def _work(self, todo: list[int]) -> None:
        while todo and self._lasting.is_brief:
            await self._expire(todo.pop())

    async def _again(self, folders: list[int]) -> None:
        """Notify the kernel a second time about these recently used folders.

        A program that was slow to wake up can put a long-lived name into the cache after the first notification.
        """
        await trio.sleep(AGAIN_S)
        for folder in folders:
            if self._lasting.is_brief:
                await self._tell(folder, lambda: None)

    async def _expire(self, folder: int, on_progress: Callable[[], None] = lambda: None) -> None:
        """Expire the names of one folder.

        It stays in ``long`` if it gets a new long-lived name meanwhile, by a rename.
        """
        lasting = self._lasting
        await trio.sleep(max(0.0, self._ready_at - time.monotonic()))
        given_at = lasting.long.get(folder)
        if given_at is not None and time.monotonic() < given_at + LONG_S + AGAIN_S:
            await self._tell(folder, on_progress)
        if lasting.long.get(folder) in (given_at, None):
            lasting.long.pop(folder, None)
            lasting.linking.discard(folder)
            self._changed.notify()

    async def _tell(self, folder: int, on_progress: Callable[[], None]) -> None:
        for names in self._known(folder):
            places = [(folder, name) for name in names]
            await trio.to_thread.run_sync(self._send, places, abandon_on_cancel=True)
            on_progress()
