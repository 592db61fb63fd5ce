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
SHORT_S: Final = 0.05  # how long it may keep a name while other devices use the space
# How long the kernel may remember that a name is missing. It cannot always be made to forget that earlier.
ABSENT_S: Final = 0.5
# A margin for each expiry: the kernel's clock is coarse, and it counts only from when the caller wakes up.
SPARE_S: Final = 0.05
# How long the names of a folder are not cached after another device has taken it over. The next recall of that folder
# then need not wait for them to expire.
CONTENDED_S: Final = 2.0
TIMED_MAX: Final = 10_000  # folders; with more, those whose time is over are removed
ASKED_MAX: Final = 10_000  # names

Place = tuple[int, bytes]  # a folder, and a name in it


class Lasting:
    """Chooses the cache time for each reply, and remembers in which folders the kernel may have cached names.

    The handlers of requests ask it, and ``KernelCache`` changes its mode. All times are by ``time.monotonic``.
    """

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
        self.cache_s = LONG_S  # the cache time of attributes; names never last longer
        self.is_brief = False  # names last for ``SHORT_S``
        self.foreign: Container[int] = ()  # folders and files that other mounts may change now; 0: all
        self.long: dict[int, float] = {}  # folders with long-lived names, and when the last one was given
        # The folders in ``long`` that have hard links to files whose home folder is another one.
        self.linking: set[int] = set()
        self.asked: set[Place] = set()  # names in the folders of ``long`` that are already brief
        self.listed: set[int] = set()  # folders whose listings the kernel may have
        self.turn = 0  # counts the calls of ``KernelCache.forget``
        self._timed: dict[int, float] = {}  # folders with brief or missing names, and their last expiry
        self._contended: dict[int, float] = {}  # folders whose names are not cached, and until when; 0: all

    def of_attributes(self, folder: int, inode: Inode) -> float:
        """How long the kernel may keep the attributes of ``inode``, which it has found in ``folder``."""
        if max(inode.ino, folder) >= VIRTUAL_START:
            return 0.0  # virtual inodes change without a notification
        home = inode.parent  # a file's home folder; its hard links can be in other folders
        foreign = self.foreign
        if foreign and (folder in foreign or home in foreign or inode.ino in foreign or 0 in foreign):
            return 0.0
        return self.cache_s

    def of(self, folder: int, inode: Inode) -> tuple[float, float]:
        """How long the kernel may keep this name in ``folder``, and how long the attributes of ``inode``."""
        cache_s = self.of_attributes(folder, inode)
        if not cache_s:
            return 0.0, 0.0
        # A hard link outside the file's home folder is not cached: a recall of the home folder would not wait for that
        # name to expire.
        if self.is_brief:
            return self._briefly(folder, SHORT_S) if inode.parent == folder else 0.0, cache_s
        self.long[folder] = time.monotonic()
        # Folders do not count: "." and ".." in each listing would look like hard links.
        if inode.parent != folder and not inode.is_dir:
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
        """Record that the kernel has looked a name up, which shows that it has no long-lived entry for that name.

        The kernel also does this before it creates a name.
        """
        if self.is_brief and folder in self.long:
            if len(self.asked) >= ASKED_MAX:
                self.asked.clear()
            self.asked.add((folder, name))

    def renamed(self, old: Place, new: Place, *, exchanges: bool = False) -> None:
        """Record a rename. The kernel keeps a name's cache time, so a long-lived name makes its new folder ``long``.

        Names that are known to be brief must not do that, or a program that keeps saving by rename would keep its
        folder in ``long``.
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
        """Cache no names of these folders for a while: another device changes them, and may soon do so again.

        The folder 0 means all folders.
        """
        self._contended = _in_future(self._contended) | dict.fromkeys(folders, time.monotonic() + CONTENDED_S)

    def expiry(self, folders: Collection[int]) -> float:
        """When all names in these folders have expired, except the long-lived ones; 0: in all folders."""
        times = self._timed.values() if 0 in folders else (self._timed.get(folder, 0.0) for folder in folders)
        return max(times, default=0.0)


def _in_future(times: dict[int, float]) -> dict[int, float]:
    now = time.monotonic()
    return {folder: end for folder, end in times.items() if end > now}
