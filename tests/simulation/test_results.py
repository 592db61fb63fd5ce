"""A laptop and a desktop do random work on one tree, the laptop offline. ``resultsoracle`` judges the result.

Each save has unique contents, but for a few that both devices make alike. The laptop returns running or after a stop,
with or without the oplog, and may lose requests or be killed while it reconciles.
CLOUDVERGE_SEEDS=FIRST:END chooses seeds.
"""

import os
import random
import re
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from cloudverge_client.journal import recovery
from cloudverge_client.journal.merging.plan import Plan
from cloudverge_client.operations import keeping
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_protocol import operations as op
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.messages import Feed
from tests.fixtures.fakespace import FakeServer, assert_same, contents_of
from tests.simulation import resultsoracle as oracle
from tests.simulation.test_conflicts import MEMORY, ROOT, THEIR_CHUNK
from tests.simulation.test_troubles import World

pytestmark = pytest.mark.trio

NAMES = (b"a", b"b.txt", b"caf\xe9\n", b"\xff" * 255)
NOW = 10**18
SEEDS = range(*map(int, os.environ.get("CLOUDVERGE_SEEDS", "0:200").split(":")))
# Hard links, rows of others in the view of a stopped mount, and a kill before the rows follow a plan.
RARE = (200, 202, 339, 469, 771, 804, 917, 2746)


class Laptop:
    """System calls on the mount."""

    def __init__(self, world) -> None:
        self.vfs = vfs = world.vfs
        self.unlink, self.rmdir, self.rename, self.link = vfs.unlink, vfs.rmdir, vfs.rename, vfs.link

    async def tree(self, ino=1, path=()):
        vfs, row = self.vfs, await self.vfs.getattr(ino)
        data = await vfs.content.read(ino, 0, row.size) if row.is_file else row.target or None
        xattrs = [(name, await vfs.getxattr(ino, name)) for name in sorted(await vfs.listxattr(ino))]
        found = {path: oracle.Node(ino, data, (row.mode, row.uid, *xattrs))}
        for name, child, _ in (await vfs.listdir(ino, 0, 1000))[2:] if row.is_dir else ():
            found |= await self.tree(child.ino, (*path, name))
        return found

    async def write(self, folder, name, data, appends=False):
        flags = os.O_RDWR | (os.O_APPEND if appends else os.O_TRUNC)
        fh, _ = await self.vfs.create(folder, name, 0o644, flags, ROOT)
        await self.vfs.write(fh, 0, data)
        await self.vfs.flush(fh)
        await self.vfs.release(fh)

    async def make(self, folder, name, mode, target=b""):
        await self.vfs.names.make(folder, name, mode, ROOT, 0, target)

    async def mark(self, ino, mode, value):
        await self.vfs.setattr(ino, SetattrRequest(mode=mode, uid=mode), ROOT)
        await self.vfs.setxattr(ino, b"user.tag", value, 0)


class Desktop:
    """The same calls on the committed state."""

    def __init__(self, world) -> None:
        self.server, self.rows, self.disk = world.server, world.server.rows, world.disk

    async def tree(self, ino=1, path=()):
        row = self.rows.inode(ino)
        data = contents_of(self.server, self.disk, ino) if row.is_file else row.target or None
        found = {path: oracle.Node(ino, data, (row.mode, row.uid, *sorted(self.rows.xattrs(ino).items())))}
        for entry in self.rows.listing(ino):
            found |= await self.tree(entry.ino, (*path, entry.name))
        return found

    def do(self, operation):
        self.server.commit(op.Entry(99, 1, operation), session=99)

    def at(self, folder, name):
        return getattr(self.rows.dentry(folder, name), "ino", 0)

    async def write(self, folder, name, data, appends=False):
        if not self.at(folder, name):
            await self.make(folder, name, 0o100644)
        ino, chunk = self.at(folder, name), self.disk.chunks[THEIR_CHUNK]
        extent = Extent(self.rows.inode(ino).size if appends else 0, len(data), THEIR_CHUNK, len(chunk))
        chunk.extend(data)
        self.do(op.Write(ino, (extent,), extent.end, NOW, NOW))

    async def make(self, folder, name, mode, target=b""):
        new = self.server.take_ids(2)
        self.do(op.Create(folder, name, new, new + 1, mode, 0, 0, NOW, 0, target))

    async def mark(self, ino, mode, value):
        self.do(op.Setattr(ino, NOW, mode, mode))
        self.do(op.Setxattr(ino, b"user.tag", value, 0, NOW))

    async def unlink(self, folder, name):
        self.do(op.Unlink(folder, name, self.at(folder, name), False, NOW))

    async def rmdir(self, folder, name):
        self.do(op.Rmdir(folder, name, self.at(folder, name), False, NOW))

    async def link(self, ino, folder, name):
        self.do(op.Link(ino, folder, name, self.server.take_ids(1), NOW))

    async def rename(self, folder, name, to, new_name, flags):
        new, inos = self.server.take_ids(2), (self.at(folder, name), self.at(to, new_name))
        if inos[0] != inos[1]:
            self.do(op.Rename(folder, name, to, new_name, *inos, flags, False, new, new + 1, NOW))


