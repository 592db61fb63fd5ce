"""Cases about commits that travel together with their bytes."""

import os
import shutil
from contextlib import asynccontextmanager, contextmanager, suppress
from types import SimpleNamespace

import trio

from cloudverge_chunkserver.store import ChunkStore
from cloudverge_client import localdisk
from cloudverge_client.filedata.upload.openchunk import Chain
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_metaserver.commit.proposals import Proposals
from cloudverge_protocol.errors import Code, NoRoom, Unavailable
from tests.fixtures.wiring import without_proposal
from tests.simulation.world import network
from tests.simulation.world.cases import _takes
from tests.simulation.world.device import CALLER

CASES = {}
ROUND_TRIP_S, PATH = 0.1, "videos/notes"


def case(function):
    CASES[function.__name__] = function
    return function


async def _distant(world):
    network.random = SimpleNamespace(uniform=min)  # no jitter, so that times count round trips
    laptop, desktop = await world.start(names=("laptop", "desktop"))
    laptop.link.delay_s = ROUND_TRIP_S / 2
    laptop.link.drop_connections()
    await trio.sleep(5)
    await laptop.write(PATH, b"old", syncs=True)
    await trio.sleep(2)
    return laptop, desktop


@asynccontextmanager
async def _during_an_fsync(world, laptop):
    """The servers have committed "oNEW TEXT", but the laptop has no answer yet."""

    async def fsync():
        with suppress(OSError):
            await file.fsync()

    with suppress(OSError):
        async with laptop.open(PATH, os.O_RDWR) as file, trio.open_nursery() as nursery:
            await file.write(b"NEW TEXT", 1)
            nursery.start_soon(fsync)
            await trio.sleep(0.75 * ROUND_TRIP_S)
            assert world.cluster.database.has_rows("select 1 from meta.inodes where size = 9")
            yield file


def _fill_the_disk(laptop):
    """The spill refuses all bytes. A limit of 0 is not enough for that, because the overdraft may exceed the limit."""
    laptop.space.vfs.content._spill._free = lambda: 0


async def _lose_the_network(laptop):
    laptop.link.is_cut = True
    laptop.link.drop_connections()
    await trio.sleep(40)


async def _both_read(laptop, desktop, contents):
    await trio.sleep(15)
    await laptop.sync()
    found = [await laptop.read(PATH), await desktop.read(PATH)]
    assert found == [contents] * 2, found
    assert (await laptop.stat(PATH)).mtime_ns == (await desktop.stat(PATH)).mtime_ns
    assert await desktop.listdir("videos") == ["notes"]


@case
async def an_fsync_takes_one_round_trip(world):
    laptop, desktop = await _distant(world)
    async with laptop.open(PATH, os.O_RDWR | os.O_TRUNC) as file:
        for offset in range(0, 20, 4):
            await file.write(b"a", offset)
            await file.write(b"b", offset + 2)
            await file.write(b"c", offset + 3)
            with _takes(ROUND_TRIP_S, 1.3 * ROUND_TRIP_S):
                await file.fsync()
        laptop.link.is_cut = True
        await trio.sleep(15)
        assert await desktop.read(PATH) == b"a\0bc" * 5


@case
async def a_mount_without_room_for_a_withdrawal_commits_after_the_receipts(world):
    laptop, desktop = await _distant(world)
    _fill_the_disk(laptop)
    async with laptop.open(PATH, os.O_RDWR) as file:
        await file.write(b"NEW TEXT", 1)
        with _takes(2 * ROUND_TRIP_S, 2.6 * ROUND_TRIP_S):
            await file.fsync()
    await _both_read(laptop, desktop, b"oNEW TEXT")


@case
async def an_fsync_is_committed_by_a_metaserver_that_knows_no_proposals(world):
    Proposals.resolve = staticmethod(without_proposal)
    laptop, desktop = await _distant(world)
    await laptop.write(PATH, b"newer", syncs=True)
    await laptop.kill()
    await trio.sleep(15)
    assert await desktop.read(PATH) == b"newer"


