"""One run: a cluster, three devices, the programs on them, and the faults that can happen to them."""

import random
from functools import partial

import trio

from tests.simulation.world.clock import now
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.device import ROOT, Device, use_network
from tests.simulation.world.network import Link, Network
from tests.simulation.world.oracle import Fault, Oracle
from tests.simulation.world.processes import Scheduler
from tests.simulation.world.programs import COUNTER, FOLDERS, LOCK, THESIS, Programs

NAMES = ("laptop", "desktop", "tablet")
QUIET_S = 8.0  # until all devices are online after a fault


class World:
    def __init__(self, seed, folder, database, trace, nursery):
        self._folder, self._database, self._nursery, self.note = folder, database, nursery, trace.note
        self.chance, self.oracle, self.devices = random.Random(seed), Oracle(now), []
        self._network = Network(Scheduler(), trace.record)

    async def start(self, metaservers=1, guests=(), names=NAMES):
        """Returns the devices. Those in ``guests`` have a grant for the root."""
        use_network(self._network)
        self._nursery.start_soon(self._network.scheduler.run)
        self.cluster = Cluster(self._folder, self._network, self._database, metaservers)
        await self.cluster.up()
        first, *_ = devices = [await self.add_device(name, "/" * (name in guests)) for name in names]
        for folder in FOLDERS:
            await first.mkdir(folder)
        for path in (LOCK, COUNTER, THESIS):
            await first.write(path, b"0")
        await first.sync()
        return devices

    async def add_device(self, name, top="", *, is_read_only=False):
        """With ``top``, it is a guest in this folder."""
        root = top and (ROOT if top == "/" else (await self.devices[0].stat(top)).ino)
        ticket = partial(self.cluster.ticket, len(self.devices) + 1, name, root or None, is_read_only)
        link = Link(name, 20e6, self.chance.choice((0.001, 0.005, 0.02)))
        device = Device(link, self._folder / name, ticket, top, is_read_only=is_read_only)
        self.devices.append(device)
        await self.mount(device)
        return device

    async def mount(self, device):
        await self._nursery.start(device.mount)

    def programs(self):
        return [Programs(device, self.oracle, self.chance) for device in self.devices]

    async def play(self, duration_s, programs, faults=(), calm_s=(2, 12)):
        """``programs``: the longest pause for each one. ``calm_s``: the range of times between faults."""
        until = now() + duration_s
        async with trio.open_nursery() as nursery:
            for program, pause_s in programs.items():
                nursery.start_soon(self._repeat, program, pause_s, until)
            while faults and now() < until:
                await trio.sleep(self.chance.uniform(*calm_s))
                await self.chance.choice(faults)()

    async def _repeat(self, program, pause_s, until):
        what = f"{program.__self__.device.name} {program.__name__}"
        at = now() + self.chance.uniform(0, min(pause_s, 10))
        while at < until:
            await trio.sleep_until(at)
            try:
                await program()
                self.note(what, f"took {now() - at:.3f}")
            except OSError as error:
                self.note(what, error)
                self.oracle.failed(what, at, error)
            at = now() + self.chance.uniform(pause_s / 4, pause_s)

    async def finish(self):
        """Compare what all devices and a new one have in the end. Returns it."""
        for device in self.devices:
            device.link.bytes_per_s, device.link.delay_s = 100e6, 0.001
        await trio.sleep(QUIET_S)
        for device in self.devices:
            await device.sync()
        await self.add_device("newcomer")
        trees = {device.name: await _tree_of(device) for device in self.devices}
        self.oracle.ended(trees)
        return trees["newcomer"]

    # --- faults

    def _fault(self, kind, what, name, shortest_s, longest_s):
        duration_s = self.chance.uniform(shortest_s, longest_s)
        self.note("FAULT", what, name, f"for {duration_s:.1f}")
        self.oracle.fault(kind, duration_s, name if name in NAMES else None)
        return duration_s

    async def drop_connections(self):
        device = self.chance.choice(self.devices)
        self._fault(Fault.HICCUP, "drop", device.name, 0, 0)
        device.link.drop_connections()

    async def cut_link(self):
        device = self.chance.choice(self.devices)
        device.link.is_cut = True
        await trio.sleep(self._fault(Fault.ISOLATION, "cut", device.name, 1, 25))
        device.link.is_cut = False

    async def kill_device(self):
        device = self.chance.choice(self.devices)
        duration_s = self._fault(Fault.ISOLATION, "kill", device.name, 0, 15)
        await device.kill()
        await trio.sleep(duration_s)
        await self.mount(device)

    async def _restart(self, kind, names, shortest_s, longest_s):
        name = self.chance.choice(names)
        duration_s = self._fault(kind, "kill", name, shortest_s, longest_s)
        self.cluster.restart(name, duration_s)
        await trio.sleep(duration_s)

    async def restart_chunkserver(self):
        await self._restart(Fault.HICCUP, self.cluster.chunkservers, 0, 3)

    async def restart_metaserver(self):
        await self._restart(Fault.HICCUP, self.cluster.metaservers, 0, 0.1)

    async def lose_metaserver(self):
        await self._restart(Fault.OUTAGE, self.cluster.metaservers, 4, 30)

    async def freeze_metaserver(self):
        process = self.cluster.processes[self.chance.choice(self.cluster.metaservers)]
        process.freeze()
        await trio.sleep(self._fault(Fault.OUTAGE, "freeze", process.name, 4, 30))
        process.thaw()


async def _tree_of(device):
    tree = {}
    for folder in FOLDERS:
        for name in await device.listdir(folder):
            tree[f"{folder}/{name}"] = await device.read(f"{folder}/{name}")
        row = await device.stat(folder)
        tree[folder] = row.entries, row.mtime_ns
    return tree
