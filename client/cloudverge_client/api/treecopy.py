"""Copies the contents of a folder step by step, while other tasks and devices may go on changing it.

A file can move from a part that is not copied yet to one that is, and would be missed. So names that change during the
copy are looked at again.
"""

import os
from collections.abc import Awaitable, Callable
from typing import Final

from cloudverge_client.api.largefolders import PAGE, ChangedNames
from cloudverge_client.pacing import Pace
from cloudverge_client.space.vfs import Vfs
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Inode

ROUNDS_MAX: Final = 5  # a program that keeps making files must not keep the copy from ending
# Copies one inode into the given folder, under the given name.
CopyOne = Callable[[Inode, Inode, bytes], Awaitable[Inode]]


class TreeCopy:
    """The copy of one folder's contents into the empty folder ``target``."""

    def __init__(self, vfs: Vfs, copy_one: CopyOne, source: Inode, target: Inode) -> None:
        self._vfs, self._copy_one, self._top = vfs, copy_one, target.ino
        self._source = source.ino
        self._copies: dict[int, Inode] = {source.ino: target}  # source folder -> its copy
        # (source folder, name) -> the inode that was copied for it.
        self._copied: dict[tuple[int, bytes], int] = {}
        self._due: list[int] = [source.ino]
        self._pace = Pace()

    async def run(self) -> None:
        """Make the copy. After a CloudVergeError, the part that was copied stays."""
        changed = ChangedNames(self._copies)
        self._vfs.ledger.subscribers.add(changed)
        try:
            for _ in range(ROUNDS_MAX):
                names, changed.names = changed.names, set()
                for each in names:
                    await self._copy_name(*each)
                while self._due:
                    await self._copy_folder(self._due.pop())
        finally:
            self._vfs.ledger.subscribers.remove(changed)
        source = await _unless_gone(self._vfs.getattr(self._source))
        is_going = any(self._source in each for each in self._vfs.names.emptying.values())
        if source is None or not source.nlink or is_going:
            raise Refused(
                Code.STALE, "the folder was deleted before its copy was complete: restore it from the trash"
            )

    async def _copy_folder(self, folder: int) -> None:
        cookie = 0
        while page := await _unless_gone(self._vfs.listing.listdir(folder, cookie, PAGE)):
            for name, _, _ in page:
                if name not in (b".", b".."):
                    await self._copy_name(folder, name)
            cookie = page[-1][2]
            await self._pace.give_way()

    async def _copy_name(self, folder: int, name: bytes, tries: int = ROUNDS_MAX) -> None:
        await self._pace.give_way()
        target, lookup = self._copies[folder], self._vfs.lookup
        source = await _unless_gone(lookup(folder, name))
        # Skip our own target, which may lie inside the source, and folders that are copied already.
        if source is None or source.ino == self._top or source.ino in self._copies:
            return
        if self._copied.get((folder, name)) == source.ino:
            return
        if (folder, name) in self._copied:
            await self._free_name(folder, name)
        try:
            made = await self._copy_one(source, target, name)
        except Refused as error:
            now = await _unless_gone(lookup(folder, name))
            if error.code != Code.NOT_FOUND or (now is not None and now.ino == source.ino):
                raise
            if now is not None and not tries:
                raise Refused(
                    Code.STALE, f"{os.fsdecode(name)} keeps being replaced: copy again later"
                ) from None
            if now is not None:
                await self._copy_name(folder, name, tries - 1)
            return
        self._copied[folder, name] = source.ino
        if source.is_dir:
            self._copies[source.ino] = made
            self._due.append(source.ino)

    async def _free_name(self, folder: int, name: bytes) -> None:
        """Remove the copy of a name that another inode has taken in the source.

        If the former file was renamed, it is copied again under its new name.
        """
        if self._copied.pop((folder, name)) in self._copies:
            raise Refused(
                Code.STALE, f"the folder {os.fsdecode(name)} was replaced during the copy: copy again"
            )
        await _unless_gone(self._vfs.names.unlink(self._copies[folder].ino, name, trashed=True))


async def _unless_gone[T](call: Awaitable[T]) -> T | None:
    try:
        return await call
    except Refused as error:
        if error.code != Code.NOT_FOUND:
            raise
    return None
