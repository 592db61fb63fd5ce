"""Stores the unknown rows of a TREE reply, in which the metaserver sends a folder and a part of the tree below it."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import batched
from typing import Final

import trio

from cloudverge_client.metadata.cache import Rows
from cloudverge_client.metadata.changes import Node
from cloudverge_client.metadata.database import EXTENTS, HAS_XATTRS, LISTED, XATTRS
from cloudverge_client.metadata.placeholders import placeholder_for
from cloudverge_protocol import extents as arithmetic
from cloudverge_protocol.inodes import Dentry, Extents, Inode
from cloudverge_protocol.messages import Folder, TreeReply

STRIDE: Final = 400  # names stored before other tasks can run


class TreeRows:
    """Stores the names of a TREE reply, and their inodes, unless they are known already."""

    def __init__(self, rows: Rows, reply: TreeReply) -> None:
        self._rows = rows
        self._inodes: dict[int, Inode] = {inode.ino: inode for inode in reply.inodes}
        self._extents: dict[int, Extents] = dict(reply.extents)
        self._with_xattrs = frozenset(reply.with_xattrs)
        self._many_extents = frozenset(reply.many_extents)
        self._folders = [folder.ino for folder in reply.folders]
        self._stored: set[int] = set()  # inodes in SQLite
        self._named: set[int] = set()  # folders with names in SQLite
        self._epoch = -1  # the ``Rows.epoch`` in which the two sets above were computed
        self._since_turn = 0
        self._missing = defaultdict[int, list[Dentry]](list)
        for entry in reply.missing:
            self._missing[entry.parent].append(entry)

    async def put_names(self, folder: Folder, still_right: Callable[[], bool]) -> None:
        """Store the names in steps. Other tasks run between two steps, and can make the reply stale."""
        if folder.ino in self._inodes and self._rows.node(folder.ino) is None:
            self._put_inode(folder.ino)
        for part in batched(folder.dentries, STRIDE):
            node = self._rows.node(folder.ino)
            if node is None or node.known & LISTED or not still_right():
                return  # the reply is stale, or the folder is complete and must not regain deleted names
            self._put_some(folder.ino, part)
            self._since_turn += len(part)
            if self._since_turn >= STRIDE:
                self._since_turn = 0
                await trio.lowlevel.checkpoint()

    def put_placeholders(self, folder: int) -> None:
        """Store the placeholders of a deleted folder, for its files that the trash has removed early.

        They even replace names that are known to be absent, because a request for a single name (LOAD) reports the name
        of such a file as absent.
        """
        for missing in self._missing.get(folder, ()):
            entry, row = placeholder_for(missing, self._inodes[folder])
            self._rows.put_inode(row)
            self._rows.put_name(entry)

    def _put_some(self, parent: int, entries: Sequence[Dentry]) -> None:
        rows = self._rows
        if self._epoch != rows.epoch:
            self._look()
        stored = rows.stored_among(parent, [entry.name for entry in entries], self._named)
        inodes = self._stored
        changed = rows.changed_names(parent)
        for entry in entries:
            if entry.name in stored or entry.name in changed or entry.ino not in self._inodes:
                continue
            if entry.ino not in inodes and rows.node_in_memory(entry.ino) is None:
                self._put_inode(entry.ino)
            rows.put_loaded_name(entry)

    def _look(self) -> None:
        """Find which rows of the reply SQLite has, for all its folders at once, because it can name 1,000 of them."""
        self._epoch = self._rows.epoch
        self._stored = self._rows.replica.which(self._inodes)
        self._named = self._rows.replica.named(self._folders)

    def _put_inode(self, ino: int) -> None:
        inode = self._inodes[ino]
        known = 0 if ino in self._many_extents else EXTENTS
        known |= HAS_XATTRS if ino in self._with_xattrs else XATTRS
        self._rows.changes.nodes[ino] = Node(inode, known)
        extents = self._extents.get(ino)
        if extents:
            held = self._rows.changes.regions.setdefault(ino, {})
            held.update(arithmetic.by_region(extents))
