"""The trash of the desktop: changes in the folder ``.Trash-UID`` (see ``metadata/virtualfolders``).

File managers follow the specification of freedesktop.org. To delete a file, they write a description to ``info``, and
move the file to ``files``. Here the file is deleted like by ``rm``, and stays in the history of the space. So both
ways share one trash. To restore a file, they move it from ``files`` to another folder. To delete it for good, they
move it to ``expunged``, which removes it from the history, except from snapshots with a name.
"""

import contextlib
import os
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final

import trio
from cachetools import LRUCache
from msgspec.structs import replace

from cloudverge_client.history.restore import Manner, Restoring
from cloudverge_client.journal.accept import Ledger
from cloudverge_client.journal.merging.programfiles import logs_of
from cloudverge_client.journal.sender import Shipper
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.metadata.virtualfolders import EXPUNGED, FILES, INFO, INFO_SUFFIX
from cloudverge_client.operations.attributes import Attributes
from cloudverge_client.operations.barriers import Barriers
from cloudverge_client.operations.context import past_is_fixed
from cloudverge_client.operations.files import Files
from cloudverge_client.operations.filesystem import Caller, Opened, SetattrRequest
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.listing import Listing
from cloudverge_client.operations.names import Names
from cloudverge_client.operations.openfiles import Handles
from cloudverge_client.operations.removal import Removal
from cloudverge_client.pacing import Pace
from cloudverge_protocol.errors import CloudVergeError, Code, Refused, make_error
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.messages import Deleted
from cloudverge_protocol.moments import VIRTUAL_START, present

TEXT_MAX: Final = 64 * 1024
FAILED_MAX: Final = 64
LISTED_S: Final = 5.0  # to wait until the metaserver lists the file in the trash
SETTLED_S: Final = 0.02  # then the kernel has got the answer, and can forget it


