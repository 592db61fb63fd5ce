"""History gives way to a disk without room for a chunk exactly if the disk then has that room (I33, I23).

The real thinning and cleaning work on PostgreSQL. A model of the disk adds up the pages that cleaning frees.
"""

import random
from pathlib import Path

import pytest

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks import servers
from cloudverge_metaserver.chunks.servers import Heartbeat
from cloudverge_metaserver.database.earlylosses import Reason
from cloudverge_metaserver.upkeep import roomplan, thinning
from cloudverge_metaserver.upkeep.backups import needed_since
from cloudverge_metaserver.upkeep.cleaning import FULL, Cleaning
from cloudverge_metaserver.upkeep.exclusive import Selection
from cloudverge_metaserver.upkeep.thinning import Thinning
from cloudverge_protocol.ids import CHUNK_BYTES, PAGE_BYTES
from cloudverge_protocol.messages import Empty
from cloudverge_protocol.operations import Unlink
from tests.metaserver.conftest import GIB, NOW_NS
from tests.metaserver.upkeep.test_backups import back_up
from tests.metaserver.upkeep.test_cleaning import filled, pages_of
from tests.metaserver.upkeep.test_makingroom import (
    MIB,
    clone,
    delete_a_file,
    holds,
    let_pass,
    open_space,
    trash,
)

pytestmark = pytest.mark.anyio

KINDS = ("hole", "old", "new", "kept")  # freed long ago, in the trash for days, deleted today, present
DEAD = f"""select chunk, sealed_length from meta.chunks c
    where live_bytes = 0 and state = 2 and not {needed_since("c.idle_since")}"""


@pytest.fixture(autouse=True)
def reports_come_at_once(monkeypatch):
    monkeypatch.setattr(roomplan, "REPORTED_AFTER_S", 0.0)
    monkeypatch.setattr(servers, "HEARD_AFTER_S", 0.0)


async def upgrade(world):
    """As if an earlier release had done all cleaning so far."""
    await world.sql("alter table meta.chunks drop column found_bytes, drop column freed_bytes")
    async with world.database.connection() as connection:
        await connection.execute(
            (Path(thinning.__file__).parents[1] / "schema/0052_freed_pages.sql").read_text()
        )


async def report(world, free_mib, size=100 * GIB):
    for server, mib in free_mib.items():
        await world.servers.beat(server, Heartbeat(mib * MIB, size, 0, 0, False))


class Disk:
    """Stands for the disk of each server, and for the connections to them."""

    def __init__(self, world, size):
        self.world, self.size, self.free, self.gone = world, size, size // 5, set()
        desk = TicketDesk(world.chunks._desk.key, "c" * 32)
        self.thinning = Thinning(world.database, world.servers, "all=1y,trash=1y")
        self.cleaning = Cleaning(
            world.database, world.servers, self, desk, 0.0, self.thinning.holds_up_cleaning
        )

    async def call(self, _place, _kind, message, _reply, timeout_s=0.0):
        self.give_back(message.chunk, message.unused)
        return Empty()

    def give_back(self, chunk, ranges):
        pages = {(chunk, page) for page in pages_of(ranges)} - self.gone
        self.gone |= pages
        self.free += len(pages) * PAGE_BYTES

    async def report(self):
        for server in self.world.keys:
            await self.world.servers.beat(server, Heartbeat(self.free, self.size, 0, 0, False))

    async def clean(self):
        await self.report()
        while await self.cleaning.run():
            pass
        for chunk, length in await self.world.sql(DEAD):
            self.give_back(chunk, [(0, length)])
            await self.world.sql("delete from meta.replicas where chunk = $1", chunk)
        await self.report()

    async def fill(self, chunks, has_backup, free):
        """Each chunk has the MiB of ``KINDS``."""
        world, mount, files = self.world, await open_space(self.world), {kind: [] for kind in KINDS}
        for number, sizes in enumerate(chunks):
            for server in world.keys:
                await world.beat(server)
            kinds = [kind for kind, size in zip(KINDS, sizes, strict=True) if size]
            _, made = await filled(mount, [size * MIB for size in sizes if size], b"%d " % number)
            for kind, file in zip(kinds, made, strict=True):
                files[kind].append(Unlink(1, file.name, file.ino, False, NOW_NS))
        self.mount, self.kept = mount, files["kept"]
        for kind in KINDS[:-1]:
            await let_pass(world, 3)
            if files[kind]:
                await mount.do(*files[kind])
            if kind == "hole":
                await self.expire(each.ino for each in files[kind])
            if kind != "new":
                self.free = 0
                await self.clean()
        if has_backup:
            await back_up(world, "daily", automatic=True)
        self.free = free * MIB
        await self.clean()

    async def expire(self, files):
        moments = {row[0] for row in await self.world.sql("select number from meta.moments")}
        await self.thinning.delete_early(Reason.QUOTA, 1, Selection(moments, set(files)))

    async def history(self):
        return await self.world.value("select sum(past_bytes) from meta.chunks"), await holds(self.world)

    async def give_way(self):
        """Returns whether history went, and whether the disk has room for a chunk."""
        before = await self.history()
        for _ in range(6):
            await self.thinning.run()
            await self.clean()
        return await self.history() != before, self.free >= CHUNK_BYTES


