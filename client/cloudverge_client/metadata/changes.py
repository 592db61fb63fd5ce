"""Changed rows that are not in SQLite yet, as plain dictionaries."""

from collections.abc import Callable
from typing import Any, Self

from cloudverge_client.metadata.database import Group
from cloudverge_protocol.extents import LONG
from cloudverge_protocol.inodes import Dentry, Extents, Inode


class Node:
    """An inode's row, or None if it is deleted. ``known`` has the flags of its complete parts (see ``database``)."""

    __slots__ = ("known", "row")

    def __init__(self, row: Inode | None, known: int) -> None:
        self.row = row
        self.known = known


class Changes:
    """Changed rows that are not in SQLite yet."""

    __slots__ = ("listed", "names", "names_count", "nodes", "not_orphans", "orphans", "regions", "xattrs")

    def __init__(self) -> None:
        self.nodes: dict[int, Node] = {}
        self.names: dict[int, dict[bytes, Dentry | None]] = {}
        self.names_count = 0
        self.regions: dict[int, dict[int, Extents]] = {}
        self.xattrs: dict[int, dict[bytes, bytes]] = {}
        self.listed: set[int] = set()
        self.orphans: set[int] = set()
        self.not_orphans: set[int] = set()

    @property
    def count(self) -> int:
        """The approximate number of rows."""
        return len(self.nodes) + self.names_count + len(self.regions) + len(self.xattrs)

    def group(self, state: list[tuple[str, Any]], is_listed: Callable[[int], bool]) -> Group:
        """These changes in the form that ``Replica.write`` takes.

        ``is_listed`` says if all names of a folder are known.
        """
        dentries: list[tuple[int, bytes, int, int, int]] = []
        gone: list[tuple[int, bytes]] = []
        for parent, names in self.names.items():
            listed = is_listed(parent)
            for name, entry in names.items():
                if entry is not None:
                    dentries.append((parent, name, entry.dentry, entry.ino, entry.kind))
                elif listed:
                    gone.append((parent, name))
                else:
                    dentries.append((parent, name, 0, 0, 0))
        return Group(
            [(ino, node.row, node.known) for ino, node in self.nodes.items()],
            dentries,
            gone,
            [(ino,) for ino in self.listed],
            [(ino, region, e) for ino, held in self.regions.items() for region, e in held.items()],
            list(self.xattrs.items()),
            [(ino,) for ino in self.orphans],
            [(ino,) for ino in self.not_orphans],
            state,
        )

    def without_long_lists(self) -> Self:
        """Drop the long lists of extents, which need much memory, from these changes, and return them."""
        for ino, regions in self.regions.items():
            self.regions[ino] = {
                region: extents for region, extents in regions.items() if len(extents) <= LONG
            }
        return self

    def add_older(self, old: Changes) -> None:
        """Add older changes, where there are no newer ones."""
        self.nodes = {**old.nodes, **self.nodes}
        for parent, names in old.names.items():
            self.names[parent] = {**names, **self.names.get(parent, {})}
        self.names_count += old.names_count
        for ino, regions in old.regions.items():
            node = self.nodes.get(ino)
            if node is None or node.row is not None:
                self.regions[ino] = {**regions, **self.regions.get(ino, {})}
        self.xattrs = {**old.xattrs, **self.xattrs}
        self.listed |= old.listed
        self.orphans |= old.orphans - self.not_orphans
        self.not_orphans |= old.not_orphans - self.orphans
