"""Tells the pages of a map from appends. pyfuse3 shows both as writes of a descriptor with O_RDWR and O_APPEND.

A write can only come from a map if it begins at a page that the kernel has: one that it has read, or wholly written.
It can still be an append, for two reasons. The kernel chooses that offset first, and may then learn that another device
has made the file longer, and read it for another program. And an open with O_TRUNC drops the size and the pages at a
moment that the mount does not see.

The kernel *announces* each write(2), but no page, by asking for ``security.capability``. If that write could look like
a page, the handlers drop the pages first. If both are still possible, the write is refused, because each wrong guess
damages the file.
"""

import mmap
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from cloudverge_mount.kernel.filesizes import UNKNOWN, FileSizes
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.inodes import Inode

FORMER_MAX: Final = 64


@dataclass(slots=True)
class _Pages:
    """``former``: the sizes, in whole pages, from which another device has made the file grow while it was open."""

    cached_end: int = 0
    former: tuple[int, ...] = ()
    leaving_ends: list[int] = field(default_factory=list)  # ``cached_end`` before each running drop
    is_announced: bool = False

    def may_have(self, offset: int) -> bool:
        """Whether a page that begins here can be in the kernel."""
        return not offset % mmap.PAGESIZE and offset < max((self.cached_end, *self.leaving_ends))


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
        self._cut(ino, 0)
        super().emptying(fh, ino, thread)
        self._of(ino).former = ()

    def used(self, fh: int) -> None:
        """See ``FileSizes``. The pages stay: the kernel can have got them after that open."""
        if (emptying := self._emptying.pop(fh, None)) is not None:
            super().ends_before(emptying.ino, 0)

    def cached(self, ino: int, offset: int, length: int) -> None:
        """The kernel has read these bytes into its pages."""
        if length and ino in self._ranges:
            pages = self._of(ino)
            pages.cached_end = max(pages.cached_end, offset + length)

    def written(self, ino: int, offset: int, length: int) -> None:
        """The kernel has written these bytes through its pages. It keeps those pages that they cover."""
        end = (offset + length) // mmap.PAGESIZE * mmap.PAGESIZE
        if end - offset >= mmap.PAGESIZE:
            self.cached(ino, offset, end - offset)

    def is_in_doubt(self, ino: int) -> bool:
        """Whether the next append could look like a page."""
        if ino not in self._ranges:
            return False
        pages = self._of(ino)
        return any(pages.may_have(each) and self._may_end_at(ino, each) for each in (0, *pages.former))

    def announced(self, ino: int) -> None:
        """A write(2) can arrive from now on."""
        if ino in self._ranges:
            self._of(ino).is_announced = True

    def no_write_follows(self, ino: int) -> None:
        """The last announcement was of another call."""
        if ino in self._pages:
            self._pages[ino].is_announced = False

    @contextmanager
    def dropping(self, ino: int) -> Iterator[None]:
        """The block makes the kernel write back and drop the pages. Those that it reads meanwhile can stay."""
        pages = self._of(ino)
        end, pages.cached_end = pages.cached_end, 0
        pages.leaving_ends.append(end)
        try:
            yield
        except BaseException:
            self.cached(ino, 0, end)
            raise
        finally:
            pages.leaving_ends.remove(end)

    def is_append(self, ino: int, flags: int, offset: int, length: int) -> bool:
        """Whether this write must go to the end. ``flags``: those of the open. Raises Unavailable in doubt."""
        pages = self._of(ino)
        if flags & os.O_ACCMODE == os.O_RDWR and pages.may_have(offset):
            # Only the first request of a long write(2) is announced.
            if flags & os.O_APPEND and (offset or pages.is_announced) and self._may_end_at(ino, offset):
                raise Unavailable(
                    Code.UNAVAILABLE,
                    f"a write to inode {ino} was refused: pyfuse3 cannot tell an append from a map while another "
                    "device or program changes the size of the file. Mount without -o fuse=pyfuse3",
                )
            return False
        pages.is_announced = False
        if not flags & os.O_APPEND or not self.takes_as_append(ino, offset, length):
            return False
        super().ends_before(ino, offset)  # an open with O_TRUNC can have dropped the size
        return True

    def _may_end_at(self, ino: int, offset: int) -> bool:
        """Whether the kernel can have chosen the beginning of this page for an append."""
        least = self._ranges.get(ino, UNKNOWN)[0]
        if offset:
            return offset >= least and offset in self._of(ino).former
        return not least or any(each.ino == ino for each in self._emptying.values())

    def _may_have_had(self, ino: int, *sizes: int) -> None:
        pages, least = self._of(ino), self._ranges[ino][0]
        kept = {each for each in (*pages.former, *sizes) if each >= least and not each % mmap.PAGESIZE}
        pages.former = tuple(sorted(kept)[-FORMER_MAX:])

    def _cut(self, ino: int, size: int) -> None:
        if (pages := self._pages.get(ino)) is not None:
            pages.cached_end = min(pages.cached_end, size)

    def _of(self, ino: int) -> _Pages:
        if len(self._pages) > len(self._ranges):  # it has forgotten files
            self._pages = {each: self._pages[each] for each in self._pages.keys() & self._ranges.keys()}
        return self._pages.setdefault(ino, _Pages())
