"""Refuses a purge whose files were changed while its mount waited for uploads (I41).

A purge takes only what was there when the user confirmed it. That includes the unsent changes of the user's mount, so
the mount commits these first, and purges up to the seq that the space has afterwards. But an upload can take hours, and
other changes get their seqs meanwhile. No single seq separates the two kinds.

Example: Ann deletes docs/secret, and runs ``cv purge docs`` at seq 100. Her mount is busy with a video. Bob deletes
docs/report at seq 101, and Ann's deletion is committed at seq 102. A purge up to 102 would erase Bob's report, and one
up to 100 would leave Ann's secret in the trash. So the purge is refused, and Ann can look and confirm again.

The check reads the operations of the wait, and not the rows that they have left: a young state leaves no row, and one
row can stand for several operations. It refuses, instead of sparing single rows, because the states of a file share
rows of extents. A needless refusal costs little, because a mount without unsent changes has no wait to check.
"""

from typing import Final

from cloudverge_metaserver.database.rows import Connection, unpack_operation
from cloudverge_metaserver.upkeep.history.purgereach import FOLDERS_AMONG, Reach
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.messages import Purge
from cloudverge_protocol.operations import (
    ChunkDone,
    CloneRange,
    Forget,
    Link,
    Operation,
    PunchHole,
    Reap,
    Rename,
    Rmdir,
    Truncate,
    Unlink,
)

CHECKED_MAX: Final = 100_000  # each step reads all operations of the wait again, so a longer wait is refused

_OPERATIONS: Final = (
    "select session, op from meta.oplog where space = $1 and seq > $2 and seq <= $3 order by seq"
)


async def check_all_confirmed(connection: Connection, message: Purge, reach: Reach) -> None:
    """Raise Refused(STALE) if the step would take something that was changed after ``message.confirmed``.

    The connection must be in a transaction.
    """
    if message.confirmed is None:
        return
    seq, at_ns = message.confirmed
    if message.until <= seq:
        return
    if message.until - seq > CHECKED_MAX:
        raise _stopped("very many files were changed")
    inos, renamed = reach.whole.union(reach.partly), set[InodeId]()
    async for session, packed in connection.cursor(
        _OPERATIONS, message.space, seq, message.until, prefetch=1_000
    ):
        op = unpack_operation(packed)
        if session == message.session and not _is_later(op, at_ns):
            continue
        if not inos.isdisjoint(changed := _changed_by(op)):
            raise _stopped("files were added, deleted, moved or changed")
        if isinstance(op, Rename):
            renamed.update(changed)
    # A full purge finds its files by their path after the wait. After ``mv a old; mv b a``, a/docs is another folder.
    if reach.is_full and renamed and await connection.fetch(FOLDERS_AMONG, message.space, renamed):
        raise _stopped("a folder was moved or renamed in this space")


def _changed_by(op: Operation) -> tuple[InodeId, ...]:
    match op:
        case ChunkDone() | Forget() | Reap():
            return ()
        case CloneRange():
            return (op.dst,)
        case Rename() if op.target:
            return op.ino, op.target
        case _:
            return (op.ino,)


def _is_later(op: Operation, at_ns: int) -> bool:
    """Whether the purging mount has deleted, moved or overwritten a file after this time of its own clock.

    Writes do not count. The mount joins the writes to a file into one operation with the time of the last one, so
    nobody could purge a folder with a log file that a program keeps writing.
    """
    return (
        isinstance(op, CloneRange | Link | PunchHole | Rename | Rmdir | Truncate | Unlink)
        and op.now_ns > at_ns
    )


def _stopped(why: str) -> Refused:
    return Refused(
        Code.STALE,
        f"{why} while this device was still uploading. The deletion has stopped, so that these changes can be undone, "
        "but it may have removed other versions or files of the trash. See cv log, and run the command again",
    )
