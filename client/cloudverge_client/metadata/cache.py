"""Rows in memory over SQLite: changes that are not written yet, and a bounded cache of other rows.

A *row* is an inode, a name, or the extents or extended attributes of an inode. This module alone finds the current
version of a row. It looks in the caches, in the unwritten changes, in the group being written, and then in SQLite.

- A ``Node`` is an inode's row, with flags that say which of its parts are completely known (see ``database``). All
  these layers share one object per inode.
- The caches of nodes and of names each consist of two dictionaries, a *young* and an *old* one. A row that is used
  moves to the young one. When the young one is full, it becomes the old one, and the previous old one is dropped. So
  caches are bounded, and a hit costs one dictionary lookup.
- ``snapshot`` takes the changes as a *group* to be written to SQLite, and ``written`` reports that this is done. Until
  then, its rows are in ``_flushing``. Afterwards they are in ``_recent`` until the next group is written, because
  prefetched rows are often written before they are used, and asking SQLite costs ten times as much.
- Unknown and absent are different. ``node`` returns None for unknown, and a node without a row for absent. ``name``
  returns UNKNOWN, a dentry, or None for absent.

A folder is *resident* while all its names are in memory. Then SQLite is not needed to know that a name is absent.
"""

import stat
from collections.abc import Callable, Collection, Iterable
from typing import Any, Final

from cloudverge_client.metadata.changes import Changes, Node
from cloudverge_client.metadata.database import EXTENTS, HAS_XATTRS, LISTED, XATTRS, Group, Listed, Replica
from cloudverge_protocol.extents import pack
from cloudverge_protocol.ids import DentryId, InodeId
from cloudverge_protocol.inodes import Dentry, Extents, Inode

NODES_MAX: Final = 15_000  # nodes in each of the two dictionaries of the cache
NAMES_MAX: Final = 20_000
CROWDED: Final = 24_000  # with more changed rows, new changes wait until some are written to SQLite
WHOLE_FILE: Final = EXTENTS | XATTRS
WHOLE_FOLDER: Final = EXTENTS | XATTRS | LISTED
REGIONS_MAX: Final = 4_000  # regions whose extents are cached; a region is a fixed range of a file
EXTENTS_MAX: Final = 3_000_000  # extents in all cached regions
XATTRS_MAX: Final = 500  # inodes with extended attributes


class _Unknown:
    """The type of UNKNOWN."""


UNKNOWN: Final = _Unknown()
_MISSING = sentinel("_MISSING")


class _YoungNodes(dict[int, Node]):
    """The young dictionary of nodes. Indexing it with an inode that it lacks returns the result of ``find``."""

    def __init__(self, find: Callable[[int], Node | None]) -> None:
        self._find = find

    def __missing__(self, ino: int) -> Node | None:
        return self._find(ino)


