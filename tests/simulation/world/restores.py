"""Two devices save, delete and restore the same files, online and offline. Each save has a text of its own.

The oracle knows nothing of the shelf or of merging:

- A restore gives the contents that a path had at the deletion which it takes back, or else names a save of that path.
- It replaces a present file only if that is named, and then with a version that the servers have had.
- Each save that was synced and deleted offline has come back, or does so by the command that a restore lists.

A round takes more than a minute, so that no file counts as temporary.
"""

from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime

import trio

from cloudverge_protocol.errors import Refused
from tests.simulation.world.cases import ask_past
from tests.simulation.world.clock import now
from tests.simulation.world.device import Device

FOLDER = "videos/trip"
PATHS = [f"{FOLDER}/{name}" for name in "abc"]
ROUNDS, ROUND_S = 11, 63


@dataclass
class Deletion:
    """What one device has deleted in one round. ``knew`` has the earlier deletions of which it could know."""

    device: Device
    knew: list[Deletion]
    texts: dict[str, bytes] = field(default_factory=dict)
    is_sent: bool = False


async def by_listed_command(device, row):
    """The text that the command for this row of a restore's answer gives."""
    at_s = datetime.fromisoformat(row["version"]).timestamp()
    await ask_past(device, "restore", path=row["path"], at=at_s, to=row["to"])
    return await device.read(row["to"])


async def _texts(device):
    found = {}
    with suppress(OSError):
        await device.listdir("videos"), await device.listdir(FOLDER)
    for path in PATHS:
        with suppress(OSError):
            found[path] = await device.read(path)
    return found


class Model:
    def __init__(self, world, devices):
        self._world, self._chance, self._devices = world, world.chance, devices
        self._deletions, self._count = [], 0
        self._unsent = set()  # the texts that were saved in the present absences
        self._owed = {}  # the device and the path of each text that was deleted unsent, until it is back

    async def play(self):
        for path in PATHS[:2]:
            await self._save(self._devices[0], path)
        for _ in range(ROUNDS):
            began = now()
            for device, share in zip(self._devices, (0.7, 0.2), strict=True):
                await self._set_link(device, is_cut=self._chance.random() < share)
            await self._settle(began)
            for device in self._chance.sample(self._devices, 2):
                await trio.sleep(1)
                await self._act(device)
        for device in self._devices:
            await self._set_link(device, is_cut=False)
        await self._settle(now())
        while self._owed:
            text, (device, path) = next(iter(self._owed.items()))
            named = await self._restore(device, path)
            if text in self._owed:
                assert text in [await by_listed_command(device, row) for row in named], f"{text} is lost"
                del self._owed[text]

    async def _set_link(self, device, *, is_cut):
        if is_cut != device.link.is_cut:
            self._world.note(device.name, "leaves" if is_cut else "returns")
            if is_cut:
                await device.sync(), await _texts(device)
            device.link.is_cut = is_cut

    async def _settle(self, began):
        await trio.sleep_until(began + ROUND_S)
        for device in self._devices:
            if not device.link.is_cut:
                await device.sync()
                self._unsent = {each for each in self._unsent if not each.startswith(device.name.encode())}
                for each in self._deletions:
                    each.is_sent |= each.device is device

    async def _act(self, device):
        is_online, choice = not device.link.is_cut, self._chance.random()
        if is_online and choice < 0.45:
            await self._restore(device, self._chance.choice([*PATHS, FOLDER]))
            return
        knew = [each for each in self._deletions if each.device is device or (is_online and each.is_sent)]
        deletion, texts = Deletion(device, knew), await _texts(device)
        self._deletions.append(deletion)
        with suppress(OSError):  # an offline device may lack a folder, and conflict copies stop an rmdir
            for path in PATHS:
                if path in texts and (choice > 0.85 or self._chance.random() < 0.35):
                    await device.unlink(path)
                    self._world.note(device.name, "deletes", path, texts[path])
                    deletion.texts[path] = texts[path]
                    if texts[path] in self._unsent:
                        self._owed[texts[path]] = device, path
                elif choice <= 0.85 and self._chance.random() < (0.3 if is_online else 0.8):
                    await self._save(device, path)
            if choice > 0.85:
                await device.rmdir(FOLDER)
                self._world.note(device.name, "deletes", FOLDER)
        if is_online:
            await device.sync()

    async def _save(self, device, path):
        self._count += 1
        text, own = f"{device.name} {self._count}".encode(), self._chance.choice((path, f"{path}.tmp"))
        with suppress(FileExistsError):
            await device.mkdir(FOLDER)
        await device.write(own, text, syncs=True)
        if own != path:
            await device.rename(own, path)
        self._world.note(device.name, "saves", own, text)
        if device.link.is_cut:
            self._unsent.add(text)

    async def _restore(self, device, asked):
        """Returns the rows of the saves that the restore names."""
        before, named = await _texts(device), []
        with suppress(Refused):  # there is nothing, or it is unclear what is meant
            named = (await ask_past(device, "restore", path=asked))["on_device"]
        after = await _texts(device)
        self._world.note(device.name, "restores", asked, after, [row["path"] for row in named])
        for path, text in before.items():
            is_version = path == asked and after[path] not in self._owed
            assert after[path] == text or is_version, f"{after[path]} has replaced {text}"
        back = {path: after[path] for path in after.keys() - before.keys()}
        unnamed = {path: back[path] for path in back.keys() - {row["path"][1:] for row in named}}
        meant = self._deletions if asked == FOLDER else self._last_deletions(asked)
        # One device is not told of the other's saves.
        hidden = {path for owner, path in self._owed.values() if owner is not device}
        told = {path: text for path, text in unnamed.items() if path not in hidden}
        assert not told or any(told.items() <= each.texts.items() for each in meant), f"{told} was not meant"
        for path, text in back.items():
            if self._owed.pop(text, None):
                last = [each.texts[path] for each in self._last_deletions(path)]
                assert text in last, f"{text} has come back instead of {last}"
        return named

    def _last_deletions(self, path):
        """There are several if the devices did not know of each other's."""
        found = [each for each in self._deletions if path in each.texts]
        return [each for each in found if not any(each is old for new in found for old in new.knew)]


async def restores(world):
    await Model(world, await world.start(names=("laptop", "desktop"))).play()
