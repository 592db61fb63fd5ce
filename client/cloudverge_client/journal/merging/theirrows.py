"""The committed rows, kept separate from the local ones, and a draft on which operations can be tried. Pure.

A row that is not loaded counts as absent, and is noted in ``missing``. The caller, which decides how to merge offline
work, loads the missing rows and decides again, until no row is missing. So the number of requests depends on the depth
of the folders, not on the number of files.
"""

from collections.abc import Callable, Container, Iterable, Mapping

from cloudverge_client.journal.reconcile import Place
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Dentry, Extents, Inode
from cloudverge_protocol.memoryset import MemorySet
from cloudverge_protocol.messages import LoadReply
from cloudverge_protocol.touched import nothing_touched


class TheirRows:
    """The rows that were loaded from the metaserver.

    The inodes in ``unsent`` exist only here, and are never requested.
    """

    def __init__(self, unsent: Container[int]) -> None:
        self._unsent = unsent
        self.inodes: dict[int, Inode | None] = {}
        self.names: dict[Place, Dentry | None] = {}
        self.xattrs: dict[int, dict[bytes, bytes]] = {}
        self.first_regions: dict[int, Extents] = {}
        self.missing = nothing_touched()

    def inode(self, ino: int) -> Inode | None:
        """The committed row."""
        if ino not in self.inodes and ino not in self._unsent:
            self.missing.inodes.add(ino)
        return self.inodes.get(ino)

    def dentry(self, place: Place) -> Dentry | None:
        """The committed name."""
        if place not in self.names and place[0] not in self._unsent:
            self.missing.names.add(place)
        return self.names.get(place)

    def at(self, place: Place) -> int:
        """The inode with this name, or 0."""
        entry = self.dentry(place)
        return 0 if entry is None else entry.ino

    def take_inodes(self, asked: Iterable[int], reply: LoadReply) -> bool:
        """Store the metaserver's reply for the ``asked`` inodes, and note those that it lacks as absent."""
        self.inodes |= dict.fromkeys(asked) | {row.ino: row for row in reply.inodes}
        self.xattrs |= {ino: dict(values) for ino, values in reply.xattrs}
        self.first_regions |= {ino: extents for ino, region, extents in reply.regions if not region}
        return True

    def take_names(self, asked: Iterable[Place], reply: LoadReply) -> bool:
        """Store the metaserver's reply for the ``asked`` names, and note those that it lacks as absent."""
        self.names |= dict.fromkeys(asked) | {(entry.parent, entry.name): entry for entry in reply.dentries}
        self.missing.inodes.update(entry.ino for entry in reply.dentries if entry.ino not in self.inodes)
        return True


class Draft(MemorySet):
    """The committed names and attributes, with a merge's operations applied.

    ``new`` has the inodes that the merge has made in place of deleted ones.
    """

    def __init__(self, theirs: TheirRows, is_gone: Callable[[int], bool]) -> None:
        super().__init__()
        self._theirs, self._is_gone = theirs, is_gone
        self._dropped: set[int | Place] = set()
        self.new: set[int] = set()

    def inode(self, ino: InodeId) -> Inode | None:
        if ino in self.inodes or ino in self.new or ino in self._dropped:
            return self.inodes.get(ino)
        return None if self._is_gone(ino) else self._theirs.inode(ino)

    def drop_inode(self, ino: InodeId) -> None:
        super().drop_inode(ino)
        self._dropped.add(ino)

    def dentry(self, parent: InodeId, name: bytes) -> Dentry | None:
        place = parent, name
        if place in self.dentries or place in self._dropped or parent in self.new:
            return self.dentries.get(place)
        return self._theirs.dentry(place)

    def drop_dentry(self, parent: InodeId, name: bytes) -> None:
        super().drop_dentry(parent, name)
        self._dropped.add((parent, name))

    def xattrs(self, ino: InodeId) -> Mapping[bytes, bytes]:
        return self.attributes.setdefault(ino, dict(self._theirs.xattrs.get(ino, {})))

    def drop_xattr(self, ino: InodeId, name: bytes) -> None:
        del self.attributes[ino][name]

    def is_orphan(self, ino: InodeId) -> bool:
        row = self.inode(ino)
        return row is not None and not row.nlink

    def at(self, place: Place) -> int:
        """The inode with this name, or 0."""
        entry = self.dentry(InodeId(place[0]), place[1])
        return 0 if entry is None else entry.ino

    def is_folder(self, ino: int) -> bool:
        """Whether this is a folder that can get names."""
        row = self.inode(InodeId(ino)) if ino else None
        return row is not None and row.is_dir and row.nlink > 0