@case
async def nothing_is_committed_while_one_replica_lacks_the_bytes(world):
    laptop, desktop = await _distant(world)
    commit, stores = ChunkStore.commit, []

    def only_the_first(store, appending):
        stores.append(store)
        if store is not stores[0]:
            raise Unavailable(Code.UNAVAILABLE, "the disk fails")
        return commit(store, appending)

    ChunkStore.commit = only_the_first
    async with laptop.open(PATH, os.O_RDWR) as file, trio.open_nursery() as nursery:
        await file.write(b"NEW TEXT", 1)
        nursery.start_soon(file.fsync)
        for _ in range(40):
            await trio.sleep(ROUND_TRIP_S / 2)
            assert not world.cluster.database.has_rows("select 1 from meta.inodes where size = 9")
        ChunkStore.commit = commit
    await _both_read(laptop, desktop, b"oNEW TEXT")


@case
async def a_change_during_an_fsync_does_not_get_the_number_of_its_commit(world):
    laptop, desktop = await _distant(world)
    async with _during_an_fsync(world, laptop):
        await laptop.rename(PATH, "videos/other")
        await laptop.mkdir("videos/made")
    await laptop.sync()
    assert await desktop.listdir("videos") == ["made", "other"]
    assert await desktop.read("videos/other") == b"oNEW TEXT"


@case
async def bytes_that_are_cut_off_after_a_lost_answer_do_not_return(world):
    laptop, desktop = await _distant(world)
    async with _during_an_fsync(world, laptop) as file:
        laptop.link.is_cut = True
        laptop.link.drop_connections()
        await trio.sleep(15)
        await file.truncate(4)
        await file.write(b"!", 9)
    laptop.link.is_cut = False
    await _both_read(laptop, desktop, b"oNEW\0\0\0\0\0!")


@case
async def a_mount_that_is_killed_during_an_fsync_learns_of_its_commit(world):
    laptop, desktop = await _distant(world)
    async with _during_an_fsync(world, laptop):
        await laptop.kill()
    await world.mount(laptop)
    await _both_read(laptop, desktop, b"oNEW TEXT")


@case
async def a_kill_after_a_withdrawal_keeps_the_bytes_and_their_time(world):
    laptop, desktop = await _distant(world)
    async with _during_an_fsync(world, laptop):
        await laptop.mkdir("videos/made")
        await laptop.rmdir("videos/made")
        mtime_ns = (await laptop.stat(PATH)).mtime_ns
        await laptop.kill()
    await world.mount(laptop)
    await _both_read(laptop, desktop, b"oNEW TEXT")
    assert (await desktop.stat(PATH)).mtime_ns == mtime_ns


@case
async def a_power_cut_does_not_lay_an_older_save_over_an_fsync(world):
    laptop, desktop = await _distant(world)
    await laptop.write(PATH, b"closed")
    on_disk = shutil.copytree(laptop._folder, laptop._folder.with_suffix(".disk"))
    await trio.sleep(1)

    def sync_path(path, **_):
        if path.is_file() and path.is_relative_to(laptop._folder):
            shutil.copy(path, on_disk / path.relative_to(laptop._folder))

    localdisk.sync_path = sync_path
    await laptop.write(PATH, b"SYNCED LATER", syncs=True)
    await laptop.kill()
    shutil.rmtree(laptop._folder)
    on_disk.rename(laptop._folder)
    await world.mount(laptop)
    await _both_read(laptop, desktop, b"SYNCED LATER")


@case
async def a_withdrawal_keeps_the_mode_that_another_device_has_set(world):
    laptop, desktop = await _distant(world)
    async with _during_an_fsync(world, laptop):
        laptop.link.is_cut = True
        laptop.link.drop_connections()
    await trio.sleep(20)
    await desktop.call("setattr", (await desktop.stat(PATH)).ino, SetattrRequest(mode=0o600), CALLER)
    await desktop.sync()
    laptop.link.is_cut = False
    await _both_read(laptop, desktop, b"oNEW TEXT")
    assert (await desktop.stat(PATH)).mode & 0o777 == 0o600


