"""Members and guests keep the same files open, write their own records in them, and use the folders around them."""

import errno
import itertools
import os
from collections import defaultdict
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass, field
from unittest.mock import patch

import trio

from tests.simulation.world.oracle import Violation

FOLDERS = ("videos/a", "videos/b")
RECORD_BYTES = 4
RECORDS_END = 3 * RECORD_BYTES
BULK = bytes(range(256)) * 1000  # a slow device needs longer for it than a recall waits
STEPS = 60  # of each device
EXTRAS = ("move", "relink", "rest", "grow")


@dataclass(eq=False)
class SharedFile:
    """``records``: the last record of each writer."""

    path: str
    records: dict = field(default_factory=dict)
    is_moving: bool = False


class Writer:
    """One device. All share the list ``files``. ``extras``: the names of further steps."""

    def __init__(self, device, number, files, chance, extras, errnos):
        self.device, self._number, self._files, self._chance = device, number, files, chance
        self._open, self._seen, self._counts = {}, defaultdict(dict), itertools.count(1)
        self._extras, self._errnos = extras, errnos

    def _new_path(self):
        return f"{self._chance.choice(FOLDERS)}/{self.device.name}-{next(self._counts)}"

    def _any_open(self):
        shared = self._chance.choice(list(self._open))
        return shared, self._open[shared][0]

    @contextmanager
    def _allowed_errors(self):
        try:
            yield
        except OSError as error:
            if error.errno not in self._errnos:
                raise

    async def open(self):
        """A new file, or one of the newest."""
        is_new = not self._files or self._chance.random() < 0.3
        shared = SharedFile(self._new_path()) if is_new else self._chance.choice(self._files[-3:])
        if shared not in self._open:
            closing, opening = (
                AsyncExitStack(),
                self.device.open(shared.path, os.O_RDWR | os.O_CREAT * is_new),
            )
            self._open[shared] = await closing.enter_async_context(opening), closing
            if is_new:
                self._files.append(shared)

    async def write(self):
        (shared, file), record = self._any_open(), next(self._counts).to_bytes(RECORD_BYTES)
        await file.write(record, self._number * RECORD_BYTES)
        shared.records[self._number] = self._seen[shared][self._number] = record

    async def read(self):
        """The records of others may lag while they have the file open, but they never go back."""
        shared, file = self._any_open()
        data = await file.read_at(0, RECORDS_END)
        check(self.device.name, shared.path, data, self._seen[shared])
        self._seen[shared] = {number: _record(data, number) for number in shared.records}

    async def close(self):
        await self._open.pop(self._any_open()[0])[1].aclose()

    async def list_folder(self):
        with self._allowed_errors():
            await self.device.listdir(self._chance.choice(FOLDERS))

    async def save(self):
        await self.device.write(self._new_path(), b"small")

    async def move(self):
        await self._give_new_name(self.device.rename)

    async def relink(self):
        async def link_and_unlink(path, to):
            await self.device.link_file(path, to)
            with self._allowed_errors():  # the file has its new name
                await self.device.unlink(path)

        await self._give_new_name(link_and_unlink)

    async def _give_new_name(self, call):
        shared, to = self._any_open()[0], self._new_path()
        if not shared.is_moving:
            shared.is_moving = True
            with self._allowed_errors():
                await call(shared.path, to)
                shared.path = to
            shared.is_moving = False

    async def rest(self):
        await self.device.space.vfs.recalls.rest()

    async def grow(self):
        await self._any_open()[1].write(BULK, RECORDS_END)

    async def run(self, note):
        steps = [self.write] * 5 + [self.open] * 2 + [self.read, self.close, self.list_folder, self.save]
        steps += [getattr(self, name) for name in self._extras]
        async with trio.open_nursery() as nursery:
            for _ in range(STEPS):
                step = self._chance.choice(steps) if self._open else self.open
                note(self.device.name, step.__name__)
                if self._chance.random() < 0.3:  # so the requests for a folder and for its file cross
                    nursery.start_soon(self.list_folder)
                    await trio.sleep(self._chance.uniform(0, 0.002))
                with self._allowed_errors():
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


async def _play(world, extras=(), restarts=0, errnos=()):
    laptop, desktop, tablet = await world.start()
    for folder in FOLDERS:
        await laptop.mkdir(folder)
    await laptop.sync()
    guests = [await world.add_device(name, "videos") for name in ("one", "two")]
    devices, files = [laptop, *world.chance.sample([desktop, tablet, *guests], 2)], []
    if "grow" in extras:
        world.chance.choice(devices).link.bytes_per_s = 100e3
    async with trio.open_nursery() as nursery:
        for number, device in enumerate(devices):
            nursery.start_soon(Writer(device, number, files, world.chance, extras, errnos).run, world.note)
        for _ in range(restarts):
            await trio.sleep(world.chance.uniform(0.5, 3))
            await world.restart_metaserver()
    newcomer = await world.add_device("newcomer")
    for shared in files:
        check("newcomer", shared.path, await newcomer.read(shared.path), shared.records)


async def open_files(world):
    await _play(world)


async def moving_files(world):
    """The seed chooses further steps, restarts of the metaserver, and limits that a few files reach."""
    chance = world.chance
    extras, restarts = chance.sample(EXTRAS, chance.randint(1, len(EXTRAS))), chance.choice((0, 0, 3))
    limits = chance.choice(({"RECENT": 200}, {"KEPT_MAX": 4}, {"HELD_MAX": 1, "RECENT": 1}))
    world.note("with", extras, restarts, limits)
    errnos = [errno.ENOENT] if {"move", "relink"} & {*extras} else []
    if (
        "grow" in extras or "KEPT_MAX" in limits
    ):  # a file is being uploaded, or a folder is kept for its files
        errnos.append(errno.EBUSY)
    with patch.multiple("cloudverge_client.otherdevices.recalls", **limits):
        await _play(world, extras, restarts, errnos)
