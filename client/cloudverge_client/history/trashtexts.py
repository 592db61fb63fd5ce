"""The small files that programs write in ``.Trash-UID``: descriptions, ``directorysizes``, and their temporary files.

A *description* is the file ``info/NAME.trashinfo``, which has the original path of a deleted item. The mount generates
these itself, so nothing needs what programs write. They stay in memory for a minute, in which programs can find, rename
and delete them. They are never listed.
"""

import itertools
import os
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final

import trio
from cachetools import TTLCache
from msgspec.structs import replace

from cloudverge_client.metadata.cache import Rows
from cloudverge_client.metadata.virtualfolders import INFO, INFO_SUFFIX, TRASH, VirtualFolders
from cloudverge_client.operations.context import past_is_fixed
from cloudverge_client.operations.filesystem import Caller, FileSystem, Layer, Opened, SetattrRequest
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.openfiles import Handles
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.moments import VIRTUAL_START

TEXT_MAX: Final = 64 * 1024
TEXTS_MAX: Final = 256
KEPT_S: Final = 60.0
SIZES: Final = b"directorysizes"


def _is_text(parent: int, name: bytes) -> bool:
    """Whether programs may create this name. Others are refused, because a file that a user puts here would be lost."""
    return (parent == INFO and INFO_SUFFIX in name) or (parent == TRASH and SIZES in name)


class TrashTexts(Layer):
    """The layer that keeps these files in memory. It sees writes only through the handles that it has opened."""

    def __init__(
        self, files: FileSystem, rows: Rows, view: InodeView, handles: Handles, folders: VirtualFolders
    ) -> None:
        super().__init__(files)
        self._files, self._rows, self._view, self._handles = files, rows, view, handles
        self._folders = folders
        self._named: TTLCache[tuple[int, bytes], int] = TTLCache(TEXTS_MAX, KEPT_S, trio.current_time)
        self._slots = itertools.cycle(range(TEXTS_MAX))
        self.lookup, self.create, self.open = self._lookup, self._create, self._open
        self.setattr, self.unlink, self.rename = self._setattr, self._unlink, self._rename

    def outlast(self, item: bytes) -> None:
        """Keep the description of an item that has left the trash.

        Programs delete it next, and some fail if it is missing.
        """
        if (ino := self._folders.info_numbers.get(item + INFO_SUFFIX)) is not None:
            self._named[INFO, item + INFO_SUFFIX] = ino

    def end(self, item: bytes) -> None:
        """Drop the description that a program wrote for an item. The item is in the trash now, which has its own."""
        self._named.pop((INFO, item + INFO_SUFFIX), None)

    def _lookup(self, parent: int, name: bytes) -> Coroutine[Any, Any, Inode]:
        if parent >= VIRTUAL_START and (ino := self._named.get((parent, name))):
            return self._files.getattr(ino)
        return self._files.lookup(parent, name)

    async def _create(
        self, parent: int, name: bytes, mode: int, flags: int, ctx: Caller
    ) -> tuple[int, Inode]:
        if parent < VIRTUAL_START or not _is_text(parent, name):
            return await self._files.create(parent, name, mode, flags, ctx)
        row = self._folders.put_info(b"/%d" % next(self._slots), b"")  # no item has such a name
        for place in [place for place in self._named if self._named.get(place) == row.ino]:
            self._named.pop(place, None)
        self._named[parent, name] = row.ino
        return self._handle(row.ino, flags, ctx), self._view.shown(row)

    async def _open(self, ino: int, flags: int, ctx: Caller) -> Opened:
        if ino < VIRTUAL_START or not flags & (os.O_ACCMODE | os.O_TRUNC):
            return await self._files.open(ino, flags, ctx)
        if flags & os.O_TRUNC:
            self._resize(ino, 0)
        return Opened(self._handle(ino, flags, ctx))

    async def _setattr(self, ino: int, changes: SetattrRequest, ctx: Caller) -> Inode:
        if (text := self._folders.texts.get(ino)) is None:
            return await self._files.setattr(ino, changes, ctx)
        return self._resize(ino, len(text) if changes.size is None else changes.size)

    async def _unlink(self, parent: int, name: bytes, thread: int = 0) -> None:
        if parent < VIRTUAL_START or not _is_text(parent, name):
            await self._files.unlink(parent, name, thread)
        else:  # the trash's own description stays for as long as its item does
            self._named.pop((parent, name), None)

    async def _rename(self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int) -> None:
        if _is_text(new_parent, new_name) and (ino := self._named.pop((parent, name), None)):
            self._named[new_parent, new_name] = ino
        else:
            await self._files.rename(parent, name, new_parent, new_name, flags)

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
        self._rows.put_inode(row)
        return self._view.shown(row)
