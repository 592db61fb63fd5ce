"""Members and guests keep the same files open, write their own records in them, and use the folders around them."""

import itertools
import os
from collections import defaultdict
from contextlib import AsyncExitStack

import trio

from tests.simulation.world.oracle import Violation

FOLDERS = ("videos/a", "videos/b")
RECORD_BYTES = 4
STEPS = 60  # of each device


class Writer:
    """One device. ``written``: the last record of each writer in each file, shared by all."""

    def __init__(self, device, number, written, chance):
        self.device, self._number, self._written, self._chance = device, number, written, chance
        self._open, self._seen, self._counts = {}, defaultdict(dict), itertools.count(1)

    def _new_path(self):
        return f"{self._chance.choice(FOLDERS)}/{self.device.name}-{next(self._counts)}"

    async def open(self):
        """A new file, or one of the newest."""
        is_new = not self._written or self._chance.random() < 0.3
        path = self._new_path() if is_new else self._chance.choice(list(self._written)[-3:])
        if path not in self._open:
            closing = AsyncExitStack()
            file = await closing.enter_async_context(self.device.open(path, os.O_RDWR | os.O_CREAT * is_new))
            self._open[path] = file, closing
            self._written.setdefault(path, {})

    async def write(self):
        if self._open:
            path, record = self._chance.choice(list(self._open)), next(self._counts).to_bytes(RECORD_BYTES)
            await self._open[path][0].write(record, self._number * RECORD_BYTES)
            self._written[path][self._number] = self._seen[path][self._number] = record

    async def read(self):
        """The records of others may lag while they have the file open, but they never go back."""
        if self._open:
            path = self._chance.choice(list(self._open))
            data = await self._open[path][0].read()
            check(self.device.name, path, data, self._seen[path])
            self._seen[path] = {number: _record(data, number) for number in self._written[path]}

    async def close(self):
        if self._open:
            await self._open.pop(self._chance.choice(list(self._open)))[1].aclose()

    async def list_folder(self):
        await self.device.listdir(self._chance.choice(FOLDERS))

    async def save(self):
        await self.device.write(self._new_path(), b"small")

    async def run(self, note):
        steps = [self.write] * 5 + [self.open] * 2 + [self.read, self.close, self.list_folder, self.save]
        async with trio.open_nursery() as nursery:
            for _ in range(STEPS):
                step = self._chance.choice(steps)
                note(self.device.name, step.__name__)
                if self._chance.random() < 0.3:  # so the requests for a folder and for its file cross
                    nursery.start_soon(self.list_folder)
                    await trio.sleep(self._chance.uniform(0, 0.002))
                await step()
                await trio.sleep(self._chance.choice((0, 0.01, 0.2)))
        while self._open:
            await self.close()
        await self.device.sync()


def _record(data, number):
    return data[number * RECORD_BYTES :][:RECORD_BYTES]


def check(reader, path, data, records):
    for number, record in records.items():
        if (found := _record(data, number)) < record:
            raise Violation("lost write", f"{reader} reads {found} in {path}, where {record} was written")


async def open_files(world):
    laptop, desktop, _ = await world.start()
    for folder in FOLDERS:
        await laptop.mkdir(folder)
    await laptop.sync()
    guests = [await world.add_device(name, "videos") for name in ("one", "two")]
    devices, written = [laptop, *world.chance.sample([desktop, *guests], 2)], {}
    async with trio.open_nursery() as nursery:
        for number, device in enumerate(devices):
            nursery.start_soon(Writer(device, number, written, world.chance).run, world.note)
    newcomer = await world.add_device("newcomer")
    for path, records in written.items():
        check("newcomer", path, await newcomer.read(path), records)
