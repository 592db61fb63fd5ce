"""Cases about clusters and devices that have been idle."""

import os

import trio

from tests.simulation.world.cases import _takes
from tests.simulation.world.database import DatabaseSocket
from tests.simulation.world.programs import LOCK

STATEMENTS_A_MINUTE = 135
TIMERS_A_MINUTE = 330  # of all servers. Each answer of the database is one, as it is a wake-up
IDLE_AFTER_S = 45
CASES = {}


def case(function):
    CASES[function.__name__] = function
    return function


def _timers(world):
    return sum(each.timers for each in world.cluster.processes.values())


@case
async def an_idle_chunkserver_that_stops_counts_as_silent_in_time(world):
    await world.start(names=("laptop",))
    await trio.sleep(IDLE_AFTER_S)
    count = "select 1 from meta.servers where last_seen {} having count(*) = {}".format
    assert world.cluster.database.has_rows(count("= 'infinity'", 3))
    world.cluster.processes["chunkserver-1"].freeze()
    await trio.sleep(10.1)
    assert world.cluster.database.has_rows(count("< meta.now() - interval '10 s'", 1))
    world.cluster.processes["chunkserver-1"].thaw()


@case
async def an_idle_cluster_stays_within_its_budget_and_its_jobs_wake_with_the_next_save(world):
    laptop, desktop, _ = await world.start()
    database = world.cluster.database
    await trio.sleep(330)
    database.record_writes()
    before = database.statements, _timers(world)
    await trio.sleep(60)
    statements, timers = database.statements - before[0], _timers(world) - before[1]
    assert not database.has_rows("select 1 from written")
    assert statements <= STATEMENTS_A_MINUTE, statements
    assert timers <= TIMERS_A_MINUTE, timers
    assert database.has_rows("select 1 where meta.now() > now() - interval '1 s'")
    with _takes(0, 2):
        await laptop.write("videos/new", b"after the quiet", syncs=True)
        assert await desktop.read("videos/new") == b"after the quiet"
    await trio.sleep(12)
    assert database.has_rows("select 1 from meta.audited join meta.spaces using (space, seq)")


@case
async def the_lock_of_an_idle_device_lasts_as_long_as_its_last_renewal(world, restarts=False, within_s=11.5):
    laptop, desktop, _ = await world.start()
    async with laptop.open(LOCK, os.O_RDWR) as first, desktop.open(LOCK, os.O_RDWR) as second:
        await first.flock()
        await trio.sleep(IDLE_AFTER_S)
        assert world.cluster.database.has_rows(
            "select 1 from meta.leases having max(expires_at) < meta.now()"
        )
        laptop.link.is_cut = True
        if restarts:
            world.cluster.restart("metaserver-1")
        with _takes(7, within_s):
            await second.flock()
        assert laptop.space.session.offline


@case
async def the_lock_of_an_idle_device_that_is_lost_in_a_restart_ends(world):
    await the_lock_of_an_idle_device_lasts_as_long_as_its_last_renewal(world, restarts=True, within_s=17)


@case
async def the_lock_of_an_idle_device_outlasts_a_failover_that_loses_its_last_commits(world):
    laptop, desktop, _ = await world.start()
    database = world.cluster.database
    async with laptop.open(LOCK, os.O_RDWR) as first, desktop.open(LOCK, os.O_RDWR) as second:
        await first.flock()
        await trio.sleep(IDLE_AFTER_S)
        assert database.has_rows("delete from meta.idle_sessions returning 1")
        for each in list(world.cluster.processes["metaserver-1"].resources):
            if isinstance(each, DatabaseSocket):
                each.close()
        await trio.sleep(20)
        assert database.has_rows("select 1 from meta.idle_sessions having count(*) = 3")
        with trio.move_on_after(15) as waiting:
            await second.flock()
        assert waiting.cancelled_caught


@case
async def a_lock_that_was_decided_alone_outlasts_a_short_outage_during_the_recall(world):
    (laptop,) = await world.start(names=("laptop",))
    async with laptop.open(LOCK, os.O_RDWR) as earlier:
        await earlier.flock()
    await trio.sleep(1)
    locks = laptop.space.vfs.recalls.locks
    assert locks._decides_alone()

    async def report_in_an_outage(report=locks.report):
        locks.report, laptop.link.is_cut = report, True
        world._network.scheduler.after(5, setattr, laptop.link, "is_cut", False)
        return await report()

    async with laptop.open(LOCK, os.O_RDWR) as first:
        await first.flock()
        locks.report, session = report_in_an_outage, laptop.space.session.ref()
        desktop = await world.add_device("desktop")
        async with desktop.open(LOCK, os.O_RDWR) as second:
            with trio.move_on_after(15) as waiting:
                await second.flock()
            assert laptop.space.session.ref() == session
            assert waiting.cancelled_caught