@pytest.mark.parametrize("has_backup", [False, True])
@pytest.mark.parametrize(
    ("chunks", "free", "helps"),
    [
        pytest.param([(0, 24, 6, 30)], 38, True, id="a step would leave too little for cleaning"),
        pytest.param([(0, 9, 0, 55)] * 8, 0, True, id="a little of many chunks"),
        pytest.param([(8, 24, 3, 25)], 36, False, id="a chunk that was cleaned before"),
        pytest.param([(20, 20, 0, 20)], 36, False, id="pages that were freed before"),
    ],
)
async def test_history_goes_exactly_if_that_makes_room(world, chunks, free, helps, has_backup):
    disk = Disk(world, 100 * GIB)
    await disk.fill(chunks, has_backup, free)
    assert await disk.give_way() == (helps, helps)


async def test_cleaning_in_the_middle_of_a_deletion_leaves_no_rest(world, monkeypatch):
    disk, remove = Disk(world, 100 * GIB), thinning.remove
    await disk.fill([(0, 24, 6, 30)], False, 38)

    async def remove_and_clean(*arguments):
        await remove(*arguments)
        await disk.clean()

    monkeypatch.setattr(thinning, "AT_ONCE", 1)
    monkeypatch.setattr(thinning, "remove", remove_and_clean)
    assert await disk.give_way() == (True, True)


@pytest.mark.parametrize("has_backup", [False, True])
@pytest.mark.parametrize(("free", "helps"), [(36, False), (48, True)])
async def test_pages_that_an_earlier_release_has_freed_do_not_count(world, free, helps, has_backup):
    disk = Disk(world, 100 * GIB)
    await disk.fill([(20, 20, 0, 20)], has_backup, free)
    await upgrade(world)
    assert await disk.give_way() == (helps, helps)


async def test_a_clone_does_not_hide_the_pages_that_an_earlier_release_has_freed(world):
    disk = Disk(world, 100 * GIB)
    await disk.fill([(20, 20, 0, 20)], False, 36)
    await clone(disk.mount, disk.kept[0], b"copy", 20 * MIB)
    await world.sql("update meta.chunks set kept_bytes = live_bytes - past_bytes")  # as after a search
    await upgrade(world)
    assert await disk.give_way() == (False, False)


async def test_clones_do_not_hide_what_a_backup_holds_in_a_chunk_that_an_earlier_release_has_cleaned(world):
    disk = Disk(world, 100 * GIB)
    await disk.fill([(10, 40, 0, 14)], True, 29)
    for name in (b"one", b"two"):
        await clone(disk.mount, disk.kept[0], name, 14 * MIB)
    await world.sql("update meta.chunks set kept_bytes = live_bytes - past_bytes")  # as after a search
    await upgrade(world)
    assert await disk.give_way() == (True, True)


