"""Tells appends from other writes by the size that the kernel has for the file.

The kernel sends an append with its own size of the file as the offset. That size is outdated after another device has
written, so the mount must move an append to the real end. Flags alone do not say which requests are appends: pyfuse3
hides them, and O_APPEND is also set for a write with RWF_NOAPPEND. But a write at an offset other than the kernel's
size is never an append.

For example, the kernel of Ann's laptop knows log.txt with 100 bytes, and Bob's desktop has appended 20. A write at 100
with O_APPEND is an append, and must go to 120. A write at 40 is none, whatever its flags say.

The kernel ignores some of the sizes that it gets, so only a range for its size is known. That range is a single number
for a file that no other device has changed. In doubt, a write counts as an append, which overwrites nothing.
"""

from typing import Final, NamedTuple

from cloudverge_protocol.inodes import Inode

FILES_MAX: Final = 50_000  # besides those that are open for writing
UNKNOWN: Final = (0, 1 << 63)


class _Emptying(NamedTuple):
    """An open with O_TRUNC that may not have returned. ``most``: the greatest size that the kernel may have had."""

    ino: int
    thread: int
    most: int


class FileSizes:
    """The sizes that the kernel may have for each file. The handlers report every event that can change them."""

    def __init__(self) -> None:
        self._ranges: dict[int, tuple[int, int]] = {}  # inode -> the least and the greatest possible size
        self.writers: dict[int, int] = {}  # handle -> inode; these files are never forgotten
        self._emptying: dict[int, _Emptying] = {}  # by handle

    def shown(self, inode: Inode) -> None:
        """Record that the kernel is sent these attributes."""
        size, known = inode.size, self._ranges.get(inode.ino)
        if known is None:
            if len(self._ranges) >= FILES_MAX + len(self.writers):
                kept = self._ranges.keys() & self.writers.values()
                self._ranges = {ino: self._ranges[ino] for ino in kept}
            self._ranges[inode.ino] = size, size
        elif not known[0] <= size <= known[1]:
            self._ranges[inode.ino] = min(known[0], size), max(known[1], size)

    def opened(self, fh: int, ino: int) -> bool:
        """A file was opened for writing. Returns whether anything is known about its size."""
        self.writers[fh] = ino
        return self._ranges.setdefault(ino, UNKNOWN) != UNKNOWN

    def emptying(self, fh: int, ino: int, thread: int) -> None:
        """This thread's open with O_TRUNC is answered now.

        The kernel sets its size to 0 before open(2) returns, without a request. Other programs can write before and
        after that, so the old size and 0 both stay possible until the call is known to have returned.
        """
        self._emptying[fh] = _Emptying(ino, thread, self._ranges.get(ino, UNKNOWN)[1])
        self._ranges[ino] = 0, 0

    def used(self, fh: int) -> None:
        """A request has this handle, so its open(2) has returned. Call this before anything else about the request."""
        emptying = self._emptying.pop(fh, None)
        if emptying is not None:
            self.ends_before(emptying.ino, 0)

    def heard_from(self, thread: int) -> None:
        """This thread opens a file, so its earlier open(2) has returned. 0: a thread of another namespace."""
        if thread and self._emptying:
            for fh in [fh for fh, each in self._emptying.items() if each.thread == thread]:
                self.used(fh)

    def resized(self, ino: int, size: int) -> None:
        """The kernel has truncated the file to this size."""
        if ino in self._ranges:
            self._ranges[ino] = size, size

    def reaches(self, ino: int, end: int) -> None:
        """The kernel has changed the file up to here."""
        known = self._ranges.get(ino)
        if known is not None and known[0] < end:
            self._ranges[ino] = end, max(known[1], end)

    def ends_before(self, ino: int, end: int) -> None:
        """The kernel may conclude that the file ends here, as after a short read."""
        known = self._ranges.get(ino)
        if known is not None and end < known[0]:
            self._ranges[ino] = end, known[1]

    def takes_as_append(self, ino: int, offset: int, length: int) -> bool:
        """Whether a write through a descriptor with O_APPEND is an append. Call ``reaches`` when it is done."""
        least, most = self._ranges.get(ino, UNKNOWN)
        if not least <= offset <= most and not any(
            each.ino == ino and offset <= max(most, each.most) for each in self._emptying.values()
        ):
            return False
        # With O_DIRECT, the next request of a large append arrives before this one is done.
        self._ranges[ino] = least, max(most, offset + length)
        return True
