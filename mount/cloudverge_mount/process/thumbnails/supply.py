"""Gives a thumbnailer the server's thumbnail, in the way that its file manager accepts at the first visit.

- Nautilus looks into the cache again after a failure. So its thumbnailer is refused once the thumbnail is there.
- Tumbler deletes the thumbnails of a picture that fails. But it takes the result of its last resort,
  gdk-pixbuf-thumbnailer, whatever the exit status. So both are refused, and the mount writes that result.
- Dolphin does not look again, and does not tell its size. So it is never refused. It waits while the thumbnails of
  the neighbours arrive, and then reads this one picture.
"""

import os
from bisect import bisect_left
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import trio
from cachetools import LRUCache, TTLCache

from cloudverge_client.account.identity import Identity
from cloudverge_client.api.thumbnails import AT_ONCE, SIZES, Original, Picture, is_picture, version_of
from cloudverge_client.pins.filestates import ONLINE, PARTIAL, STATE
from cloudverge_client.space.openspace import OpenSpace
from cloudverge_client.waiting import Signal
from cloudverge_mount.process.thumbnails.opens import SMALL_BYTES
from cloudverge_mount.process.thumbnails.thumbnailers import Kind, Thumbnailer, thumbnailer_of
from cloudverge_mount.process.thumbnails.webvisit import WebVisit
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode

HOLD_S: Final = 5.0  # for each open
NEIGHBOURS: Final = 32  # on each side, by name
ENTRIES_MAX: Final = 50_000  # of a folder whose names are sorted to find them
AGAIN_S: Final = 10.0  # a thumbnailer that returns later cannot use our thumbnail, and gets the file
REMEMBERED_MAX: Final = 2048
MARKS: Final = "fail/gnome-thumbnail-factory"
MARK_WITHIN_S: Final = 10.0
MARKS_EVERY_S: Final = 0.2

in_thread = partial(trio.to_thread.run_sync, abandon_on_cancel=True)  # the cache can be in this mount


