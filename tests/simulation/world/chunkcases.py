"""Cases about the chunks that devices write and read, and about a quota that they share."""

import asyncio
import errno
import os

import pytest
import trio

from cloudverge_chunkserver import fences
from cloudverge_client.filedata.upload.packer import Packer
from cloudverge_metaserver.access.sessions import Sessions
from cloudverge_metaserver.chunks import allocate
from cloudverge_metaserver.upkeep import jobs
from tests.simulation.world.cases import VIDEO, _takes
from tests.simulation.world.cluster import Cluster

CASES = {}


def case(function):
    CASES[function.__name__] = function
    return function


@case
async def a_device_can_save_after_many_others_have_taken_the_reserve(world):
    laptop, _, tablet = await _reserve_the_quota(world)
    allocate.RESERVE_BYTES = 0
    for contents in (VIDEO * 2, VIDEO[::-1] * 2):
        with _takes(0, 15):
            await tablet.write("videos/large", contents, syncs=True)
        assert await laptop.read("videos/large") == contents


async def _save_by_rename(writer, reader):
    await writer.write("videos/large", b"old", syncs=True)
    await writer.listdir("videos")
    writer.link.is_cut = True  # so that all saves wait at once
    await trio.sleep(15)
    for number in range(4):
        await writer.write("videos/new", bytes([number]) + VIDEO * 2)
        await writer.rename("videos/new", "videos/large")
    writer.link.is_cut = False
    await trio.sleep(10)
    with _takes(0, 10):
        await writer.sync()
    assert await reader.read("videos/large") == bytes([3]) + VIDEO * 2


@case
async def a_mount_that_sends_later_saves_early_still_gets_chunks_for_the_first(world):
    laptop, _, tablet = await _reserve_the_quota(world, 50 << 20)
    allocate.RESERVE_BYTES = 0
    Packer._first_needed = lambda _, stream: stream
    await _save_by_rename(tablet, laptop)


@case
async def later_saves_do_not_take_the_chunks_that_the_first_one_needs(world):
    laptop, _, tablet = await _reserve_the_quota(world, 50 << 20)
    allocate.PINNED_MAX, allocate.SMALL_CHUNKS_PER_PIN = 8, 1
    await _save_by_rename(tablet, laptop)


@case
async def the_overwritten_bytes_of_a_sleeping_device_do_not_use_up_the_quota(world):
    jobs.AWAY_AFTER_S, allocate.OVER_QUOTA_BYTES, allocate.RESERVE_BYTES = 5, 4 << 20, 2 << 20
    (laptop,) = await world.start(names=("laptop",))
    for _ in range(3):
        await laptop.write("videos/large", VIDEO, syncs=True)
    laptop.link.is_cut, Cluster.quota_bytes = True, 5 << 20
    await trio.sleep(30)
    phone = await world.add_device("phone")
    with _takes(0, 6):
        await phone.write("note", b"fits", syncs=True)


@case
async def the_open_chunks_of_other_devices_do_not_use_up_the_quota(world):
    laptop, desktop, tablet = await _reserve_the_quota(world)

    async def save(number, device):
        for _ in range(3):
            with _takes(0, 6):
                await device.write(f"videos/{number}", bytes([number]) * 30_000, syncs=True)
            await trio.sleep(1)
        assert await laptop.read(f"videos/{number}") == bytes([number]) * 30_000

    await tablet.write("videos/large", VIDEO, syncs=True)
    assert await laptop.read("videos/large") == VIDEO
    async with trio.open_nursery() as nursery:
        for number, device in enumerate((laptop, desktop, tablet)):
            nursery.start_soon(save, number, device)


async def _reserve_the_quota(world, quota_bytes=10 << 20):
    laptop, desktop, tablet = await world.start()
    for device in (laptop, desktop):
        await device.write("videos/first", b"opens chunks of the full size", syncs=True)
    Cluster.quota_bytes = quota_bytes
    await trio.sleep(65)  # for new tickets
    return laptop, desktop, tablet


