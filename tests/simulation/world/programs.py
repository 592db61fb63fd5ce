"""What people run on their devices. Each method is one round of a program, which tells the oracle what it sees."""

import errno
import itertools
import os
from contextlib import contextmanager, suppress

import trio

from tests.simulation.world.clock import now
from tests.simulation.world.oracle import SMALL_BYTES, Save

CLAIMS = ("claims-1", "claims-2", "claims-3")
FOLDERS = ("documents", "videos", "databases", *CLAIMS, "locks", "counters", "pinned")
LOCK, COUNTER, THESIS = "locks/lock", "counters/counter", "pinned/thesis"


class Programs:
    def __init__(self, device, oracle, chance):
        self.device, self._name, self._oracle, self._chance = device, device.name, oracle, chance
        self._numbers = itertools.count()

    @contextmanager
    def _saving(self, path, size, *, is_in_place):
        save = Save(self._name, None if size is None else self._chance.randbytes(size), is_in_place, now())
        self._oracle.saves[path].append(save)
        try:
            yield save
            save.is_done = True
        finally:
            save.ended = now()

    async def _write(self, path, size, *, syncs=False):
        with self._saving(path, size, is_in_place=True) as save:
            await self.device.write(path, save.data, syncs=syncs)

    async def _replace(self, path, size):
        part = f"{path}.{next(self._numbers)}.part"
        with self._saving(path, size, is_in_place=False) as save:
            await self.device.write(part, save.data)
            await self.device.rename(part, path)

    def _small(self):
        return self._chance.randint(1, SMALL_BYTES)

    def _large(self):
        return self._chance.randint(2_000_000, 5_000_000)

    async def edit(self):
        path, began = f"documents/{self._name}-{self._chance.randrange(3)}", now()
        if self._chance.random() < 0.15:
            with self._saving(path, None, is_in_place=False), suppress(FileNotFoundError):
                await self.device.unlink(path)
        else:
            await self._chance.choice((self._write, self._replace))(path, self._small())
        self._oracle.did_small_work(f"saving {path}", began)

    async def edit_with_backup(self):
        """As Emacs does."""
        await self.device.rename(THESIS, f"{THESIS}~")
        await trio.sleep(self._chance.uniform(0, 3))
        await self.device.write(THESIS, self._chance.randbytes(200_000))

    async def copy_video(self):
        await self._write(f"videos/{self._name}-copy-{next(self._numbers)}", self._large())

    async def download_video(self):
        await self._replace(f"videos/{self._name}-download-{self._chance.randrange(2)}", self._large())

    async def note_beside_videos(self):
        path, began = f"videos/{self._name}-note-{next(self._numbers)}", now()
        await self._write(path, self._small(), syncs=True)
        await self.device.listdir("videos")
        self._oracle.did_small_work(f"saving {path}", began)

    async def commit(self):
        """As sqlite does."""
        path, began = f"databases/{self._name}", now()
        await self.device.write(f"{path}-journal", b"old page", syncs=True)
        await self.device.fsync_folder("databases")
        self._oracle.did_small_work(f"syncing the journal of {path}", began)
        await self._write(path, 4096, syncs=True)
        await self.device.unlink(f"{path}-journal")

    async def _read(self, paths):
        if paths:
            path, began, data = self._chance.choice(paths), now(), None
            try:
                data = await self.device.read(path)
            except OSError as error:
                if error.errno == errno.ESTALE:  # it was replaced twice
                    return
                if error.errno not in (errno.ENOENT, errno.EBUSY):  # EBUSY: its rename is pending
                    raise
            self._oracle.read(self._name, path, began, data)

    async def read_document(self):
        await self._read([path for path in self._oracle.saves if not _is_video(path)])

    async def watch_video(self):
        await self._read(list(filter(_is_video, self._oracle.saves))[-3:])

    async def claim(self):
        """All devices try the same names, as with lock files."""
        path = f"{self._chance.choice(CLAIMS)}/{int(now() * 2)}"
        with suppress(FileExistsError):
            async with self.device.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL):
                self._oracle.created(self._name, path)

    async def append(self):
        path, line = f"{self._chance.choice(CLAIMS)}/log", f"{self._name}-{next(self._numbers)}".encode()
        async with self.device.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND) as file:
            await file.write(line + b"\n")
        self._oracle.lines[path].append(line)

    async def deliver(self, folder=None):
        """As a mail program does: a message gets the first free number, once it is whole."""
        folder = folder or self._chance.choice(CLAIMS)
        part = f"{folder}/{self._name}-{self._chance.randrange(10**9)}"
        await self.device.write(part, self._chance.randbytes(60_000))
        taken = [name for name in await self.device.listdir(folder) if name.startswith("mail-")]
        for number in itertools.count(len(taken)):
            with suppress(FileExistsError):
                await self.device.rename(part, f"{folder}/mail-{number}", replaces=False)
                return self._oracle.created(self._name, f"{folder}/mail-{number}")

    async def count(self):
        async with self.device.open(LOCK, os.O_RDWR) as lock:
            await lock.flock()
            self._oracle.locked(self._name)
            try:
                await trio.sleep(self._chance.uniform(0, 0.3))
                async with self.device.open(COUNTER, os.O_RDWR) as file:
                    value = int(await file.read()) + 1
                    await trio.sleep(self._chance.uniform(0, 0.3))
                    await file.write(b"%8d" % value)
                    await file.fsync()
                self._oracle.counted(self._name, value)
            finally:
                self._oracle.unlocking(self._name)


def _is_video(path):
    return "-copy-" in path or "-download-" in path
