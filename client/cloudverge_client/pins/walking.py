"""Loads and reads rows for background work. It takes no leases, because these would slow every device that writes."""

import hashlib
from collections.abc import AsyncIterator, Iterator
from typing import Final

import trio

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.metadata.database import XATTRS
from cloudverge_client.metadata.knownpaths import KnownPaths
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.runner import Runner
from cloudverge_host.caps import cap
from cloudverge_protocol.codec import encode
from cloudverge_protocol.errors import Code, Refused, Unavailable
from cloudverge_protocol.extents import clip
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.inodes import Extents, Inode

PAGE: Final = cap(500, tiny=3)
DEPTH_MAX: Final = 4096


def digest_of(row: Inode, extents: Extents) -> bytes:
    """A hash of the size and the extents. Two files with the same hash have the same bytes."""
    return hashlib.blake2b(encode((row.size, extents)), digest_size=16).digest()


class Walker:
    """Reads rows, and loads missing ones. Methods raise CloudVergeError if that fails because the servers are away."""

    def __init__(self, ledger: Ledger, runner: Runner, view: InodeView, loader: Loader) -> None:
        self._ledger, self._runner, self._view, self._loader = ledger, runner, view, loader

    def check_whole(self) -> None:
        """Raise Unavailable while some rows lack this mount's uncommitted changes, and await a rebuild.

        Loading those rows from the servers would not help, because the servers lack these changes, too.
        """
        if self._ledger.unbuilt is not None:
            raise Unavailable(Code.UNAVAILABLE, "some files are not known until the servers answer")

    def is_incomplete(self, row: Inode) -> bool:
        """Whether another device is still uploading this file."""
        return self._view.upload_of(row) is not None

    async def row_of(self, ino: int) -> Inode | None:
        """The row of an inode, or None if the inode has no name."""
        try:
            row = await self._runner.retry(self._view.row, ino)
        except Refused:
            return None
        return row if row.nlink else None

    async def at(self, folder: int, name: bytes) -> Inode | None:
        """The inode with this name."""
        if await self.row_of(folder) is None:
            return None
        entry = await self._runner.retry(self._ledger.local.dentry, folder, name)
        return None if entry is None else await self.row_of(entry.ino)

    def _page(self, folder: int, after: int) -> list[tuple[int, bytes, Inode]]:
        self._view.row(folder)
        if not self._loader.is_listed(folder):
            raise NotLoaded(folder=folder)
        return [
            (dentry, name, self._view.row(ino))
            for dentry, name, ino, *_ in self._ledger.rows.page(folder, after, PAGE)
        ]

    async def pages(self, folder: int) -> AsyncIterator[list[tuple[bytes, Inode]]]:
        """All names in a folder, with their rows."""
        after = 0
        while page := await self._runner.retry(self._page, folder, after):
            yield [(name, row) for _, name, row in page]
            after = page[-1][0]
            await trio.lowlevel.checkpoint()

    async def load_attributes(self, inos: list[int]) -> None:
        """Load the extended attributes, because the kernel asks for access control lists before it opens a file."""
        nodes = ((ino, self._ledger.rows.node(ino)) for ino in inos)
        if lacking := [ino for ino, node in nodes if node is not None and not node.known & XATTRS]:
            await self._loader.xattrs(lacking)

    async def place_of(self, row: Inode, last_folder: int) -> tuple[int, bytes] | None:
        """A folder and a name of an inode, or None if none is found.

        In a guest's mount, the row of a file does not name its folder. Then ``last_folder`` is searched, and after it
        the names that are stored on this device.
        """
        folder = row.parent or last_folder
        if await self.row_of(folder) is not None:
            async for page in self.pages(folder):
                for name, child in page:
                    if child.ino == row.ino:
                        return folder, name
        entry = KnownPaths(self._ledger.rows, [row.ino]).entry(row.ino)
        there = None if entry is None else await self.at(entry.parent, entry.name)
        return (
            (entry.parent, entry.name)
            if entry is not None and there is not None and there.ino == row.ino
            else None
        )

    async def folders_above(self, folder: int) -> list[int]:
        """This folder and all above it."""
        chain = [folder]
        while chain[-1] != ROOT_INODE and len(chain) < DEPTH_MAX:
            row = await self.row_of(chain[-1])
            if row is None or not row.parent:
                break
            chain.append(row.parent)
        return chain

    def known_above(self, ino: int) -> Iterator[int]:
        """The folders above an inode, as far as their rows are on this device."""
        for _ in range(DEPTH_MAX):
            node = self._ledger.rows.node(ino)
            if ino == ROOT_INODE or node is None or node.row is None or not node.row.parent:
                return
            ino = node.row.parent
            yield ino

    def stored_state(self, ino: int) -> tuple[Inode, Extents]:
        """The row and the extents of a file, without its dirty bytes. An attempt for ``Runner.retry``."""
        local, row = self._ledger.local, self._view.row(ino)
        regions = sorted(local.regions(InodeId(ino)))
        extents = tuple(each for region in regions for each in local.extents(InodeId(ino), region))
        return row, clip(extents, 0, row.size)
