"""A version for each folder that changes when anything below it changes. Apps use it to skip what they know already.

The version of a folder is the time of the last change below it that this process has seen. For folders without one, it
is the time at which the space was opened: after that, apps read all folders once.

To miss nothing, read the version of a folder before the folder itself.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import trio

from cloudverge_client.api.largefolders import list_in_turns
from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.pacing import paced
from cloudverge_client.space.vfs import Vfs
from cloudverge_protocol.errors import Refused
from cloudverge_protocol.operations import Operation
from cloudverge_protocol.touched import Touched, inodes_met

KNOWN_MAX: Final = 100_000


class TreeVersions(Subscriber):
    """The versions of one space. ``stored_seq``: the seq of the space after the last commit of this process."""

    def __init__(self, vfs: Vfs) -> None:
        self._vfs = vfs
        self._first = time.time_ns()
        self._versions: dict[int, int] = {}
        self._changed: set[int] = set()
        self._arriving: set[int] = set()
        self._lock = trio.Lock()
        self.stored_seq = 0
        vfs.subscribe(self)

    def committed(self, seqs: Sequence[int], seq: int) -> None:
        """See ``Subscriber``."""
        self.stored_seq = seq

    def accepted(self, op: Operation) -> None:
        """See ``Subscriber``."""
        self._changed.update(map(int, inodes_met(op)))
        self._limit()

    def _limit(self) -> None:
        if len(self._changed) > KNOWN_MAX:
            self._versions, self._first, self._changed = {}, time.time_ns(), set()

    def note(self, touched: Touched) -> None:
        """Others have changed these inodes and names. The new rows are put in place later."""
        self._arriving.update(map(int, touched.inodes))
        self._arriving.update(parent for parent, _ in touched.names)
        self._changed |= self._arriving

    def taken_in(self) -> None:
        """The new rows are in place."""
        self._changed |= self._arriving
        self._arriving = set()
        self._limit()

    def outdated(self, inodes: list[int], names: list[tuple[int, bytes]], done: Callable[[], None]) -> None:
        """These rows are in place again, because the servers have refused a change, or fitted it to others.

        An app may have seen the refused state, and deleted its copies.
        """
        self._changed.update(inodes)
        self._changed.update(parent for parent, _ in names)
        done()

    async def of(self, ino: int) -> int:
        """The version of a folder."""
        async with self._lock:
            changed, self._changed = self._changed, set()
            try:
                await self._climb(changed)
            except BaseException:
                self._changed |= changed
                raise
        return self.known(ino)

    def known(self, ino: int) -> int:
        """The version of a folder at the last call of ``of``."""
        return self._versions.get(ino, self._first)

    async def _climb(self, inodes: Iterable[int]) -> None:
        now, done, is_unclear = time.time_ns(), set[int](), False
        homes: dict[int, set[int]] = {}
        async for ino in paced(inodes):
            while ino and ino not in done:
                done.add(ino)
                self._versions[ino] = now
                try:
                    row = await self._vfs.runner.retry(self._vfs.view.row, ino)
                except Refused:  # it was deleted; its folder has changed as well
                    break
                is_named = not row.is_dir and row.nlink > 0
                is_unclear |= is_named and (
                    row.nlink > 1 or not row.parent
                )  # we do not know all folders above
                if is_named:
                    homes.setdefault(row.parent, set()).add(ino)
                ino = row.parent
        if is_unclear or len(self._versions) > KNOWN_MAX or not await self._are_at_home(homes):
            self._versions, self._first = {}, now

    async def _are_at_home(self, homes: dict[int, set[int]]) -> bool:
        """Whether these folders have the names of their files. After ``ln`` and ``rm``, a file names its old folder."""
        try:
            for folder, files in homes.items():
                if files - {inode.ino for _, inode in await list_in_turns(self._vfs, folder)}:
                    return False
        except Refused:
            return False
        return True
