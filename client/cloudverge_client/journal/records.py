"""The records of the journal file, and their encoding.

A record is a prefix of 9 bytes and a payload (msgpack)::

    payload length u32 | CRC-32C of the payload u32 | kind u8        (little-endian)

The journal is a series of numbered files, its *segments*. The CRC is seeded with the segment's number and the kind, so
that bytes of another segment are never accepted. The structs below describe the kinds. Together they contain all data
that the mount must not lose before it is committed. Formats only grow: append fields with defaults, and never reorder
or renumber them.
"""

import struct
from typing import Final

import msgspec

from cloudverge_client.filedata.interface import Spilled
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.ids import EntryNumber, Incarnation, InodeId
from cloudverge_protocol.messages import Receipt
from cloudverge_protocol.operations import Entry, Operation

FORMAT: Final = 1

HEADER: Final = 1
ENTRY: Final = 2  # payload: an operations.Entry, as it goes into batches
WRITE: Final = 3
HELD: Final = 4
RELEASED: Final = 5
SPILL: Final = 6
ACKED: Final = 7
ASIDE: Final = 8
SETTLED: Final = 9
COMING: Final = 10
PROPOSED: Final = 11
UNDONE: Final = 12

PREFIX: Final = struct.Struct("<IIB")

Receipts = tuple[Receipt, ...]


class Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The base class of all payloads, except that of ENTRY records."""


class HeaderRecord(Record, frozen=True):
    """The first record of every segment.

    ``valid_end`` is the end of the valid data in the segments before it. The mount knew all changes of the space up to
    the seq ``seen``, which is -1 if that was not recorded.
    """

    format: int
    cluster: str
    history: str
    space: int
    session: int
    valid_end: int
    seen: int = -1


class WriteRecord(Record, frozen=True):
    """An entry whose operation is a Write.

    It contains the bytes of the file's ``SpillRecord``s, which are numbered, up to the number ``spilled_through``.
    """

    entry: msgspec.Raw
    receipts: Receipts
    spilled_through: int


class HeldRecord(Record, frozen=True):
    """An accepted operation that waits before it becomes an entry. ``hold`` is its number among such operations.

    ``sources`` has the inodes whose bytes it waits for, each with the number of the last ``SpillRecord`` of these
    bytes, or 0. ``met`` has the inodes whose rows it touches. ``shared`` has the folders in which it changes only
    single names; in these, it may still have to wait for the held operations with numbers above ``after`` (see
    ``order.Overlap``).
    """

    hold: int
    op: Operation
    met: tuple[int, ...]
    sources: tuple[tuple[InodeId, int], ...] = ()
    receipts: Receipts = ()
    spilled_through: int = 0
    shared: tuple[int, ...] = ()
    after: int | None = None


class ReleasedRecord(Record, frozen=True):
    """Says that the held operation with the number ``hold`` has become this entry."""

    hold: int
    entry: msgspec.Raw
    receipts: Receipts = ()
    spilled_through: int = 0


class SpillRecord(Record, frozen=True):
    """Names dirty bytes in the spill files, with the file's *future attributes*.

    These are the size, times and mode that a dirty file has for programs, but that no entry contains yet (see
    ``unsavedattributes``). An attribute that is None has the value that the earlier entries gave it.
    """

    spilled: Spilled
    size: int = -1  # -1: no future attributes
    mtime_ns: int | None = None
    ctime_ns: int | None = None
    mode: int | None = None
    row_mtime_ns: int | None = None  # the mtime in the file's row; set only if ``mtime_ns`` is None

    @property
    def written_ns(self) -> int | None:
        """The modification time that programs saw."""
        return self.row_mtime_ns if self.mtime_ns is None else self.mtime_ns


class ComingRecord(Record, frozen=True):
    """New future attributes of a file that has spilled bytes, after a truncation. The fields are as in SpillRecord."""

    ino: InodeId
    size: int
    mtime_ns: int | None = None
    ctime_ns: int | None = None
    mode: int | None = None


class ProposedRecord(Record, frozen=True):
    """A proposal: the servers may have a Write of ``ino`` with this entry number, even if the journal has none.

    If the mount withdraws the proposal (see ``earlycommit``), it saves the bytes in the spill file. A second record,
    with ``is_spilled``, then follows their ``SpillRecord``s.
    """

    incarnation: Incarnation
    number: EntryNumber
    ino: InodeId
    is_spilled: bool = False


class AckedRecord(Record, frozen=True):
    """The metaserver has committed this entry and all before it, also of older incarnations."""

    incarnation: Incarnation
    number: EntryNumber


class SettledRecord(Record, frozen=True):
    """Says that ``ino`` has no dirty bytes any more, so no operation has to wait for them."""

    ino: InodeId


class AsideRecord(Record, frozen=True):
    """Says that these entries and held operations were set aside, and are never sent.

    ``new_entries`` and ``new_held`` replace the operations with their numbers, because of what other devices have done.
    ``added`` are new operations, which follow all earlier ones. The dirty bytes of the files in ``dropped`` are never
    sent either: without the operations that were set aside, they would be mixed with the bytes of another version.

    This record must be durable before the mount acts on it. If a power cut lost it, the next start would count these
    entries as committed because later ones are, would lack ``added``, and would look for spilled bytes that are freed.
    """

    entries: tuple[tuple[Incarnation, EntryNumber], ...]
    held: tuple[int, ...]
    new_entries: tuple[Entry, ...] = ()
    new_held: tuple[tuple[int, Operation], ...] = ()
    added: tuple[HeldRecord, ...] = ()
    dropped: tuple[InodeId, ...] = ()


class UndoneRecord(Record, frozen=True):
    """Says that a start has undone torn saves (see ``replay``). Each is an inode and the save's first spill number.

    The file's spill records from that number up to this record do not count. Later ones belong to new saves.
    """

    saves: tuple[tuple[InodeId, int], ...]


_encoder = msgspec.msgpack.Encoder()
encode = _encoder.encode


def frame(segment: int, kind: int, payload: bytes) -> bytes:
    """The bytes of a record in ``segment``."""
    return PREFIX.pack(len(payload), crc32c(payload, (segment << 8 | kind) & 0xFFFFFFFF), kind) + payload


def unframe(segment: int, data: memoryview, offset: int) -> tuple[int, memoryview, int] | None:
    """(kind, payload, end) of the record at ``offset``; None if there is no complete record."""
    start = offset + PREFIX.size
    if start > len(data):
        return None
    length, crc, kind = PREFIX.unpack_from(data, offset)
    end = start + length
    if end > len(data):
        return None
    payload = data[start:end]
    if crc32c(payload, (segment << 8 | kind) & 0xFFFFFFFF) != crc:
        return None
    return kind, payload, end
