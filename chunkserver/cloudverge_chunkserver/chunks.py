"""Chunks in memory: OPEN ones completely, SEALED ones as a table of checksums that is loaded when needed.

Only ``store`` changes an ``OpenChunk``, and never across an await, so all other code sees a consistent state. Its
``length`` only grows, and the bytes below it never change (I4). So a reader with a ``view`` may read them later, from
any thread.
"""

from array import array
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from cloudverge_chunkserver.recovery import Recovered
from cloudverge_chunkserver.redo import RedoFile, Unsynced
from cloudverge_protocol.checksum import Buffer, crc32c, split_at_blocks
from cloudverge_protocol.ids import BLOCK_BYTES, ChunkId, Epoch
from cloudverge_protocol.sidecar import (
    Crcs,
    Header,
    Log,
    Table,
    blocks_in,
    encode_fence,
    encode_lost,
    encode_record,
)


class State(StrEnum):
    """The states in the answer to REPLICA_STAT."""

    OPEN = "OPEN"
    SEALED = "SEALED"
    DAMAGED = "DAMAGED"
    ABSENT = "ABSENT"


class View(NamedTuple):
    """The readable part of a chunk at one moment: [0, length), with one CRC per block. The last block ends at
    length. Bytes in ``unused`` ranges (see ``Table``) read as zeroes.
    """

    length: int
    crcs: Crcs  # may have grown since; only the blocks below ``length`` count
    tail: int  # CRC of the incomplete last block, if there is one
    unused: Crcs = array("I")

    def crc_of(self, block: int) -> int:
        """The correct CRC of ``block``."""
        return self.crcs[block] if block < self.length // BLOCK_BYTES else self.tail

    def bytes_of(self, block: int) -> int:
        """The number of bytes in ``block``."""
        return min(self.length - block * BLOCK_BYTES, BLOCK_BYTES)

    def all_crcs(self) -> Crcs:
        """One CRC per block, as in a table."""
        finished = self.length // BLOCK_BYTES
        return self.crcs[:finished] + array("I", [self.tail] * (blocks_in(self.length) - finished))


@dataclass(slots=True, eq=False)
class SealedChunk:
    """A chunk that does not grow any more."""

    table: Table

    @property
    def header(self) -> Header:
        """The identity of the chunk."""
        return self.table.header

    @property
    def length(self) -> int:
        """The final length."""
        return self.table.length

    def view(self) -> View:
        """The whole chunk."""
        crcs = self.table.crcs
        return View(self.table.length, crcs, crcs[-1] if crcs else 0, self.table.unused)


@dataclass(slots=True, eq=False)
class BrokenChunk:
    """A chunk with a damaged sidecar. Its files are kept, but nothing about them can be proven."""

    chunk: ChunkId
    reason: str


class Growth(NamedTuple):
    """The new checksums after an append: CRCs of the blocks that it completes, and of the new last block."""

    length: int
    finished: list[int]
    tail: int


@dataclass(slots=True, eq=False)
class OpenChunk:
    """A chunk to which its writer may append, unless ``closed`` gives a reason against it.

    ``durable`` bytes of the data and ``log_durable`` bytes of the log are fsynced, in their files or in the redo
    file. The next log record starts at ``log_end`` and continues the CRC ``log_crc``. ``loggable`` is False if recovery
    found an incomplete log or incomplete data. Then the files are not changed any more.
    """

    header: Header
    log_end: int
    log_crc: int
    epoch: Epoch
    length: int = 0
    crcs: Crcs = field(default_factory=lambda: array("I"))
    tail: int = 0
    durable: int = 0
    log_durable: int = 0
    closed: str = ""
    loggable: bool = True
    lacks_fence: bool = False  # it is closed, but its log does not say so
    named: bool = False  # the folder with its files has been fsynced
    verified: bool = True  # every byte passed its checksum in this process
    sync_fault: OSError | None = None  # a sync failed: bytes above ``durable`` can never become durable
    is_fault_logged: bool = False
    unsynced: Unsynced = field(default_factory=Unsynced)
    redo: RedoFile = field(default_factory=RedoFile)

    @classmethod
    def recovered(cls, log: Log, found: Recovered) -> OpenChunk:
        """The chunk after a restart."""
        return cls(
            header=log.header,
            log_end=log.end,
            log_crc=log.crc,
            epoch=max(log.header.epoch, log.fence),
            length=found.length,
            crcs=found.crcs,
            tail=found.tail,
            durable=found.durable,
            closed="it was closed before a restart" if found.closed else "",
            loggable=log.clean and (not log.records or log.records[-1].length == found.length),
            verified=False,
        )

    @property
    def claim_bytes(self) -> int:
        """The disk space by which this chunk may still grow."""
        return 0 if self.closed or self.sync_fault else max(0, self.header.limit - self.length)

    def view(self) -> View:
        """The readable part now."""
        return View(self.length, self.crcs, self.tail)

    def growth(self, data: Buffer, piece_crcs: list[int] | tuple[int, ...]) -> Growth:
        """The checksums after appending ``data``. ``piece_crcs`` are those of its pieces, which end at the borders of
        blocks.

        Only a piece that continues an incomplete block is calculated again.
        """
        finished: list[int] = []
        tail = self.tail
        for (start, end), crc in zip(split_at_blocks(self.length, len(data)), piece_crcs, strict=True):
            carried = (self.length + start) % BLOCK_BYTES != 0
            tail = crc32c(memoryview(data)[start:end], tail) if carried else crc
            if (self.length + end) % BLOCK_BYTES == 0:
                finished.append(tail)
                tail = 0
        return Growth(self.length + len(data), finished, tail)

    def record_of(self, growth: Growth) -> tuple[bytes, int]:
        """The log record that acknowledges ``growth``."""
        return encode_record(self.log_crc, growth.length, self.durable, growth.tail, growth.finished)

    def fence_record(self, epoch: Epoch) -> tuple[bytes, int]:
        """The log record that ends all appends."""
        return encode_fence(self.log_crc, self.length, self.durable, self.tail, epoch)

    def lost_record(self) -> tuple[bytes, int]:
        """The log record after a failed sync."""
        return encode_lost(self.log_crc, self.length, self.durable, self.tail)

    def logged(self, record: bytes, crc: int) -> None:
        """Advance the log's end and CRC after ``record`` was written at ``log_end``."""
        self.log_end += len(record)
        self.log_crc = crc

    def grow(self, growth: Growth) -> None:
        """Extend the chunk in memory, after its data and its log record were written."""
        self.crcs.extend(growth.finished)
        self.tail = growth.tail
        self.length = growth.length


Chunk = OpenChunk | SealedChunk | BrokenChunk