async def save(device, kind, folder, name, data):
    """As different programs do it."""
    if kind == "editor":
        await device.rename(folder, name, folder, b"old~", 0)
        await device.write(folder, name, data)
        await device.unlink(folder, b"old~")
    elif kind == "replace":
        await device.write(folder, b"x.lock", data)
        await device.rename(folder, b"x.lock", folder, name, 0)
    elif kind == "lock":
        await device.write(folder, b"x.lock", data)
        await device.unlink(folder, b"x.lock")
    elif kind == "checkpoint":
        await device.write(folder, b"db", data, appends=True)
        await device.unlink(folder, b"db-wal")
    else:
        await device.write(folder, name, data, appends=kind == "append")


SAVES = ("write", "write", "append", "editor", "replace", "lock", "checkpoint")
KINDS = (
    *SAVES,
    "commit",
    "folder",
    "folder",
    "symlink",
    "move",
    "move",
    "swap",
    "link",
    "mark",
    "remove",
    "remove",
)


async def step(device, dice, data):
    tree, kind = await device.tree(), dice.choice(KINDS)
    above = dice.choice(sorted(path for path in tree if tree[path].data is None))
    folder, name = tree[above].id, dice.choice(NAMES)
    old = sorted(path for path in tree if path and not path[-1].startswith(b"db"))
    path = dice.choice(old) if old else None
    print(type(device).__name__, kind, short((*above, name)), short(path or ()), data)
    if kind in SAVES:
        place = (tree[path[:-1]].id, path[-1]) if path and dice.random() < 0.5 else (folder, name)
        await save(device, kind, *place, data)
    elif kind == "commit":
        await device.write(folder, b"db-wal" if (*above, b"db") in tree else b"db", data, appends=True)
    elif kind in ("folder", "symlink"):
        await device.make(folder, name, *((0o40750,) if kind == "folder" else (0o120777, b"/" + data)))
    elif path and kind in ("move", "swap"):
        await device.rename(tree[path[:-1]].id, path[-1], folder, name, 2 * (kind == "swap"))
    elif path and kind == "link":
        await device.link(tree[path].id, folder, name)
    elif path and kind == "mark" and not (tree[path].data or b"").startswith(b"/"):
        await device.mark(tree[path].id, 0o700 + dice.randrange(64), data)
    elif path and kind == "remove":
        for each in sorted((each for each in tree if each[: len(path)] == path), reverse=True):
            await (device.rmdir if tree[each].data is None else device.unlink)(tree[each[:-1]].id, each[-1])


def short(path):
    return b"/".join(re.sub(b"\xff+", b"LONG", name) for name in path)


async def work(world, device, dice, steps, alike=None):
    """``alike``: the seed of first steps that the other device makes, too."""
    for number in range(steps):
        with suppress(Refused):
            if alike is not None and number < 3:
                await step(device, random.Random(alike + number), b"<both%d>" % (alike + number))
            else:
                await step(device, dice, world.text(b"save"))
        if isinstance(device, Laptop) and dice.random() < 0.1:
            await world.vfs.content.upload_all()


def copies_in(folder):
    """The paths below a folder, each with its ``Node.data``."""

    def data(path):
        if path.is_symlink():
            return os.fsencode(path.readlink())
        return None if path.is_dir() else path.read_bytes()

    return {tuple(map(os.fsencode, path.relative_to(folder).parts)): data(path) for path in folder.rglob("*")}


def refuse_each_plan(monkeypatch):
    decide = Mock(side_effect=Refused(Code.STALE, "this test refuses each plan"))
    monkeypatch.setattr(Plan, "decide", decide)
    return decide


