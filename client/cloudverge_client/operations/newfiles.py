"""Knows which files programs have just finished, so that a slow save keeps the shares of its file (I39).

The metaserver takes a file for new during the minute after its creation. It cannot tell a longer save from an edit of
an old file, because it sees neither close(2) nor the times of single writes.
"""

from typing import Final

from cachetools import LRUCache

from cloudverge_protocol.ids import InodeId

NEW_NS: Final = (
    60 * 10**9
)  # after the first close; also the longest pause of a program that writes a new file
QUICK_NS: Final = 10**9  # the age of such a file tells enough, and many of them must not displace a slow one
CLOSED_MAX: Final = 10_000


class NewFiles:
    """Files that were written continuously from their creation to their first close."""

    def __init__(self) -> None:
        self._open: dict[int, tuple[int, int]] = {}  # the times of the creation and of the last write
        self._closed: LRUCache[int, int] = LRUCache(CLOSED_MAX)

    def created(self, ino: int, now_ns: int) -> None:
        """A program has created and opened this file."""
        self._open[ino] = now_ns, now_ns

    def written(self, ino: int, now_ns: int) -> None:
        """After a long pause, this is an edit of an old file, even if the program has kept it open."""
        if (times := self._open.get(ino)) and now_ns - times[1] <= NEW_NS:
            self._open[ino] = times[0], now_ns

    def closed(self, ino: int, now_ns: int) -> None:
        """A program has closed this file for good. Only the first such call counts."""
        if (
            (times := self._open.pop(ino, None))
            and now_ns - times[0] > QUICK_NS
            and now_ns - times[1] <= NEW_NS
        ):
            self._closed[ino] = now_ns

    def just_written(self, now_ns: int, *inos: int) -> InodeId:
        """The first of these files that is still new; 0: none."""
        for ino in inos:
            last_ns = self._open[ino][1] if ino in self._open else self._closed.get(ino)
            if last_ns is not None and now_ns - last_ns <= NEW_NS:
                return InodeId(ino)
        return InodeId(0)
