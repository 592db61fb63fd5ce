"""Selects the folders for one TREE reply. Pure.

TREE lists a folder and the folders below it. One budget counts their entries (names) and another one bytes, so a reply
always fits into one message, however long its names are. Folders are taken level by level. A folder that does not fit
is left out completely, and the mount loads it when needed. Smaller folders after it may still be taken.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from cloudverge_protocol.ids import REGION_BYTES, DentryId, InodeId
from cloudverge_protocol.inodes import Dentry, Extents, Inode
from cloudverge_protocol.messages import Folder

BUDGET_MAX: Final = 10_000
REPLY_BYTES: Final = 5 * 1024 * 1024
EXTENTS_AT_MOST: Final = 16  # a file with more extents is listed without them
_ENTRY_BYTES: Final = 160  # a dentry and its inode in a reply, without the name and the symlink's target
_EXTENT_BYTES: Final = 32


@dataclass(slots=True)
class Walk:
    """A listing that is being built."""

    entries_left: int
    bytes_left: int = REPLY_BYTES
    folders: list[Folder] = field(default_factory=list)
    inodes: dict[InodeId, Inode] = field(default_factory=dict)

    def take_page(self, ino: InodeId, after: DentryId, rows: list[tuple[Dentry, Inode]], more: bool) -> None:
        """Add the next page of the requested folder. ``more``: the database has further entries."""
        taken: list[Dentry] = []
        for dentry, inode in rows:
            size = entry_bytes(dentry, inode)
            if taken and size > self.bytes_left:
                more = True
                break
            self._take(inode, size)
            taken.append(dentry)
        self.folders.append(Folder(ino, after, not more, tuple(taken)))

    def take_whole(self, ino: InodeId, rows: list[tuple[Dentry, Inode]]) -> None:
        """Add a sub-folder with all its entries, or nothing."""
        sizes = [entry_bytes(dentry, inode) for dentry, inode in rows]
        if sum(sizes) > self.bytes_left or len(rows) > self.entries_left:
            return
        for (_, inode), size in zip(rows, sizes, strict=True):
            self._take(inode, size)
        self.folders.append(Folder(ino, DentryId(0), True, tuple(dentry for dentry, _ in rows)))

    def _take(self, inode: Inode, size: int) -> None:
        self.inodes[inode.ino] = inode
        self.entries_left -= 1
        self.bytes_left -= size

    def next_level(self, listed: Iterable[InodeId]) -> list[Inode]:
        """The sub-folders of the last ``listed`` folders that fit the budget, in order."""
        known, done = set(listed), {folder.ino for folder in self.folders}
        below = (dentry.ino for folder in self.folders if folder.ino in known for dentry in folder.dentries)
        return self.fitting(self.inodes[ino] for ino in below if ino not in done)

    def fitting(self, inodes: Iterable[Inode]) -> list[Inode]:
        """The folders among ``inodes`` that fit the budget, in order."""
        chosen, left = [], self.entries_left
        for inode in inodes:
            if inode.is_dir and inode.entries <= left:
                left -= inode.entries
                chosen.append(inode)
        return chosen


def entry_bytes(dentry: Dentry, inode: Inode) -> int:
    """The approximate size of an entry in the reply."""
    extents = 2 * _EXTENT_BYTES if inode.size and inode.is_file else 0
    return _ENTRY_BYTES + len(dentry.name) + len(inode.target) + extents


def split_files(inodes: Iterable[Inode]) -> tuple[list[InodeId], list[InodeId]]:
    """Files whose extents may fit the reply, and files that have too many regions for that."""
    few: list[InodeId] = []
    many: list[InodeId] = []
    for inode in inodes:
        if inode.is_file and inode.size:
            (few if inode.size <= EXTENTS_AT_MOST * REGION_BYTES else many).append(inode.ino)
    return few, many


def gather_extents(
    wanted: Iterable[InodeId], regions: Iterable[tuple[InodeId, int, Extents | None]], bytes_left: int
) -> tuple[list[tuple[InodeId, Extents]], list[InodeId]]:
    """Complete extent lists of small files, and the files whose lists must be loaded separately.

    ``regions`` are sorted by inode and region; None stands for the extents of a region that has too many. A file
    without regions has an empty list.
    """
    found: dict[InodeId, Extents | None] = {}
    for ino, _, extents in regions:
        before = found.get(ino, ())
        whole = None if before is None or extents is None else before + extents
        found[ino] = whole if whole is None or len(whole) <= EXTENTS_AT_MOST else None
    small: list[tuple[InodeId, Extents]] = []
    many: list[InodeId] = []
    for ino in wanted:
        listed = found.get(ino, ())
        size = _EXTENT_BYTES * (1 + len(listed or ()))
        if listed is None or size > bytes_left + 2 * _EXTENT_BYTES:
            many.append(ino)
        else:
            bytes_left -= size - 2 * _EXTENT_BYTES
            small.append((ino, listed))
    return small, many
