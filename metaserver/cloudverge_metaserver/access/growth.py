"""Refuses requests that make the database grow while its disk is almost full (see ``cloudverge_protocol.fulldisk``).

Only batches and new named snapshots are checked here. Sessions, leases, purges and the removal of snapshots pass,
because users need them to free space.
"""

from msgspec.structs import replace

from cloudverge_protocol.fulldisk import batch_refusal, passing
from cloudverge_protocol.messages import Batch, Message, Snapshot
from cloudverge_wire.databasedisk import DatabaseDisk


def within_disk(disk: DatabaseDisk, message: Message) -> Message:
    """The request as far as the disk allows it. Raises Unavailable or NoRoom if nothing of it is allowed.

    A batch may be cut short, and its mount then sends the rest again.
    """
    if isinstance(message, Batch):
        return message if not message.entries or disk.allows_growth() else _beginning(disk, message)
    if isinstance(message, Snapshot) and message.name and not message.remove and not disk.allows_growth():
        raise disk.refusal("snapshots")
    return message


def _beginning(disk: DatabaseDisk, batch: Batch) -> Batch:
    count = passing(
        [entry.op for entry in batch.entries],
        may_precede=disk.allows_growth_before_deletion(),
        deletes_later=batch.deletes_later,
    )
    if not count:
        raise batch_refusal()
    return replace(batch, entries=batch.entries[:count])
