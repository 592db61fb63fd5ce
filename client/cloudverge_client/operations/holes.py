"""Holes in open files: fallocate(2) makes them, and lseek(2) finds them.

Extents and dirty bytes are data. All other bytes below the size are holes, and read as zeroes. *Preallocation does not
reserve space*: the new part of the file is a hole, too. Chunks are allocated only when there are bytes to append, on
servers that have space then. fallocate checks only the largest size of a file and the free part of the quota.

A punched hole keeps its place in the order of operations. It becomes a journal entry after all earlier changes of the
file. Dirty bytes in it are dropped at once, and bytes that are written later become entries later. If a rename or link
waits for bytes in the hole, these are uploaded first.

The kernel passes on an lseek without first writing back changes that were made through memory maps. So while another
descriptor can have such a map, the whole file counts as data. Otherwise a program that copies the file could skip those
changes as holes.
"""

import os
from collections.abc import Iterable, Iterator
from heapq import merge
from typing import Final

from cloudverge_client.filedata.interface import FileData
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.operations.attributes import Attributes, without_setid
from cloudverge_client.operations.context import NotStored
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.openfiles import FileHandle, Handles
from cloudverge_client.operations.runner import Runner
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.extents import find
from cloudverge_protocol.ids import FILE_BYTES_MAX, InodeId, region_of
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.operations import PunchHole

FALLOC_FL_KEEP_SIZE: Final = 1  # the flags of fallocate(2)
FALLOC_FL_PUNCH_HOLE: Final = 2
FALLOC_FL_ZERO_RANGE: Final = 16
_EMPTIES: Final = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_ZERO_RANGE
_MODES: Final = (
    0,
    FALLOC_FL_KEEP_SIZE,
    FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE,
    FALLOC_FL_ZERO_RANGE,
    FALLOC_FL_ZERO_RANGE | FALLOC_FL_KEEP_SIZE,
)

Range = tuple[int, int]


def data_from(ranges: Iterable[Range], offset: int) -> int | None:
    """The first offset with data, from ``offset`` on. ``ranges`` of data are sorted by start, and may overlap."""
    return next((max(start, offset) for start, end in ranges if end > offset), None)


def hole_from(ranges: Iterable[Range], offset: int) -> int:
    """The end of the data at ``offset``, or ``offset`` itself if it is a hole."""
    at = offset
    for start, end in ranges:
        if start > at:
            break
        at = max(at, end)
    return at


def next_data(ledger: Ledger, content: FileData, ino: int, offset: int, size: int) -> int:
    """The first offset with data from ``offset`` on, or else ``size``. Run it through ``Runner.retry``."""
    found = data_from(_data_ranges(ledger, content, ino, offset, size), offset) if offset < size else None
    return size if found is None else min(found, size)


def _data_ranges(ledger: Ledger, content: FileData, ino: int, offset: int, size: int) -> Iterable[Range]:
    dirty = content.dirty_ranges(InodeId(ino), offset, size)
    return merge(_stored_ranges(ledger, InodeId(ino), offset), dirty)


def _stored_ranges(ledger: Ledger, ino: InodeId, offset: int) -> Iterator[Range]:
    """The ranges of all extents that end after ``offset``. Regions without extents are skipped."""
    local = ledger.local
    for region in sorted(each for each in local.regions(ino) if each >= region_of(offset)):
        extents = local.extents(ino, region)
        for index in range(find(extents, offset), len(extents)):  # a slice would unpack all of them
            extent = extents[index]
            yield extent.offset, extent.end


