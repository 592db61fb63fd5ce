"""The journal on disk: a series of append-only files (*segments*), whose records have checksums.

Each record is written with one write(2), before the program's system call returns.

A position is a growing number: segment << 32 | offset. A crash can cut the last record short, which is harmless. Damage
in the middle is not harmless: the following records depend on the lost ones, so a replay must stop there. To tell the
two apart, each start begins a new segment, whose header contains the end of the valid data before it.

Example: the header of segment 8 says that segment 7 was valid up to byte 5,000. Half a record after that byte is
ignored. But if the records of segment 7 end at byte 3,000, it is damaged, and segment 8 is renamed to ``.damaged``.

Segments are removed only from the front, and only when the owner calls ``trim``: this module does not know which ones
are needed. A record that cannot be written completely, because the disk is full, leaves no trace and raises NoRoom.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

import structlog
import trio

from cloudverge_client.journal.records import HEADER, HeaderRecord, encode, frame, unframe
from cloudverge_client.localdisk import DiskTrouble, disk_fault
from cloudverge_client.waiting import Signal
from cloudverge_host import strictpath
from cloudverge_host.files import sync_path
from cloudverge_protocol.codec import decode
from cloudverge_protocol.errors import CloudVergeError, Code, NoRoom, ProtocolFault, Unavailable

SEGMENT_BYTES: Final = 8 * 1024 * 1024
SEGMENTS_MAX: Final = 128  # the most segments that the journal may have while the servers are away

_log = structlog.get_logger()


class Found(NamedTuple):
    """A record of the journal with its position."""

    kind: int
    payload: memoryview
    position: int
    end: int


def segment_of(position: int) -> int:
    """The segment of a position."""
    return position >> 32


def records_in(folder: Path) -> Iterator[Found]:
    """All readable records of a journal that this process does not own. Nothing is changed."""
    for path in sorted(strictpath.glob(folder, "*.log")):
        if path.stem.isdigit():
            segment, data, offset = int(path.stem), memoryview(path.read_bytes()), 0
            while (found := unframe(segment, data, offset)) is not None:
                kind, payload, end = found
                yield Found(kind, payload, segment << 32 | offset, segment << 32 | end)
                offset = end


class Journal:
    """The segments in ``folder``. Call ``replay`` before the first ``append``."""

    def __init__(self, folder: Path, header: Callable[[int], HeaderRecord]) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        self._header = header
        self.trouble = DiskTrouble(folder)
        self.appended = Signal()
        # Called on a full disk, to free space for a record of this size. If it returns True, the write is tried again.
        self.make_room: Callable[[int], bool] = lambda _: False
        self._fd, self._is_closed = -1, False
        self._bytes = {segment: self._path(segment).stat().st_size for segment in self._segments_on_disk()}
        self.segment = max(self._bytes, default=0)
        self._offset = 0
        self.valid_end = 0  # end of the valid data in old segments, known after a scan
        self.damaged = False  # a scan found damage, and moved the following segments aside
        self._synced = 0  # the position up to which ``sync`` has made the records durable
        self.sync_fault: CloudVergeError | None = None

    def _path(self, segment: int) -> Path:
        return self._folder / f"{segment:08d}.log"

    def _segments_on_disk(self) -> list[int]:
        return sorted(
            int(path.stem) for path in strictpath.glob(self._folder, "*.log") if path.stem.isdigit()
        )

    @property
    def end(self) -> int:
        """The position after the last record."""
        return self.segment << 32 | self._offset if self._fd >= 0 else self.valid_end

    @property
    def first_segment(self) -> int:
        """The oldest segment, or the next one if there are none."""
        return min(self._bytes, default=self.segment + 1)

    @property
    def size_bytes(self) -> int:
        """Bytes on disk."""
        return sum(self._bytes.values())

    @property
    def is_long(self) -> bool:
        """Whether the journal has reached its limit for times without servers."""
        return len(self._bytes) > SEGMENTS_MAX

    @property
    def is_deleted(self) -> bool:
        """Whether somebody has deleted the segment in use, or the folder."""
        path = self._path(self.segment) if self._fd >= 0 else self._folder
        return not self._is_closed and not os.path.exists(path)

    def files(self) -> list[Path]:
        """The segment files, oldest first."""
        return [self._path(segment) for segment in self._bytes]

    # --- writing -----------------------------------------------------------------------------------------

    def append(self, kind: int, payload: bytes) -> int:
        """Write one record. Returns its segment."""
        if self._is_closed:
            raise Unavailable(Code.UNAVAILABLE, "this space was closed")
        while True:
            try:
                if self._fd < 0 or self._offset >= SEGMENT_BYTES:
                    self._begin()
                segment = self.segment
                self._write(frame(segment, kind, payload))
                break
            except CloudVergeError as error:
                if not (isinstance(error, NoRoom) and self.make_room(len(payload))):
                    self.trouble.write_failed(error)
                    raise
        if self.trouble.noted:  # this saves a call for each record
            self.trouble.write_succeeded()
        self.appended.notify()
        return segment

    def sync(self) -> None:
        """Make all records durable. This blocks the event loop, so it is only for rare records.

        A failure is not raised, only stored in ``sync_fault``: on a failing disk, the changes must still reach the
        servers.
        """
        if self._synced != self.end:
            self._sync(list(self._bytes), self.end)

    async def sync_in_thread(self) -> None:
        """Like ``sync``, but the event loop goes on."""
        if self._synced != self.end:
            await trio.to_thread.run_sync(self._sync, list(self._bytes), self.end)

    def _sync(self, segments: list[int], end: int) -> None:
        try:
            for segment in segments:
                if segment >= segment_of(self._synced):
                    with contextlib.suppress(FileNotFoundError):  # ``trim`` can run beside this thread
                        sync_path(self._path(segment))
            sync_path(self._folder)
            self._synced = max(self._synced, end)
        except OSError as error:
            self.sync_fault = disk_fault(error, "the journal cannot be synced")

    def _write(self, data: bytes) -> None:
        try:
            written = os.write(self._fd, data)
            if written != len(data):
                raise OSError(f"only {written} of {len(data)} bytes were written")
        except OSError as error:
            self._take_back()
            raise NoRoom(Code.NO_SPACE, f"cannot write the journal in {self._folder}: {error}") from error
        self._offset += written
        self._bytes[self.segment] = self._offset

    def _take_back(self) -> None:
        try:
            os.ftruncate(self._fd, self._offset)
        except OSError as error:
            # No record may follow an incomplete one, so the next append begins a new segment.
            self._close()
            self.valid_end = self.segment << 32 | self._offset
            raise Unavailable(Code.INTERNAL, f"the journal in {self._folder} is broken: {error}") from error

    def _begin(self) -> None:
        """Begin the next segment. It is used only after its header is in the file: a replay needs the header."""
        number = self.segment + 1
        header = frame(number, HEADER, encode(self._header(self.end)))
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC
        try:
            fd = os.open(self._path(number), flags, 0o600)
            try:
                if (written := os.write(fd, header)) != len(header):
                    raise OSError(f"only {written} of {len(header)} bytes were written")
            except OSError:
                os.close(fd)
                self._path(number).unlink()
                raise
        except OSError as error:
            raise NoRoom(Code.NO_SPACE, f"cannot extend the journal in {self._folder}: {error}") from error
        self._close()
        self._fd, self.segment, self._offset = fd, number, len(header)
        self._bytes[number] = len(header)

    def close(self) -> None:
        """Close the journal for good: the next mount in this folder may have begun the next segment already."""
        self._is_closed = True
        if self._fd >= 0:
            self.valid_end = self.end
            self._close()

    def _close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def trim(self, first_needed: int) -> None:
        """Remove the segments before ``first_needed``, but never the current one."""
        for segment in sorted(self._bytes):
            if segment >= min(first_needed, self.segment):
                return
            self._path(segment).unlink(missing_ok=True)
            del self._bytes[segment]

    # --- reading -----------------------------------------------------------------------------------------

    def replay(self) -> Iterator[Found]:
        """All records, for a recovery. Sets ``valid_end``, and moves segments after damage aside."""
        return self._scan(0, whole=True)

    def scan(self, position: int) -> Iterator[Found]:
        """The records from ``position`` on, in order."""
        return self._scan(position, whole=False)

    def _scan(self, position: int, whole: bool) -> Iterator[Found]:
        for segment in sorted(self._bytes):
            if segment < segment_of(position):
                continue
            start = position & 0xFFFFFFFF if segment == segment_of(position) else 0
            data = memoryview(self._path(segment).read_bytes())
            if whole and not self._follows(segment, data):
                self._move_aside(segment)
                return
            yield from self._records(segment, data, start)

    def _records(self, segment: int, data: memoryview, offset: int) -> Iterator[Found]:
        while (found := unframe(segment, data, offset)) is not None:
            kind, payload, end = found
            self.valid_end = max(self.valid_end, segment << 32 | end)
            yield Found(kind, payload, segment << 32 | offset, segment << 32 | end)
            offset = end

    def _follows(self, segment: int, data: memoryview) -> bool:
        """Whether the header of this segment matches the segments before it."""
        found = unframe(segment, data, 0)
        if found is None:
            return len(data) == 0 or segment == max(self._bytes)
        try:
            header = decode(HeaderRecord, found[1])
        except ProtocolFault:
            return False
        return self.valid_end == 0 or header.valid_end <= self.valid_end

    def _move_aside(self, first: int) -> None:
        self.damaged = True
        for segment in [number for number in self._bytes if number >= first]:
            path = self._path(segment)
            _log.error("the journal is damaged before this segment, it is set aside", segment=str(path))
            path.rename(path.with_suffix(".damaged"))
            del self._bytes[segment]