class TrashFolder:
    """The changes below ``.Trash-UID``. ``purge`` removes inodes from the history.

    Calls with names pass on what is not about the trash. Writes come here only through handles of descriptions.
    """

    def __init__(
        self,
        ledger: Ledger,
        view: InodeView,
        barriers: Barriers,
        handles: Handles,
        loader: Loader,
        shipper: Shipper,
        names: Names,
        attributes: Attributes,
        files: Files,
        listing: Listing,
        purge: Callable[[tuple[InodeId, ...]], Awaitable[object]],
        restoring: Callable[[Manner], Restoring],
    ) -> None:
        self._restoring = restoring
        self._ledger, self._view, self._barriers, self._handles = ledger, view, barriers, handles
        self._loader, self._shipper = loader, shipper
        self._names, self._listing, self._purge = names, listing, purge
        self._attributes, self._files = attributes, files
        self._folders = self._loader.virtual
        # Restores that have failed halfway, by their item and the folder that they have made for it.
        self._failed: LRUCache[tuple[int, int], tuple[Code, str]] = LRUCache(FAILED_MAX)

    # --- descriptions, which are in memory only: the trash describes its files itself -------------------------

    async def create(self, parent: int, name: bytes, mode: int, flags: int, ctx: Caller) -> tuple[int, Inode]:
        """Create a description in ``info``."""
        if parent != INFO:
            return await self._files.create(parent, name, mode, flags, ctx)
        if not name.endswith(INFO_SUFFIX):
            raise past_is_fixed()
        row = self._folders.put_info(name, b"")
        return self._handle(row.ino, flags, ctx), self._view.shown(row)

    async def open(self, ino: int, flags: int, ctx: Caller) -> Opened:
        """Open a description for writing."""
        if ino < VIRTUAL_START or not flags & (os.O_ACCMODE | os.O_TRUNC):
            return await self._files.open(ino, flags, ctx)
        if flags & os.O_TRUNC:
            self._resize(ino, 0)
        return Opened(self._handle(ino, flags, ctx))

    async def setattr(self, ino: int, changes: SetattrRequest, ctx: Caller) -> Inode:
        """Set the size of a description."""
        if ino < VIRTUAL_START:
            return await self._attributes.setattr(ino, changes, ctx)
        text = self._folders.texts.get(ino, b"")
        return self._resize(ino, len(text) if changes.size is None else changes.size)

    def _handle(self, ino: int, flags: int, ctx: Caller) -> int:
        return self._handles.open_file(ino, ctx.uid, flags, True, partial(self._write, ino))

    def _write(self, ino: int, offset: int, data: bytes) -> int:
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
        row = replace(self._view.row(ino), size=size)
        self._ledger.rows.put_inode(row)
        return self._view.shown(row)

    # --- moving ------------------------------------------------------------------------------------------

    async def unlink(self, parent: int, name: bytes) -> None:
        """Descriptions can be deleted at any time, because they come from the history."""
        if parent != INFO:
            await self._names.unlink(parent, name)

    async def rename(self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int) -> None:
        """Move something to the trash or out of it, or delete it for good."""
        if max(parent, new_parent) < VIRTUAL_START:
            return await self._names.rename(parent, name, new_parent, new_name, flags)
        deleted = 0
        if new_parent == FILES and parent < VIRTUAL_START:
            deleted = await self._throw_away(parent, name)
        elif parent == FILES and new_parent == EXPUNGED:
            await self._purge((present((await self._item(name)).inode.ino),))
        elif parent == FILES and new_parent < VIRTUAL_START:
            await self._bring_back(name, new_parent, new_name)
        else:
            raise past_is_fixed()
        self._folders.outdated(FILES, INFO)
        trio.lowlevel.spawn_system_task(self._forget, ((parent, name), (new_parent, new_name)), deleted)

    async def _forget(self, names: Collection[tuple[int, bytes]], deleted: int = 0) -> None:
        """The kernel believes that the inode itself has moved, as soon as it has got the answer."""
        await trio.sleep(SETTLED_S)
        self._view.drop_in_kernel([parent for parent, _ in names], names)
        # The kernel keeps an outdated name until its next use, and its file would count for the quota.
        if deleted:
            await self._view.settled(FILES)
            await self._names.forget([(deleted, 1)])

    async def _item(self, name: bytes) -> Deleted:
        if name not in self._folders.items:  # the kernel may know newer names than the last list has
            await self._folders.load(FILES)
        found = self._folders.items.get(name)
        if found is None:
            raise Refused(Code.NOT_FOUND, "this file is not in the trash any more")
        return found

    async def _bring_back(self, name: bytes, parent: int, new_name: bytes) -> None:
        item = await self._item(name)
        # After a failure, mv finds a folder at its target, and moves the item into that folder.
        if failure := self._failed.get((item.inode.ino, parent)):
            raise make_error(failure[0], f"{failure[1]}: cv restore brings back the rest of the folder")
        restoring = self._restoring(Manner(is_announced=False))
        with trio.CancelScope(shield=True):  # the trash does not list a folder of which one half is back
            try:
                await restoring.bring_back(item.inode.ino, item.name, parent, new_name)
            except CloudVergeError as error:
                for ino, source in restoring.made.items():
                    if source.ino == item.inode.ino:
                        self._failed[source.ino, ino] = error.code, error.message
                # The kernel takes it that nothing has changed, but a part may be back.
                self._folders.outdated(FILES, INFO)
                trio.lowlevel.spawn_system_task(self._forget, ((FILES, name), (parent, new_name)))
                raise
        self._view.drop_in_kernel([], logs_of((parent, new_name)) if restoring.count > 1 else [])
        self._folders.taken_out.add((item.parent, item.name, item.at_s))

    async def _throw_away(self, parent: int, name: bytes) -> InodeId:
        """Delete a file or folder, with all that is in it, and return its inode.

        The trash gets what is committed, so that comes first. While the servers are away, it gets their last state.
        """
        inode = await self._names.lookup(parent, name)
        if not inode.is_dir:
            await self._barriers.fsync(inode.ino)
        elif not self._ledger.rights.contact.is_away:
            await self._barriers.sync(await self._uploads_outside(inode.ino))
        with trio.CancelScope(shield=True):  # a time limit must not leave half of a folder
            await Removal(self._names, self._listing, trashed=True).run(parent, name)
        with trio.move_on_after(LISTED_S), contextlib.suppress(CloudVergeError):
            await self._shipper.barrier()
        return inode.ino

    async def _uploads_outside(self, folder: int) -> set[int]:
        """The dirty files that nothing at or below this folder needs, so that its deletion need not wait (I29)."""
        files, folders, pace = set(self._ledger.pendings), [folder], Pace()
        while folders:
            if files.isdisjoint(self._ledger.pendings):
                return set()
            files -= self._needed_by(folders[-1])
            try:
                async for _, inode in self._listing.children(folders.pop()):
                    files -= self._needed_by(inode.ino)
                    if inode.is_dir:
                        folders.append(inode.ino)
                    await pace.give_way()
            except Refused:  # another device is changing the tree
                return set()
        return files

    def _needed_by(self, ino: int) -> set[int]:
        """The files whose bytes must be stored before all changes of this inode can be committed."""
        return {ino}.union(*(held.sources for held in self._ledger.holding.before(ino)))
