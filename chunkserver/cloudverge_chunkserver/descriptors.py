"""A bounded set of open file descriptors. The least recently used ones are closed first.

A descriptor in use is never closed: ``acquire`` pins it, and ``release`` releases it. If the system has no free
descriptors (EMFILE), the unpinned ones are closed, and the file is opened again. Thread-safe.
"""

import errno
import os
import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable
from itertools import islice


class Descriptor:
    """One open file. ``fd`` is valid between acquire and release."""

    __slots__ = ("dropped", "fd", "pins")

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.pins = 0
        self.dropped = False  # no longer in the table: the last release closes it


class Descriptors[K: Hashable]:
    """At most ``limit`` unused descriptors stay open."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._open: OrderedDict[K, Descriptor] = OrderedDict()
        self._lock = threading.Lock()

    def __len__(self) -> int:
        return len(self._open)

    def acquire(self, key: K, opener: Callable[[], int]) -> Descriptor:
        """The pinned descriptor of ``key``. ``opener`` opens the file if necessary."""
        with self._lock:
            held = self._open.get(key)
            if held is None:
                held = self._open[key] = Descriptor(self._opened(opener))
                held.pins = 1
                self._shrink(self._limit)
            else:
                self._open.move_to_end(key)
                held.pins += 1
            return held

    def release(self, held: Descriptor) -> None:
        """The caller of ``acquire`` does not need the descriptor any more."""
        with self._lock:
            held.pins -= 1
            if held.dropped and not held.pins:
                os.close(held.fd)

    def drop(self, key: K) -> None:
        """Remove a file that was deleted or replaced. Its descriptor is closed after its last use."""
        with self._lock:
            held = self._open.pop(key, None)
            if held is not None:
                self._let_go(held)

    def close(self) -> None:
        """Close all descriptors."""
        with self._lock:
            for held in self._open.values():
                self._let_go(held)
            self._open.clear()

    def _opened(self, opener: Callable[[], int]) -> int:
        try:
            return opener()
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                raise
            self._shrink(0)
            return opener()

    def _shrink(self, limit: int) -> None:
        if len(self._open) <= limit:
            return
        # A list of all unused descriptors would make each open of a large server 100 times as slow.
        unused = (key for key, held in self._open.items() if not held.pins)
        for key in list(islice(unused, len(self._open) - limit)):
            self._let_go(self._open.pop(key))

    def _let_go(self, held: Descriptor) -> None:
        if held.pins:
            held.dropped = True
        else:
            os.close(held.fd)
