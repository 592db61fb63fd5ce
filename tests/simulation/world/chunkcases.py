"""Cases about the chunks that devices keep open."""

import trio

from cloudverge_metaserver.chunks import allocate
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


async def _reserve_the_quota(world):
    laptop, desktop, tablet = await world.start()
    for device in (laptop, desktop):
        await device.write("videos/first", b"opens chunks of the full size", syncs=True)
    Cluster.quota_bytes = 10 << 20
    await trio.sleep(65)  # for new tickets
    return laptop, desktop, tablet


@case
async def a_spare_chunk_stays_sealed_when_its_servers_restart(world):
    laptop, desktop, _ = await world.start()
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
