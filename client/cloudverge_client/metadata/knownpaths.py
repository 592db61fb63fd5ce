"""Paths of inodes, from the names that this machine has stored: for files that cannot be looked up any more.

The names come from a server, and the paths are joined to local folders. So a name such as ".." is replaced, or a copy
could be written outside its folder.
"""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from cloudverge_client.metadata.cache import Rows
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_protocol.inodes import Dentry

DEPTH_MAX: Final = 256


class KnownPaths:
    """The paths of some inodes. A name that is not stored or not valid appears as ``inode-NUMBER``."""

    def __init__(self, rows: Rows, inos: Iterable[InodeId], levels: int = DEPTH_MAX) -> None:
        """Find the names of ``inos`` and of their folders, ``levels`` deep. With 1, no folder's name is looked up."""
        self._names: dict[int, Dentry] = {}
        for changes in (rows.being_written, rows.changes):
            for names in changes.names.values():
                self._names |= {int(entry.ino): entry for entry in names.values() if entry is not None}
        level = set[int](inos)
        for _ in range(levels):
            level.discard(ROOT_INODE)
            if not level:
                break
            self._names |= rows.replica.names_of(level - self._names.keys())
            level = {int(self._names[ino].parent) for ino in level if ino in self._names}

    def entry(self, ino: int) -> Dentry | None:
        """A name of ``ino``, as it was stored last."""
        return self._names.get(ino)

    def path(self, folder: int, name: bytes) -> str:
        """The path of a name in the space, from '/' on."""
        above = Path() if folder == ROOT_INODE else self.of(InodeId(folder))
        return f"/{above / os.fsdecode(name)}"

    def folder(self, ino: int) -> str:
        """The path of a folder in the space, with '/' at both ends."""
        return "/" if ino == ROOT_INODE else f"/{self.of(InodeId(ino))}/"

    def has_path(self, ino: int) -> bool:
        """Whether all names from the root to ``ino`` are stored."""
        for _ in range(DEPTH_MAX):
            if ino == ROOT_INODE or ino not in self._names:
                break
            ino = self._names[ino].parent
        return ino == ROOT_INODE

    def in_folder(self, folder: int, name: bytes, ino: int) -> Path:
        """The relative path of the name ``name`` that ``ino`` has in ``folder``. It never contains '..'."""
        above = Path() if folder == ROOT_INODE else self.of(InodeId(folder))
        return above / (os.fsdecode(name) if is_a_name(name) else f"inode-{ino}")

    def of(self, ino: InodeId) -> Path:
        """The path of ``ino``: relative, and without '..'."""
        parts: list[str] = []
        at = ino
        while at != ROOT_INODE and len(parts) < DEPTH_MAX:
            entry = self._names.get(at)
            if entry is None:
                parts.append(f"inode-{at}")
                break
            parts.append(os.fsdecode(entry.name) if is_a_name(entry.name) else f"inode-{at}")
            at = entry.parent
        return Path(*reversed(parts or [f"inode-{ino}"]))


def is_a_name(name: bytes) -> bool:
    """Whether a path can have this name as one of its parts."""
    return name not in (b"", b".", b"..") and b"/" not in name and b"\0" not in name
