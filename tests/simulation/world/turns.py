"""Devices take turns to change the same few names, while earlier uploads go on. A dictionary predicts each result."""

import errno
import os

import trio

from tests.simulation.world.oracle import Violation

PATHS = [f"{folder}/{name}" for folder in ("documents", "videos") for name in "abc"]
STEPS = 60


class Turns:
    def __init__(self, chance):
        self._chance, self.files = chance, {}

    def _data(self):
        return self._chance.randbytes(self._chance.choice((100, 100, 1_200_000)))

    async def save(self, device, path, other):
        data, part = self._data(), f"{path}.{self._chance.randrange(10**9)}"
        await device.write(part, data)
        self.files[part] = data
        await self.rename(device, part, path)

    async def create(self, device, path, other):
        data = self._data()
        async with device.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL) as file:
            _expect(path not in self.files, f"{path} was created twice")
            await file.write(data)
        self.files[path] = data

    async def append(self, device, path, other):
        async with device.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND) as file:
            await file.write(b"more")
        self.files[path] = self.files.get(path, b"") + b"more"

    async def rename(self, device, path, other):
        await device.rename(path, other)
        _expect(path in self.files, f"the missing {path} was renamed")
        self.files[other] = self.files.pop(path)

    async def unlink(self, device, path, other):
        await device.unlink(path)
        _expect(self.files.pop(path, None), f"the missing {path} was deleted")

    async def fsync_folder(self, device, path, other):
        await device.fsync_folder(os.path.dirname(path))


def _expect(holds, otherwise):
    if not holds:
        raise Violation("wrong result", otherwise)


async def turns(world):
    devices, model, chance = await world.start(), Turns(world.chance), world.chance
    for device in devices[:2]:
        device.link.bytes_per_s = 300e3
    steps = (
        [model.save] * 4 + [model.create, model.append, model.rename, model.unlink] * 2 + [model.fsync_folder]
    )
    for _ in range(STEPS):
        step, device, (path, other) = chance.choice(steps), chance.choice(devices), chance.sample(PATHS, 2)
        world.note(device.name, step.__name__, path, other)
        try:
            await step(device, path, other)
        except OSError as error:
            _expect(
                error.errno == (errno.EEXIST if path in model.files else errno.ENOENT), f"{path}: {error}"
            )
        if chance.random() < 0.1:
            await chance.choice((world.drop_connections, world.restart_metaserver))()
        await trio.sleep(chance.choice((0, 0, 0.3)))
    tree = await world.finish()
    found = {path: data for path, data in tree.items() if path.startswith(("documents/", "videos/"))}
    _expect(
        found == model.files,
        [path for path in found | model.files if found.get(path) != model.files.get(path)],
    )
