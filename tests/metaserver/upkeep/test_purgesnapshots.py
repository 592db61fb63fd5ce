"""A purge changes a named snapshot only on request, and then takes only earlier contents from it."""

import itertools
import stat

import pytest
from msgspec.structs import replace

from cloudverge_client.history.purging import PurgeSteps
from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.namespace.listings import tree_at
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.upkeep.history import purgereach
from cloudverge_metaserver.upkeep.history.purging import Purging
from cloudverge_protocol.ids import PAGE_BYTES
from cloudverge_protocol.messages import Purge, Snapshot, Trash, Tree, Versions
from cloudverge_protocol.moments import present
from cloudverge_protocol.operations import Rename, Rmdir, Unlink
from cloudverge_protocol.retention import POLICY
from tests.fixtures.wiring import ignore
from tests.metaserver.commit.test_preserving import commit
from tests.metaserver.conftest import NOW_NS, keep_history

pytestmark = pytest.mark.anyio
KEPT = {(1, b"s")}


class Space:
    """Changes files by their paths. Each change is a commit of its own, and so has a moment."""

    def __init__(self, world, mount, grant):
        self.world, self.mount, self.grant = world, mount, grant
        self.inos, self.starts = {"": 1}, itertools.count(0, PAGE_BYTES)
        self.purging = Purging(world.database, ignore)

    def place(self, path):
        folder, _, name = path.rpartition("/")
        return self.inos[folder], name.encode()

    async def mkdir(self, *paths):
        for path in paths:
            await commit(self.mount, made := self.mount.create(*self.place(path), stat.S_IFDIR | 0o755))
            self.inos[path] = made.ino

    async def write(self, path, size):
        made = [] if path in self.inos else [self.mount.create(*self.place(path))]
        ino = self.inos[path] = made[0].ino if made else self.inos[path]
        write = self.mount.write(ino, self.grant, size, next(self.starts))
        await self.mount.do(*made, write, receipts=self.mount.receipts(self.grant, 1_000_000))

    async def move(self, path, to):
        ino = self.inos[to] = self.inos[path]
        dentry = next(self.mount.ids)
        await commit(
            self.mount, Rename(*self.place(path), *self.place(to), ino, 0, 0, False, dentry, 0, NOW_NS)
        )

    async def remove(self, path, kind=Unlink):
        await commit(self.mount, kind(*self.place(path), self.inos[path], False, NOW_NS))

    async def snapshot(self):
        await Snapshots(self.world.database, POLICY).change(self.mount.who, Snapshot(1, 1, b"s"))

    async def in_snapshot(self, folder=1, budget=100):
        """The size of each file, by its path."""
        number, found, cursor = await self.world.value("select number from meta.snapshots"), {}, 0
        while True:
            async with self.world.database.snapshot() as connection:
                reply = await tree_at(connection, Tree(1, folder, cursor=cursor, budget=budget), number)
            inodes, page = {each.ino: each for each in reply.inodes}, reply.folders[0]
            for entry in page.dentries:
                name, inode = entry.name.decode(), inodes[entry.ino]
                if inode.is_dir:
                    below = await self.in_snapshot(present(entry.ino), budget)
                    found |= {f"{name}/{path}": size for path, size in below.items()}
                else:
                    found[name] = inode.size
            if page.complete:
                return found
            cursor = page.dentries[-1].dentry

    async def versions(self, path):
        asked = Versions(1, *self.place(path), follows=True)
        return (await PastFiles(self.world.database, POLICY).versions(self.mount.who, asked)).versions

    async def trash(self):
        return (await PastFiles(self.world.database, POLICY).trash(self.mount.who, Trash(1))).deleted

    def request(self, path, **fields):
        return replace(Purge(1, self.mount.opened.session, (self.inos[path],), True), **fields)

    async def purge_step(self, request):
        return await self.purging.step(self.mount.who, request)

    async def purge(self, path, **fields):
        """Returns the snapshots that still have earlier contents."""
        steps = PurgeSteps(self, ignore)
        await steps.send(self.request(path, **fields))
        return steps.snapshots


@pytest.fixture
async def space(world, mount):
    await keep_history(world)
    return Space(world, mount, *await mount.allocate())


@pytest.mark.parametrize("path", ["", "d"])
async def test_a_purge_leaves_a_snapshot_and_on_request_takes_only_changed_and_deleted_files(space, path):
    await space.mkdir("d", "d/sub", "d/leaving")
    unchanged = {"d/same": 1, "d/sub/same": 2, "d/leaving/same": 3, "d/renamed": 4, "d/moved": 5}
    for name, size in (everything := unchanged | {"d/edited": 6, "d/sub/deleted": 7}).items():
        await space.write(name, size)
    await space.snapshot()
    await space.write("d/edited", 6)
    await space.remove("d/sub/deleted")
    for name, to in (("d/leaving", "left"), ("d/renamed", "d/other"), ("d/moved", "out")):
        await space.move(name, to)
    assert set((await space.purging.preview(space.mount.who, space.request(path))).snapshots) == KEPT
    assert await space.purge(path) == KEPT
    assert (await space.in_snapshot(), await space.trash()) == (everything, ())
    assert not await space.purge(path, from_snapshots=True)
    assert await space.in_snapshot() == unchanged
    assert await space.world.value("select sum(past_bytes) from meta.chunks") == 0
    assert not await space.purge(path)
    assert await space.in_snapshot() == unchanged


@pytest.mark.parametrize("is_moved_out", [False, True])
async def test_a_purge_removes_the_versions_that_no_named_snapshot_has(space, is_moved_out):
    await space.mkdir("d")
    await space.write("d/f", 1)
    await space.snapshot()
    await space.write("d/f", 2)
    await space.write("d/f", 3)
    if is_moved_out:
        await space.move("d/f", "f")
    assert await space.purge("d") == KEPT
    assert [each.inode.size for each in await space.versions("f" if is_moved_out else "d/f")] == [3, 1]
    assert await space.world.value("select sum(past_bytes) from meta.chunks") == 1


@pytest.mark.parametrize("names_in_a_step", [1, 100])
async def test_a_second_purge_finds_what_a_snapshot_has_under_another_name(
    space, monkeypatch, names_in_a_step
):
    monkeypatch.setattr(purgereach, "STEP_NAMES", names_in_a_step)
    await space.write("secret", 1)
    await space.snapshot()
    await space.mkdir("d", "d/sub")
    await space.move("secret", "d/sub/a")
    for name in ("d/sub/b", "d/sub/c", "d/sub/e"):
        await space.write(name, 2)
    for name in ("d/sub/a", "d/sub/b", "d/sub/c", "d/sub/e"):
        await space.remove(name)
    await space.remove("d/sub", Rmdir)
    assert await space.purge("d") == KEPT
    assert await space.trash() == ()
    await space.purge("d", from_snapshots=True)
    assert await space.in_snapshot() == {}


async def test_deleting_from_the_trash_names_the_snapshots_that_have_the_file(space):
    await space.write("early", 1)
    await space.snapshot()
    await space.write("late", 1)
    for path, snapshots in (("early", KEPT), ("late", set())):
        await space.remove(path)
        assert await space.purge(path, full=False) == snapshots
    assert await space.in_snapshot() == {"early": 1}


async def test_purged_files_do_not_end_the_listing_of_a_snapshot_early(space):
    for name in "abcdefg":
        await space.write(name, 1)
    await space.snapshot()
    for name in "abcd":
        await space.write(name, 2)
        await space.purge(name, from_snapshots=True)
    assert await space.in_snapshot(budget=2) == dict.fromkeys("efg", 1)
