"""Placeholders for files in a deleted folder that an earlier release has removed from the trash. Pure.

A placeholder is listed, but cannot be opened. So a program that copies the folder reports each missing file and fails,
instead of making an incomplete copy without a word.
"""

import stat
from typing import Final

from msgspec.structs import replace

from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Dentry, Inode, Upload
from cloudverge_protocol.moments import DELETED, at_moment

# A placeholder is a row with this upload mark, because a file in the history cannot be opened if it has an upload mark.
# Real upload marks in the history name no device, so none is mistaken for this one.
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
    # Take the dentry id as the inode number, which no real inode has. Under the file's own number, a lookup in the
    # trash must still find nothing.
    ino = at_moment(entry.dentry, DELETED)
    row = replace(
        folder, ino=ino, mode=stat.S_IFREG | 0o600, nlink=1, parent=folder.ino, entries=0, upload=_MARK
    )
    return replace(entry, ino=ino, kind=stat.S_IFREG), row
