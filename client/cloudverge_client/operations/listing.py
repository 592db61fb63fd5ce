"""Lists folders, opened (opendir, readdir, releasedir, fsyncdir) or not (listdir).

A listing is sorted by dentry id. These ids grow and are never reused; '.' and '..' have the ids 1 and 2. A name keeps
its id when it is replaced, or renamed within its folder. So a listing returns each name that stays or is renamed
exactly once, whatever happens to other names. New names are not returned: their ids are above ``end``, the highest id
when the listing began. Without this limit, a program that creates a file for each returned name would never finish.

``end`` cannot be stored for each listing: the kernel does not say to which listing a request belongs, and if it does
not send opendir, all listings of a folder share its cache. So the *cookie*, the offset that the kernel passes back to
continue after a name, contains the name's id and the low bits of ``end``. The high bits follow from ``Listing.newest``,
as long as fewer than 2^19 ids are used during a listing.
"""

from collections.abc import AsyncIterator
from typing import Final

from cloudverge_client.journal.accept import Ledger
from cloudverge_client.metadata.database import LISTED, Listed
from cloudverge_client.metadata.folderpages import FolderPages
from cloudverge_client.metadata.loader import Loader
from cloudverge_client.metadata.workingset import NotLoaded
from cloudverge_client.operations.barriers import Barriers
from cloudverge_client.operations.inodeview import InodeView
from cloudverge_client.operations.leaseguard import LeaseGuard
from cloudverge_client.operations.nameless import Orphans
from cloudverge_client.operations.openfiles import Handles
from cloudverge_client.operations.runner import Runner
from cloudverge_host.caps import cap
from cloudverge_protocol.codec import decode
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Inode

PAGE: Final = cap(500, tiny=5)
DOT: Final = 1
DOT_DOT: Final = 2
ID_BITS: Final = 44  # a cookie has 63 bits: these for the dentry id, and the rest for ``end``
ID_MASK: Final = (1 << ID_BITS) - 1
END_MASK: Final = (1 << (63 - ID_BITS)) - 1

Found = tuple[int, bytes, Inode]  # dentry id, name, inode
Given = tuple[bytes, Inode, int]


def cookie_of(dentry: int, end: int) -> int:
    """The cookie after a name, in a listing that ends with the id ``end``."""
    return (end & END_MASK) << ID_BITS | dentry


def position_of(cookie: int, newest: int) -> tuple[int, int]:
    """The id and the ``end`` in a cookie. ``newest`` is at least ``end``."""
    return cookie & ID_MASK, newest - ((newest - (cookie >> ID_BITS)) & END_MASK)


class Listing:
    """The calls that list folders."""

    def __init__(
        self,
        ledger: Ledger,
        runner: Runner,
        view: InodeView,
        guard: LeaseGuard,
        barriers: Barriers,
        handles: Handles,
        loader: Loader,
        pages: FolderPages,
        orphans: Orphans,
    ) -> None:
        self._ledger, self._runner, self._view, self._guard = ledger, runner, view, guard
        self._barriers, self._handles, self._loader, self._pages = barriers, handles, loader, pages
        self._orphans = orphans
        self.newest = DOT_DOT  # the highest id that a listed folder had when its listing began

    async def opendir(self, ino: int) -> int:
        """Open a folder."""
        row = await self._runner.retry(self._view.row, ino)
        if not row.is_dir:
            raise Refused(Code.NOT_DIR, f"inode {ino} is not a folder")
        return self._handles.open_folder(ino)

    async def releasedir(self, fh: int) -> None:
        """Close a folder."""
        ino = self._handles.close_folder(fh)
        if ino:
            self._orphans.reap(ino)

    async def fsyncdir(self, fh: int, ino: int = 0) -> None:
        """See ``Barriers.fsync_folder``."""
        await self._barriers.fsync_folder(self._handles.folder(fh) if fh else ino)

    async def readdir(self, fh: int, after: int, budget: int) -> list[Given]:
        """At most ``budget`` names after cookie ``after``."""
        return await self.listdir(self._handles.folder(fh), after, budget)

    async def listdir(self, ino: int, after: int, budget: int) -> list[Given]:
        """Like ``readdir``, for a folder that was not opened."""
        if not after:
            self._loader.ahead.opened(ino)
        return await self._runner.retry(self._part, ino, after, budget)

    async def children(self, ino: int) -> AsyncIterator[tuple[bytes, Inode]]:
        """All names in a folder, without '.' and '..'."""
        cookie = 0
        while page := await self.listdir(ino, cookie, PAGE):
            for name, inode, _ in page:
                if name not in (b".", b".."):
                    yield name, inode
            cookie = page[-1][2]

    def _part(self, ino: int, cookie: int, budget: int) -> list[Given]:
        self._guard.check_readable(ino)
        row = self._view.row(ino) if cookie else self._view.fresh_row(ino)
        node = self._ledger.rows.node(ino)
        if node is None or not node.known & LISTED:
            raise NotLoaded(folder=ino)
        if cookie:
            after, end = position_of(cookie, self.newest)
        else:
            after, end = 0, max(self.newest, self._pages.last(ino))
            self.newest = end
        found = self._dots(row)[after:]
        after = max(after, DOT_DOT)
        while len(found) < budget:
            names = self._pages.names(ino, after, end)[: budget - len(found)]
            if not names:
                after = end  # the last cookie then says ``end``, so the next request need not search again
                break
            found += self._there(ino, names)
            after = names[-1][0]
        given = [
            (name, self._view.shown(inode), cookie_of(dentry, end)) for dentry, name, inode in found[:budget]
        ]
        if given and after == end:
            given[-1] = (*given[-1][:2], cookie_of(end, end))
        return given

    def _dots(self, row: Inode) -> list[Found]:
        try:
            above = self._view.above(row)
        except Refused:
            above = row
        return [(DOT, b".", row), (DOT_DOT, b"..", above)]

    def _there(self, folder: int, names: list[Listed]) -> list[Found]:
        """Those of the prefetched ``names`` that still exist, each with its current row."""
        rows = self._ledger.rows
        changed, found = rows.changed_names(folder), []
        for dentry, name, ino, _, stored, _ in names:
            if changed and name in changed:
                entry = changed[name]
                if entry is None or entry.dentry != dentry:
                    continue
            node = rows.node_in_memory(ino)
            if node is None:
                found.append((dentry, name, self._view.row(ino) if stored is None else decode(Inode, stored)))
            elif node.row is not None:
                found.append((dentry, name, node.row))
        return found
