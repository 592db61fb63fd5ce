"""Tells the kernel and the programs that watch files what a restore or an undo has changed.

These changes do not pass through the kernel, so it would otherwise keep outdated names and pages.
"""

from collections.abc import Callable
from typing import Final

import trio

from cloudverge_client.history.opendatabases import KERNEL_PATIENCE_S
from cloudverge_client.journal.subscribers import Subscribers
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_host.caps import cap
from cloudverge_protocol.touched import Touched

UNTOLD_MAX: Final = cap(5_000, tiny=3)  # names and inodes


class Notices:
    """The changed names and inodes of one restore.

    ``on_begin`` is called just before the first change, and can prevent it by raising an error. Without
    ``is_announced``, the restore is the answer to a system call, and the kernel tells the programs.
    """

    def __init__(
        self, subscribers: Subscribers, view: InodeView, on_begin: Callable[[], None], *, is_announced: bool
    ) -> None:
        self._subscribers, self._view, self._on_begin = subscribers, view, on_begin
        self._is_announced, self._has_begun = is_announced, False
        self.inodes: set[int] = set()  # changed files and folders that the kernel may know
        self._names: set[tuple[int, bytes]] = set()

    def name(self, parent: int, name: bytes, *, is_new: bool) -> None:
        """This name is about to change. ``is_new``: the restore has made its folder."""
        self._begin()
        if not is_new:
            self._names.add((parent, name))
            self._announce(Touched({parent}, {(parent, name)}))
        self.inodes.add(parent)

    def inode(self, ino: int, *, is_new: bool) -> None:
        """This inode is about to change. ``is_new``: the restore has made it."""
        self._begin()
        if ino not in self.inodes and not is_new:
            self._announce(Touched({ino}, set()))
        self.inodes.add(ino)

    def _begin(self) -> None:
        if not self._has_begun:
            self._on_begin()
            self._has_begun = True

    def _announce(self, touched: Touched) -> None:
        if self._is_announced:
            self._subscribers.announce(touched)

    async def keep_short(self) -> None:
        """Report the changes so far if there are more than UNTOLD_MAX, to bound the memory.

        Call it between two files.
        """
        if len(self.inodes) + len(self._names) > UNTOLD_MAX:
            if self._is_announced:
                self.finish()
                await self.visible()
            self.inodes, self._names = set(), set()

    def finish(self) -> None:
        """Make the kernel forget what has changed."""
        self._view.drop_in_kernel(self.inodes, self._names)
        self._subscribers.taken_in()

    async def visible(self) -> None:
        """After ``finish``: wait until programs see the result."""
        with trio.move_on_after(KERNEL_PATIENCE_S):
            for ino in self.inodes:
                await self._view.settled(ino)
