"""Saves as plain files what restored servers lack, because this device may have the last copies (I34).

Only equal extents, size and mtime prove that the servers have a file. If their file differs, it is not known whether it
is older, because servers that were rolled back use the same seqs again for other changes. So the file is saved in that
case, too. A pin is saved as a whole, so that a repository or a database in it is usable by itself. The folder with the
copies gets its final name only when all of it is durable, so a crash leaves no folder that looks complete and is not.

``restoreguard`` has an example.
"""

import errno
import itertools
import os
import shutil
import stat
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from itertools import batched
from pathlib import Path
from typing import Final

import trio

from cloudverge_client.localdisk import ROOM_BYTES
from cloudverge_client.metadata.manyrows import LOAD_MAX, load_all, load_regions
from cloudverge_client.space.heldfiles import HeldFile, HeldFiles
from cloudverge_client.space.plaincopies import DISK_BLOCK_BYTES, Copies, disk_bytes
from cloudverge_host.caps import cap
from cloudverge_host.files import make_folder, sync_path, sync_tree
from cloudverge_protocol.errors import CloudVergeError, Code
from cloudverge_protocol.extents import clip
from cloudverge_protocol.ids import REGION_BYTES, InodeId, SpaceId, region_of
from cloudverge_protocol.inodes import Extent, Inode
from cloudverge_protocol.messages import Load, LoadReply

UNFINISHED: Final = "unfinished-copies"
FILES_AT_ONCE: Final = cap(500, tiny=3)

Ask = Callable[[Load], Awaitable[LoadReply]]


class Shortage(OSError):
    """The disk of the recovery folder has fewer than ``needed_bytes`` free."""

    def __init__(self, needed_bytes: int) -> None:
        super().__init__(errno.ENOSPC, f"they need {-(-needed_bytes >> 20):,} MiB of free space")
        self.needed_bytes = needed_bytes


# --- choosing --------------------------------------------------------------------------------------------


async def lacking_on_servers(held: HeldFiles, ask: Ask, space: SpaceId) -> list[HeldFile]:
    """The files that the servers lack or have in another state, with all files of their pins."""
    files, differing = await held.listed(), set[HeldFile]()
    for part in batched(files, FILES_AT_ONCE):
        try:
            differing.update(await _differing(held, part, ask, space))
        except CloudVergeError as error:
            if error.code != Code.NOT_FOUND:
                raise
            # The metaserver creates a space at its first mount. The backup is older than that, so it has none of the
            # files.
            return files
    # If the current version of a pinned file is not wholly here, ``listed`` also gives the last one that was downloaded
    # whole (``file.version``). Do not save that older one if the servers have the current one.
    current = {file.place for file in files if not file.version and file not in differing}
    differing = {file for file in differing if not (file.version and file.place in current)}
    pins = {file.pin for file in differing} - {None}
    return [file for file in files if file in differing or file.pin in pins]


async def _differing(held: HeldFiles, files: Sequence[HeldFile], ask: Ask, space: SpaceId) -> list[HeldFile]:
    rows, names = dict[int, Inode](), dict[tuple[int, bytes], int]()

    def take(_: object, reply: LoadReply) -> bool:
        rows.update((row.ino, row) for row in reply.inodes)
        names.update(((entry.parent, entry.name), entry.ino) for entry in reply.dentries)
        return True

    def is_alike(file: HeldFile) -> bool:
        """Whether the servers' row matches.

        Outside of pins, a file counts even if the servers have it under another name.
        """
        is_in_place = file.pin is None or names.get(file.place) == file.row.ino
        return is_in_place and _is_alike(file.row, rows.get(file.row.ino))

    async def has_other_bytes(file: HeldFile) -> bool:
        ours = await held.extents(file)
        theirs = clip(tuple(sorted(extents[file.row.ino], key=lambda each: each.offset)), 0, file.row.size)
        return held.has_unsent_bytes(file) or (ours is not None and tuple(ours) != tuple(theirs))

    inos, places = list({file.row.ino for file in files}), list({file.place for file in files if file.pin})
    await load_all(ask, inos, lambda part: Load(space, inodes=tuple(part)), take)
    await load_all(ask, places, lambda part: Load(space, dentries=tuple(part)), take)
    sizes = {file.row.ino: file.row.size for file in files if file.row.is_file and is_alike(file)}
    extents = await _extents_on_servers(sizes, ask, space)
    return [
        file for file in files if not is_alike(file) or (file.row.is_file and await has_other_bytes(file))
    ]


async def _extents_on_servers(
    sizes: Mapping[InodeId, int], ask: Ask, space: SpaceId
) -> defaultdict[int, list[Extent]]:
    """The extents of files of these sizes. Small files share their requests."""
    extents, regions = defaultdict[int, list[Extent]](list), list[tuple[InodeId, int]]()

    def take(reply: LoadReply) -> bool:
        for ino, _, found in reply.regions:
            extents[ino] += found
        return True

    for ino, size in sizes.items():
        if size > LOAD_MAX * REGION_BYTES:
            await load_regions(ask, Load(space), ino, size, take)
        elif size:
            regions += ((ino, at) for at in range(region_of(size - 1) + 1))
    await load_all(ask, regions, lambda part: Load(space, regions=tuple(part)), lambda _, reply: take(reply))
    return extents


def _is_alike(ours: Inode, theirs: Inode | None) -> bool:
    """Whether two rows can have the same contents. Pure."""
    if theirs is None or not theirs.nlink or stat.S_IFMT(ours.mode) != stat.S_IFMT(theirs.mode):
        return False
    if ours.is_file:
        return bool(ours.upload and ours.upload == theirs.upload) or (
            (ours.size, ours.mtime_ns) == (theirs.size, theirs.mtime_ns)
        )
    return ours.target == theirs.target


