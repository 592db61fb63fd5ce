"""Copies of unfinished uploads on this server's disk, from which they continue after a restart.

An unfinished upload is a file without a name, which the servers delete when this process ends. A copy is only a help:
if the disk lacks free space for it, or it is lost, the browser or app sends those bytes again.
"""

import os
import re
import shutil
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog
import trio

from cloudverge_host import strictpath
from cloudverge_host.files import sync_path
from cloudverge_protocol.clocks import SteadyDate
from cloudverge_protocol.errors import CloudVergeError, Code, Unavailable
from cloudverge_web import statefile

GIB: Final = 1 << 30
ALL_BYTES_MAX: Final = 20 * GIB
# A cluster on the same disk ends backup holds below about 4 GiB, and refuses contents below about 2 GiB.
FREE_BYTES_MIN: Final = 6 * GIB
KEPT_S: Final = 24 * 3600.0
READ_BYTES: Final = 1024 * 1024
_KEY: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")

_log = structlog.get_logger()


class CopiedPart(msgspec.Struct, frozen=True, array_like=True):
    """Where a part of an app's upload is in the copy, and its CRC-32."""

    offset: int
    size: int
    crc: int


class Begun(msgspec.Struct, frozen=True):
    """The request that began an upload. ``size``: how many bytes of the copy are durable."""

    owner: str
    address: bytes
    metadata: str
    length: int
    size: int = 0
    parts: dict[str, CopiedPart | None] = {}  # None: the app has deleted it


class UploadCopies:
    """All copies, in one folder. Calls with the same key must not overlap."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._date = folder, SteadyDate()
        self._reserved_bytes = 0  # of all appends that are running

    async def find(self, key: str) -> Begun | None:
        """The upload with this key, if it has a copy."""
        with suppress(CloudVergeError):
            if _KEY.fullmatch(key):
                return await trio.to_thread.run_sync(statefile.load, self._folder / f"{key}.json", Begun)
        return None

    async def read(self, key: str, offset: int, end: int) -> bytes:
        """Some bytes of a copy; none if it ends before ``offset``."""

        def read() -> bytes:
            with suppress(OSError), (self._folder / key).open("rb") as file:
                return os.pread(file.fileno(), min(READ_BYTES, end - offset), offset)
            return b""

        return await trio.to_thread.run_sync(read)

    async def extend(
        self, key: str, begun: Begun, size: int, read: Callable[[int], Awaitable[bytes]]
    ) -> Begun:
        """Copy the bytes up to ``size``, if the free space allows it. Returns the record with the copy's new size."""
        longer = msgspec.structs.replace(begun, size=await self.append(key, begun.size, size, read))
        return longer if longer.size > begun.size and await self.save(key, longer) else begun

    async def append(self, key: str, start: int, end: int, read: Callable[[int], Awaitable[bytes]]) -> int:
        """Write bytes durably, if the free space allows it, and return their end. They count only after ``save``."""
        if end <= start:
            return start
        self._reserved_bytes += end - start
        try:
            if not await trio.to_thread.run_sync(self._has_room, self._reserved_bytes):
                return start
            async with await trio.open_file(self._folder / key, "r+b" if start else "wb") as file:
                at = await file.seek(start)
                while at < end and (data := await read(at)):
                    at += await file.write(data)
                await file.flush()
                await trio.to_thread.run_sync(os.fsync, file.fileno())
        except (OSError, CloudVergeError) as error:
            _log.info("an upload could not be copied for a restart", reason=str(error))
            return start
        finally:
            self._reserved_bytes -= end - start
        return at

    async def save(self, key: str, begun: Begun) -> bool:
        """Store what a copy contains, and return whether that worked."""
        try:
            await trio.to_thread.run_sync(statefile.save, self._folder / f"{key}.json", begun)
        except CloudVergeError as error:
            _log.info("an upload could not be copied for a restart", reason=str(error))
            return False
        return True

    async def invalidate(self, key: str) -> bool:
        """Make sure that a copy is not found again, even after a power cut. Returns whether there was one."""
        try:
            await trio.Path(self._folder / f"{key}.json").unlink()
            await trio.to_thread.run_sync(sync_path, self._folder)
        except FileNotFoundError:
            return False
        except OSError as error:
            raise Unavailable(
                Code.UNAVAILABLE, f"the web server cannot delete the copy of an upload: {error.strerror}"
            ) from None
        return True

    def _has_room(self, size: int) -> bool:
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        used = sum(each.st_size for _, each in self._files())
        return used + size <= ALL_BYTES_MAX and shutil.disk_usage(self._folder).free - size >= FREE_BYTES_MIN

    async def drop(self, key: str) -> None:
        """Delete a copy."""
        with trio.CancelScope(shield=True), suppress(OSError):
            for name in (f"{key}.json", key):
                await trio.Path(self._folder / name).unlink(missing_ok=True)

    async def sweep(self) -> None:
        """Delete the copies that nobody has continued, and the oldest ones while the disk lacks free space."""
        for path, _ in sorted(await trio.to_thread.run_sync(self._files), key=lambda each: each[1].st_mtime):
            if (await trio.to_thread.run_sync(shutil.disk_usage, self._folder)).free >= FREE_BYTES_MIN:
                break
            await self.invalidate(path.stem)
            await self.drop(path.stem)
        now_s = time.time()
        if not self._date.holds(now_s, time.monotonic()):
            return
        for path, status in await trio.to_thread.run_sync(self._files):
            if abs(now_s - status.st_mtime) > KEPT_S:
                await self.drop(path.name.removesuffix(".json"))

    def _files(self) -> list[tuple[Path, os.stat_result]]:
        found = []
        for path in strictpath.glob(self._folder, "*"):
            with suppress(FileNotFoundError):
                found.append((path, path.stat()))
        return found
