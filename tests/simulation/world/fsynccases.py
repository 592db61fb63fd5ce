"""Cases about commits that travel together with their bytes."""

import os
import shutil
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import trio

from cloudverge_chunkserver.store import ChunkStore
from cloudverge_client import localdisk
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_metaserver.commit.proposals import Proposals
from cloudverge_protocol.errors import Code, Unavailable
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
            assert world.cluster.database.has_rows("select from meta.inodes where size = 9")
            yield file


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
            assert not world.cluster.database.has_rows("select from meta.inodes where size = 9")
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
        laptop.space.vfs.content._spill.limit_bytes, laptop.link.is_cut = 0, True
        laptop.link.drop_connections()
        await trio.sleep(40)
        await laptop.kill()
    await world.mount(laptop)
    laptop.link.is_cut = False
    await _both_read(laptop, desktop, b"oNE")  # the fsync has failed, so any part of its write may remain
