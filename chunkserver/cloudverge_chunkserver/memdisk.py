"""A disk in memory that can simulate a power loss. The test chooses what remains of unsynced bytes.

The tests of ``disk.Disk`` run on it, too, and crash tests with it take microseconds.
"""

import errno
import threading
from collections.abc import Callable, Iterable, Iterator

from cloudverge_chunkserver.disk import Part, Room, Stored
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.ids import LIST_PARTS, ChunkId

Name = tuple[ChunkId, Part]
Torn = Callable[[Name, bytes, bytes], bytes]  # (name, durable bytes, current bytes) -> what the crash leaves


def nothing_unsynced(_name: Name, durable: bytes, _current: bytes) -> bytes:
    """The worst crash: only synced bytes remain."""
    return durable


class MemDisk:
    """See ``disk.Disk``. ``files`` contains the current bytes; tests may damage them."""

    in_memory = True

    def __init__(self, total_bytes: int = 1 << 40) -> None:
        self.files: dict[Name, bytearray] = {}
        self.lost: dict[Name, bytes] = {}
        self.total_bytes = total_bytes
        self.syncs = 0
        self.fail: Callable[[str, ChunkId, Part], None] = lambda _call, _chunk, _part: None
        self._durable: dict[Name, bytes] = {}
        self._unnamed: dict[Name, bytes] = {}  # synced, but their folder is not
        self._lock = threading.RLock()
        self._marks: dict[Name, float] = {}

    def crash(self, torn: Torn = nothing_unsynced) -> None:
        """Simulate a power loss. Files whose names were never synced are lost. ``torn`` decides about the others."""
        with self._lock:
            self.files = {
                name: bytearray(torn(name, durable, bytes(self.files.get(name, durable))))
                for name, durable in self._durable.items()
            }
            self._durable = {name: bytes(data) for name, data in self.files.items()}

    def _file(self, chunk: ChunkId, part: Part) -> bytearray:
        try:
            return self.files[chunk, part]
        except KeyError:
            raise FileNotFoundError(errno.ENOENT, f"{chunk}.{part}") from None

    def stored(self) -> Iterator[Stored]:
        for (chunk, part), data in sorted(self.files.items()):
            yield Stored(chunk, part, len(data), len(data))

    def chunks_in(self, part: int) -> set[ChunkId]:
        return {each.chunk for each in self.stored() if each.chunk % LIST_PARTS == part}

    def remove_leftovers(self) -> None:
        """There are none, because ``publish`` is one step here."""

    def write(self, chunk: ChunkId, part: Part, offset: int, data: Buffer) -> None:
        with self._lock:
            self.fail("write", chunk, part)
            file = self.files.setdefault((chunk, part), bytearray())
            growth = max(0, offset + len(data) - len(file))
            if growth > self.room().free_bytes:
                raise OSError(errno.ENOSPC, "no room")
            file.extend(bytes(growth))
            file[offset : offset + len(data)] = data

    def read(self, chunk: ChunkId, part: Part, offset: int, size: int) -> memoryview:
        with self._lock:
            self.fail("read", chunk, part)
            return memoryview(bytes(self._file(chunk, part)[offset : offset + size]))

    def read_at_once(self, chunk: ChunkId, part: Part, offset: int, size: int) -> memoryview | None:
        return self.read(chunk, part, offset, size)

    def size(self, chunk: ChunkId, part: Part) -> int:
        return len(self._file(chunk, part))

    def truncate(self, chunk: ChunkId, part: Part, size: int) -> None:
        with self._lock:
            file = self._file(chunk, part)
            del file[size:]
            file.extend(bytes(size - len(file)))

    def free(self, chunk: ChunkId, part: Part, ranges: Iterable[tuple[int, int]]) -> bool:
        with self._lock:
            self.fail("free", chunk, part)
            file = self._file(chunk, part)
            for start, end in ranges:
                file[start:end] = bytes(min(end, len(file)) - start)
        return True

    def used(self, chunk: ChunkId, part: Part) -> int:
        return self.size(chunk, part)

    def preallocated(self, chunk: ChunkId, part: Part) -> int:
        return 0

    def mark(self, chunk: ChunkId, part: Part, at_s: float) -> None:
        self._marks[chunk, part] = at_s

    def marked_at_s(self, chunk: ChunkId, part: Part) -> float:
        self._file(chunk, part)
        return self._marks.get((chunk, part), 0.0)

    def sync(self, chunk: ChunkId, *parts: Part) -> None:
        with self._lock:
            self.syncs += 1
            for part in parts:
                self.fail("sync", chunk, part)
                if (chunk, part) in self.files and (chunk, part) in self._durable:
                    self._durable[chunk, part] = bytes(self.files[chunk, part])
                elif (chunk, part) in self.files:
                    self._unnamed[chunk, part] = bytes(self.files[chunk, part])

    def sync_names(self, chunk: ChunkId) -> None:
        with self._lock:
            self.fail("sync_names", chunk, Part.DATA)
            for name in [name for name in self._durable if name[0] == chunk and name not in self.files]:
                del self._durable[name]
            for name in [name for name in self.files if name[0] == chunk]:
                self._durable.setdefault(name, self._unnamed.pop(name, b""))

    def publish(self, chunk: ChunkId, part: Part, data: Buffer) -> None:
        with self._lock:
            self.fail("publish", chunk, part)
            self.files[chunk, part] = bytearray(data)
            self._durable[chunk, part] = bytes(data)
            self.sync_names(chunk)

    def rename(self, chunk: ChunkId, part: Part, to: Part) -> None:
        with self._lock:
            self.fail("rename", chunk, part)
            durable = self._durable.pop((chunk, part), self._unnamed.pop((chunk, part), b""))
            self.files[chunk, to] = self.files.pop((chunk, part))
            self._durable[chunk, to] = durable
            self.sync_names(chunk)

    def remove(self, chunk: ChunkId, part: Part) -> None:
        with self._lock:
            self.files.pop((chunk, part), None)
            self._unnamed.pop((chunk, part), None)

    def set_aside(self, chunk: ChunkId, part: Part) -> None:
        with self._lock:
            self.lost[chunk, part] = bytes(self.files.pop((chunk, part)))

    def forget_aside(self, older_than_s: float) -> int:
        count = len(self.lost) if older_than_s <= 0 else 0
        if count:
            self.lost.clear()
        return count

    def room(self) -> Room:
        used = sum(len(file) for file in self.files.values())
        return Room(self.total_bytes, max(0, self.total_bytes - used))

    def close(self) -> None:
        """There is nothing to close."""
