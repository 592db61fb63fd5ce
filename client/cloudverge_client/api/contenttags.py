"""The ETags of files: inode, mtime, size, and a hash of the extents.

Stored bytes never change (I4), so other contents have other extents, whatever a program does to the times. A rename or
a new mode leaves the tag as it is: a sync client with unsent work would take a new tag for a conflict.

Earlier releases gave *short tags*, without the hash. To avoid such conflicts after an upgrade, a file keeps its short
tag until it changes.
"""

import struct
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import Final, NamedTuple

from cachetools import LRUCache

from cloudverge_client.journal.accept import Ledger
from cloudverge_protocol.inodes import Extent, Inode

HASHES_MAX: Final = 256
MANY_EXTENTS: Final = 16  # shorter lists are hashed each time


class Cutoff(NamedTuple):
    """The point from which tags have a hash. A file that last changed before this time and by this seq has a short tag.

    The time alone would trust the clocks of devices. The seq alone would miss changes by this process, because these do
    not update ``version``, the seq of the file's last change, in its local row.
    """

    time_ns: int = 0
    seq: int = -1


NO_SHORT_TAGS: Final = Cutoff()


def etag_of(inode: Inode) -> str:
    """A key for caches that changes with each change of a file, also a rename. For ETags, see ``ContentTags``."""
    return f"{inode.ino:x}-{inode.mtime_ns:x}-{inode.size:x}-{inode.ctime_ns:x}"


class ContentTags:
    """The tags of one space. The methods take the current row of a file.

    They raise if extents are not loaded, so call them through ``Runner.retry``, which loads these and calls again.
    """

    def __init__(self, ledger: Ledger, cutoff: Cutoff) -> None:
        self._ledger = ledger
        self._cutoff = cutoff
        self._hashes: LRUCache[tuple[Inode, int], str] = LRUCache(HASHES_MAX)

    def tag(self, row: Inode) -> str:
        """The ETag, without quotes."""
        short = f"{row.ino:x}-{row.mtime_ns:x}-{row.size:x}"
        if row.ctime_ns < self._cutoff.time_ns and row.version <= self._cutoff.seq:
            return short
        return f"{short}-{self.contents(row)}"

    def contents(self, row: Inode) -> str:
        """A hash that changes with each change of the contents."""
        return self._hash(row, 8)

    def fingerprint(self, row: Inode) -> str:
        """Like ``contents``, but long enough that nobody can make two different files with the same hash."""
        return self._hash(row, 32)

    def _hash(self, row: Inode, size_bytes: int) -> str:
        if known := self._hashes.get((row, size_bytes)):
            return known
        local = self._ledger.local
        regions = sorted(local.regions(row.ino)) if row.is_file else []
        extents = [each for region in regions for each in local.extents(row.ino, region)]
        digest = blake2b(b"%d" % row.size, digest_size=size_bytes)
        for run in _runs(extents):
            digest.update(struct.pack("<4Q", *run))
        if len(extents) > MANY_EXTENTS:
            self._hashes[row, size_bytes] = digest.hexdigest()
        return digest.hexdigest()


def _runs(extents: Iterable[Extent]) -> Iterator[tuple[int, int, int, int]]:
    """The extents with neighbours joined, so that the hash does not depend on how they were cut."""
    offset = length = chunk = at = 0
    for each in extents:
        if (each.offset, each.chunk, each.chunk_offset) != (offset + length, chunk, at + length):
            yield offset, length, chunk, at
            offset, length, chunk, at = each.offset, 0, each.chunk, each.chunk_offset
        length += each.length
    yield offset, length, chunk, at