@case
async def a_spare_chunk_stays_sealed_when_its_servers_restart(world):
    laptop, desktop, _ = await world.start()
    await laptop.write("videos/large", VIDEO, syncs=True)  # only a stream gets a spare chunk at once
    await trio.sleep(1)
    assert world.cluster.database.has_rows(
        "update meta.chunks set sealing = true where state = 1 returning 1"
    )
    await trio.sleep(3)
    for name in world.cluster.chunkservers:
        world.cluster.restart(name)
    await trio.sleep(5)
    await laptop.write("videos/third", b"must not go to the spare chunk", syncs=True)
    assert await desktop.read("videos/third") == b"must not go to the spare chunk"


@case
async def no_write_is_refused_after_full_disks_could_not_store_the_seal_of_a_spare_chunk(world):
    def full(*_):
        raise OSError(errno.ENOSPC, "full")

    fences.write_atomically = full
    await a_spare_chunk_stays_sealed_when_its_servers_restart(world)


async def _fill_the_quota_together(devices):
    accepted = dict.fromkeys(devices, 0)

    async def fill(device, path):
        async with device.open(path, os.O_WRONLY | os.O_CREAT) as file:
            with pytest.raises(OSError, match=f"Errno {errno.EDQUOT}"):
                while True:
                    await file.write(VIDEO[:500_000], accepted[device])
                    accepted[device] += 500_000
        await device.sync()
        assert (await device.stat(path)).size == accepted[device]

    async with trio.open_nursery() as nursery:
        for number, device in enumerate(devices):
            nursery.start_soon(fill, device, f"videos/{number}")
    assert 0.9 * Cluster.quota_bytes < sum(accepted.values()) <= Cluster.quota_bytes


@case
async def devices_that_fill_a_quota_together_accept_only_what_fits(world):
    Cluster.quota_bytes = 30 << 20
    promise = Sessions._promise

    async def after_a_wait_for_the_lock(*arguments):
        await asyncio.sleep(0.3)
        return await promise(*arguments)

    Sessions._promise = after_a_wait_for_the_lock
    await _fill_the_quota_together(await world.start())


@case
async def a_slow_device_accepts_more_than_its_equal_share_while_the_quota_has_room(world):
    Cluster.quota_bytes = 30 << 20
    laptop, _, _ = await world.start()
    await trio.sleep(10)
    session = laptop.space.session
    for _ in range(3):  # as writes do whose bytes are not committed yet
        await session.ask_promise()
    assert session.promised_bytes > 25 << 20


@case
async def a_device_that_was_refused_waits_for_its_share_again_after_a_deletion(world):
    Cluster.quota_bytes = 7 << 20
    laptop, desktop, _ = await world.start()
    await desktop.write("videos/old", VIDEO, syncs=True)
    await trio.sleep(10)
    keeper = desktop.space.session
    claims = keeper._claims
    keeper.on_claim(lambda _: claims(True))
    await keeper.ask_promise()
    with pytest.raises(OSError, match="others are using it up"):
        await laptop.write("videos/new", VIDEO[:2_000_000])
    await desktop.unlink("videos/old")
    await desktop.sync()
    await keeper.ask_promise()
    keeper.on_claim(claims)
    await laptop.write("videos/new", VIDEO, syncs=True)
    assert await desktop.read("videos/new") == VIDEO


@case
async def a_guest_on_a_slow_network_reads_with_its_ticket_while_the_metaserver_is_away(world):
    laptop, guest = await world.start(names=("laptop", "desktop"), guests=("desktop",))
    contents = VIDEO * 6
    await laptop.write("videos/large", contents, syncs=True)
    guest.link.delay_s = 0.02
    async with guest.open("videos/large") as file:
        await file.read_at(0, 4096)
        guest.link.bytes_per_s = 120e3
        await file.read_at(12 << 20, 4096)
        world.cluster.restart("metaserver-1", 20)
        await trio.sleep(8)
        for offset in (20 << 20, 5 << 20):
            assert await file.read_at(offset, 4096) == contents[offset : offset + 4096]
