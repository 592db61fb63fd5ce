"""Mixtures of programs and faults. The seed chooses their times, sizes and victims."""

import trio

from tests.simulation.world.openfiles import moving_files, open_files
from tests.simulation.world.oracle import Violation
from tests.simulation.world.programs import CLAIMS, THESIS
from tests.simulation.world.turns import turns
from tests.simulation.world.world import NAMES


def _on_all(devices, **pauses_s):
    return {getattr(each, program): pause_s for each in devices for program, pause_s in pauses_s.items()}


async def slow_upload(world):
    """Nothing fails, but the laptop has more to upload than its link carries."""
    await world.start()
    laptop, *others = everyone = world.programs()
    laptop.device.link.bytes_per_s = world.chance.choice((100e3, 300e3))
    small = _on_all(everyone, edit=8, commit=12, note_beside_videos=10, read_document=5)
    videos = _on_all([laptop], copy_video=80, download_video=60) | _on_all(others, watch_video=10)
    await world.play(40, small | videos)
    await world.finish()


async def guests(world):
    """Guests and members compete for names, logs and a lock while the laptop uploads."""
    await world.start(guests=world.chance.sample(NAMES, world.chance.choice((1, 2))))
    laptop, *others = everyone = world.programs()
    laptop.device.link.bytes_per_s = world.chance.choice((150e3, 300e3))
    small = _on_all(
        everyone, edit=10, note_beside_videos=10, read_document=8, append=5, claim=8, deliver=12, count=15
    )
    videos = _on_all([laptop], copy_video=80, download_video=60) | _on_all(others, watch_video=15)
    faults = world.chance.choice(([], [world.restart_metaserver, world.drop_connections]))
    await world.play(35, small | videos, faults)
    await world.finish()


async def slow_download(world):
    await world.start()
    laptop, desktop, _ = world.programs()
    laptop.device.link.bytes_per_s = world.chance.choice((60e3, 100e3))
    for _ in range(3):
        await desktop.copy_video()
    await desktop.device.sync()
    readers = [world.programs()[0] for _ in range(4)]
    await world.play(
        20, _on_all(readers, watch_video=5) | _on_all([laptop, desktop], edit=5, read_document=5)
    )
    await world.finish()


async def restarts(world):
    """Leases change hands all the time, and the metaserver keeps forgetting them."""
    for device in await world.start():
        device.link.bytes_per_s = 100e3
    faults = [*[world.restart_metaserver] * 6, world.drop_connections, world.restart_chunkserver]
    mail = _on_all([*world.programs(), *world.programs()], deliver=3)
    await world.play(
        30, mail | _on_all(world.programs(), claim=2, count=8, edit=8, read_document=8), faults, (2, 4)
    )
    await world.finish()


async def crossing_leases(world):
    """Two devices want each other's folders, and the metaserver restarts at about that time."""

    async def soon(least_s, most_s, action, *arguments):
        await trio.sleep(world.chance.uniform(least_s, most_s))
        await action(*arguments)

    for device in await world.start():
        device.link.bytes_per_s = 30e3
    for _ in range(5):
        (one, other), (here, there) = world.chance.sample(world.programs(), 2), world.chance.sample(CLAIMS, 2)
        await one.deliver(here)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(soon, 0, 0.05, other.deliver, here)
            nursery.start_soon(soon, 0.05, 0.15, one.deliver, there)
            nursery.start_soon(soon, 0.3, 0.6, world.restart_metaserver)
            nursery.start_soon(soon, 1, 3, other.deliver, there)
        await one.device.sync()
        await other.device.sync()
    await world.finish()


async def failover(world):
    await world.start(metaservers=world.chance.choice((1, 2)))
    faults = [world.freeze_metaserver, world.lose_metaserver]
    await world.play(40, _on_all(world.programs(), count=2, edit=8, read_document=8), faults)
    await world.finish()


async def travel(world):
    """All programs, and all faults."""
    await world.start()
    laptop, *_ = everyone = world.programs()
    laptop.device.link.bytes_per_s = world.chance.choice((200e3, 1e6))
    small = _on_all(everyone, edit=6, commit=15, note_beside_videos=12, read_document=5, claim=8, count=12)
    videos = _on_all([laptop], copy_video=60, download_video=40) | _on_all(everyone, watch_video=20)
    faults = [world.cut_link, world.kill_device] * 3
    faults += [
        world.drop_connections,
        world.restart_chunkserver,
        world.restart_metaserver,
        world.lose_metaserver,
    ]
    await world.play(60, small | videos, faults)
    await world.finish()


async def pins(world):
    laptop, desktop, _ = await world.start()
    await laptop.pin(THESIS)
    await world.play(
        15, {world.chance.choice(world.programs()).edit_with_backup: 8}, [world.drop_connections]
    )
    await trio.sleep(10)
    wanted, laptop.link.is_cut = await desktop.read(THESIS), True
    await laptop.kill()
    await world.mount(laptop)
    try:
        assert await laptop.read(THESIS) == wanted
    except OSError as error:
        raise Violation("pin lost", error) from None


SCENARIOS = {
    each.__name__: each
    for each in (
        slow_upload,
        guests,
        restarts,
        crossing_leases,
        failover,
        travel,
        turns,
        slow_download,
        pins,
        open_files,
        moving_files,
    )
}