# --- saving ----------------------------------------------------------------------------------------------


async def write_copies(held: HeldFiles, files: Sequence[HeldFile], recovery: Path) -> None:
    """Write the copies to the folder UNFINISHED. Raises OSError or CloudVergeError.

    The mount's rows must not change meanwhile. ``publish`` must follow.
    """
    make_folder(recovery)
    await discard_unfinished(recovery)
    needed, counted = ROOM_BYTES, set[tuple[InodeId, int]]()
    for file in files:
        needed += DISK_BLOCK_BYTES if file.row.is_dir else 0
        if file.row.is_file and (file.row.ino, file.version) not in counted:
            counted.add((file.row.ino, file.version))
            needed += disk_bytes(await held.ranges(file))
    if needed > shutil.disk_usage(recovery).free:  # check first, or each retry would fill the disk again
        raise Shortage(needed)
    (recovery / UNFINISHED).mkdir(mode=0o700)
    try:
        await _write_tree(held, files, Copies(recovery / UNFINISHED))
    except Exception:
        await discard_unfinished(recovery)
        raise


async def discard_unfinished(recovery: Path) -> None:
    """Delete what a failed or interrupted attempt has written."""
    await trio.to_thread.run_sync(shutil.rmtree, recovery / UNFINISHED, True)


async def publish(recovery: Path, suffix: str) -> Path:
    """Make the copies durable, and give their folder its name. Raises OSError."""
    await trio.to_thread.run_sync(sync_tree, recovery / UNFINISHED)
    folder = (recovery / UNFINISHED).rename(_free_name(recovery, suffix))
    sync_path(recovery)
    return folder


def _free_name(recovery: Path, suffix: str) -> Path:
    now = time.strftime("%Y%m%d-%H%M%S")
    names = itertools.chain([now], (f"{now}-{number}" for number in itertools.count(2)))
    return next(path for name in names if not os.path.lexists(path := recovery / f"{name}{suffix}"))


async def _write_tree(held: HeldFiles, files: Sequence[HeldFile], copies: Copies) -> None:
    for file in files:
        with suppress(OSError):  # the files of a path that is too long get other names
            (copies.folder / (file.path if file.row.is_dir else file.path.parent)).mkdir(
                parents=True, exist_ok=True
            )
    whole = dict[tuple[InodeId, int], Path]()
    # A pinned file can be listed twice: its incomplete current version, and the last complete one. Write the current
    # one first. It is renamed to *.partial, which frees its name for the complete one.
    for is_earlier in (False, True):
        for file in files:
            if file.row.is_file and bool(file.version) == is_earlier:
                await _write_file(held, file, copies, whole)
        copies.mark_partial()
    for file in files:  # last, so that nothing is written through a symlink
        if stat.S_ISLNK(file.row.mode):
            _write_symlink(file, copies)
    for file in files:
        if file.row.is_dir and _is_plain_folder(copies.folder, file.path):
            _set_attributes(held, file, copies.folder / file.path, stat.S_IRWXU)


async def _write_file(
    held: HeldFiles, file: HeldFile, copies: Copies, whole: dict[tuple[InodeId, int], Path]
) -> None:
    """Write one file. ``whole`` has the complete copies so far, to which further hard links are made."""
    key = file.row.ino, file.version
    if key in whole:
        with suppress(OSError):  # if linking fails, this name gets a copy of its own
            return os.link(whole[key], copies.folder / file.path)
    needed = await held.ranges(file)
    with copies.new(file.path, file.row.ino) as copy:
        async with aclosing(held.pieces(file)) as pieces:
            async for piece in pieces:
                copy.put(*piece)
        copy.end(file.row.size, needed)
        if held.is_uncertain(file):
            copy.missing = [(0, file.row.size)]
    _set_attributes(held, file, copy.path, stat.S_IRUSR)
    if not copy.missing and file.row.nlink > 1:
        whole[key] = copy.path


def _write_symlink(file: HeldFile, copies: Copies) -> None:
    place = copies.folder / file.path
    if not _is_plain_folder(copies.folder, file.path.parent) or os.path.lexists(place):
        place = copies.spare_place(file.row.ino)
    try:
        os.symlink(file.row.target, place)
    except OSError:  # the path is too long, or this file system has no symlinks
        with copies.new(file.path, file.row.ino) as copy:
            copy.put(0, file.row.target)
    else:
        os.utime(place, ns=(file.row.atime_ns, file.row.mtime_ns), follow_symlinks=False)


def _is_plain_folder(top: Path, path: Path) -> bool:
    """Whether ``path`` is a folder below ``top`` to which no symlink leads."""
    steps = (top / each for each in (path, *path.parents[:-1]))
    return os.path.isdir(top / path) and not any(map(os.path.islink, steps))


def _set_attributes(held: HeldFiles, file: HeldFile, place: Path, least_mode: int) -> None:
    """Set the attributes, as far as the local file system supports them.

    The setuid and setgid bits are dropped, or other users' files would become setuid programs of this user.
    """
    for name, value in held.rows.xattrs(file.row.ino).items():
        if name.startswith(b"user."):
            with suppress(OSError):
                os.setxattr(place, name, value)
    with suppress(OSError):
        os.utime(place, ns=(file.row.atime_ns, file.row.mtime_ns))
        place.chmod(file.row.mode & 0o777 | least_mode)
