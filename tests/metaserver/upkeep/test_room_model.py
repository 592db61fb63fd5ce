"""History gives way to a disk without room for a chunk exactly if the disk then has that room (I33, I23).

The real thinning and cleaning work on PostgreSQL. A model of the disk adds up the pages that cleaning frees. It can
also keep them, as a file system with snapshots or without holes does. Then one step goes, and no more.
"""

import random
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks import servers
from cloudverge_metaserver.chunks.servers import Heartbeat
from cloudverge_metaserver.database.earlylosses import STOPPED, Reason, set_keeps_history
from cloudverge_metaserver.upkeep.backups import needed_since
from cloudverge_metaserver.upkeep.cleaning import FULL, Cleaning
from cloudverge_metaserver.upkeep.history import makingroom, roomplan, roomsteps, thinning
from cloudverge_metaserver.upkeep.history.exclusive import Selection
from cloudverge_metaserver.upkeep.history.roomsteps import allow_retry
from cloudverge_metaserver.upkeep.history.thinning import Thinning
from cloudverge_protocol.ids import CHUNK_BYTES, PAGE_BYTES
from cloudverge_protocol.messages import Empty
from cloudverge_protocol.operations import Unlink
from tests.metaserver.conftest import GIB, NOW_NS
from tests.metaserver.upkeep.test_backups import back_up
from tests.metaserver.upkeep.test_cleaning import filled, pages_of
from tests.metaserver.upkeep.test_makingroom import (
    MIB,
    NEEDED,
    clone,
    delete_a_file,
    holds,
    let_pass,
    open_space,
    problems,
    trash,
)

pytestmark = pytest.mark.anyio

KINDS = ("hole", "old", "new", "kept")  # freed long ago, in the trash for days, deleted today, present
DEAD = f"""select chunk, sealed_length from meta.chunks c
    where live_bytes = 0 and state = 2 and not {needed_since("c.idle_since")}"""


@pytest.fixture(autouse=True)
def reports_come_at_once(monkeypatch):
    monkeypatch.setattr(makingroom, "Wait", partial(roomplan.Wait, report_s=0.0))
    monkeypatch.setattr(roomsteps, "SHOWN_AFTER_S", 0.0)
    monkeypatch.setattr(servers, "HEARD_AFTER_S", 0.0)


async def upgrade(world):
    """As if an earlier release had done all cleaning so far."""
    await world.sql("alter table meta.chunks drop column found_bytes, drop column freed_bytes")
    async with world.database.connection() as connection:
        await connection.execute(
            (Path(thinning.__file__).parents[2] / "schema/0052_freed_pages.sql").read_text()
        )


async def report(world, free_mib, size=100 * GIB):
    for server, mib in free_mib.items():
        await world.servers.beat(server, Heartbeat(mib * MIB, size, 0, 0, False))


class Disk:
    """Stands for the disk of each server, and for the connections to them."""

    def __init__(self, world, size):
        self.world, self.size, self.free, self.gone = world, size, size // 5, set()
        self.stored, self.freed, self.in_snapshot = 10 * GIB, 0, 0
        self.has_snapshots, self.has_holes = False, True
        self.written_share = 0  # for each byte that is freed, writers store so many before the next heartbeat
        self.restart()

    def restart(self):
        """All servers start anew, or another metaserver takes over."""
        world, self.freed, self.unfreed = self.world, 0, set()
        desk = TicketDesk(world.chunks._desk.key, "c" * 32)
        self.thinning = Thinning(world.database, world.servers, "all=1y,trash=1y")
        self.cleaning = Cleaning(
            world.database, world.servers, self, desk, 0.0, self.thinning.holds_up_cleaning
        )

    async def call(self, _place, _kind, message, _reply, timeout_s=0.0):
        if self.has_holes:
            self.give_back(message.chunk, message.unused)
        else:
            self.unfreed |= {(message.chunk, page) for page in pages_of(message.unused)}
        return Empty()

    def give_back(self, chunk, ranges):
        pages = {(chunk, page) for page in pages_of(ranges)} - self.gone
        self.gone |= pages
        size = len(pages) * PAGE_BYTES
        kept, written = size * self.has_snapshots, size * self.written_share
        self.free, self.in_snapshot = self.free + size - kept - written, self.in_snapshot + kept
        self.stored, self.freed = self.stored - size + written, self.freed + size

    def delete_snapshots(self):
        self.free, self.in_snapshot, self.has_snapshots = self.free + self.in_snapshot, 0, False

    def heartbeat(self, _server):
        """A negative ``free`` is a part of the reserve."""
        available = self.free + GIB - len(self.unfreed) * PAGE_BYTES
        counts = {"stored_bytes": self.stored, "freed_bytes": self.freed, "available_bytes": available}
        return Heartbeat(max(0, self.free), self.size, 0, 0, False, **counts)

    async def report(self):
        for server in self.world.keys:
            await self.world.servers.beat(server, self.heartbeat(server))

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

    async def give_way(self, passes=6):
        """Returns whether history went, and whether the disk has room for a chunk."""
        before = await self.history()
        await self.report()
        for _ in range(passes):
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
    assert await trash(world) == [*([] if is_draining else [b"b"]), b"c", b"d", b"e", b"today 0"]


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


