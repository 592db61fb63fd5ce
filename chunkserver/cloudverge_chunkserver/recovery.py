"""Determines the state of an OPEN chunk after a restart from its log and its data.

The longest record with matching data gives the length of the chunk. There are two cases. In the first one, truncating
repairs the chunk, in the second one it must not be done:

* The log is complete and its last record matches. Bytes after it were never acknowledged, because the process ended
  before it wrote their record. They are cut off, and the chunk stays OPEN.
* Everything else is an incomplete write after a power loss, or a damaged disk. These cannot be distinguished, so
  nothing on disk is changed, and the chunk accepts no more appends. Its writer has it sealed and continues in another
  chunk. All matching bytes can still be proven.

After a failed fsync, the kernel may still show bytes that are not on the disk. So only the length that was durable
before counts (I2).

Bytes below ``durable`` were fsynced before the log record that states this length was written. So a mismatch there is
damage of this block only. It never shortens the chunk, and is found when the block is read or scrubbed.

Pure except for the function ``read`` that is passed in.
"""

from array import array
from collections.abc import Callable
from dataclasses import dataclass

from cloudverge_protocol.checksum import Buffer, crc32c
from cloudverge_protocol.ids import BLOCK_BYTES
from cloudverge_protocol.sidecar import Crcs, Log, Record

Read = Callable[[int, int], Buffer]  # (offset, size) -> the bytes there, fewer at the end of the file


@dataclass(frozen=True, slots=True)
class Recovered:
    """The proven state up to ``length``: ``crcs`` of complete blocks, and ``tail`` of the incomplete one.

    ``damaged``: fsynced bytes are missing in the data file.
    """

    length: int
    crcs: Crcs
    tail: int
    durable: int
    closed: bool
    damaged: bool


def recover(log: Log, data_bytes: int, read: Read) -> Recovered:
    """The longest state of the chunk that its log and data prove."""
    if not log.records:
        return Recovered(0, array("I"), 0, 0, not log.clean, False)
    last = log.records[-1]
    chosen = _longest_verified(log, read)
    crcs = log.crcs[: chosen.length // BLOCK_BYTES]
    missing = data_bytes < chosen.length  # only possible below ``durable``: the rest was verified
    closed = bool(log.fence) or not log.clean or chosen.length != last.length or missing
    return Recovered(chosen.length, crcs, chosen.tail, last.durable, closed, missing)


def _longest_verified(log: Log, read: Read) -> Record:
    durable = log.records[-1].durable
    good_blocks = _good_blocks(log, durable, read)
    floor = log.records[0]
    for record in reversed(log.records):
        if record.length > log.proven:
            floor = record
            continue
        if record.length <= durable:
            return record
        if record.length // BLOCK_BYTES <= good_blocks and _tail_verifies(record, read):
            return record
        floor = record
    # no record verifies: nothing is proven
    return Record(0, 0, 0, floor.end, floor.crc)


def _good_blocks(log: Log, durable: int, read: Read) -> int:
    """The number of reliable complete blocks: all below ``durable``, then as many as match."""
    for block in range(durable // BLOCK_BYTES, len(log.crcs)):
        if crc32c(read(block * BLOCK_BYTES, BLOCK_BYTES)) != log.crcs[block]:
            return block
    return len(log.crcs)


def _tail_verifies(record: Record, read: Read) -> bool:
    start = record.length // BLOCK_BYTES * BLOCK_BYTES
    data = read(start, record.length - start) if record.length > start else b""
    return len(data) == record.length - start and crc32c(data) == record.tail
