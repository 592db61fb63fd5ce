"""Tracks which new files programs have just finished, so that a slow save keeps the shares of its file (I39).

If a new file takes the name of an old one, that is a save, and the shares stay with the name. To the metaserver, a file
is new for a minute after its creation. It cannot tell a longer save from an edit of an old file, because it sees
neither close(2) nor the times of single writes. So the mount tells it, in ``just_written`` of a rename or link.

Example: Ann's editor exports video.tmp for five minutes, and then renames it to the shared name video.mp4.
"""

from typing import Final

from cachetools import LRUCache

from cloudverge_protocol.ids import InodeId

# A file stays new for this long after its first close. This is also the longest pause while a new file is written.
NEW_NS: Final = 60 * 10**9
# A file that is closed this soon after its creation is not remembered. The metaserver sees that it is new, and many
# such files would push a slow one out of the cache.
QUICK_NS: Final = 10**9
CLOSED_MAX: Final = 10_000


class NewFiles:
    """Files that were written continuously from their creation to their first close."""

    def __init__(self) -> None:
        self._open: dict[int, tuple[int, int]] = {}  # the times of the creation and of the last write
        self._closed: LRUCache[int, int] = LRUCache(CLOSED_MAX)
        # New files that were stored whole, and then opened for writing again. They are no temporary files.
        self.reopened: LRUCache[int, None] = LRUCache(CLOSED_MAX)

    def created(self, ino: int, now_ns: int) -> None:
        """A program has created and opened this file."""
        self._open[ino] = now_ns, now_ns

    def written(self, ino: int, now_ns: int) -> None:
        """Note a write.

        A write after a long pause does not keep the file new: it is an edit of a file that the program has kept open.
        """
        if (times := self._open.get(ino)) and now_ns - times[1] <= NEW_NS:
            self._open[ino] = times[0], now_ns

    def closed(self, ino: int, now_ns: int) -> None:
        """Note that a program has released this file. Only the first call for a file counts."""
        if (
            (times := self._open.pop(ino, None))
            and now_ns - times[0] > QUICK_NS
            and now_ns - times[1] <= NEW_NS
        ):
            self._closed[ino] = now_ns

    def just_written(self, now_ns: int, *inos: int) -> InodeId:
        """The first of these files that is still new, or 0 if none is."""
        for ino in inos:
            last_ns = self._open[ino][1] if ino in self._open else self._closed.get(ino)
            if last_ns is not None and now_ns - last_ns <= NEW_NS:
                return InodeId(ino)
        return InodeId(0)
