"""Tells the pages of a map from appends. pyfuse3 shows both as writes of a descriptor with O_RDWR and O_APPEND.

A write can only come from a map if it begins at a page that the kernel has read. It can still be an append: the kernel
chooses that offset first, and may then learn that another device has made the file longer, and read it for another
program. If both are possible, the write is refused, because each wrong guess damages the file.
"""

import mmap
import os
from dataclasses import dataclass
from typing import Final

from cloudverge_mount.kernel.filesizes import UNKNOWN, FileSizes
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.inodes import Inode

FORMER_MAX: Final = 64


@dataclass(slots=True)
class _Pages:
    """``former``: the sizes, in whole pages, from which another device has made the file grow while it was open."""

    read_end: int = 0
    former: tuple[int, ...] = ()


class MappedSizes(FileSizes):
    """``FileSizes`` that also follows the reads of the kernel."""

    def __init__(self) -> None:
        super().__init__()
        self._pages: dict[int, _Pages] = {}

    def shown(self, inode: Inode) -> None:
        """See ``FileSizes``."""
        known = self._ranges.get(inode.ino, UNKNOWN)
        if inode.size > known[1] and inode.ino in self.writers.values():
            self._may_have_had(inode.ino, *known)
        self._cut(inode.ino, inode.size)
        super().shown(inode)
        if inode.size < known[1] and known != UNKNOWN and inode.ino in self.writers.values():
            self._may_have_had(inode.ino, inode.size)  # it can grow again within the range

    def opened(self, fh: int, ino: int) -> bool:
        """See ``FileSizes``. Without another writer, no append is under way."""
        if (pages := self._pages.get(ino)) is not None and ino not in self.writers.values():
            pages.former = ()
        return super().opened(fh, ino)

    def reaches(self, ino: int, end: int) -> None:
        """See ``FileSizes``."""
        super().reaches(ino, end)
        least, most = self._ranges.get(ino, (0, 0))
        if least < most:  # the kernel can still learn of a greater size
            self._may_have_had(ino, least)

    def ends_before(self, ino: int, end: int) -> None:
        """See ``FileSizes``."""
        self._cut(ino, end)
        super().ends_before(ino, end)

    def emptying(self, fh: int, ino: int, thread: int) -> None:
        """See ``FileSizes``."""
        self._pages.pop(ino, None)
        super().emptying(fh, ino, thread)

    def cached(self, ino: int, offset: int, length: int) -> None:
        """The kernel has read these bytes into its pages."""
        if length and ino in self._ranges:
            pages = self._of(ino)
            pages.read_end = max(pages.read_end, offset + length)

    def is_append(self, ino: int, flags: int, offset: int, length: int) -> bool:
        """Whether this write must go to the end. ``flags``: those of the open. Raises Unavailable in doubt."""
        if not flags & os.O_APPEND:
            return False
        if flags & os.O_ACCMODE != os.O_RDWR or any(each.ino == ino for each in self._emptying.values()):
            return self.takes_as_append(ino, offset, length)
        pages = self._of(ino)
        if offset < pages.read_end and not offset % mmap.PAGESIZE:
            if offset in pages.former and offset >= self._ranges.get(ino, UNKNOWN)[0]:
                raise Unavailable(
                    Code.UNAVAILABLE,
                    f"a write to inode {ino} was refused: pyfuse3 cannot tell an append from a map while another "
                    "device makes the file longer. Mount without -o fuse=pyfuse3",
                )
            return False
        return self.takes_as_append(ino, offset, length)

    def _may_have_had(self, ino: int, *sizes: int) -> None:
        pages, least = self._of(ino), self._ranges[ino][0]
        kept = {each for each in (*pages.former, *sizes) if each >= least and not each % mmap.PAGESIZE}
        pages.former = tuple(sorted(kept)[-FORMER_MAX:])

    def _cut(self, ino: int, size: int) -> None:
        if (pages := self._pages.get(ino)) is not None:
            pages.read_end = min(pages.read_end, size)

    def _of(self, ino: int) -> _Pages:
        if len(self._pages) > len(self._ranges):  # it has forgotten files
            self._pages = {each: self._pages[each] for each in self._pages.keys() & self._ranges.keys()}
        return self._pages.setdefault(ino, _Pages())