FILES = 8


async def short_of_room(world, lacking=500 * MIB, has_backup=False, kept=4):
    """The trash has files of 60 MiB, each in a chunk that also has a present file. One of them is a first step."""
    disk = Disk(world, 100 * GIB)
    await disk.fill([(0, 60, 0, kept)] * FILES, has_backup, (NEEDED - lacking) // MIB)
    return disk


async def lost(disk, passes=6):
    """How many files the trash has lost after some more passes."""
    await disk.give_way(passes)
    return FILES - len(await trash(disk.world))


async def keep_history(world, keeps=True):
    async with world.database.connection() as connection:
        await set_keeps_history(connection, keeps=keeps)


@pytest.mark.parametrize("has_backup", [False, True])
@pytest.mark.parametrize(
    ("has_snapshots", "has_holes", "kept"), [(True, True, 0), (True, True, 4), (False, False, 4)]
)
async def test_a_disk_that_keeps_the_blocks_costs_one_step_also_through_restarts(
    world, has_snapshots, has_holes, kept, has_backup
):
    disk = await short_of_room(world, has_backup=has_backup, kept=kept)
    disk.has_snapshots, disk.has_holes = has_snapshots, has_holes
    for passes in (1, 1, 1, 6, 6):
        assert await lost(disk, passes) == 1
        disk.restart()
    assert STOPPED in await problems(world)


async def test_two_metaservers_that_take_turns_delete_one_step_together(world):
    disk = await short_of_room(world)
    disk.has_snapshots = True
    other = Thinning(world.database, world.servers, "all=1y,trash=1y")
    for _ in range(4):
        await other.run()
        assert await lost(disk, 1) == 1


async def test_a_crash_after_the_deletion_does_not_excuse_the_step(world, monkeypatch):
    disk = await short_of_room(world)
    disk.has_snapshots = True

    monkeypatch.setattr(disk.thinning._room._measuring, "forget", lambda _space: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        await disk.thinning.run()
    disk.restart()
    assert await lost(disk) == 1


async def test_a_deletion_that_must_wait_for_a_restore_is_no_failure(world, monkeypatch):
    disk = await short_of_room(world, 30 * MIB)

    async def is_restoring(*_arguments, **_options):
        return True

    with monkeypatch.context() as patch:
        patch.setattr(disk.thinning._room_waits, "hold", is_restoring)
        assert await lost(disk) == 0
    assert await lost(disk) == 1


@pytest.mark.parametrize("has_backup", [False, True])
async def test_a_healthy_disk_gets_what_it_lacks_in_growing_steps(world, has_backup):
    disk = await short_of_room(world, 290 * MIB, has_backup)
    assert await lost(disk, 1) == 1
    await disk.give_way()
    assert NEEDED <= disk.free < NEEDED + 64 * MIB
    assert STOPPED not in await problems(world)


@pytest.mark.parametrize(("has_snapshots", "files"), [(False, FILES), (True, 1)])
async def test_writers_who_take_the_space_at_once_neither_hide_a_gain_nor_fake_one(
    world, has_snapshots, files
):
    disk = await short_of_room(world)
    disk.has_snapshots, disk.written_share = has_snapshots, 2
    assert await lost(disk) == files
    assert (STOPPED in await problems(world)) == has_snapshots


async def test_space_that_refills_the_reserve_counts_as_gained(world):
    disk = await short_of_room(world, NEEDED + 100 * MIB)
    assert await disk.give_way() == (True, True)


async def test_a_server_at_its_own_limit_gains_room_although_its_large_disk_has_snapshots(world):
    disk = await short_of_room(world, 100 * MIB)
    said = disk.heartbeat
    disk.heartbeat = lambda server: replace(said(server), disk_free_bytes=50 * GIB, available_bytes=51 * GIB)
    assert await lost(disk) == 2
    assert STOPPED not in await problems(world)


async def test_the_gain_of_one_disk_does_not_excuse_another_one(world):
    disk = await short_of_room(world)
    said, with_snapshots, free = disk.heartbeat, min(world.keys), disk.free
    disk.heartbeat = lambda server: (
        replace(said(server), free_bytes=free, available_bytes=free + GIB)
        if server == with_snapshots
        else said(server)
    )
    assert await lost(disk) == 1


async def test_history_gives_way_again_once_the_snapshots_are_deleted(world):
    disk = await short_of_room(world, 100 * MIB)
    disk.has_snapshots = True
    assert await lost(disk) == 1
    disk.delete_snapshots()
    assert await lost(disk) == 2
    assert disk.free >= NEEDED
    assert STOPPED not in await problems(world)


@pytest.mark.parametrize("has_backups", [False, True])
async def test_a_program_that_frees_and_fills_the_disk_every_night_causes_one_retry(world, has_backups):
    disk = await short_of_room(world)
    disk.has_snapshots = True
    for night in range(4):
        if has_backups:
            await back_up(world, f"night {night}", automatic=True)
        assert await lost(disk) == min(2, night + 1)
        disk.free += 20 * GIB
        await disk.give_way(1)
        assert STOPPED not in await problems(world)
        disk.free -= 20 * GIB


async def test_other_deletions_are_no_reason_for_a_retry_on_a_disk_without_holes(world):
    disk = await short_of_room(world)
    disk.has_holes = False
    assert await lost(disk) == 1
    disk.give_back(0, [(0, CHUNK_BYTES)])
    assert await lost(disk) == 1


@pytest.mark.parametrize(("has_snapshots", "files"), [(False, 1), (True, 2)])
async def test_a_temporary_file_that_goes_during_each_step_does_not_excuse_them_all(
    world, monkeypatch, has_snapshots, files
):
    monkeypatch.setattr(roomsteps, "SHOWN_AFTER_S", 90.0)
    disk = await short_of_room(world, -20 * MIB)
    disk.has_snapshots = has_snapshots
    for _ in range(5):
        for change, passes in ((-50 * MIB, 2), (50 * MIB, 1)):
            disk.free += change
            await disk.give_way(passes)
    assert await lost(disk, 0) == files


@pytest.mark.parametrize("has_holes", [True, False], ids=["snapshots", "no holes"])
async def test_other_contents_that_are_written_and_freed_excuse_no_step(world, has_holes):
    disk = await short_of_room(world, 30 * MIB)
    disk.has_snapshots = disk.has_holes = has_holes
    for _ in range(10):
        disk.freed += 32 * MIB
        await disk.give_way(1)
    assert await lost(disk, 0) == 1


@pytest.mark.parametrize("has_snapshots", [False, True])
async def test_a_step_that_the_cache_of_a_writer_has_hidden_is_retried_when_writers_are_refused(
    world, has_snapshots
):
    disk = await short_of_room(world, 30 * MIB)
    disk.has_snapshots = has_snapshots
    await disk.report()
    await disk.thinning.run()
    disk.stored, disk.free = disk.stored + 40 * MIB, disk.free - 120 * MIB
    assert await lost(disk) == 1
    disk.stored, disk.free = disk.stored + disk.free, 0
    assert await lost(disk, 10) == (1 if has_snapshots else FILES)  # two copies of 40 MiB explain no more
    assert (STOPPED in await problems(world)) == has_snapshots


async def test_steps_that_are_too_small_to_be_measured_add_up(world):
    disk, mount = Disk(world, 100 * GIB), await open_space(world)
    disk.has_snapshots = True
    for name in (b"a", b"b", b"c", b"d"):
        await disk.report()
        _, (file,) = await filled(mount, [6 * MIB], name)
        await mount.do(Unlink(1, file.name, file.ino, False, NOW_NS))
        disk.free = 80 * MIB
        await disk.give_way(3)
        disk.free = 50 * GIB
    assert await trash(world) == [b"c0", b"d0"]


async def test_a_small_step_that_a_backup_holds_is_not_counted_twice(world):
    disk, mount = Disk(world, 100 * GIB), await open_space(world)
    await disk.report()
    _, (file,) = await filled(mount, [6 * MIB], b"a")
    await mount.do(Unlink(1, file.name, file.ino, False, NOW_NS))
    await back_up(world, "daily", automatic=True)
    disk.free = 80 * MIB
    await disk.report()
    for _ in range(5):
        await disk.thinning.run()
        disk.free -= 64 * 1024
        await disk.clean()
        assert STOPPED not in await problems(world)


async def test_the_operator_allows_one_more_step(world):
    disk = await short_of_room(world)
    disk.has_snapshots = True
    assert await lost(disk) == 1
    async with world.database.connection() as connection:
        await allow_retry(connection)
    assert STOPPED not in await problems(world)
    assert await lost(disk) == 2
    assert STOPPED in await problems(world)


async def held_by_three_backups(world):
    disk, mount = Disk(world, 100 * GIB), await open_space(world)
    for name in ("monday", "tuesday", "wednesday"):
        await disk.report()
        _, (file,) = await filled(mount, [60 * MIB], name.encode())
        await mount.do(Unlink(1, file.name, file.ino, False, NOW_NS))
        await back_up(world, name, automatic=True)
        await disk.expire([file.ino])
        await world.sql(
            "update meta.backups set taken_at = taken_at - interval '1 h', finished_at = finished_at - interval '1 h'"
        )
        await world.sql(
            "update meta.chunks set created_at = created_at - interval '1 h', "
            "idle_since = idle_since - interval '50 min'"
        )
    return disk


async def test_a_failed_step_keeps_no_backup_from_freeing_a_disk_that_refuses_writers(world):
    disk = await held_by_three_backups(world)
    await keep_history(world)
    disk.free = 0
    await disk.report()
    await disk.thinning.run()
    disk.free -= 40 * MIB
    await disk.give_way(12)
    assert disk.free >= CHUNK_BYTES


async def test_the_holds_of_backups_do_not_go_one_by_one_on_a_disk_with_snapshots(world):
    disk = await held_by_three_backups(world)
    disk.free, disk.has_snapshots = GIB, True
    await disk.give_way()
    assert await holds(world) == ["tuesday", "wednesday"]


async def test_history_in_pinned_chunks_stays_until_cleaning_may_free_it(world):
    disk = await short_of_room(world, 30 * MIB)
    await world.sql("update meta.chunks set pinned_by = incarnation")
    assert await lost(disk) == 0
    await world.sql("update meta.chunks set pinned_by = null")
    assert await lost(disk) == 1


async def test_a_step_is_large_enough_for_cleaning_if_the_oldest_files_are_a_little_of_many_chunks(world):
    disk = Disk(world, 100 * GIB)
    await disk.fill([(0, 7, 20, 37)] * 10, False, NEEDED // MIB - 10)
    await disk.give_way()
    assert disk.free >= NEEDED
    assert len(await trash(world)) == 7


async def test_the_operator_can_keep_all_history(world):
    disk = await short_of_room(world, NEEDED, has_backup=True)
    await keep_history(world)
    assert await disk.give_way() == (False, False)
    assert await problems(world) == []
    await keep_history(world, False)
    assert await disk.give_way() == (True, True)


@pytest.mark.parametrize("reason", ["the setting", "a failed step"])
async def test_purged_files_free_a_full_disk_while_history_stays_although_a_daily_backup_holds_them(
    world, reason
):
    disk = await short_of_room(world, NEEDED, kept=0)
    if reason == "the setting":
        await keep_history(world)
    else:
        disk.has_snapshots = True
        await disk.give_way()
        disk.has_snapshots = False
    await back_up(world, "daily", automatic=True)
    rows = await world.sql("select ino from meta.past_dentries where deleted order by ino limit 2")
    left = len(await trash(world)) - 2
    await disk.expire(row[0] for row in rows)
    await disk.give_way()
    assert (disk.free, len(await trash(world))) == (120 * MIB, left)
