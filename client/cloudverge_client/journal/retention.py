"""Tracks which journal segments and which spilled bytes are still needed.

A *spill record* is a journal record that names a range of a file whose dirty bytes are in the spill file. These records
have rising *spill numbers*. Until the bytes are committed, the spill file may be their only copy on a disk.

- A spill record is *live* until an entry that *replaces* it is committed. Such an entry contains its bytes, and the
  size that the file had then. The size matters because extents do not show a hole at the end of a file.
- A live record is *covered* if later records have overwritten or cut off all its bytes. No replay restores these bytes,
  so their disk space can be freed.

A segment, which is one file of the journal, is needed while it has uncommitted entries, held operations or live spill
records.

Example: offline, Ann overwrites report.odt twice, as records 1 and 2. Record 1 is then covered. Both stay live until
her laptop has committed the Write of the second version.
"""

from collections.abc import Iterator
from typing import NamedTuple

from cloudverge_client.filedata.interface import Spilled, covered
from cloudverge_protocol.ids import InodeId


class Needs:
    """The number of needed records in each segment."""

    def __init__(self) -> None:
        self._uses: dict[int, int] = {}

    def add(self, segment: int) -> None:
        """Count a needed record of this segment."""
        self._uses[segment] = self._uses.get(segment, 0) + 1

    def drop(self, *segments: int) -> None:
        """Count one needed record less for each of these segments."""
        for segment in segments:
            left = self._uses[segment] - 1
            if left:
                self._uses[segment] = left
            else:
                del self._uses[segment]

    def first(self, otherwise: int) -> int:
        """The oldest needed segment, or ``otherwise`` if none is needed."""
        return min(self._uses, default=otherwise)


class Live(NamedTuple):
    """A live spill record, its journal segment, and the size and mtime that the file had when it was made."""

    record: Spilled
    segment: int
    size: int
    mtime_ns: int | None


class SpillBook:
    """All live spill records, by inode, oldest first."""

    def __init__(self, needs: Needs) -> None:
        self._needs = needs
        self._live: dict[int, list[Live]] = {}
        self._ends: dict[int, int] = {}  # inode -> highest file offset spilled while it had live records
        self._entered: dict[int, int] = {}  # inode -> highest number that an accepted entry replaces
        # Inode -> the later records that cut off bytes of its live records.
        self._cuts: dict[int, list[Spilled]] = {}
        # Inode -> at most this many of its spilled bytes have become covered since covered bytes were last freed.
        self.covering: dict[int, int] = {}

    def __contains__(self, ino: int) -> bool:
        return ino in self._live

    def __iter__(self) -> Iterator[int]:
        return iter(self._live)

    def add(self, record: Spilled, segment: int, size: int, mtime_ns: int | None = None) -> bool:
        """Add a spill record from ``segment``, made when the file had ``size``.

        Returns whether it may cover earlier bytes.
        """
        ino, end = record.ino, self._ends.get(record.ino, 0)
        self._live.setdefault(ino, []).append(Live(record, segment, size, mtime_ns))
        self._needs.add(segment)
        self._ends[ino] = max(end, record.end)
        self._note_cover(record, end)
        return record.offset < end

    def cut(self, record: Spilled) -> None:
        """Add a record which says that a range of the file's spilled bytes was cut off or dropped."""
        if record.ino in self._live:
            self._cuts.setdefault(record.ino, []).append(record)
            self._note_cover(record, self._ends[record.ino])

    def _note_cover(self, record: Spilled, end: int) -> None:
        if record.offset < end:
            self.covering[record.ino] = (
                self.covering.get(record.ino, 0) + min(end, record.end) - record.offset
            )

    def covered(self, ino: int) -> list[Spilled]:
        """The covered records of an inode."""
        return covered([*(one.record for one in self._live.get(ino, ())), *self._cuts.get(ino, ())])

    def examined(self, ino: int, count: int) -> None:
        """Note that the file's covered bytes were freed.

        ``count`` is the value that ``covering`` had when that began.
        """
        if (left := self.covering.pop(ino, 0) - count) > 0:
            self.covering[ino] = left

    def resized(self, ino: int, size: int) -> None:
        """Adjust the sizes in the file's live records, because the journal has recorded a new size."""
        live = self._live.get(ino)
        if live is None:
            return
        if size > live[-1].size:
            live[-1] = live[-1]._replace(size=size)
        else:
            live[:] = [one._replace(size=min(one.size, size)) for one in live]

    def superseded(self, ino: int, through: int, size: int) -> int:
        """The number of the last spill record, at most ``through``, that a Write with the file size ``size`` replaces.

        It does not replace a record that was made when the file was larger, nor any after that one.
        """
        entered = self._entered.get(ino, 0)
        for record, _, had, _ in self._live.get(ino, ()):
            if entered < record.number <= through and had > size:
                return record.number - 1
        return min(through, self.last(ino))

    def last(self, ino: int) -> int:
        """The highest live number of an inode, or 0."""
        live = self._live.get(ino)
        return live[-1].record.number if live else 0

    def records(self) -> dict[InodeId, list[Spilled]]:
        """All live records."""
        return {InodeId(ino): [one.record for one in live] for ino, live in self._live.items()}

    def written_at(self, ino: int, mtime_ns: int) -> list[Spilled]:
        """The live records that were made while the file had this modification time."""
        return [one.record for one in self._live.get(ino, ()) if one.mtime_ns == mtime_ns]

    def has_fresh(self, ino: int) -> bool:
        """Whether the inode has a record that no accepted entry replaces."""
        return self.last(ino) > self._entered.get(ino, 0)

    def entered(self, ino: int, through: int) -> None:
        """Note that an accepted entry replaces the file's records up to the number ``through``."""
        if ino in self._live:
            self._entered[ino] = max(through, self._entered.get(ino, 0))

    def committed(self, ino: int, through: int) -> list[Spilled]:
        """Remove and return the file's records up to ``through``: the entry that replaces them is committed."""
        live = self._live.pop(ino, [])
        gone = [one for one in live if one.record.number <= through]
        for one in gone:
            self._needs.drop(one.segment)
        if len(gone) < len(live):
            self._live[ino] = live[len(gone) :]
            if ino in self._cuts:
                self._cuts[ino] = [cut for cut in self._cuts[ino] if cut.number > through]
        else:
            self._cuts.pop(ino, None)
            self.covering.pop(ino, None)
            self._ends.pop(ino, None)
            self._entered.pop(ino, None)
        return [one.record for one in gone]