class Found(NamedTuple):
    """A file of ``space``. ``path`` begins with a slash."""

    space: OpenSpace
    row: Inode
    path: bytes

    @property
    def original(self) -> Original:
        """For the web server."""
        ticket, row = self.space.ticket, self.row
        version = version_of(row.size, row.mtime_ns, row.ctime_ns)
        return Original(ticket.space, ticket.grant, self.path, version)

    def picture(self, path: bytes, thumbnailer: Thumbnailer) -> Picture:
        """For a desktop that knows it by this path."""
        return Picture(path, self.row.mtime_ns // 10**9, thumbnailer.cache)


class Supply:
    """For all spaces of a process. Its tasks run in ``nursery``. ``ended``: see ``ThumbnailerOpens``."""

    def __init__(self, nursery: trio.Nursery, ended: trio.Event) -> None:
        self._visit = WebVisit(nursery, ended)
        self._refused_at: LRUCache[tuple[Original, bytes], float] = LRUCache(REMEMBERED_MAX)
        self._marks: TTLCache[Path, None] = TTLCache(REMEMBERED_MAX, MARK_WITHIN_S, trio.current_time)
        self._has_marks = Signal()
        self._last_folder: int = ROOT_INODE
        nursery.start_soon(self._remove_marks)

    async def replaces(self, space: OpenSpace, root: bytes, ino: int, thread: int) -> bool:
        """Whether to refuse the open of this thread, because it is a thumbnailer that has got our thumbnail."""
        if self._visit.is_paused or space.session.contact.is_away or space.needs_sign_in:
            return False
        with trio.move_on_after(HOLD_S), suppress(CloudVergeError, OSError):
            thumbnailer = await in_thread(thumbnailer_of, thread)
            if thumbnailer is not None and (found := await self._find(space, ino)):
                if thumbnailer.kind is not Kind.KDE:
                    return await self._replace(found, thumbnailer)
                await self._fetch_around(found, root, thumbnailer)
        return False

    async def _find(self, space: OpenSpace, ino: int) -> Found | None:
        """None unless it is a picture that would be downloaded."""
        walker, path = space.vfs.walker, b""
        row = above = await walker.row_of(ino)
        if row is None or not await _is_remote(space, row):
            return None
        while above is not None and above.ino != ROOT_INODE:
            if (place := await walker.place_of(above, self._last_folder)) is None:
                return None
            if not path:
                self._last_folder = place[0]
            above, path = await walker.row_of(place[0]), b"/" + place[1] + path
        return Found(space, row, path) if above is not None and is_picture(path) else None

    async def _thumbnail(self, found: Found, size: int) -> bytes:
        identity = found.space.identity
        assert isinstance(identity, Identity)
        return await self._visit.thumbnail(
            partial(identity.people, found.space.endpoints), found.original, size
        )

    async def _awaited_thumbnail(self, found: Found, size: int) -> bytes:
        """The same for the picture that is being opened. If that one is late, the server is too slow."""
        try:
            return await self._thumbnail(found, size)
        except trio.Cancelled:
            self._visit.failed()
            raise

    # --- Nautilus and Thunar -----------------------------------------------------------------------------

    async def _replace(self, found: Found, thumbnailer: Thumbnailer) -> bool:
        kind, size, now = thumbnailer.kind, thumbnailer.size or min(SIZES), trio.current_time()
        key = found.original, thumbnailer.path if kind is Kind.GNOME else b""
        if size not in SIZES or now > self._refused_at.get(key, now) + AGAIN_S:
            return False
        png = await self._awaited_thumbnail(found, size)
        shown = await found.space.vfs.getattr(found.row.ino)
        if not png or found._replace(row=shown).original != found.original:
            return False
        if kind is Kind.FOR_TUMBLER:
            await in_thread(_overwrite, thumbnailer.path, png)
            self._refused_at.pop(key, None)  # Tumbler may return for another size
            return True
        if kind is Kind.GNOME:
            picture = found.picture(thumbnailer.path, thumbnailer)
            await in_thread(picture.keep, size, png)
            self._marks[picture.file_in(MARKS)] = None
            self._has_marks.notify()
        self._refused_at.setdefault(key, now)
        return True

    async def _remove_marks(self) -> None:
        """GNOME notes each refusal as a failure. That mark would hide the picture once its thumbnail is gone."""
        while True:
            await self._has_marks.until(lambda: len(self._marks) > 0)
            await trio.sleep(MARKS_EVERY_S)
            for mark in list(self._marks):
                with suppress(OSError):
                    await in_thread(mark.unlink)
                    self._marks.pop(mark, None)

    # --- Dolphin -----------------------------------------------------------------------------------------

    async def _fetch_around(self, found: Found, root: bytes, thumbnailer: Thumbnailer) -> None:
        own = found.picture(root + found.path, thumbnailer)
        if await in_thread(own.has, min(SIZES)):  # Dolphin has opened it before, or wants another size
            return
        if not (png := await self._awaited_thumbnail(found, min(SIZES))):
            return
        await in_thread(own.keep, min(SIZES), png)
        left = iter(await _neighbours(found))

        async def work() -> None:
            for each in left:
                picture = each.picture(root + each.path, thumbnailer)
                with suppress(CloudVergeError, OSError):
                    for size in SIZES if await _is_remote(each.space, each.row) else ():
                        if not await in_thread(picture.has, size) and (
                            made := await self._thumbnail(each, size)
                        ):
                            await in_thread(picture.keep, size, made)

        async with trio.open_nursery() as nursery:
            for _ in range(AT_ONCE):
                nursery.start_soon(work)


async def _is_remote(space: OpenSpace, row: Inode) -> bool:
    """A file manager reads the beginning of some files to learn their type, so a partly cached one counts."""
    if not row.is_file or row.upload or row.size <= SMALL_BYTES:
        return False
    return (await space.vfs.getxattr(row.ino, STATE)).decode() in (ONLINE, PARTIAL)


async def _neighbours(found: Found) -> list[Found]:
    """This picture and those around it, the nearest first."""
    walker, (above, _, own) = found.space.vfs.walker, found.path.rpartition(b"/")
    folder = await walker.row_of(ROOT_INODE)
    for name in above.split(b"/")[1:]:
        folder = folder and await walker.at(folder.ino, name)
    if folder is None or folder.entries > ENTRIES_MAX:
        return []
    rows = {name: row async for page in walker.pages(folder.ino) for name, row in page if is_picture(name)}
    names = sorted(rows)
    at = bisect_left(names, own)
    near = range(max(0, at - NEIGHBOURS), min(len(names), at + NEIGHBOURS + 1))
    ordered = (names[index] for index in sorted(near, key=lambda index: abs(index - at)))
    return [Found(found.space, rows[name], above + b"/" + name) for name in ordered]


def _overwrite(path: bytes, png: bytes) -> None:
    """Tumbler has made this empty file, and keeps it open."""
    with open(os.open(path, os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "wb") as file:
        file.write(png)
