"""Chunks as files: ``chunks/XX/HEX.part``, in 256 folders by the lowest byte of the chunk id.

The first write creates a file. ``publish`` writes a ``.tmp`` file, fsyncs and renames it, and fsyncs the folder.
Unexpected files are not deleted, but moved to ``lost/`` with the time in their name.
"""

import contextlib
import ctypes
import errno
import hashlib
import os
import re
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from cloudverge_chunkserver.descriptors import Descriptor, Descriptors
from cloudverge_chunkserver.disk import Part, Room, Stored
from cloudverge_host import cachedreads, strictpath
from cloudverge_host.drives import drives_of
from cloudverge_host.files import SCRATCH_SUFFIX, sync_path, write_atomically
from cloudverge_host.mounts import filesystem_of
from cloudverge_host.serverfolder import chunk_file
from cloudverge_protocol.bufferpool import buffer_of
from cloudverge_protocol.checksum import Buffer
from cloudverge_protocol.ids import LIST_PARTS, PAGE_BYTES, ChunkId

FOLDERS: Final = LIST_PARTS
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")  # the same in all containers of a machine
SECTOR_BYTES: Final = 512  # the unit of st_blocks
_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_PUNCH_HOLE_KEEP_SIZE: Final = 3
_MEMORY_FILESYSTEMS: Final = frozenset({"tmpfs", "ramfs"})
_NAME: Final = re.compile(rf"([0-9a-f]{{16}})\.({'|'.join(Part)})")
_NOT_AT_ONCE: Final = (errno.EAGAIN, errno.EOPNOTSUPP, errno.EINVAL)


def _name_of(folder: Path) -> str:
    """See ``Room.disk``. The drives are hashed, because an array can have too many for a heartbeat."""
    drives = hashlib.sha256(os.fsencode(",".join(sorted(drives_of(folder))))).hexdigest()[:16]
    return f"{BOOT_ID.read_text().strip()}:{drives}/{folder.stat().st_dev}"


