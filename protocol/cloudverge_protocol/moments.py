"""Inode numbers of the past.

A *moment* is an earlier state of a space that the metaserver keeps. In a moment, each inode has its usual number, with
the number of the moment in the high bits. So the past is read like the present, with TREE and LOAD, but no operation
can change it.

``DELETED`` takes the place of a moment, and means each file and folder as it was when it was deleted. A deleted folder
then contains what was deleted shortly before it.
"""

from typing import Final

from cloudverge_protocol.ids import ID_MAX, ChunkId, InodeId
from cloudverge_protocol.operations import ChunkDone

SHIFT: Final = 44  # inode numbers of the present are smaller than 2^44
PRESENT_END: Final = 1 << SHIFT
MOMENT_MAX: Final = (1 << (63 - SHIFT)) - 3  # moments have the numbers 1, 2, ...
DELETED: Final = MOMENT_MAX + 1
VIRTUAL: Final = DELETED + 1  # for folders that a mount makes by itself; the metaserver does not know them
VIRTUAL_START: Final = VIRTUAL << SHIFT
# In the oplog after a purge: mounts forget what they know of the past.
PURGED: Final = ChunkDone(ChunkId(ID_MAX))


def moment_of(ino: int) -> int:
    """The moment to which an inode number belongs; 0: the present."""
    return ino >> SHIFT


def present(ino: int) -> InodeId:
    """The usual number of an inode."""
    return InodeId(ino & (PRESENT_END - 1))


def at_moment(ino: int, number: int) -> InodeId:
    """The number of an inode of the present in a moment."""
    return InodeId(ino | number << SHIFT)
