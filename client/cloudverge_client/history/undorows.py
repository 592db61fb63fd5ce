"""Looks up the present files and folders for an undo, and their paths. It changes nothing."""

import os
from collections.abc import Set
from contextlib import suppress
from typing import Final

from cachetools import LRUCache

from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.listing import Listing
from cloudverge_client.operations.names import Names
from cloudverge_client.operations.runner import Runner
from cloudverge_client.pacing import Pace
from cloudverge_client.scratch import ScratchMap
from cloudverge_protocol.errors import CloudVergeError, Refused
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode

DEPTH_MAX: Final = 2_048
LISTED_MAX: Final = 32  # the most folders whose names are cached


class UndoRows:
    """For one undo."""

    def __init__(
        self, runner: Runner, view: InodeView, guard: LeaseGuard, names: Names, listing: Listing
    ) -> None:
        self._runner, self._view, self._guard = runner, view, guard
        self._names, self._listing = names, listing
        # For each cached folder, its names by inode.
        self._names_in: LRUCache[int, ScratchMap[int, bytes]] = LRUCache(LISTED_MAX)
        self._linked: set[int] | None = None

    async def row(self, ino: int) -> Inode | None:
        """The present row of an inode, or None if the inode has no name."""
        try:
            row = await self._runner.retry(self._current, ino)
        except Refused:
            return None
        return row if row.nlink else None

    def _current(self, ino: int) -> Inode:
        self._guard.check_readable(ino)
        return self._view.row(ino)

    async def named(self, parent: int, name: bytes) -> Inode | None:
        """The inode with this name, or None if the name is free or its folder is gone."""
        try:
            return await self.row((await self._names.lookup_real(parent, name)).ino)
        except Refused:
            return None

    async def name_in(self, folder: int, ino: int) -> bytes:
        """One name of an inode in a folder. Raises KeyError."""
        if (names := self._names_in.get(folder)) is None:
            names = ScratchMap[int, bytes]()
            async for name, inode in self._listing.children(folder):
                names[inode.ino] = name
            self._names_in[folder] = names
        return names[ino]

    def forget_names(self) -> None:
        """Drop the listings that ``name_in`` has cached. Call it after the undo has changed names."""
        self._names_in.clear()

    async def path_now(self, ino: int) -> str:
        """The present path of an inode, or "" if it is not known.

        The paths that were fetched for planning cannot be used, because the undo may have renamed folders since.
        """
        names: list[bytes] = []
        with suppress(CloudVergeError, KeyError):
            while ino != ROOT_INODE and len(names) < DEPTH_MAX:
                parent = (await self._runner.retry(self._current, ino)).parent
                names.append(await self.name_in(parent, ino))
                ino = parent
            return "/" + os.fsdecode(b"/".join(reversed(names)))
        return ""

    async def linked_below(self, parent: int, root: Inode) -> Set[int]:
        """The files at or below ``root`` whose row names another folder, because they have hard links.

        ``parent`` is the folder of ``root``.
        """
        if self._linked is None:
            found: set[int] = {root.ino} if root.parent != parent else set()
            folders, pace = [root.ino] if root.is_dir else [], Pace()
            while folders:
                async for _, inode in self._listing.children(folder := folders.pop()):
                    if inode.is_dir:
                        folders.append(inode.ino)
                    elif inode.parent != folder:
                        found.add(inode.ino)
                    await pace.give_way()
            self._linked = found
        return self._linked
