"""Placeholders for the files that a deleted folder has lost before it expired (I33). Pure.

A placeholder is listed, but cannot be opened. So a program that copies the folder names each missing file, and fails.
"""

import stat
from typing import Final

from msgspec.structs import replace

from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Dentry, Inode, Upload
from cloudverge_protocol.moments import DELETED, at_moment

# No file of the past with the mark of an unfinished upload can be opened. The metaserver's marks name no device there.
_MARK: Final = Upload(session=0, size=1, is_usable=False, device="placeholder").pack()


def is_placeholder(row: Inode) -> bool:
    """Whether this row stands for a missing file."""
    return row.upload == _MARK


def refuse_placeholder(row: Inode) -> None:
    """Raise Refused if this row stands for a missing file."""
    if is_placeholder(row):
        raise Refused(Code.DAMAGED, "the trash has deleted this file early to make room: look in a backup")


def placeholder_for(entry: Dentry, folder: Inode) -> tuple[Dentry, Inode]:
    """The name and the row that stand for the missing file of ``entry``."""
    # The file's own number must stay absent from the trash. No inode has the id of a name.
    ino = at_moment(entry.dentry, DELETED)
    row = replace(
        folder, ino=ino, mode=stat.S_IFREG | 0o600, nlink=1, parent=folder.ino, entries=0, upload=_MARK
    )
    return replace(entry, ino=ino, kind=stat.S_IFREG), row
