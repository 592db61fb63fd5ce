"""Keeps file managers from using a real folder as their trash, where all who can read the space would see the files.

File managers follow the trash specification of freedesktop.org. It names two places in the root of a mount:
``.Trash-UID``, and ``.Trash/UID`` if ``.Trash`` has the sticky bit. This module refuses to create such a folder for the
caller's own UID. If one exists already, it stays, but what a file manager moves there goes to the space's trash.
"""

import stat
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from cachetools import LRUCache

from cloudverge_client.metadata.virtualfolders import INFO_SUFFIX
from cloudverge_client.operations.filesystem import Caller, FileSystem, Layer
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import PRESENT_END

DESCRIBED_MAX: Final = 1_000


def _no_trash() -> Refused:
    return Refused(Code.NOT_PERMITTED, "only the user of the mount has a trash here, in .Trash-UID")


class RealTrash(Layer):
    """The layer that refuses or redirects such calls.

    ``throw_away`` moves to the trash, with the arguments of a rename.
    """

    def __init__(
        self,
        files: FileSystem,
        view: InodeView,
        throw_away: Callable[[int, bytes, int, bytes, int], Awaitable[None]],
    ) -> None:
        super().__init__(files)
        self._files, self._view, self._throw_away = files, view, throw_away
        # A file manager writes info/NAME.trashinfo before it moves a file to files/NAME, which tells that move from
        # other renames. This maps each expected target to its folder ``info`` and to the user.
        self._described: LRUCache[tuple[int, bytes], tuple[int, int]] = LRUCache(DESCRIBED_MAX)
        self.mkdir, self.create, self.rename = self._mkdir, self._create, self._rename

    async def _mkdir(self, parent: int, name: bytes, mode: int, ctx: Caller) -> Inode:
        if name.endswith(b"%d" % ctx.uid) and await self._is_trash(parent, name, ctx.uid):
            raise _no_trash()
        return await self._files.mkdir(parent, name, mode, ctx)

    async def _is_trash(self, parent: int, name: bytes, uid: int) -> bool:
        if parent == ROOT_INODE:
            return name == b".Trash-%d" % uid
        with suppress(Refused):
            if name == b"%d" % uid and (await self._files.getattr(parent)).mode & stat.S_ISVTX:
                return await self._at(ROOT_INODE, b".Trash") == parent
        return False

    async def _at(self, parent: int, name: bytes) -> int:
        return (await self._files.lookup(parent, name)).ino

    async def _create(
        self, parent: int, name: bytes, mode: int, flags: int, ctx: Caller
    ) -> tuple[int, Inode]:
        if name.endswith(INFO_SUFFIX) and parent < PRESENT_END:
            with suppress(Refused):  # a folder of the trash layout is missing, so this is an ordinary file
                await self._note(parent, name.removesuffix(INFO_SUFFIX), ctx.uid)
        return await self._files.create(parent, name, mode, flags, ctx)

    async def _note(self, info: int, item: bytes, uid: int) -> None:
        top = await self._files.getattr((await self._files.getattr(info)).parent or ROOT_INODE)
        name = (b".Trash-%d" if top.parent == ROOT_INODE else b"%d") % uid
        is_trash = await self._is_trash(top.parent, name, uid) and await self._at(top.parent, name) == top.ino
        if is_trash and await self._at(top.ino, b"info") == info:
            self._described[await self._at(top.ino, b"files"), item] = info, uid

    async def _rename(self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int) -> None:
        if (new_parent, new_name) not in self._described or parent == new_parent:
            return await self._files.rename(parent, name, new_parent, new_name, flags)
        info, uid = self._described.pop((new_parent, new_name))
        # Refuse other users: the right to move a folder is no right to delete what is in it.
        if uid != self._view.owners.uid:
            raise _no_trash()
        await self._throw_away(parent, name, new_parent, new_name, flags)
        with suppress(CloudVergeError):  # the file is in the trash in any case
            await self._files.unlink(info, new_name + INFO_SUFFIX)
        self._view.drop_in_kernel([info], [(info, new_name + INFO_SUFFIX)])
