"""The inode numbers that a session confined to one folder sees. Pure.

For this session, its root folder is inode 1, in everything it sends and receives. So a mount needs no code for
another root. The session has no number for anything above: 1 means its own root, and the real number of its root is
replaced by ``NOTHING``, which no inode ever has.

This only hides numbers, it does not protect data: ``subtree`` asks the database whether an inode is below the root.
"""

import re
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from cloudverge_protocol.ids import ID_MAX, ROOT_INODE, InodeId
from cloudverge_protocol.inodes import Dentry, Inode, Upload
from cloudverge_protocol.messages import Folder
from cloudverge_protocol.operations import Operation, Rename

NOTHING: Final = InodeId(ID_MAX)
# Matches numbers, and also whole quoted names, so that ``words`` leaves the digits in names alone.
_NUMBERS: Final = re.compile(r"""(?<!\w)(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")|\d+""")
_FIELDS: Final = ("parent", "ino", "new_parent", "src", "dst")


def inodes_named(op: Operation) -> list[InodeId]:
    """The inodes that an operation names, including new ones, but not the missing target of a rename."""
    found = [getattr(op, field) for field in _FIELDS if hasattr(op, field)]
    if isinstance(op, Rename) and op.target:
        found.append(op.target)
    return found


class Scope:
    """Converts numbers for the folder ``root``; for a whole space, it changes nothing."""

    def __init__(self, root: InodeId) -> None:
        self.root = root
        self._is_whole = root == ROOT_INODE

    def inward(self, ino: InodeId) -> InodeId:
        """The real number of the inode that the session means."""
        if self._is_whole:
            return ino
        if ino == ROOT_INODE:
            return self.root
        return NOTHING if ino == self.root else ino

    def outward(self, ino: InodeId) -> InodeId:
        """The number of this inode for the session."""
        return ROOT_INODE if ino == self.root else ino

    def words(self, text: str) -> str:
        """An error message for the session, with the real inode numbers changed back to those that it has sent."""
        if self._is_whole:
            return text
        said = {str(self.root): str(ROOT_INODE), str(NOTHING): str(self.root)}
        return _NUMBERS.sub(lambda found: said.get(found[0], found[0]), text)

    def inward_op[Op: Operation](self, op: Op) -> Op:
        """An operation with real numbers."""
        if self._is_whole:
            return op
        changes = {field: self.inward(getattr(op, field)) for field in _FIELDS if hasattr(op, field)}
        if isinstance(op, Rename) and op.target:
            changes["target"] = self.inward(op.target)
        return replace(op, **changes)

    def outward_op[Op: Operation](self, op: Op) -> Op:
        """An operation with the session's numbers."""
        if self._is_whole:
            return op
        changes = {field: self.outward(getattr(op, field)) for field in _FIELDS if hasattr(op, field)}
        if isinstance(op, Rename) and op.target:
            changes["target"] = self.outward(op.target)
        return replace(op, **changes)

    def inode(self, inode: Inode) -> Inode:
        """The inode as this session may see it.

        This hides the parent of the root, a file's home folder, and the device in an upload mark.
        """
        if self._is_whole:
            return inode
        if inode.ino == self.root:
            return replace(inode, ino=ROOT_INODE, parent=ROOT_INODE)
        if not inode.is_dir:
            upload = inode.upload and Upload.unpack(inode.upload)._replace(device="").pack()
            return replace(inode, parent=InodeId(0), upload=upload)
        return replace(inode, parent=ROOT_INODE) if inode.parent == self.root else inode

    def dentry(self, dentry: Dentry) -> Dentry:
        """The dentry as this session may see it."""
        if self._is_whole or dentry.parent != self.root:
            return dentry
        return replace(dentry, parent=ROOT_INODE)

    def folder(self, folder: Folder) -> Folder:
        """The listing as this session may see it."""
        if self._is_whole or folder.ino != self.root:
            return folder
        return Folder(ROOT_INODE, folder.after, folder.complete, self.dentries(folder.dentries))

    def inodes(self, inodes: Iterable[Inode]) -> tuple[Inode, ...]:
        """The inodes as this session may see them."""
        return tuple(self.inode(inode) for inode in inodes)

    def dentries(self, dentries: Iterable[Dentry]) -> tuple[Dentry, ...]:
        """The dentries as this session may see them."""
        return tuple(self.dentry(dentry) for dentry in dentries)
