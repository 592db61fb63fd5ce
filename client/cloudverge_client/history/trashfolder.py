"""The trash of the desktop: changes in the folder ``.Trash-UID`` (see ``metadata/virtualfolders``).

File managers follow the specification of freedesktop.org. To delete a file, they write a description to ``info``, and
move the file to ``files``. Here the file is deleted like by ``rm``, and stays in the history of the space. So both
ways share one trash. To restore a file, they move it from ``files`` to another folder. To delete it for good, they
move it to ``expunged``, which removes it from the history, except from snapshots with a name.
"""

import contextlib
import os
from collections.abc import Awaitable, Callable, Collection
from typing import Final, TypeVar

import trio
from msgspec.structs import replace

from cloudverge_mount.metadata.virtualfolders import EXPUNGED, FILES, INFO, INFO_SUFFIX
from cloudverge_mount.operations.context import Core
from cloudverge_mount.operations.filesystem import Caller, Opened, SetattrRequest
from cloudverge_mount.operations.leasechecks import past_is_fixed
from cloudverge_mount.operations.listing import Listing
from cloudverge_mount.operations.names import Names
from cloudverge_mount.operations.restore import Restoring
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.messages import Deleted
from cloudverge_protocol.moments import VIRTUAL_START, present

TEXT_MAX: Final = 64 * 1024
LISTED_S: Final = 5.0  # to wait until the metaserver lists the file in the trash
SETTLED_S: Final = 0.02  # then the kernel has got the answer, and can forget it

T = TypeVar("T")
Call = Callable[..., Awaitable[T]]


class TrashFolder:
    """The changes below ``.Trash-UID``. ``purge`` removes inodes from the history.

    Each call gets the ordinary call of the file system as its first argument, and passes on what is not about the
    trash.
    """

    def __init__(
        self,
        core: Core,
        names: Names,
        listing: Listing,
        purge: Callable[[tuple[InodeId, ...]], Awaitable[object]],
    ) -> None:
        self._core, self._names, self._listing, self._purge = core, names, listing, purge
        self._folders = core.loader.virtual

    # --- descriptions, which are in memory only: the trash describes its files itself -------------------------

    async def create(
        self, ordinary: Call[tuple[int, Inode]], parent: int, name: bytes, mode: int, flags: int, ctx: Caller
    ) -> tuple[int, Inode]:
        """Create a description in ``info``."""
        if parent != INFO:
            return await ordinary(parent, name, mode, flags, ctx)
        if not name.endswith(INFO_SUFFIX):
            raise past_is_fixed()
        row = self._folders.put_info(name, b"")
        return self._core.handles.open_file(row.ino, ctx.uid, flags, True), self._core.shown(row)

    async def open(self, ordinary: Call[Opened], ino: int, flags: int, ctx: Caller) -> Opened:
        """Open a description for writing."""
        if ino < VIRTUAL_START or not flags & (os.O_ACCMODE | os.O_TRUNC):
            return await ordinary(ino, flags, ctx)
        if flags & os.O_TRUNC:
            self._resize(ino, 0)
        return Opened(self._core.handles.open_file(ino, ctx.uid, flags, True))

    async def setattr(self, ordinary: Call[Inode], ino: int, changes: SetattrRequest, ctx: Caller) -> Inode:
        """Set the size of a description."""
        if ino < VIRTUAL_START:
            return await ordinary(ino, changes, ctx)
        text = self._folders.texts.get(ino, b"")
        return self._resize(ino, len(text) if changes.size is None else changes.size)

    async def write(self, ordinary: Call[int], fh: int, offset: int, data: bytes) -> int:
        """Write to a description."""
        ino = self._core.handles.file(fh).ino
        if ino < VIRTUAL_START:
            return await ordinary(fh, offset, data)
        end = offset + len(data)
        self._resize(ino, max(end, len(self._folders.texts.get(ino, b""))))
        text = self._folders.texts[ino]
        self._folders.texts[ino] = text[:offset] + data + text[end:]
        return len(data)

    def _resize(self, ino: int, size: int) -> Inode:
        text = self._folders.texts.get(ino)
        if text is None or size > TEXT_MAX:
            raise past_is_fixed()
        self._folders.texts[ino] = text[:size].ljust(size, b"\0")
        row = replace(self._core.row(ino), size=size)
        self._core.rows.put_inode(row)
        return self._core.shown(row)

    # --- moving ------------------------------------------------------------------------------------------

    async def unlink(self, ordinary: Call[None], parent: int, name: bytes) -> None:
        """Descriptions can be deleted at any time, because they come from the history."""
        if parent != INFO:
            await ordinary(parent, name)

    async def rename(
        self, ordinary: Call[None], parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int
    ) -> None:
        """Move something to the trash or out of it, or delete it for good."""
        if max(parent, new_parent) < VIRTUAL_START:
            return await ordinary(parent, name, new_parent, new_name, flags)
        if new_parent == FILES and parent < VIRTUAL_START:
            await self._throw_away(parent, name)
        elif parent == FILES and new_parent == EXPUNGED:
            await self._purge((present((await self._item(name)).inode.ino),))
        elif parent == FILES and new_parent < VIRTUAL_START:
            await self._bring_back(name, new_parent, new_name)
        else:
            raise past_is_fixed()
        self._folders.outdated(FILES, INFO)
        trio.lowlevel.spawn_system_task(self._forget, ((parent, name), (new_parent, new_name)))

    async def _forget(self, names: Collection[tuple[int, bytes]]) -> None:
        """The kernel believes that the inode itself has moved, as soon as it has got the answer."""
        await trio.sleep(SETTLED_S)
        self._core.drop_in_kernel([parent for parent, _ in names], names)

    async def _item(self, name: bytes) -> Deleted:
        if name not in self._folders.items:  # the kernel may know newer names than the last list has
            await self._folders.load(FILES)
        found = self._folders.items.get(name)
        if found is None:
            raise Refused(Code.NOT_FOUND, "this file is not in the trash any more")
        return found

    async def _bring_back(self, name: bytes, parent: int, new_name: bytes) -> None:
        item = await self._item(name)
        restoring = Restoring(self._core, self._names, self._listing)
        with trio.CancelScope(shield=True):  # the trash does not list a folder of which one half is back
            await restoring.bring_back(item.inode.ino, parent, new_name)
        self._folders.taken_out.add((item.parent, item.name, item.at_s))

    async def _throw_away(self, parent: int, name: bytes) -> None:
        """Delete a file or folder, with all that is in it.

        The trash gets what is committed, so that comes first. While the servers are away, it gets their last state.
        """
        inode = await self._names.lookup(parent, name)
        if not inode.is_dir:
            await self._core.fsync(inode.ino)
        elif not self._core.rights.contact.is_away:
            await self._core.sync()
        with trio.CancelScope(shield=True):  # a time limit must not leave half of a folder
            await self._remove(parent, name, inode)
        with trio.move_on_after(LISTED_S), contextlib.suppress(CloudVergeError):
            await self._core.shipper.barrier()

    async def _remove(self, parent: int, name: bytes, inode: Inode) -> None:
        if not inode.is_dir:
            return await self._names.unlink(parent, name, trashed=True)
        below = [each async for each in self._listing.children(inode.ino)]
        for child, row in below:
            await self._remove(inode.ino, child, row)
            await self._names.forget([(row.ino, 1)])  # the kernel may never have known it
        await self._names.rmdir(parent, name, trashed=True)
