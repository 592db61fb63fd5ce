"""The thumbnails and converted documents on this server's disk, in one folder for each space.

They show the contents of files, so they must not outlast those files for long. After a purge, ``purgewatch`` has all
pictures of the space deleted. Nobody tells this server when a version or a file in the trash expires, so each picture
also has a limited age.
"""

import math
import shutil
import time
from collections import Counter
from pathlib import Path
from typing import Final, NamedTuple

import trio

from cloudverge_host import strictpath
from cloudverge_host.files import write_atomically

KEPT_BYTES: Final = 1024 * 1024 * 1024
KEPT_S: Final = 30 * 24 * 3600
SWEEP_EVERY_S: Final = 24 * 3600  # a sweep reads the dates of all pictures
LOOK_EVERY: Final = 500  # new ones, before old ones are deleted
COUNTED_BYTES: Final = 256 * 1024  # a large one counts once for each of these
FAILED_S: Final = 24 * 3600  # then a file gets another try: the machine may only have been busy
_PREFIX: Final = "space-"


class Entry(NamedTuple):
    """The place of one picture. ``purges``: how often its space had been forgotten when the work on it began."""

    space: int
    path: Path
    purges: int


class ThumbnailStore:
    """All pictures in ``folder``. An empty one says that none can be made."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._made, self._swept_s = folder, 0, -math.inf
        self._purges = Counter[int]()
        self._changing = trio.Lock()  # else a write in one thread could come just after a deletion in another

    def entry(self, space: int, name: str) -> Entry:
        """Call it before the file is read."""
        return Entry(space, self._folder / f"{_PREFIX}{space}" / name, self._purges[space])

    async def read(self, entry: Entry, most: int = -1) -> bytes | None:
        """None if the picture has to be made."""
        return await trio.to_thread.run_sync(_read, entry.path, most)

    async def keep(self, entry: Entry, data: bytes) -> None:
        """Store a picture, unless its file may have been purged while the picture was made."""
        async with self._changing:
            if entry.purges != self._purges[entry.space]:
                return
            await trio.to_thread.run_sync(_write, entry.path, data)
            self._made += 1 + len(data) // COUNTED_BYTES
            if self._made >= LOOK_EVERY:
                self._made = 0
                await trio.to_thread.run_sync(_sweep, self._folder, -math.inf)

    async def spaces(self) -> list[int]:
        """The spaces that have pictures."""
        found = await trio.to_thread.run_sync(lambda: list(strictpath.glob(self._folder, f"{_PREFIX}*")))
        return sorted(int(path.name.removeprefix(_PREFIX)) for path in found)

    async def forget(self, space: int) -> None:
        """Delete all pictures of a space. Raises OSError."""
        async with self._changing:
            self._purges[space] += 1
            if await trio.to_thread.run_sync(strictpath.exists, folder := self._folder / f"{_PREFIX}{space}"):
                await trio.to_thread.run_sync(shutil.rmtree, folder)

    async def expire(self) -> None:
        """Delete the pictures that are older than ``KEPT_S``. Call it regularly."""
        if trio.current_time() >= self._swept_s + SWEEP_EVERY_S:
            async with self._changing:
                await trio.to_thread.run_sync(_sweep, self._folder, time.time() - KEPT_S)
            self._swept_s = trio.current_time()


def _read(path: Path, most: int) -> bytes | None:
    try:
        with path.open("rb") as file:
            data = file.read(most)
        return data if data or abs(time.time() - path.stat().st_mtime) < FAILED_S else None
    except FileNotFoundError:
        return None


def _write(path: Path, data: bytes) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_atomically(path, data, is_durable=False)


def _sweep(folder: Path, made_before_s: float) -> None:
    """Delete the pictures from before that time, and more of the oldest ones if all take too much room."""
    for path in strictpath.glob(
        folder, "[0-9a-f][0-9a-f]"
    ):  # of earlier releases, which did not note the space
        shutil.rmtree(path, ignore_errors=True)
    found = sorted(
        (path.stat().st_mtime, path.stat().st_size, path) for path in strictpath.glob(folder, "*/*")
    )
    excess = sum(size for _, size, _ in found) - KEPT_BYTES
    for made_s, size, path in found:
        if excess <= 0 and made_s >= made_before_s:
            break
        path.unlink(missing_ok=True)
        excess -= size
    for path in strictpath.glob(folder, f"{_PREFIX}*"):
        if not any(path.iterdir()):
            path.rmdir()  # ``purgewatch`` would go on asking about this space
