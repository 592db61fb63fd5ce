"""Writes plain files from a dump and a source of contents, without servers, FUSE or root.

The export goes chunk by chunk, so each object of a backup is read once. The bytes first go to *staged* files in the
folder ``.incomplete``, which are named by space and inode. A file gets its real name only if none of its bytes is
missing.
"""

import ctypes
import os
from bisect import bisect_left
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from cloudverge_host import strictpath
from cloudverge_offsite.contents import Source, in_threads
from cloudverge_offsite.namespace import Namespace, Node, Space, spaces_in
from cloudverge_offsite.progress import Progress
from cloudverge_offsite.tables import Dump
from cloudverge_offsite.trees import TreeWriter, staged
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import ID_MAX, ROOT_INODE
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.ranges import common, merged, without

STAGING: Final = ".incomplete"


class Selection(NamedTuple):
    """What to export. Empty fields mean everything, and the present state."""

    space: str
    path: bytes
    snapshot: bytes


class Exported(NamedTuple):
    """The result of an export.

    ``files``: the number of files and folders. ``faults``: messages about those that could not be written exactly.
    ``left_out``: the deleted spaces that were skipped.
    """

    files: int
    size_bytes: int
    faults: list[str]
    left_out: list[str]


def check_empty(to: Path) -> None:
    """Raise Refused unless an export may write to this folder."""
    if strictpath.exists(to) and (not strictpath.is_dir(to) or set(os.listdir(to)) - {"lost+found"}):
        raise Refused(
            Code.NOT_EMPTY, f"{to} is not an empty folder: an export replaces nothing, so name a new one"
        )


def export(dump: Dump, source: Source, selection: Selection, to: Path, progress: Progress) -> Exported:
    """Write each selected space into a folder of its name in ``to``."""
    progress.begin("reading the database")
    spaces = _spaces(known := spaces_in(dump), selection)
    with closing(Namespace(dump, {space.id: _seq(space, selection) for space in spaces})) as namespace:
        ways = [way for space in spaces if (way := _way(namespace, space, selection.path))]
        if selection.path and not ways:
            raise Refused(
                Code.NOT_FOUND,
                f"this backup has no {os.fsdecode(selection.path)}: give a path from the top of a space",
            )
        for way in ways:
            namespace.want(way[-1][1])
        to.mkdir(parents=True, exist_ok=True)
        # Keep other users out: the folder gets the files of all users, including their setuid programs.
        with suppress(PermissionError):
            to.chmod(0o700)
        staging = to / STAGING
        staging.mkdir(mode=0o700)
        progress.begin("writing contents", size := namespace.wanted_bytes())
        damaged = set[tuple[int, int]]()
        for written, lacking in in_threads(partial(_write_chunk, source, staging), namespace.extents()):
            progress.add(written)
            damaged |= lacking
        progress.begin("writing names")
        writer = TreeWriter(namespace, staging, damaged)
        for way in ways:
            writer.write(to, way)
    _finish(staging, {staged(staging, *each).name for each in damaged})
    left_out = [] if any(selection) else [space.label for space in known if space.is_deleted]
    return Exported(writer.count, size, writer.faults, left_out)


def _spaces(spaces: Sequence[Space], selection: Selection) -> list[Space]:
    wanted = selection.space
    found = [space for space in spaces if not space.is_deleted and wanted in ("", space.name)]
    if wanted and not found:
        found = [space for space in spaces if wanted in (space.name, space.label, str(space.id))]
    if wanted and not found:
        names = ", ".join(space.label for space in spaces)
        raise Refused(Code.NOT_FOUND, f"this backup has no space {wanted}: choose one of {names}")
    if selection.snapshot:
        found = [space for space in found if any(each[0] == selection.snapshot for each in space.snapshots)]
        if not found:
            raise Refused(
                Code.NOT_FOUND, f"this backup has no snapshot {os.fsdecode(selection.snapshot)} there"
            )
    return found


def _seq(space: Space, selection: Selection) -> int:
    """The seq of the selected snapshot, or ``ID_MAX`` for the present state.

    A snapshot is a state of the whole space. If several folders have a snapshot with this name, the newest is used.
    """
    return max((seq for name, _, seq in space.snapshots if name == selection.snapshot), default=ID_MAX)


def _way(namespace: Namespace, space: Space, path: bytes) -> list[tuple[bytes, Node]]:
    """The names and inodes from the root of a space to a path. The list is empty if the path does not exist."""
    way: list[tuple[bytes, Node]] = []
    for name in (space.label.encode(), *(name for name in path.split(b"/") if name not in (b"", b"."))):
        node = namespace.child(way[-1][1], name) if way else namespace.node(space.id, ROOT_INODE)
        if node is None:
            return []
        way.append((name, node))
    return way


def _write_chunk(
    source: Source, staging: Path, used: tuple[int, int, list[tuple[int, Extent]]]
) -> tuple[int, set[tuple[int, int]]]:
    """Copy one chunk's bytes into the staged files. Returns the size of its extents, and the files that lack bytes."""
    chunk, space, extents = used
    spans = [(extent.chunk_offset, extent.chunk_offset + extent.length) for _, extent in extents]
    wanted, longest, found = merged(spans), max(end - start for start, end in spans), []
    for start, data in source.read(chunk, wanted):
        end = start + len(data)
        found.append((start, end))
        for at in range(bisect_left(spans, (start - longest,)), bisect_left(spans, (end,))):
            first, last = max(start, spans[at][0]), min(end, spans[at][1])
            if first < last:
                ino, extent = extents[at]
                offset = extent.offset + first - extent.chunk_offset
                _write(staged(staging, space, ino), offset, data[first - start : last - start])
    lacking = without(wanted, merged(found))
    damaged = {(space, ino) for (ino, _), span in zip(extents, spans, strict=True) if common(lacking, [span])}
    return sum(extent.length for _, extent in extents), damaged


def _write(path: Path, offset: int, data: memoryview) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        while data:
            written = os.pwrite(descriptor, data, offset)
            offset, data = offset + written, data[written:]
    finally:
        os.close(descriptor)


def _finish(staging: Path, kept: set[str]) -> None:
    """Remove the staged files except the damaged ones in ``kept``, and flush the disk: the user may unplug it next."""
    with os.scandir(staging) as entries:
        for entry in entries:
            if entry.name not in kept:
                os.unlink(entry.path)
    if not kept:
        staging.rmdir()
    descriptor = os.open(staging.parent, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(staging.parent))
    finally:
        os.close(descriptor)