@case
async def a_shorter_save_during_an_fsync_stays_short_after_a_kill(world):
    laptop, desktop = await _distant(world)
    async with _during_an_fsync(world, laptop):
        async with laptop.open(PATH, os.O_RDWR) as file:
            await file.write(b"saved")
            await file.truncate(5)
        await laptop.kill()
    await world.mount(laptop)
    await _both_read(laptop, desktop, b"saved")


@case
async def devices_agree_after_a_kill_has_taken_the_bytes_of_a_withdrawn_proposal(world):
    laptop, desktop = await _distant(world)
    async with _during_an_fsync(world, laptop):
        _fill_the_disk(laptop)
        await _lose_the_network(laptop)
        await laptop.kill()
    await world.mount(laptop)
    laptop.link.is_cut = False
    assert sorted((await _same_tree(laptop, desktop)).values()) == [b"oNEW TEXT", b"old"]


@contextmanager
def _lost_receipts():
    """The chunkservers store the bytes, but their answers do not reach the mount."""

    def lost(*_):
        raise Unavailable(Code.TIMEOUT, "no answer")

    acknowledge, Chain.acknowledge = Chain.acknowledge, lost
    yield
    Chain.acknowledge = acknowledge


async def _killed_after_a_committed_withdrawal(world, *, starts_offline):
    laptop, desktop = await _distant(world)
    async with _during_an_fsync(world, laptop):
        _fill_the_disk(laptop)
        with _lost_receipts():
            await trio.sleep(15)
            await laptop.kill()
    laptop.link.is_cut = starts_offline
    await world.mount(laptop)
    laptop.link.is_cut = False
    await _both_read(laptop, desktop, b"oNE")


@case
async def an_online_start_loads_a_file_whose_withdrawn_bytes_were_not_spilled(world):
    await _killed_after_a_committed_withdrawal(world, starts_offline=False)


@case
async def an_offline_start_later_loads_a_file_whose_withdrawn_bytes_were_not_spilled(world):
    await _killed_after_a_committed_withdrawal(world, starts_offline=True)


@case
async def a_full_journal_at_a_withdrawal_does_not_bring_cut_bytes_back(world):
    def full(*_):
        raise NoRoom(Code.NO_SPACE, "the disk is full")

    laptop, desktop = await _distant(world)
    journal = laptop.space.vfs.ledger.journal
    async with _during_an_fsync(world, laptop) as file:
        with _lost_receipts():
            journal.append = full
            await trio.sleep(0.8)
            del journal.append
            await file.truncate(4)
            await file.write(b"!", 9)
    await _both_read(laptop, desktop, b"oNEW\0\0\0\0\0!")
    assert not laptop.space.vfs.ledger.entries._withdrawn


async def _nothing(laptop):
    pass


async def _offline_after_a_kill_in_a_proposal(world, work, *, restarts_online, before_the_kill=_nothing):
    laptop, desktop = await _distant(world)
    for name in ("thesis", "secret"):
        await laptop.write(f"videos/{name}", b"old", syncs=True)
    await trio.sleep(2)
    async with _during_an_fsync(world, laptop):
        await before_the_kill(laptop)
        await laptop.kill()
    laptop.link.is_cut = True
    await world.mount(laptop)
    await work(laptop)
    await trio.sleep(30)
    await laptop.kill()
    laptop.link.is_cut = not restarts_online
    await world.mount(laptop)
    await trio.sleep(30)
    laptop.link.is_cut = False
    return await _same_tree(laptop, desktop)


async def _same_tree(laptop, desktop):
    await trio.sleep(20)
    await laptop.sync()
    trees = [
        {name: await each.read(f"videos/{name}") for name in await each.listdir("videos")}
        for each in (laptop, desktop)
    ]
    assert trees[0] == trees[1], trees
    return trees[0]