async def test_two_servers_that_only_just_get_room_lose_their_history_in_one_deletion(world):
    """A file can have pages on both, so one deletion after the other would leave a rest on the second server."""
    (first, second), mount = world.keys, await open_space(world)
    for name in (b"a", b"b"):
        await report(world, dict.fromkeys(world.keys, 50 * 1024))
        chunk, (file, _) = await filled(mount, [32 * MIB] * 2, name)
        await mount.do(Unlink(1, file.name, file.ino, False, NOW_NS))
    third = await world.add_server()
    await world.sql(
        "update meta.replicas set server = $3 where chunk = $1 and server = $2", chunk, second, third
    )
    await report(world, {first: 0, second: 38, third: 38}, 400 * MIB)
    await Thinning(world.database, world.servers, "all=1y,trash=1y").run()
    assert await trash(world) == []


async def test_a_backup_gives_up_pages_that_an_earlier_release_has_not_searched_for(world):
    disk = Disk(world, 100 * GIB)
    await disk.fill([(24, 10, 0, 30)] * 8, True, 50 * 1024)
    await disk.expire(row[0] for row in await world.sql("select ino from meta.past_dentries"))
    await upgrade(world)
    disk.free = 10 * MIB
    await disk.report()
    assert await disk.give_way() == (True, True)


@pytest.mark.parametrize("is_draining", [False, True])
@pytest.mark.parametrize(("space", "size", "free"), [(1, 40, 30), (2, 12, 58)])
async def test_a_full_server_that_writers_do_not_need_does_not_change_what_goes(
    world, space, size, free, is_draining
):
    """All history on that server would only just make room there."""
    first, second = world.keys
    mounts = {number: await open_space(world, number) for number in {1, space}}
    for name in (b"a", b"b", b"c", b"d", b"e"):
        await delete_a_file(mounts[1], name, 60 * MIB)
        await let_pass(world, 3)
    chunk, (file, _) = await filled(mounts[space], [size * MIB, (64 - size) * MIB], b"today ")
    await mounts[space].do(Unlink(1, file.name, file.ino, False, NOW_NS))
    third = await world.add_server()
    await world.sql(
        "update meta.replicas set server = $3 where chunk = $1 and server = $2", chunk, second, third
    )
    await report(world, {first: 1900, second: 1900, third: free})
    if is_draining:
        await world.sql("update meta.servers set draining = true where server = $1", second)
        await report(world, {second: 50 * 1024})
    await Thinning(world.database, world.servers, "all=1y,trash=1y").run()
    assert await trash(world) == [*([] if is_draining else [b"c"]), b"d", b"e", b"today 0"]


async def test_pages_that_cleaning_has_looked_at_do_not_count_twice(world):
    disk = Disk(world, 100 * GIB)
    await disk.fill([(0, 0, 0, 1)], False, 20)
    mount = await open_space(world, 2)
    for server in world.keys:
        await world.beat(server)
    _, (file, _) = await filled(mount, [30 * MIB] * 2)
    await mount.do(Unlink(1, file.name, file.ino, False, NOW_NS))
    await disk.report()
    await disk.cleaning._find(2, FULL.share_of_chunk, 0)
    assert await disk.give_way() == (False, False)


@pytest.mark.parametrize(
    "seed", [*range(8), *(pytest.param(n, marks=pytest.mark.slow) for n in range(8, 60))]
)
async def test_history_never_goes_without_making_room_and_goes_if_it_clearly_does(world, seed):
    choose = random.Random(seed)
    chunks = []
    for _ in range(choose.randint(1, 5)):
        deleted = [choose.choice([0, choose.randint(1, 8), choose.randint(1, 20)]) for _ in range(3)]
        chunks.append(
            (*deleted, choose.choice([0, 63 - sum(deleted), 63 - sum(deleted)]) if any(deleted) else 9)
        )
    worth = sum(
        old + new for hole, old, new, kept in chunks if not kept or 8 * (old + new) > hole + old + new + kept
    )
    disk = Disk(world, choose.choice([400 * MIB, 100 * GIB]))
    await disk.fill(chunks, choose.random() < 0.4, min(60, max(0, 64 - worth + choose.randint(-10, 15))))
    free = disk.free
    has_lost, has_room = await disk.give_way()
    assert has_room or not has_lost, chunks
    assert has_room or free + worth * MIB < CHUNK_BYTES + 4 * MIB, chunks