class Holes:
    """The calls that find and make holes."""

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        view: InodeView,
        guard: LeaseGuard,
        content: FileData,
        handles: Handles,
        attributes: Attributes,
    ) -> None:
        self._ledger, self._runner, self._view, self._guard = ledger, runner, view, guard
        self._content, self._handles, self._attributes = content, handles, attributes

    # --- finding -----------------------------------------------------------------------------------------

    async def lseek(self, fh: int, offset: int, whence: int) -> int:
        """The next offset with data (SEEK_DATA) or a hole (SEEK_HOLE). The end of the file counts as a hole."""
        handles = self._handles
        is_whole = handles.is_mappable_elsewhere(fh)
        return await self._runner.retry(self._seek, handles.file(fh).ino, offset, whence, is_whole)

    def _seek(self, ino: int, offset: int, whence: int, is_whole: bool) -> int:
        if whence not in (os.SEEK_DATA, os.SEEK_HOLE):
            raise Refused(Code.INVALID, f"lseek does not support whence {whence}")
        size = self._view.shown(self._view.row(ino)).size
        if not 0 <= offset < size:
            raise Refused(Code.BEYOND_END, f"{offset} is not within the {size} bytes of the file")
        ranges = [(0, size)] if is_whole else _data_ranges(self._ledger, self._content, ino, offset, size)
        if whence == os.SEEK_HOLE:
            return min(hole_from(ranges, offset), size)
        found = data_from(ranges, offset)
        if found is None:
            raise Refused(Code.BEYOND_END, f"there is no data at {offset} or beyond")
        return found

    # --- making ------------------------------------------------------------------------------------------

    async def fallocate(self, fh: int, mode: int, offset: int, length: int) -> None:
        """fallocate(2) without COLLAPSE, INSERT and UNSHARE. It does not reserve space (see above)."""
        handle = self._handles.file(fh)
        if not handle.writable:
            raise Refused(Code.BAD_HANDLE, "the file is not open for writing")
        if mode not in _MODES:
            raise Refused(Code.NOT_SUPPORTED, f"fallocate does not support mode {mode:#x}")
        if offset < 0 or length <= 0:
            raise Refused(Code.INVALID, f"{length} bytes at {offset} are not a valid range")
        if offset + length > FILE_BYTES_MAX:
            raise Refused(Code.FILE_TOO_BIG, f"{offset + length} bytes, a file can have {FILE_BYTES_MAX}")
        await self._runner.change(self._allocate, handle, mode, offset, offset + length)

    def _allocate(self, handle: FileHandle, mode: int, offset: int, end: int) -> None:
        """Do the fallocate, as an attempt (see ``runner``). All checks come before the first change."""
        ino = handle.ino
        handle.check_unfenced()
        self._guard.check_writable(ino)
        row = self._view.shown(self._view.row(ino))
        grows = end > row.size
        if grows and not mode & FALLOC_FL_PUNCH_HOLE:
            self._ledger.quota.check_bytes(min(end - row.size, end - offset))
        permissions = without_setid(row.mode, handle.keeps_setgid) if handle.uid else None
        if mode & _EMPTIES:
            self._punch(row, offset, end, permissions)
        if grows and not mode & FALLOC_FL_KEEP_SIZE:
            self._attributes.truncate(ino, end, permissions)
        elif not mode & _EMPTIES:
            self._attributes.set_attributes(
                ino, SetattrRequest(mode=permissions, mtime_ns=self._ledger.clock_ns())
            )

    def _punch(self, row: Inode, offset: int, end: int, permissions: int | None) -> None:
        ino = row.ino
        if self._ledger.wants_stored(ino):
            raise NotStored(ino)
        # A held rename or link waits for this file, and the range lies beyond the size in its row, so it has only dirty
        # bytes. Dropping these is enough: no PunchHole is needed.
        if self._ledger.holding.waits_for(ino) and offset >= self._view.row(ino).size:
            pending, now_ns = self._guard.begin_dirty(ino), self._ledger.clock_ns()
            mode = pending.mode if permissions is None else permissions
            self._ledger.writes.log_coming(ino, pending.size, now_ns, mode)
            pending.touch(now_ns)
            pending.mode = mode
        else:
            self._ledger.accept(PunchHole(ino, offset, end - offset, self._ledger.clock_ns(), permissions))
        if ino in self._ledger.pendings:
            self._content.cut(ino, offset, end)
            self._ledger.writes.settle_if_clean(ino)