class PosixDisk:
    """A data folder; see ``disk.Disk`` for what each call promises."""

    def __init__(self, folder: Path, descriptors: int = 1024) -> None:
        self._home, self._chunks = folder, folder / "chunks"
        self._lost = folder / "lost"
        self._aged_at_s = int(time.monotonic())
        self._files: Descriptors[tuple[int, Part]] = Descriptors(descriptors)
        self._make_folders()
        self.in_memory = _filesystem_of(self._chunks) in _MEMORY_FILESYSTEMS
        self._name = _name_of(self._chunks)

    def _make_folders(self) -> None:
        self._lost.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._chunks.mkdir(mode=0o700, exist_ok=True)
        for number in range(FOLDERS):
            (self._chunks / f"{number:02x}").mkdir(mode=0o700, exist_ok=True)
        sync_path(self._chunks, is_strict=True)
        sync_path(self._chunks.parent, is_strict=True)

    def _folder(self, chunk: ChunkId) -> str:
        return f"{self._chunks}/{chunk % FOLDERS:02x}"

    def _path(self, chunk: ChunkId, part: Part) -> str:
        return chunk_file(self._home, chunk, part)

    def _acquire(self, chunk: ChunkId, part: Part, flags: int = 0) -> Descriptor:
        return self._files.acquire(
            (chunk, part), lambda: os.open(self._path(chunk, part), os.O_RDWR | os.O_CLOEXEC | flags, 0o600)
        )

    def stored(self) -> Iterator[Stored]:
        for number in range(FOLDERS):
            with os.scandir(self._chunks / f"{number:02x}") as entries:
                named = [(name, entry) for entry in entries if (name := _NAME.fullmatch(entry.name))]
            for name, entry in sorted(named, key=lambda pair: pair[1].name):
                try:
                    status = entry.stat()
                    used = min(status.st_size, status.st_blocks * SECTOR_BYTES)
                    yield Stored(ChunkId(int(name[1], 16)), Part(name[2]), status.st_size, used)
                except FileNotFoundError:  # deleted meanwhile
                    continue

    def chunks_in(self, part: int) -> set[ChunkId]:
        names = map(_NAME.fullmatch, os.listdir(self._chunks / f"{part:02x}"))
        return {ChunkId(int(name[1], 16)) for name in names if name}

    def remove_leftovers(self) -> None:
        for path in strictpath.glob(self._chunks, f"*/*{SCRATCH_SUFFIX}"):
            path.unlink()

    def write(self, chunk: ChunkId, part: Part, offset: int, data: Buffer) -> None:
        file = self._acquire(chunk, part, os.O_CREAT)
        try:
            written = os.pwrite(file.fd, data, offset)
            while written < len(data):  # a nearly full disk takes a part, then says why
                written += os.pwrite(file.fd, memoryview(data)[written:], offset + written)
        finally:
            self._files.release(file)

    def read(self, chunk: ChunkId, part: Part, offset: int, size: int) -> memoryview:
        file = self._acquire(chunk, part)
        try:
            return memoryview(os.pread(file.fd, size, offset))
        finally:
            self._files.release(file)

    def read_at_once(self, chunk: ChunkId, part: Part, offset: int, size: int) -> memoryview | None:
        if self.in_memory:
            return self.read(chunk, part, offset, size)
        file = self._acquire(chunk, part)
        try:
            buffer = buffer_of(size)
            got = cachedreads.read_into(file.fd, buffer, offset)
            return buffer if got == size else None
        except OSError as error:
            if error.errno in _NOT_AT_ONCE:
                return None
            raise
        finally:
            self._files.release(file)

    def size(self, chunk: ChunkId, part: Part) -> int:
        return os.stat(self._path(chunk, part)).st_size

    def truncate(self, chunk: ChunkId, part: Part, size: int) -> None:
        os.truncate(self._path(chunk, part), size)

    def free(self, chunk: ChunkId, part: Part, ranges: Iterable[tuple[int, int]]) -> bool:
        file = self._acquire(chunk, part)
        try:
            for start, end in ranges:
                punch_hole(file.fd, start, end - start)
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            return False
        finally:
            self._files.release(file)
        return True

    def used(self, chunk: ChunkId, part: Part) -> int:
        status = os.stat(self._path(chunk, part))
        return min(status.st_size, status.st_blocks * SECTOR_BYTES)

    def preallocated(self, chunk: ChunkId, part: Part) -> int:
        try:
            status = os.stat(self._path(chunk, part))
        except OSError:
            return 0
        return max(0, status.st_blocks * SECTOR_BYTES - status.st_size - -status.st_size % PAGE_BYTES)

    def mark(self, chunk: ChunkId, part: Part, at_s: float) -> None:
        with contextlib.suppress(OSError):
            os.utime(self._path(chunk, part), (at_s, at_s))

    def marked_at_s(self, chunk: ChunkId, part: Part) -> float:
        return os.stat(self._path(chunk, part)).st_mtime

    def sync(self, chunk: ChunkId, *parts: Part) -> None:
        for part in parts:
            try:
                file = self._acquire(chunk, part)
            except FileNotFoundError:
                continue
            try:
                os.fdatasync(file.fd)
            finally:
                self._files.release(file)

    def sync_names(self, chunk: ChunkId) -> None:
        sync_path(self._folder(chunk), is_strict=True)

    def publish(self, chunk: ChunkId, part: Part, data: Buffer) -> None:
        try:
            write_atomically(Path(self._path(chunk, part)), data)
        finally:  # it may have failed after the rename
            self._files.drop((chunk, part))

    def rename(self, chunk: ChunkId, part: Part, to: Part) -> None:
        os.rename(self._path(chunk, part), self._path(chunk, to))
        self._files.drop((chunk, part))
        self._files.drop((chunk, to))
        self.sync_names(chunk)

    def remove(self, chunk: ChunkId, part: Part) -> None:
        self._files.drop((chunk, part))
        try:
            os.unlink(self._path(chunk, part))
        except FileNotFoundError:
            pass

    def set_aside(self, chunk: ChunkId, part: Part) -> None:
        self._files.drop((chunk, part))
        os.rename(self._path(chunk, part), self._lost / f"{chunk:016x}.{part}.{time.time_ns()}")

    def forget_aside(self, older_than_s: float) -> int:
        # The date may be wrong. So a name ends with the seconds for which a server has seen the file: NAME+600.
        removed, now_s = 0, int(time.monotonic())
        passed_s, self._aged_at_s = now_s - self._aged_at_s, now_s
        for path in list(self._lost.iterdir()):
            name, _, seen_s = path.name.partition("+")
            if not name.rpartition(".")[2].isdigit():
                continue
            age_s = int(seen_s) + passed_s if seen_s.isdigit() else 0
            if age_s >= older_than_s:
                path.unlink()
                removed += 1
            else:
                path.rename(path.with_name(f"{name}+{age_s}"))
        return removed

    def room(self) -> Room:
        status = os.statvfs(self._chunks)
        reserved = status.f_bfree - status.f_bavail  # for root, or by a quota: these never become free
        return Room(
            (status.f_blocks - reserved) * status.f_frsize, status.f_bavail * status.f_frsize, self._name
        )

    def close(self) -> None:
        self._files.close()


def punch_hole(fd: int, offset: int, size: int) -> None:
    """Free the disk space of a range. Python has no call for it."""
    if _LIBC.fallocate(fd, _PUNCH_HOLE_KEEP_SIZE, ctypes.c_int64(offset), ctypes.c_int64(size)):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def _filesystem_of(folder: Path) -> str:
    """The type of the file system of ``folder``; "" if it is unknown."""
    try:
        return filesystem_of(folder)
    except OSError:
        return ""
