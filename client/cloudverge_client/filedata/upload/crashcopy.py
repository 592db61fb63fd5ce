"""Saves bytes of closed files in the spill file and the journal, and restores them after a crash.

Example: Ann closes report.odt, and her mount is killed before the upload ends. The close has written the bytes to the
spill file, and a record of their position to the journal. The next start finds that record without a later Write, so
the bytes are dirty again, and are uploaded.

Dirty bytes are in memory or in the spill file. ``bytes_of`` reads both.

Replaying the records and Writes of the journal in order restores each file's *dirty map*, the list of its dirty ranges,
which are called *pieces* (``dirtyfile``). A record makes its range dirty, with the bytes in the spill file. A Write or
a truncation removes the ranges that it covers. At the end, all restored bytes are verified once. Missing or bad bytes
are reported, and are *stuck*: they stay dirty, but cannot be read or uploaded. Other bytes are still uploaded.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator

import structlog

from cloudverge_client.filedata.buffers import joined
from cloudverge_client.filedata.interface import Spilled, forgotten
from cloudverge_client.filedata.upload.dirtyfile import DirtyFile
from cloudverge_client.filedata.upload.packer import Parcel
from cloudverge_client.filedata.upload.pieces import Piece
from cloudverge_client.filedata.upload.spill import Spill
from cloudverge_client.filedata.upload.spillroom import claim_of
from cloudverge_client.servers.contact import Contact
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.errors import ChunkFault, CloudVergeError, Code, NoRoom
from cloudverge_protocol.extents import bytes_in
from cloudverge_protocol.ids import InodeId
from cloudverge_protocol.inodes import Extents

log = structlog.get_logger(__name__)

RECORD_BYTES = 1024 * 1024  # the most consecutive bytes of one spill record


class Keeper:
    """Keeps the spill file and the journal consistent. ``files`` are the dirty maps, shared with ``Content``.

    ``log_spill`` writes a record to the journal. Bytes count as spilled only after that.
    """

    def __init__(
        self,
        files: dict[InodeId, DirtyFile],
        spill: Spill,
        log_spill: Callable[[Spilled], None],
        note: Callable[[str], None],
        contact: Contact,
    ) -> None:
        self._contact = contact
        self.check_room, self.make_room = spill.check_room, spill.make_room
        self.end_overdraft = spill.end_overdraft
        self._files = files
        self._spill = spill
        self._log_spill = log_spill
        self._note = note
        self._last_load: tuple[int, bytes] = (0, b"")  # number and bytes of the record that was read last
        self._whole: set[int] = set()  # numbers of records that this start has verified

    # --- before a crash ---------------------------------------------------------------------------------

    def keep(self, file: DirtyFile, *, may_overdraw: bool = False) -> None:
        """Spill all dirty bytes of ``file`` that are not spilled yet. Raises NoRoom, possibly after saving a part.

        Bytes that do not fit become overdraft (``spillroom``) with ``may_overdraw``, or while the servers are away.
        """
        try:
            self._keep_pieces(file, is_overdraft=False)
        except NoRoom:
            if not (may_overdraw or self._contact.is_away):
                raise
            self._keep_pieces(file, is_overdraft=True)

    def _keep_pieces(self, file: DirtyFile, *, is_overdraft: bool) -> None:
        group: list[Piece] = []
        length = 0
        for piece in file.to_spill():
            size = piece.end - piece.start
            if group and (group[-1].end != piece.start or length + size > RECORD_BYTES):
                self._keep_group(file, group, is_overdraft)
                group, length = [], 0
            group.append(piece)
            length += size
        if group:
            self._keep_group(file, group, is_overdraft)

    def release(self, file: DirtyFile) -> int:
        """Drop the spilled bytes of ``file`` from memory, except those of the overdraft. Returns the freed bytes."""
        return file.release(self._spill.overdrawn)

    def has_room_for(self, extents: Extents) -> bool:
        """Whether the spill would take the bytes of these extents now."""
        try:
            self._spill.check_room(bytes_in(extents), claim_of(max(extent.end for extent in extents)))
        except CloudVergeError:
            return False
        return True

    def _keep_group(self, file: DirtyFile, group: list[Piece], is_overdraft: bool) -> None:
        buffers: list[Buffer] = [piece.view(piece.start, piece.end) for piece in group]
        if is_overdraft:
            self._spill.check_overdraft(sum(map(len, buffers)))
        else:
            self._spill.make_room(sum(map(len, buffers)), claim_of(group[-1].end))
        record = self._spill.append(file.ino, group[0].start, buffers, is_overdraft=is_overdraft)
        self._log_spill(record)
        self._spill.adopt(record)
        file.spilled(group, record)

    def forgot(self, file: DirtyFile, start: int, end: int) -> None:
        """Record that the spilled bytes of [start, end) were dropped, so that a replay does not restore them."""
        self._log_spill(forgotten(file.ino, start, end, self._spill.next_number()))

    # --- after a crash ---------------------------------------------------------------------------------------

    def is_whole(self, record: Spilled) -> bool:
        """Whether this record's bytes are intact in the spill file, or were freed because later records cover them."""
        if self._spill.was_discarded(record):
            return True
        try:
            self._spill.read(record)
        except ChunkFault:
            return False
        self._whole.add(record.number)
        return True

    def restore(self, record: Spilled) -> None:
        """Replay a record of the journal."""
        self._spill.adopt(record)
        file = self._files.get(record.ino)
        if file is None:
            if record.forgets:
                return
            file = self._files[record.ino] = DirtyFile(record.ino)
        file.restore(record)

    def rewritten(self, ino: InodeId, extents: Extents) -> None:
        """Replay a Write of the journal, which replaces older records of its ranges."""
        file = self._files.get(ino)
        if file is not None:
            for extent in extents:
                file.forget(extent.offset, extent.end)

    def finish_restore(self) -> dict[InodeId, str]:
        """Verify all restored bytes. Returns the inodes with missing or bad bytes, and the reasons.

        These bytes stay dirty, and reading or uploading them fails, until they are cut off or dropped.
        """
        lost: dict[InodeId, str] = {}
        for ino, file in self._files.items():
            records = {piece.record.number: piece.record for piece in file if piece.record is not None}
            for record in (records[number] for number in records.keys() - self._whole):
                try:
                    self._spill.read(record)
                except ChunkFault as fault:
                    lost[ino] = fault.message
        for reason in lost.values():
            self._note(reason)
        self._whole.clear()
        self._spill.sweep()
        return lost

    # --- bytes ------------------------------------------------------------------------------------------

    def dirty_bytes(self, file: DirtyFile, start: int, end: int) -> list[tuple[int, Buffer]]:
        """The dirty bytes of a file in [start, end), each with its offset. Raises ChunkFault if some are lost."""
        found = []
        for piece in file.overlapping(start, end):
            low = max(start, piece.start)
            data = self.bytes_of(piece, low, min(end, piece.end))
            if data is None:
                raise ChunkFault(Code.DAMAGED, "these bytes are lost from this mount's spill")
            found.append((low, data))
        return found

    def bytes_of(self, piece: Piece, start: int, end: int) -> Buffer | None:
        """The bytes [start, end) of a piece, from memory or verified from the spill file; None if they are lost."""
        if piece.data is not None:
            return piece.view(start, end)
        record = piece.record
        assert record is not None
        if self._last_load[0] != record.number:
            try:
                self._last_load = (record.number, self._spill.read(record))
            except ChunkFault as fault:
                log.error("spilled bytes are lost", ino=record.ino, segment=record.segment, error=str(fault))
                self._note(str(fault))
                return None
        return memoryview(self._last_load[1])[start - record.offset : end - record.offset]

    def load(self, parcel: Parcel) -> bool:
        """Fill the ``body`` of a parcel, the bytes of one append. Returns whether all of them could be read.

        Ranges that the spill file has lost are removed from the parcel, and become stuck.
        """
        body: list[Buffer] = []
        length, items = parcel.length, parcel.items
        parcel.items = []
        for file, taken in items:
            good = []
            for item in taken:
                data = self.bytes_of(item.piece, item.start, item.end)
                if data is None:
                    file.strand(parcel.flight, item.start, item.end)
                    parcel.length -= item.end - item.start
                else:
                    good.append(item)
                    body.append(data)
            if good:
                parcel.items.append((file, good))
        parcel.body = joined(body)
        return parcel.length == length

    def spilled_pieces(self, records: Iterable[Spilled]) -> Iterator[tuple[int, bytes]]:
        """See ``FileData``."""
        for record in records:
            # Unreadable records are skipped; their loss was reported already.
            with contextlib.suppress(ChunkFault):
                yield record.offset, self._spill.read(record)

    def unstored_pieces(self, ino: InodeId, records: Iterable[Spilled]) -> Iterator[tuple[int, bytes]]:
        """The bytes of these records, and then the dirty bytes, with their offsets. Unreadable ones are skipped."""
        yield from self.spilled_pieces(records)
        for piece in self._files.get(ino, ()):
            dirty = self.bytes_of(piece, piece.start, piece.end)
            if dirty is not None:
                yield piece.start, bytes(dirty)