class Rows:
    """All rows that this mount knows, in memory and in the local database ``replica``.

    ``node(ino)`` is the node of an inode, or None if it is unknown. Every operation calls it several times, so for
    speed it is the dictionary's own ``__getitem__``.
    """

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.orphans = replica.orphans()
        self.changes = Changes()
        self.epoch = 0  # grows whenever the database or the caches change as a whole
        self._flushing = Changes()
        self._recent = Changes()  # the last written group; ``changes`` and ``_flushing`` can have newer rows
        self._recent_whole: set[int] = set()  # folders whose names in SQLite are all in ``_recent``
        self._resident: set[int] = set()
        self._unstored: set[int] = set()  # folders with changed names, but without names in SQLite
        self._nodes = _YoungNodes(self._find_node)
        self.node: Callable[[int], Node | None] = self._nodes.__getitem__
        self._old_nodes: dict[int, Node] = {}
        self._names: dict[tuple[int, bytes], Dentry | None] = {}
        self._old_names: dict[tuple[int, bytes], Dentry | None] = {}
        self._regions: dict[tuple[int, int], Extents] = {}
        self._extents_count = 0  # the approximate number of extents in ``_regions``
        self._xattrs: dict[int, dict[bytes, bytes]] = {}

    @property
    def being_written(self) -> Changes:
        """Changes on their way to SQLite."""
        return self._flushing

    @property
    def crowded(self) -> bool:
        """Whether changes come faster than they are written."""
        return self.changes.count + self._flushing.count > CROWDED

    # --- inodes ------------------------------------------------------------------------------------------

    def node_in_memory(self, ino: int) -> Node | None:
        """Like ``node``, but without asking SQLite, and without moving the node to the young dictionary."""
        return self._nodes.get(ino) or self._less_used(ino)

    def _less_used(self, ino: int) -> Node | None:
        return (
            self._old_nodes.get(ino)
            or self.changes.nodes.get(ino)
            or self._flushing.nodes.get(ino)
            or self._recent.nodes.get(ino)
        )

    def _find_node(self, ino: int) -> Node | None:
        node = self._less_used(ino)
        if node is None:
            found = self.replica.inode(ino)
            if found is None:
                return None
            node = Node(*found)
        self._cache_node(ino, node)
        return node

    def _cache_node(self, ino: int, node: Node) -> None:
        if len(self._nodes) >= NODES_MAX:
            self._old_nodes = dict(self._nodes)
            self._nodes.clear()
        self._nodes[ino] = node

    def put_inode(self, inode: Inode) -> None:
        """Store a changed row. An inode without a row so far counts as just created, so no part of it needs loading."""
        ino = inode.ino
        node = self._nodes.get(ino) or self._find_node(ino)
        if node is None or node.row is None:
            self.put_new_inode(inode)
        else:
            if not node.row.size:
                node.known |= EXTENTS  # the file was empty, so all its extents are known
            node.row = inode
            self.changes.nodes[ino] = node

    def put_new_inode(self, inode: Inode) -> None:
        """Add an inode that this mount has just created."""
        folder = stat.S_ISDIR(inode.mode)
        node = Node(inode, WHOLE_FOLDER if folder else WHOLE_FILE)
        if folder:
            self._resident.add(inode.ino)
            self._unstored.add(inode.ino)
        self._cache_node(inode.ino, node)
        self.changes.nodes[inode.ino] = node

    def drop_inode(self, ino: int) -> None:
        """Delete an inode with its extents and attributes."""
        node = self._nodes.get(ino) or self._find_node(ino)
        if node is None:
            node = Node(None, WHOLE_FOLDER)
            self._cache_node(ino, node)
        node.row, node.known = None, WHOLE_FOLDER
        changes = self.changes
        changes.nodes[ino] = node
        changes.regions.pop(ino, None)
        changes.xattrs.pop(ino, None)
        self._resident.discard(ino)
        if self._regions:
            self._forget_regions(ino)
        self._xattrs.pop(ino, None)

    def _forget_regions(self, ino: int) -> None:
        if (ino, 0) in self._regions:
            del self._regions[ino, 0]

    def mark(self, ino: int, marks: int) -> None:
        """Set flags such as EXTENTS or LISTED on a known inode: these parts of it are completely known."""
        node = self.node(ino)
        if node is None or node.row is None or node.known & marks == marks:
            return
        node.known |= marks
        self.changes.nodes[ino] = node
        if marks & LISTED:
            self.changes.listed.add(ino)

    def put_absent(self, ino: int) -> None:
        """Store that the server does not have this inode."""
        self._cache_node(ino, Node(None, WHOLE_FOLDER))

    def known_among(self, inodes: Iterable[int]) -> set[int]:
        """The part of ``inodes`` that is known."""
        found, rest = set[int](), []
        for ino in inodes:
            found.add(ino) if self.node_in_memory(ino) else rest.append(ino)
        return found | self.replica.which(rest) if rest else found

    # --- names -------------------------------------------------------------------------------------------

    def name(self, parent: int, name: bytes) -> Dentry | _Unknown | None:
        """The dentry, None if the name is known to be absent, or UNKNOWN."""
        found: Any = self._names.get((parent, name), _MISSING)
        if found is _MISSING:
            return self._find_name(parent, name)
        return found  # type: ignore[no-any-return]

    def _find_name(self, parent: int, name: bytes) -> Dentry | _Unknown | None:
        key = (parent, name)
        found: Any = self._old_names.get(key, _MISSING)
        if found is _MISSING:
            found = self._name_at_hand(parent, name)
        if found is _MISSING:
            found = self._stored_name(parent, name)
            if isinstance(found, _Unknown):
                return found
        entry: Dentry | None = found
        self._cache_name(key, entry)
        return entry

    def _name_at_hand(self, parent: int, name: bytes) -> Any:  # noqa: ANN401
        for rows in (self.changes, self._flushing, self._recent):
            place = rows.names.get(parent)
            if place is not None and name in place:
                return place[name]
        return _MISSING

    def _stored_name(self, parent: int, name: bytes) -> Dentry | _Unknown | None:
        if parent in self._resident:
            return None
        stored = self.replica.name(parent, name)
        if stored is not None:
            dentry, ino, kind = stored
            return Dentry(InodeId(parent), name, InodeId(ino), kind, DentryId(dentry)) if ino else None
        node = self.node(parent)
        return None if node is not None and node.known & LISTED else UNKNOWN

    def _cache_name(self, key: tuple[int, bytes], dentry: Dentry | None) -> None:
        if len(self._names) >= NAMES_MAX:
            self._drop_old_names()
        self._names[key] = dentry

    def _drop_old_names(self) -> None:
        gone, self._old_names, self._names = self._old_names, self._names, {}
        if self._resident:
            self._resident.difference_update({parent for parent, _ in gone})

    def put_name(self, dentry: Dentry) -> None:
        """Store a changed name."""
        key = (dentry.parent, dentry.name)
        self._cache_name(key, dentry)
        self._change_name(key, dentry)

    def drop_name(self, parent: int, name: bytes) -> None:
        """Delete a name."""
        key = (parent, name)
        self._cache_name(key, None)
        self._change_name(key, None)

    def put_loaded_name(self, dentry: Dentry) -> None:
        """Add a name from the metaserver. It bypasses the cache, so that it displaces no rows that are in use."""
        self._change_name((dentry.parent, dentry.name), dentry)

    def _change_name(self, key: tuple[int, bytes], dentry: Dentry | None) -> None:
        parent, name = key
        changed = self.changes.names.get(parent)
        if changed is None:
            changed = self.changes.names[parent] = {}
        changed[name] = dentry
        self.changes.names_count += 1

    # --- listing -----------------------------------------------------------------------------------------

    def changed_names(self, parent: int) -> dict[bytes, Dentry | None]:
        """The names of a folder that are not in SQLite yet; None: deleted."""
        older, newer = self._flushing.names.get(parent), self.changes.names.get(parent)
        if older is None or newer is None:
            return older or newer or {}
        return {**older, **newer}

    def names_in(self, folders: Collection[int], inos: Collection[int]) -> list[Dentry]:
        """The known names of these inodes in these folders."""
        changed = (entry for folder in folders for entry in self.changed_names(folder).values())
        stored = (self.name(*place) for place in self.replica.names_in(folders, inos))
        return [entry for entry in (*stored, *changed) if type(entry) is Dentry and entry.ino in inos]

    def stored_among(self, parent: int, names: list[bytes], named: Collection[int]) -> set[bytes]:
        """Those of ``names`` that SQLite knows in this folder. The caller is about to add loaded names to the folder.

        ``named`` has the folders with names in SQLite, as found in the current ``epoch``.
        """
        if parent in self._unstored:
            return set()
        if parent in named:
            return self.replica.names_among(parent, names)
        self._unstored.add(parent)
        return set()

    def last_dentry(self, parent: int) -> int:
        """The highest dentry id in a folder; 0 if it is empty."""
        stored = 0 if parent in self._unstored else self.replica.last_dentry(parent)
        changed = self.changed_names(parent).values()
        return max(stored, max((entry.dentry for entry in changed if entry is not None), default=0))

    def page(self, parent: int, after: int, limit: int) -> list[Listed]:
        """Up to ``limit`` names with dentry ids above ``after``, in order. All names of the folder must be known.

        A short list does not mean the end; only an empty one does. Some names come with their inode's row from SQLite,
        which can be outdated: the caller must prefer a row in memory.
        """
        changed = self.changed_names(parent)
        is_at_hand = parent in self._unstored
        if parent in self._recent_whole:
            changed, is_at_hand = {**self._recent.names[parent], **changed}, True
        if not changed:
            return self.replica.page(parent, after, limit)
        while True:
            stored = [] if is_at_hand else self.replica.page(parent, after, limit)
            full = len(stored) == limit
            bound = stored[-1][0] if full else None
            merged = [item for item in stored if item[1] not in changed]
            merged += [
                (entry.dentry, entry.name, entry.ino, entry.kind, None, 0)
                for entry in changed.values()
                if entry is not None and entry.dentry > after and (bound is None or entry.dentry <= bound)
            ]
            if merged or bound is None:
                return sorted(merged)[:limit]
            after = bound

    # --- to SQLite ---------------------------------------------------------------------------------------

    def snapshot(self, state: list[tuple[str, Any]]) -> Group:
        """Take all changes as a group to be written. Then ``written`` or ``not_written`` must follow."""
        self._flushing, self.changes = self.changes, Changes()
        return self._flushing.group(state, self._is_listed)

    def _is_listed(self, parent: int) -> bool:
        node = self.node_in_memory(parent) or self.node(parent)
        return node is None or node.row is None or bool(node.known & LISTED)

    def written(self) -> None:
        """Note that the group of the last ``snapshot`` is in SQLite."""
        self._recent_whole = self._unstored.intersection(self._flushing.names)
        self._unstored.difference_update(self._flushing.names, self._flushing.nodes)
        self._recent, self._flushing = self._flushing.without_long_lists(), Changes()
        self.epoch += 1

    def not_written(self) -> None:
        """The group could not be written: its rows become changes again, unless there are newer ones."""
        self.changes.add_older(self._flushing)
        self._flushing = Changes()

    def cached(self) -> tuple[set[int], set[tuple[int, bytes]]]:
        """The inodes and names in the caches. They include absent ones, of which SQLite may have no record."""
        return {*self._nodes, *self._old_nodes}, {*self._names, *self._old_names}

    def forget(self, inodes: set[int], names: Iterable[tuple[int, bytes]]) -> None:
        """Forget these rows in memory, after they were deleted from SQLite."""
        self._forget_parts(inodes)
        self._resident -= inodes
        for nodes in (self._nodes, self._old_nodes, self.changes.nodes, self._recent.nodes):
            for ino in inodes & nodes.keys():
                del nodes[ino]
        for key in names:
            self._names.pop(key, None)
            self._old_names.pop(key, None)
            for changes in (self.changes, self._recent):
                changes.names.get(key[0], {}).pop(key[1], None)
        self.epoch += 1

    def clear(self) -> None:
        """Clear the caches. There must be no changes."""
        assert not self.changes.count
        for cache in (
            self._nodes,
            self._old_nodes,
            self._names,
            self._old_names,
            self._regions,
            self._xattrs,
        ):
            cache.clear()
        self._recent = Changes()
        self._recent_whole.clear()
        self._resident.clear()
        self._unstored.clear()
        self.epoch += 1

    # --- extents and attributes --------------------------------------------------------------------------

    def extents(self, ino: int, region: int) -> Extents:
        """The extents of a region. The caller must have loaded the file's extents."""
        key = (ino, region)
        found = self._regions.get(key)
        if found is None:
            found = self._find_extents(ino, region)
            self._cache_extents(key, found)
        return found

    def _cache_extents(self, key: tuple[int, int], extents: Extents) -> None:
        self._extents_count += len(extents) - len(self._regions.get(key, ()))
        if len(self._regions) >= REGIONS_MAX or self._extents_count > EXTENTS_MAX:
            self._regions.clear()
            self._extents_count = len(extents)
        self._regions[key] = extents

    def _find_extents(self, ino: int, region: int) -> Extents:
        for rows in (self.changes, self._flushing, self._recent):
            place = rows.regions.get(ino)
            if place is not None and region in place:
                return place[region]
        return self.replica.extents(ino, region)

    def regions(self, ino: int) -> set[int]:
        """The regions of a file that have extents. The caller must have loaded the file's extents."""
        held = self.replica.regions(ino)
        for place in (self._flushing.regions.get(ino), self.changes.regions.get(ino)):
            for region, extents in (place or {}).items():
                (held.add if extents else held.discard)(region)
        return held

    def put_extents(self, ino: int, region: int, extents: Extents) -> None:
        """Replace the extents of a region."""
        extents = pack(extents)
        self._cache_extents((ino, region), extents)
        self.changes.regions.setdefault(ino, {})[region] = extents

    def _forget_parts(self, inodes: set[int]) -> None:
        """Forget the extents and attributes of these inodes."""
        for key in [key for key in self._regions if key[0] in inodes]:
            del self._regions[key]
        for parts in (self._xattrs, self.changes.regions, self.changes.xattrs, self._recent.regions):
            for ino in inodes & parts.keys():
                del parts[ino]

    def xattrs(self, ino: int) -> dict[bytes, bytes]:
        """The extended attributes of an inode. The caller must have loaded them, and must not change the result."""
        node = self.node(ino)
        if node is None or not node.known & HAS_XATTRS:
            return {}
        found = self._xattrs.get(ino)
        if found is None:
            found = self._find_xattrs(ino)
            self._cache_xattrs(ino, found)
        return found

    def _find_xattrs(self, ino: int) -> dict[bytes, bytes]:
        for rows in (self.changes, self._flushing):
            if ino in rows.xattrs:
                return rows.xattrs[ino]
        return self.replica.xattrs(ino)

    def put_xattrs(self, ino: int, values: dict[bytes, bytes]) -> None:
        """Replace all attributes of an inode."""
        node = self.node(ino)
        if node is None or node.row is None:
            return
        # HAS_XATTRS stays set even if ``values`` is empty, which only costs a query later.
        node.known |= XATTRS | HAS_XATTRS
        self.changes.nodes[ino] = node
        self.changes.xattrs[ino] = values
        self._cache_xattrs(ino, values)

    def _cache_xattrs(self, ino: int, values: dict[bytes, bytes]) -> None:
        if len(self._xattrs) >= XATTRS_MAX:
            self._xattrs.clear()
        self._xattrs[ino] = values

    # --- orphans -----------------------------------------------------------------------------------------

    def add_orphan(self, ino: int) -> None:
        """Note that the inode has lost its last name, but is still needed here."""
        self.orphans.add(ino)
        self.changes.orphans.add(ino)
        self.changes.not_orphans.discard(ino)

    def drop_orphan(self, ino: int) -> None:
        """Note that the inode is no orphan any more: it is deleted, or has a name again."""
        self.orphans.discard(ino)
        self.changes.orphans.discard(ino)
        self.changes.not_orphans.add(ino)
