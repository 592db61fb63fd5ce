"""Copies the files of refused changes to the recovery folder, before the mount drops their bytes.

A copy has the file as this device shows it. Bytes that were uploaded come from the caches or from the chunkservers. The
mount answers no call meanwhile, so only a limited amount of committed bytes is copied. A copy that lacks any bytes has
zeroes in their place, and its name ends in ``.partial``.
"""

import errno
import shutil
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import structlog

from cloudverge_client.filedata.content import Content
from cloudverge_client.filedata.interface import Spilled
from cloudverge_client.filedata.ranges import Ranges
from cloudverge_client.localdisk import ROOM_BYTES, sync_tree
from cloudverge_client.metadata.workingset import LocalSet, NotLoaded
from cloudverge_client.space.salvage import create_copy, uploaded_extents
from cloudverge_client.space.vfs import Vfs
from cloudverge_protocol.errors import CloudVergeError, NoRoom, Unavailable
from cloudverge_protocol.extents import clip
from cloudverge_protocol.ids import FILE_BYTES_MAX, InodeId
from cloudverge_protocol.inodes import Extent

COMMITTED_BYTES_MAX: Final = 64 << 20  # for all files of one refusal
READ_BYTES: Final = 4 << 20
DISK_BLOCK_BYTES: Final = 4096
PARTIAL: Final = ".partial"

_log = structlog.get_logger()


class _Plan(NamedTuple):
    """What to copy of one file. ``ranges``: where it gets bytes. ``is_whole``: all others are holes."""

    ino: InodeId
    size: int
    extents: Sequence[Extent]
    spilled: Sequence[Spilled]
    ranges: Ranges
    is_whole: bool


async def save_files(
    content: Content, vfs: Vfs, inodes: Collection[InodeId], folder: Path, refusal: CloudVergeError
) -> None:
    """Durably copy these files. Raises OSError, or Unavailable if a later attempt can get more bytes."""
    plans, paths = list(_plans(content, vfs, inodes)), vfs.known_paths(inodes)
    if not plans:
        return
    # The caller tries again every few seconds, and must not fill the disk each time.
    needed = ROOM_BYTES + sum(_disk_bytes(plan.ranges) for plan in plans)
    if needed > shutil.disk_usage(folder.parent).free:
        raise OSError(errno.ENOSPC, f"it needs {-(-needed >> 20):,} MiB")
    # Any other refusal can mean that the chunkservers have lost the bytes for good.
    copier = _Copier(content, waits_for_servers=isinstance(refusal, NoRoom))
    incomplete = []
    for plan in plans:
        fd, path = create_copy(folder, paths.of(plan.ino), plan.ino)
        with open(fd, "wb") as file:  # noqa: ASYNC230  nothing else may run meanwhile
            if not await copier.copy(plan, file):
                incomplete.append((path, plan.ino))
    for path, ino in incomplete:
        _name_partial(path, ino)
    sync_tree(folder)


def _plans(content: Content, vfs: Vfs, inodes: Iterable[InodeId]) -> Iterator[_Plan]:
    spilled, uploaded, left = vfs.spilled(), uploaded_extents(vfs), COMMITTED_BYTES_MAX
    local = LocalSet(vfs.core.rows)
    for ino in sorted(inodes):
        extents: Sequence[Extent] = uploaded.get(ino, ())
        size, is_whole, records = 0, False, spilled.get(ino, ())
        with suppress(NotLoaded):
            now = vfs.core.pendings.get(ino) or local.inode(ino)
            size = now.size if now else 0
            shown = tuple(each for at in sorted(local.regions(ino)) for each in local.extents(ino, at))
            more = sum(each.length for each in shown) - sum(each.length for each in extents)
            # The rows lack the operations that do not fit what other devices have done.
            has_last = all(clip(shown, each.offset, each.end) == (each,) for each in extents[-1:])
            if size and has_last and more <= left:
                extents, is_whole, left = shown, True, left - max(0, more)
        ranges = Ranges(content.dirty_ranges(ino, 0, FILE_BYTES_MAX))
        for source in (extents, records):
            for each in source:
                ranges.add(each.offset, each.end)
        if ends := [end for _, end in ranges]:
            yield _Plan(ino, size or ends[-1], extents, records, ranges, is_whole)


def _disk_bytes(ranges: Ranges) -> int:
    """The space for a sparse file with these ranges. Pure."""
    blocks = Ranges((start // DISK_BLOCK_BYTES, -(-end // DISK_BLOCK_BYTES)) for start, end in ranges)
    return DISK_BLOCK_BYTES * sum(end - start for start, end in blocks)


def _name_partial(path: Path, ino: InodeId) -> None:
    with suppress(OSError):  # the name is too long
        if not (wanted := path.with_name(path.name + PARTIAL)).exists():
            path.rename(wanted)
            return
    path.rename(path.with_name(f"inode-{ino}{PARTIAL}"))


class _Copier:
    """Writes the copies. It asks for no chunk again that it could not read."""

    def __init__(self, content: Content, *, waits_for_servers: bool) -> None:
        self._content = content
        self._waits_for_servers = waits_for_servers
        self._unreadable: set[int] = set()

    async def copy(self, plan: _Plan, file: BinaryIO) -> bool:
        """Returns whether the copy has all bytes."""
        mapped = Ranges((each.offset, each.end) for each in plan.extents)
        done = Ranges(mapped.gaps(0, plan.size) if plan.is_whole else ())

        def put(offset: int, data: bytes) -> None:
            file.seek(offset)
            file.write(data)
            done.add(offset, offset + len(data))

        for extent in plan.extents:
            for start in range(extent.offset, extent.end, READ_BYTES):
                for piece in await self._read(plan.ino, clip((extent,), start, start + READ_BYTES)[0]):
                    put(*piece)
        newer = Ranges(done)  # the spill can have an earlier save of these ranges
        for offset, data in self._content.unstored_pieces(plan.ino, plan.spilled):
            for start, end in newer.gaps(offset, offset + len(data)):
                put(start, data[start - offset : end - offset])
        for piece in self._content.unstored_pieces(plan.ino, ()):
            put(*piece)
        file.truncate(plan.size)
        return not done.gaps(0, plan.size)

    async def _read(self, ino: InodeId, extent: Extent) -> list[tuple[int, bytes]]:
        """The bytes of an extent that can be had, with their offsets in the file."""
        start, content = extent.chunk_offset, self._content
        found = content.cached_pieces(extent.chunk, start, start + extent.length)
        cached = [(extent.offset + at - start, data) for at, data in found]
        is_cached = not Ranges((at, at + len(data)) for at, data in cached).gaps(extent.offset, extent.end)
        if is_cached or content.is_recovering or extent.chunk in self._unreadable:
            return cached
        try:
            return [(extent.offset, await content.read_extent(ino, extent))]
        except CloudVergeError as error:
            if self._waits_for_servers and isinstance(error, Unavailable):
                raise
            _log.warning("bytes of a refused file cannot be downloaded", ino=ino, reason=error.message)
            self._unreadable.add(extent.chunk)
            return cached