async def _offline_work(laptop):
    await laptop.write("videos/thesis", b"a day of work", syncs=True)
    await laptop.unlink("videos/secret")


async def _offline_edit(laptop):
    async with laptop.open(PATH, os.O_RDWR) as file:
        await file.write(b"c")


@case
async def offline_work_after_a_kill_in_a_proposal_returns_at_its_own_path(world):
    tree = await _offline_after_a_kill_in_a_proposal(world, _offline_work, restarts_online=False)
    assert tree == {"notes": b"oNEW TEXT", "thesis": b"a day of work"}, tree


@case
async def an_offline_change_is_not_mixed_with_a_proposal_that_it_has_not_seen(world):
    tree = await _offline_after_a_kill_in_a_proposal(world, _offline_edit, restarts_online=False)
    assert sorted(tree.values()) == [b"cld", b"oNEW TEXT", b"old", b"old"], tree


@case
async def an_online_start_does_not_mix_an_offline_change_with_a_proposal(world):
    tree = await _offline_after_a_kill_in_a_proposal(world, _offline_edit, restarts_online=True)
    assert sorted(tree.values()) == [b"cld", b"oNEW TEXT", b"old", b"old"], tree


@case
async def an_offline_change_is_not_mixed_with_a_withdrawn_proposal_that_found_no_room(world):
    async def find_no_room(laptop):
        _fill_the_disk(laptop)
        await _lose_the_network(laptop)

    tree = await _offline_after_a_kill_in_a_proposal(
        world, _offline_edit, restarts_online=False, before_the_kill=find_no_room
    )
    assert b"cld" in tree.values(), tree


@case
async def an_offline_change_is_not_mixed_with_a_proposal_whose_withdrawal_is_committed(world):
    async def find_no_room(laptop):
        _fill_the_disk(laptop)
        with _lost_receipts():
            await trio.sleep(15)
            await laptop.kill()

    tree = await _offline_after_a_kill_in_a_proposal(
        world, _offline_edit, restarts_online=False, before_the_kill=find_no_room
    )
    assert b"cld" in tree.values(), tree


@case
async def an_offline_change_continues_a_withdrawn_proposal_that_is_in_the_spill(world):
    tree = await _offline_after_a_kill_in_a_proposal(
        world, _offline_edit, restarts_online=False, before_the_kill=_lose_the_network
    )
    assert tree == {"notes": b"cNEW TEXT", "secret": b"old", "thesis": b"old"}, tree


@case
async def an_offline_change_continues_a_withdrawn_proposal_that_is_in_the_overdraft(world):
    async def reach_the_limit(laptop):
        laptop.space.vfs.content._spill.limit_bytes = 0
        await _lose_the_network(laptop)

    tree = await _offline_after_a_kill_in_a_proposal(
        world, _offline_edit, restarts_online=False, before_the_kill=reach_the_limit
    )
    assert tree == {"notes": b"cNEW TEXT", "secret": b"old", "thesis": b"old"}, tree


@case
async def a_kill_in_a_proposal_keeps_the_lists_of_folders(world):
    laptop, _ = await _distant(world)
    await laptop.mkdir("videos/other")
    await laptop.write("videos/other/file", b"x", syncs=True)
    await trio.sleep(5)
    async with _during_an_fsync(world, laptop):
        await laptop.kill()
    await world.mount(laptop)
    laptop.link.is_cut = True
    laptop.link.drop_connections()
    await trio.sleep(20)
    assert await laptop.listdir("videos/other") == ["file"]


@case
async def a_save_that_is_closed_during_a_killed_fsync_makes_no_conflict_copy(world):
    laptop, desktop = await _distant(world)
    async with _during_an_fsync(world, laptop):
        async with laptop.open(PATH, os.O_RDWR) as other:
            await other.write(b"+more", 9)
        await laptop.kill()
    await world.mount(laptop)
    await _both_read(laptop, desktop, b"oNEW TEXT+more")
