"""Refuses a purge whose files were changed while its mount waited for uploads (I41).

A purge takes only what was there when the user confirmed it. That includes the unsent changes of the user's mount, so
the mount commits these first, and purges up to the seq that the space has afterwards. But an upload can take hours, and
other changes get their seqs meanwhile. No single seq separates the two kinds.

Example: Ann deletes docs/secret, and runs ``cv purge docs`` at seq 100. Her mount is busy with a video. Bob deletes
docs/report at seq 101, and Ann's deletion is committed at seq 102. A purge up to 102 would erase Bob's report, and one
up to 100 would leave Ann's secret in the trash. So the purge is refused, and Ann can look and confirm again.

Skipping only the rows that Bob's operation has ended would not work: the states of a file share rows of extents, so a
spared state could lose its contents.
"""

from collections.abc import Sequence
from typing import Final

from cloudverge_metaserver.database.filetypes import FOLDER, TYPE_BITS
from cloudverge_metaserver.database.rows import Connection, unpack_operation
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.messages import Purge
from cloudverge_protocol.operations import Link, Operation, Rename, Rmdir, Truncate, Unlink

# The operations after the seq $3, up to $4, that have made or ended a name of the inodes $2, or ended a state of a file
# among them. An inode without any history has nothing to lose, so a new file does not count.
_CHANGES: Final = f"""
    select session, op from meta.oplog where space = $1 and seq > $3 and seq <= $4 and seq in (
        select changed.seq from unnest($2::bigint[]) k(ino) cross join lateral (
            select unnest(array[version, until]) from meta.names_of_inode($1, k.ino)
            union all
            select until from meta.past_inodes where space = $1 and ino = k.ino and mode & {TYPE_BITS} <> {FOLDER}
        ) changed(seq) where exists (
            select from meta.past_inodes where space = $1 and ino = k.ino
            union all select from meta.names_of_inode($1, k.ino) where not is_now offset 0
        )
    )
"""  # noqa: S608  # our own texts and numbers


async def check_all_confirmed(connection: Connection, message: Purge, inos: Sequence[InodeId]) -> None:
    """Raise Refused(STALE) if one of these inodes was changed between ``message.confirmed`` and ``message.until``."""
    if message.confirmed is None:
        return
    seq, at_ns = message.confirmed
    if message.until <= seq:
        return
    for session, op in await connection.fetch(_CHANGES, message.space, inos, seq, message.until):
        if session != message.session or _is_later(unpack_operation(op), at_ns):
            raise Refused(
                Code.STALE,
                "files were deleted, moved or changed while this device was still uploading. The purge has stopped, "
                "and their versions stay. To remove these, too, run it again",
            )


def _is_later(op: Operation, at_ns: int) -> bool:
    """Whether the purging mount has deleted, moved or overwritten a file after this time of its own clock.

    Writes do not count. The mount joins the writes to a file into one operation with the time of the last one, so
    nobody could purge a folder with a log file that a program keeps writing.
    """
    return isinstance(op, Link | Rename | Rmdir | Truncate | Unlink) and op.now_ns > at_ns
