"""How long the kernel may keep each reply, and which names it may have kept so far.

The kernel knows a name until its time is over. To end that earlier, the mount must send a notification, which waits for
the kernel's lock on the folder. A call that waits for a lease holds this lock. Two devices that each create a file in
one folder would then wait for each other for ever. So names are *long-lived* only while the mount needs no leases, and
otherwise so brief that it can wait for their end.
"""

import time
from collections.abc import Collection, Container
from typing import Final

from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import VIRTUAL_START

LONG_S: Final = 3600.0  # how long the kernel may keep what does not change
SHORT_S: Final = 0.05  # the same for a name, while other devices use the space
ABSENT_S: Final = 0.5  # the same for a missing name, which the kernel cannot always be made to forget
SPARE_S: Final = 0.05  # the kernel's clock is coarse, and it counts from when the caller wakes up
CONTENDED_S: Final = (
    2.0  # after a handover, names of its folder are not cached, so that the next one need not wait
)
TIMED_MAX: Final = 10_000  # folders; with more, those whose time is over are removed
ASKED_MAX: Final = 10_000  # names

Place = tuple[int, bytes]  # a folder, and a name in it


class Lasting:
    """The handlers ask it for each reply, and ``KernelCache`` changes it. All times are by ``time.monotonic``."""

    __slots__ = (
        "_contended",
        "_timed",
        "asked",
        "cache_s",
        "foreign",
        "is_brief",
        "linking",
        "listed",
        "long",
        "turn",
    )

    def __init__(self) -> None:
        self.cache_s = LONG_S  # attributes; names never last longer
        self.is_brief = False  # names last for ``SHORT_S``
        self.foreign: Container[int] = ()  # folders and files that other mounts may change now; 0: all
        self.long: dict[int, float] = {}  # folders with long-lived names, and when the last one was given
        self.linking: set[int] = set()  # those among them with hard links to files of other folders
        self.asked: set[Place] = set()  # names in those folders that are brief already
        self.listed: set[int] = set()  # folders whose listings the kernel may have
        self.turn = 0  # how often it was told to forget everything
        self._timed: dict[int, float] = {}  # folders with other names, and when the last one expires
        self._contended: dict[int, float] = {}  # folders whose names are not cached, and until when; 0: all

    def of_attributes(self, folder: int, inode: Inode) -> float:
        """How long the kernel may keep the attributes of ``inode``, which it has found in ``folder``."""
        if max(inode.ino, folder) >= VIRTUAL_START:
            return 0.0  # the mount changes them by itself
        home = inode.parent  # of a file; its hard links can be in other folders
        foreign = self.foreign
        if foreign and (folder in foreign or home in foreign or inode.ino in foreign or 0 in foreign):
            return 0.0
        return self.cache_s

    def of(self, folder: int, inode: Inode) -> tuple[float, float]:
        """How long the kernel may keep this name in ``folder``, and how long the attributes of ``inode``."""
        cache_s = self.of_attributes(folder, inode)
        if not cache_s:
            return 0.0, 0.0
        if self.is_brief:  # a recall of the file's home would not wait for a name in another folder
            return self._briefly(folder, SHORT_S) if inode.parent == folder else 0.0, cache_s
        self.long[folder] = time.monotonic()
        if inode.parent != folder and not inode.is_dir:  # each listing has "." and ".."
            self.linking.add(folder)
        return cache_s, cache_s

    def of_absent(self, folder: int) -> float:
        """How long the kernel may remember that a name does not exist in ``folder``."""
        if folder in self.foreign or 0 in self.foreign or folder >= VIRTUAL_START or not self.cache_s:
            return 0.0
        return self._briefly(folder, SHORT_S if self.is_brief else ABSENT_S)

    def _briefly(self, folder: int, name_s: float) -> float:
        now, contended = time.monotonic(), self._contended
        if contended and now < max(contended.get(folder, 0.0), contended.get(0, 0.0)):
            return 0.0
        self._note(folder, now + name_s + SPARE_S)
        return name_s

    def _note(self, folder: int, expires_at: float) -> None:
        if folder not in self._timed and len(self._timed) % TIMED_MAX == TIMED_MAX - 1:
            self._timed = _in_future(self._timed)
        self._timed[folder] = max(expires_at, self._timed.get(folder, 0.0))

    def looked_up(self, folder: int, name: bytes) -> None:
        """The kernel asks for a name, as it also does before it creates one. So it has no long-lived one there."""
        if self.is_brief and folder in self.long:
            if len(self.asked) >= ASKED_MAX:
                self.asked.clear()
            self.asked.add((folder, name))

    def renamed(self, old: Place, new: Place, *, exchanges: bool = False) -> None:
        """A name keeps its time in the kernel when it moves.

        Brief names must not count, or a program that keeps saving by rename would keep its folder in ``long``.
        """
        moves = ((old, new), (new, old)) if exchanges else ((old, new),)
        for source, target in [move for move in moves if move[0] not in self.asked]:
            if source[0] in self.long:
                self.long[target[0]] = time.monotonic()
                self.asked.discard(target)
            if source[0] in self.linking:
                self.linking.add(target[0])
        one, other = old[0], new[0]
        if one != other:
            expires_at = max(self._timed.get(one, 0.0), self._timed.get(other, 0.0))
            self._note(one, expires_at)
            self._note(other, expires_at)

    def handed_over(self, folders: Collection[int]) -> None:
        """Another device changes these folders, and will probably soon do so again; 0: all folders."""
        self._contended = _in_future(self._contended) | dict.fromkeys(folders, time.monotonic() + CONTENDED_S)

    def expiry(self, folders: Collection[int]) -> float:
        """When all names in these folders have expired, except the long-lived ones; 0: in all folders."""
        times = self._timed.values() if 0 in folders else (self._timed.get(folder, 0.0) for folder in folders)
        return max(times, default=0.0)


def _in_future(times: dict[int, float]) -> dict[int, float]:
    now = time.monotonic()
    return {folder: end for folder, end in times.items() if end > now}