async def judge_without_plan(world, trees):
    """After a kill there can be several lists, and each must be complete. The user then deletes them."""
    lists = sorted(world.folder.glob("recovery/*.jsonl"))
    for path in lists:
        oracle.all_my_work_is_set_aside(*trees, copies_in(path.with_suffix("")))
        assert any(str(path) in reason for reason in world.vfs.status()["degraded"])
    if not lists and trees[2] == trees[3]:
        oracle.all_my_work_is_set_aside(*trees, {})
    elif not lists:  # the desktop has changed nothing, so no plan was needed
        assert trees[0] == trees[2]
        assert trees[1] == trees[3]
    await assert_same(world.vfs, world.server, world.disk)
    shutil.rmtree(world.folder / "recovery", ignore_errors=True)
    world.vfs.abandon()
    await world.start()
    await world.store()
    assert await Laptop(world).tree() == await Desktop(world).tree() == trees[3]


async def absence(world, dice, has_plan=True, is_long=False):
    desktop, alike = Desktop(world), dice.randrange(10**6) if dice.random() < 0.3 else None
    base = await Laptop(world).tree()
    await world.vfs.writer.write()
    await work(world, Laptop(world), dice, dice.randint(1, 10), alike)
    if dice.random() < 0.7:
        await world.vfs.writer.write()
    await work(world, desktop, dice, dice.randint(1, 8), alike)
    mine, theirs = await Laptop(world).tree(), await desktop.tree()
    lacks_oplog, is_stopped = dice.random() < 0.25, dice.random() < 0.5
    records = dice.randint(1, 15) if dice.random() < 0.25 else 0
    faults = dice.choices((None, None, None, "before", "after"), k=20) if dice.random() < 0.25 else []
    print(f"{lacks_oplog=} {is_stopped=} {records=} {faults=}")
    world.troubles = [(lacks_oplog, faults)]
    world.vfs.changes.conflicts.clear()
    await world.come_back(is_stopped, records)
    trees = base, mine, theirs, await desktop.tree()
    print(*({short(path): node[:2] for path, node in tree.items()} for tree in trees), sep="\n")
    assert not world.server.refused
    if not has_plan:
        return await judge_without_plan(world, trees)
    assert not list(world.folder.glob("recovery/*"))
    for rule in oracle.SAFETY if lacks_oplog or is_long else (*oracle.SAFETY, *oracle.TIDINESS):
        rule(*trees)
    if not records and not lacks_oplog and not is_long:
        listed = {os.fsencode(each.yours) for each in world.vfs.changes.conflicts.read()}
        assert {b"/" + b"/".join(path) for path in oracle.new_copies(base, trees[3])} <= listed
    await assert_same(world.vfs, world.server, world.disk)


async def play(seed, monkeypatch, has_plan=True, is_long=False):
    # The laptop is offline only in that its sender does not run. A deletion must not send in its place.
    monkeypatch.setattr(keeping, "WAITS_MAX", 0)
    dice = random.Random(seed)
    with tempfile.TemporaryDirectory(dir=MEMORY) as folder:
        world = World(Path(folder), [])
        await work(world, Desktop(world), dice, 14)
        await world.start()
        try:
            for _ in range(2):
                print("--- the laptop leaves")
                await absence(world, dice, has_plan, is_long)
        finally:
            world.vfs.abandon()


@pytest.mark.parametrize("seed", sorted({*SEEDS, *RARE}))
async def test_reconciling_compares_results(seed, monkeypatch) -> None:
    await play(seed, monkeypatch)


@pytest.mark.parametrize("seed", sorted({*SEEDS[: len(SEEDS) // 2], *RARE, 897}))
async def test_all_unsent_work_is_set_aside_if_the_rules_refuse_each_plan(seed, monkeypatch) -> None:
    refuse_each_plan(monkeypatch)
    await play(seed, monkeypatch, has_plan=False)


# In 579, others have deleted a folder whose row a stopped mount must load again.
@pytest.mark.parametrize("seed", sorted({*SEEDS[: len(SEEDS) // 5], 579}))
async def test_no_work_is_lost_or_misplaced_after_very_many_changes_of_others(seed, monkeypatch) -> None:
    feed = FakeServer.feed
    monkeypatch.setattr(FakeServer, "feed", lambda self, asked: feed(self, Feed(asked.space, asked.since, 1)))
    monkeypatch.setattr(recovery, "FOREIGN_MAX", 0)
    await play(seed, monkeypatch, is_long=True)


@pytest.mark.soak
@pytest.mark.timeout(3000)
async def test_reconciling_compares_results_in_many_more_histories(monkeypatch, capfd) -> None:
    for seed in range(200, 5000):
        capfd.readouterr()
        print(f"{seed=}")
        await play(seed, monkeypatch)
