"""Deletes entries of the desktop's trash, ``.Trash-UID/files``, for programs that use unlink and rmdir.

A folder in the trash is purged only as a whole. What a program deletes inside it is merely hidden in this mount, and
the rmdir of the top folder then purges it all. A purge of each file would be slow, and would also remove the file's
hard links from other folders in the trash.
"""

from collections.abc import Awaitable, Callable, Sequence

import trio

from cloudverge_client.metadata.virtualfolders import FILES
from cloudverge_client.operations.filesystem import FileSystem, Layer
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.listing import Given, Listing
from cloudverge_client.operations.openfiles import Handles
from cloudverge_client.pacing import paced
from cloudverge_client.scratch import ScratchMap
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import DELETED, PRESENT_END, moment_of


class TrashEmptying(Layer):
    """The layer that handles these calls.

    ``erase`` takes an entry off the list of the trash, and purges it if this device may (``TrashFolder.erase``).
    """

    def __init__(
        self,
        files: FileSystem,
        view: InodeView,
        handles: Handles,
        listing: Listing,
        erase: Callable[[bytes], Awaitable[None]],
    ) -> None:
        super().__init__(files)
        self._files, self._view, self._handles, self._listing = files, view, handles, listing
        self._erase = erase
        # The hidden names, by ``_key``. The value is the inode for a folder, and otherwise 0.
        self._hidden: ScratchMap[bytes, int] = ScratchMap()
        self.lookup, self.listdir, self.readdir = self._lookup, self._listdir, self._readdir
        self.unlink, self.rmdir = self._unlink, self._rmdir

    async def _lookup(self, parent: int, name: bytes) -> Inode:
        if parent >= PRESENT_END and _key(parent, name) in self._hidden:
            raise Refused(Code.NOT_FOUND, "no such name")
        return await self._files.lookup(parent, name)

    async def _readdir(self, fh: int, after: int, budget: int) -> Sequence[Given]:
        return await self._listdir(self._handles.folder(fh), after, budget)

    async def _listdir(self, ino: int, after: int, budget: int) -> Sequence[Given]:
        while (page := await self._files.listdir(ino, after, budget)) and ino >= PRESENT_END:
            if shown := [each for each in page if _key(ino, each[0]) not in self._hidden]:
                return shown
            after = page[-1][2]
        return page

    async def _unlink(self, parent: int, name: bytes, thread: int = 0) -> None:
        if parent == FILES:
            await self._erase(name)
        elif moment_of(parent) == DELETED:
            self._hidden[_key(parent, name)] = 0
        else:
            await self._files.unlink(parent, name, thread)

    async def _rmdir(self, parent: int, name: bytes, thread: int = 0) -> None:
        if parent != FILES and moment_of(parent) != DELETED:
            return await self._files.rmdir(parent, name, thread)
        folder = (await self._files.lookup(parent, name)).ino
        if [
            child
            async for child, _ in self._listing.children(folder)
            if _key(folder, child) not in self._hidden
        ]:
            raise Refused(Code.NOT_EMPTY, "the folder is not empty")
        if parent != FILES:
            self._hidden[_key(parent, name)] = folder
            return None
        try:
            await self._erase(name)
        finally:
            with trio.CancelScope(shield=True):
                await self._show_again(folder)

    async def _show_again(self, top: int) -> None:
        """Stop hiding the names below a folder. Either it has been purged, or it still has these files."""
        folders = [top]
        for folder in folders:
            async for key, below in paced(self._hidden.between(_key(folder), _key(folder + 1))):
                del self._hidden[key]
                folders.extend(filter(None, [below]))
        self._view.drop_in_kernel(folders, [])


def _key(folder: int, name: bytes = b"") -> bytes:
    return folder.to_bytes(8, "big") + name
