"""Cases about the wake-ups of an idle device."""

import os
from unittest import mock

import trio

from tests.simulation.world.cases import _takes
from tests.simulation.world.clock import now
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.device import current_name

WAKE_UPS_A_MINUTE = 52  # 40 are the renewals and their answers
SLEEP_S = 0.001  # steps that are closer together belong to one wake-up
IDLE_AFTER_S = 30
CASES = {}


def case(function):
    CASES[function.__name__] = function
    return function


class WakeUps(trio.abc.Instrument):
    def __init__(self, device):
        self.tasks, self._device, self._ran_at = [], device, 0.0

    def before_task_step(self, task):
        if task.name.startswith("cloudverge_") and task.context.run(current_name) == self._device.name:
            if now() > self._ran_at + SLEEP_S:
                self.tasks.append((round(now(), 3), task.name))
            self._ran_at = now()


@case
async def an_idle_device_stays_within_its_wake_ups_and_notices_a_silent_network(world):
    (laptop,) = await world.start(names=("laptop",))
    await trio.sleep(IDLE_AFTER_S)
    trio.lowlevel.add_instrument(woken := WakeUps(laptop))
    await trio.sleep(60)
    trio.lowlevel.remove_instrument(woken)
    assert 0 < len(woken.tasks) <= WAKE_UPS_A_MINUTE, (len(woken.tasks), woken.tasks)
    laptop.link.is_cut, contact = True, laptop.space.session.contact
    with _takes(4, 10.5):
        await contact.changed.until(lambda: contact.is_away)


async def _after_an_idle_renewal(device):
    await trio.sleep(IDLE_AFTER_S)
    await device.space.session._tried.wait()


@case
async def the_first_change_of_an_idle_device_is_on_its_disk_within_a_second(world):
    (laptop,) = await world.start(names=("laptop",))
    await _after_an_idle_renewal(laptop)
    await laptop.mkdir("new")
    await trio.sleep(1.1)
    assert not laptop.space.vfs.ledger.rows.changes.count


@case
async def a_write_that_fits_the_quota_waits_for_the_share_of_an_idle_device(world):
    world.chance.choice = lambda choices: choices[0]  # the fastest network
    with mock.patch.object(Cluster, "quota_bytes", 1 << 20):
        (laptop,) = await world.start(names=("laptop",))
        await laptop.write("videos/film", b"")
        await _after_an_idle_renewal(laptop)
        desktop = await world.add_device("desktop")
        async with desktop.open("videos/film", os.O_WRONLY) as film:
            await film.write(bytes(850_000))
        await desktop.sync()
        assert await laptop.read("videos/film") == bytes(850_000)
