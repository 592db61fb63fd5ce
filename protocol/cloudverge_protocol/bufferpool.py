"""Large buffers that are used again, so that a stream neither clears nor copies memory for each frame.

A buffer returns by itself when its last view is gone, in whatever thread that happens. So no user of a view can see it
change, and none has to give it back.
"""

import ctypes
import threading
import weakref
from collections import deque
from typing import Final

STEP_BYTES: Final = 64 * 1024  # sizes are rounded up to this
SMALL_BYTES: Final = 256 * 1024  # smaller buffers are not pooled: rounding up would waste much of them
LENT_BYTES: Final = 96 << 20
FREE_BYTES: Final = 4 << 20  # with more, a copy within a mount can pass 200 MiB in Python 3.15


class BufferPool:
    """At most ``lent_bytes`` are in use at a time. ``take`` keeps ``free_bytes`` of the returned ones."""

    def __init__(self, lent_bytes: int = LENT_BYTES, free_bytes: int = FREE_BYTES) -> None:
        self._lent_max, self._free_max = lent_bytes, free_bytes
        self._lent = 0
        self._free: deque[bytearray] = deque()  # the one that returned last is the last
        self._returned: deque[bytearray] = deque()  # still counted as lent
        self._lock = threading.Lock()

    def take(self, size: int) -> memoryview | None:
        """A buffer with any contents, or None if the pool has no room now."""
        # Never waits: after a fork, the thread that has the lock does not exist.
        if not self._lock.acquire(blocking=False):
            return None
        try:
            memory = self._memory(size + -size % STEP_BYTES)
        finally:
            self._lock.release()
        if memory is None:
            return None
        loan = (ctypes.c_ubyte * len(memory)).from_buffer(memory)
        weakref.finalize(loan, self._returned.append, memory).atexit = False
        return memoryview(loan).cast("B")[:size]

    def release(self) -> None:
        """Let go of all buffers that are not in use."""
        if self._lock.acquire(blocking=False):
            try:
                self._collect()
                self._free.clear()
            finally:
                self._lock.release()

    def _memory(self, size: int) -> bytearray | None:
        self._collect()
        if self._lent + size > self._lent_max:
            return None
        self._lent += size
        free = self._free
        for index in reversed(range(len(free))):
            if len(memory := free[index]) == size:
                del free[index]
                return memory
        return bytearray(size)

    def _collect(self) -> None:
        if not self._returned:
            return
        while self._returned:
            self._free.append(self._returned.popleft())
            self._lent -= len(self._free[-1])
        excess = sum(map(len, self._free)) - self._free_max
        while excess > 0:
            excess -= len(self._free.popleft())


# One for the process, like its allocator: a pool for each connection or space would multiply the limits.
BUFFERS: Final = BufferPool()


def buffer_of(size: int) -> memoryview:
    """A buffer with any contents, from the pool if that pays."""
    pooled = BUFFERS.take(size) if size > SMALL_BYTES else None
    return memoryview(bytearray(size)) if pooled is None else pooled
