"""Placeholders for the files that a deleted folder has lost before it expired (I33). Pure.

A placeholder is listed, but cannot be opened. So a program that copies the folder names each missing file, and fails.
"""

import stat
from collections import defaultdict
from typing import Final

from msgspec.structs import replace

from cloudverge_protocol.inodes import Dentry, Inode, Upload
from cloudverge_protocol.messages import TreeReply
from cloudverge_protocol.moments import DELETED, at_moment

# No file of the past with the mark of an unfinished upload can be opened. The metaserver's marks name no device there.
_MARK: Final = Upload(session=0, size=1, is_usable=False, device="placeholder").pack()


def is_placeholder(row: Inode) -> bool:
    """Whether this row stands for a missing file."""
    return row.upload == _MARK


def with_placeholders(reply: TreeReply) -> TreeReply:
    """The reply with a placeholder for each of its ``missing`` names."""
    if not reply.missing:
        return reply
    inodes, names = {each.ino: each for each in reply.inodes}, defaultdict[int, list[Dentry]](list)
    for entry in reply.missing:
        # The file's own number must stay absent from the trash. No inode has the id of a name.
        ino, folder = at_moment(entry.dentry, DELETED), inodes[entry.parent]
        inodes[ino] = replace(
            folder, ino=ino, mode=stat.S_IFREG | 0o600, nlink=1, parent=folder.ino, entries=0, upload=_MARK
        )
        names[folder.ino].append(replace(entry, ino=ino, kind=stat.S_IFREG))
    folders = tuple(replace(each, dentries=(*each.dentries, *names[each.ino])) for each in reply.folders)
    return replace(reply, folders=folders, inodes=tuple(inodes.values()))
