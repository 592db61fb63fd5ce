"""The trash of the desktop: changes in the folder ``.Trash-UID`` (see ``metadata/virtualfolders``).

File managers follow the specification of freedesktop.org. To delete a file, they write a description to ``info``, and
move the file to ``files``. Here the file is deleted like by ``rm``, and stays in the history of the space. So ``rm``
and file managers share one trash. To restore a file, they move it from ``files`` to another folder. To delete it for
good, they unlink it or move it to ``expunged``. That hides it in this device's ``.Trash-UID``, but purges it only if
this device has deleted it. Other people's files must be safe, because desktops empty their trash without showing it,
for example at an eject.
"""

import stat
from collections.abc import Awaitable, Callable, Collection
from typing import Final

import trio
from cachetools import LRUCache

from cloudverge_client.history.restore import Manner, Restoring
from cloudverge_client.history.trashing import Trashing
from cloudverge_client.history.trashreturns import Return, TrashReturns
from cloudverge_client.history.trashtexts import TrashTexts
from cloudverge_client.journal.merging.programfiles import logs_of
from cloudverge_client.metadata.virtualfolders import (
    EXPUNGED,
    FILES,
    INFO,
    MORE,
    MORE_TEXT,
    TRASH,
    VirtualFolders,
)
from cloudverge_client.operations.context import past_is_fixed
from cloudverge_client.operations.filesystem import Caller, Layer, SetattrRequest
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, Refused, make_error
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.messages import Deleted
from cloudverge_protocol.moments import PRESENT_END, VIRTUAL_START, present
from cloudverge_protocol.operations import RENAME_EXCHANGE

FAILED_MAX: Final = 64
SETTLED_S: Final = 0.02  # the time in which the kernel processes the answer to a rename


class TrashFolder(Layer):
    """The moves to and from ``.Trash-UID``. ``purge`` removes an entry from the history, if this device may."""

    def __init__(
        self,
        files: TrashTexts,
        view: InodeView,
        folders: VirtualFolders,
        trashing: Trashing,
        returns: TrashReturns,
        purge: Callable[[Deleted], Awaitable[None]],
        restoring: Callable[[Manner], Restoring],
    ) -> None:
        super().__init__(files)
        self._files, self._view, self._folders = files, view, folders
        self._trashing, self._purge, self._restoring = trashing, purge, restoring
        self._returns = returns
        # The errors of restores that have failed halfway, by the item and by the folder that the restore has created.
        self._failed: LRUCache[tuple[int, int], tuple[Code, str]] = LRUCache(FAILED_MAX)
        self.setattr, self.rename = self._setattr, self._rename

    async def _setattr(self, ino: int, changes: SetattrRequest, ctx: Caller) -> Inode:
        """Accept a chmod to 0700 and ignore it. Programs use it to make their trash private, which this one is."""
        is_chmod = TRASH <= ino <= EXPUNGED and changes == SetattrRequest(changes.mode, fh=changes.fh)
        if is_chmod and stat.S_IMODE(changes.mode or 0) == stat.S_IRWXU:
            return await self._files.getattr(ino)
        return await self._files.setattr(ino, changes, ctx)

    async def _rename(self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int) -> None:
        if new_parent == FILES:
            return await self.throw_away(parent, name, new_parent, new_name, flags)
        if parent != FILES or flags & RENAME_EXCHANGE:
            return await self._files.rename(parent, name, new_parent, new_name, flags)
        if new_parent == EXPUNGED:
            await self.erase(name)
        elif new_parent < VIRTUAL_START:
            await self._bring_back(name, new_parent, new_name)
            self._files.outlast(name)
        else:
            raise past_is_fixed()
        self._moved((parent, name), (new_parent, new_name))

    async def throw_away(
        self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int
    ) -> None:
        """Delete a name instead of renaming it into the trash. The arguments are those of the rename."""
        if parent >= PRESENT_END or flags & RENAME_EXCHANGE:
            raise past_is_fixed()
        inode = await self._files.lookup(parent, name)
        if inode.ino >= PRESENT_END:
            raise past_is_fixed()
        self._folders.chosen[inode.ino] = new_name
        await self._trashing.run(parent, name, inode)
        self._files.end(new_name)
        self._moved((parent, name), (new_parent, new_name), deleted=inode.ino)

    async def erase(self, name: bytes) -> None:
        """Take an item off the list, and delete it for good if this device may."""
        item = await self._item(name)
        await self._purge(item)
        self._folders.drop(name, item)
        self._view.drop_in_kernel([INFO], [])
        self._files.outlast(name)

    def _moved(self, *names: tuple[int, bytes], deleted: int = 0) -> None:
        self._folders.outdated(FILES, INFO)
        trio.lowlevel.spawn_system_task(self._forget, names, deleted)

    async def _forget(self, names: Collection[tuple[int, bytes]], deleted: int = 0) -> None:
        """Make the kernel forget both names of a move to or from the trash, once it has processed the answer.

        The kernel assumes that the inode itself has moved, but the file has another inode at its new name.
        """
        await trio.sleep(SETTLED_S)
        self._view.drop_in_kernel([parent for parent, _ in names], names)
        # The kernel keeps an outdated name until its next use, and the deleted file would count for the quota until
        # then. So release the inode here.
        if deleted:
            for parent, _ in names:
                await self._view.settled(parent)
            await self._files.forget([(deleted, 1)])

    async def _item(self, name: bytes) -> Deleted:
        # A very long trash is listed in part, with an entry MORE for the rest. Refuse to delete that one, or emptying
        # the trash would seem to have removed everything.
        if name == MORE and name not in self._folders.items:
            raise Denied(Code.FORBIDDEN, MORE_TEXT)
        if name not in self._folders.items:  # the kernel may know newer names than the last list has
            await self._folders.load(FILES)
        found = self._folders.items.get(name)
        if found is None:
            raise Refused(Code.NOT_FOUND, "this file is not in the trash any more")
        return found

    async def _bring_back(self, name: bytes, parent: int, new_name: bytes) -> None:
        item = await self._item(name)
        # After a failed restore, mv finds the half restored folder at its target, and tries to move the item into that
        # folder. Refuse that with the first error.
        if failure := self._failed.get((item.inode.ino, parent)):
            raise make_error(failure[0], f"{failure[1]}: cv restore brings back the rest of the folder")
        is_copy = (parent, new_name) != (item.parent, item.name)
        undone = None if is_copy else self._returns.undone_by(present(item.inode.ino))
        is_whole = undone is not None and present(item.inode.ino) in undone
        restoring = self._restoring(Manner(is_announced=False, only=undone if is_whole else None))
        # Do not let a cancellation stop halfway: the trash does not list a folder that is half restored.
        with trio.CancelScope(shield=True):
            try:
                await restoring.bring_back(item.inode.ino, item.name, parent, new_name)
            except CloudVergeError as error:
                for ino, source in restoring.made.between():
                    if source.ino == item.inode.ino:
                        self._failed[source.ino, ino] = error.code, error.message
                # After an error, the kernel assumes that nothing has changed, but a part may be restored.
                self._folders.outdated(FILES, INFO)
                trio.lowlevel.spawn_system_task(self._forget, ((FILES, name), (parent, new_name)))
                raise
            finally:
                self._returns.returned(Return(restoring.made, undone if is_whole else None, restoring.spared))
        self._view.drop_in_kernel([], logs_of((parent, new_name)) if restoring.count > 1 else [])
        self._folders.unlisted.add(item)
