"""Loads folders that a program will probably need next, while it still reads the folders before.

The metaserver's reply to a TREE request has a folder, and as much of the tree below it as fits (see ``loader``). It
also names sub-folders that did not fit into it. These are queued in the order of a tree walk. When a program opens a
folder of the newest reply, the first queued folder that is still unknown is loaded. So the loader is one reply ahead of
a program that walks over a tree, and stops when the program stops.

A reply also names files whose extended attributes did not fit into it. They are loaded soon, because ``ls -l`` asks for
the attributes of each file, and the network may be away by then.

Invariants: at most one prefetch request is in progress, and the next one starts only after a program has used the
reply. All queues are bounded.
"""

import stat
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

import structlog
import trio

from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.messages import TreeReply

LEFT_MAX: Final = 4_000
ARRIVES_WITHIN_S: Final = 2.0
# Files whose extended attributes wait to be loaded. Each may have many kilobytes, so they are loaded in groups.
ATTRIBUTED_MAX: Final = 10_000
ATTRIBUTED_AT_ONCE: Final = 100

_log = structlog.get_logger()


class Ahead:
    """Prefetches folders. ``entries_of(ino)`` is the number of names in a folder, or None if it is not to be loaded."""

    def __init__(self, entries_of: Callable[[int], int | None]) -> None:
        self._entries_of = entries_of
        self._left: list[int] = []  # the queued folders; the next one to load is last
        self._newest: frozenset[int] = frozenset()
        self._used = trio.Event()
        self._under_way: trio.Event | None = None

    def take(self, ino: int, budget: int) -> list[int]:
        """The queued folders that a tree walk reaches after ``ino``, in order, as many as may fit into one reply."""
        try:
            place = len(self._left) - 1 - self._left[::-1].index(ino)
        except ValueError:
            return []
        taken: list[int] = []
        first = place
        while first and budget > 0:
            first -= 1
            entries = self._entries_of(self._left[first])
            if entries is not None:
                taken.append(self._left[first])
                budget -= 1 + entries
        del self._left[first : place + 1]
        return taken

    def took(self, roots: Sequence[int], reply: TreeReply) -> None:
        """Queue the folders that a reply has left out. ``roots`` are the folders that were requested."""
        left = left_out(roots, reply)[:LEFT_MAX]
        self._left = [*self._left[max(0, len(self._left) + len(left) - LEFT_MAX) :], *reversed(left)]
        self._newest = frozenset(folder.ino for folder in reply.folders)

    def opened(self, ino: int) -> None:
        """Note that a program opens a folder. If it is from the newest reply, start the next prefetch."""
        if ino in self._newest:
            self._newest = frozenset()
            self._used.set()

    async def arrived(self) -> None:
        """Wait briefly for the current request, which may contain the rows that the caller needs."""
        if self._under_way is not None:
            with trio.move_on_after(ARRIVES_WITHIN_S):
                await self._under_way.wait()

    async def run(self, load: Callable[[int], Awaitable[None]]) -> None:
        """Prefetch folders, for ever. ``load(ino)`` loads a folder with the result of ``take``."""
        while True:
            await self._used.wait()
            self._used = trio.Event()
            ino = self._next()
            if ino:
                self._under_way = trio.Event()
                try:
                    await load(ino)
                except CloudVergeError as error:
                    _log.info("a folder could not be loaded ahead", inode=ino, reason=error.message)
                except Exception:  # only log it: an operation that needs the folder gets the error itself
                    _log.exception("loading ahead failed unexpectedly", inode=ino)
                finally:
                    self._under_way.set()
                    self._under_way = None

    def _next(self) -> int:
        while self._left and self._entries_of(self._left[-1]) is None:
            self._left.pop()
        return self._left[-1] if self._left else 0


class Attributed:
    """Files whose extended attributes are not loaded yet."""

    def __init__(self) -> None:
        self._files: dict[int, None] = {}
        self._found = trio.Event()

    def add(self, inos: Iterable[int]) -> None:
        """Add the files that a reply names."""
        for ino in inos:
            if len(self._files) < ATTRIBUTED_MAX:
                self._files[ino] = None
                self._found.set()

    async def run(self, load: Callable[[Sequence[int]], Awaitable[None]]) -> None:
        """Load the attributes, for ever. After a failure, an operation loads them when it needs them."""
        while True:
            await self._found.wait()
            group = list(self._files)[:ATTRIBUTED_AT_ONCE]
            for ino in group:
                del self._files[ino]
            if not self._files:
                self._found = trio.Event()
            try:
                await load(group)
            except CloudVergeError as error:
                _log.info("extended attributes could not be loaded ahead", reason=error.message)


def left_out(roots: Sequence[int], reply: TreeReply) -> list[int]:
    """The folders at and below ``roots`` that ``reply`` does not list completely, in the order of a tree walk. Pure.

    The first root is the requested folder. It is not returned if the reply has a part of its names, because the caller
    fetches the rest itself.
    """
    listed = {folder.ino: folder for folder in reply.folders}
    left: list[int] = []
    todo = list(reversed(roots))
    while todo:
        ino = todo.pop()
        # Each folder is removed from ``listed``, so that even a reply with a cycle is walked only once.
        folder = listed.pop(InodeId(ino), None)
        if folder is None or not (folder.complete or ino == roots[0]):
            left.append(ino)
        if folder is not None:
            below = [entry.ino for entry in folder.dentries if stat.S_ISDIR(entry.kind)]
            todo.extend(reversed(below))
    return left
