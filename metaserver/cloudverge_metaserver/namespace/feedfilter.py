"""Filters the oplog for a guest, whose session is confined to one folder. Pure.

The guest sees a file that moves out as an unlink. If a file inside has hard links outside, a change of those names is
shown as a change of the inode, without the name. No other change outside is shown.

Whether an inode is inside is known only for the current state, so ``entries`` must reach until now. Example: Ann edits
files in /private/plans, and then moves that folder into /shared, which is Bob's grant. Her edits now seem to have
happened inside. So for any move into the folder, the filter raises ``Resync``, and Bob's mount must load the namespace
again. Likewise, a file that gets a hard link inside may have been outside before. Its earlier changes are not shown,
and the mount learns of the file with this link.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

from msgspec.structs import replace

from cloudverge_metaserver.access.subtreenumbers import Scope, inodes_named
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.operations import (
    ChunkDone,
    CloneRange,
    Create,
    Link,
    LogEntry,
    Operation,
    Rename,
    Rmdir,
    Setattr,
    Unlink,
)


class Resync(Exception):
    """The feed cannot describe the changes: the mount must load the namespace again."""


def filtered(entries: Sequence[LogEntry], inside: Collection[InodeId], scope: Scope) -> list[LogEntry]:
    """The entries about inodes in ``inside``, with the numbers of ``scope``; raises Resync.

    One entry can appear twice. Example: a rename outside the folder replaces one file by another, and both also have
    hard links inside. The guest then sees a change of each inode.
    """
    shown: list[LogEntry] = []
    linked: set[InodeId] = set()  # files that got a hard link inside after the current entry
    for entry in reversed(entries):
        seen = tuple(_seen(entry.op, inside, lambda ino: ino in inside and ino not in linked))
        shown += [replace(entry, op=scope.outward_op(op)) for op in reversed(seen)]
        if isinstance(entry.op, Link) and entry.op.parent in inside:
            linked.add(entry.op.ino)
    return shown[::-1]


def inodes_in(entries: Iterable[LogEntry]) -> set[InodeId]:
    """All inodes that ``filtered`` needs to know about."""
    return {ino for entry in entries for ino in inodes_named(entry.op)}


def _seen(
    op: Operation, inside: Collection[InodeId], is_here: Callable[[InodeId], bool]
) -> Iterator[Operation]:
    if isinstance(op, ChunkDone):
        return
    if isinstance(op, Rename):
        yield from _seen_rename(op, inside, is_here)
    elif isinstance(op, CloneRange):
        yield from _touched(op.now_ns, is_here, op.dst)
    elif isinstance(op, Create | Link | Unlink | Rmdir):
        if op.parent in inside and op.name:  # a file without a name is in no folder
            yield op
        else:
            yield from _touched(op.now_ns, is_here, op.ino)
    elif is_here(op.ino):
        yield op


def _seen_rename(
    op: Rename, inside: Collection[InodeId], is_here: Callable[[InodeId], bool]
) -> Iterator[Operation]:
    leaves, arrives = op.parent in inside, op.new_parent in inside
    if leaves and arrives:
        yield op
    elif arrives or (leaves and op.flags):
        raise Resync
    elif leaves:
        yield Unlink(op.parent, op.name, op.ino, False, op.now_ns)
        yield from _touched(op.now_ns, is_here, op.target)
    else:
        yield from _touched(op.now_ns, is_here, op.ino, op.target)


def _touched(now_ns: int, is_here: Callable[[InodeId], bool], *inodes: InodeId) -> Iterator[Setattr]:
    """Report a change of these inodes without details."""
    return (Setattr(ino, now_ns) for ino in inodes if is_here(ino))
