"""Background jobs start only for what has happened, and some run on one metaserver at a time."""

import asyncio

import pytest

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.jobs import Abandoned, Job
from cloudverge_metaserver.wakeups import Wakeups
from tests.fixtures.waiting import until

pytestmark = pytest.mark.anyio


async def idle() -> bool:
    return False


def test_an_event_starts_only_the_jobs_that_it_concerns():
    wake = Wakeups()
    jobs = [Job("job", idle, 1.0, kicked=each) for each in (wake.seal, wake.reap, wake.thin)]
    wake.sessions_changed()
    assert [job.kicked.is_set() for job in jobs] == [True, True, False]


async def test_an_exclusive_job_runs_on_one_metaserver_at_a_time(meta_database):
    running = most = passes = 0

    async def work() -> bool:
        nonlocal running, most, passes
        running, passes = running + 1, passes + 1
        most = max(most, running)
        await asyncio.sleep(0.05)
        running -= 1
        return True

    databases = [Database(meta_database), Database(meta_database)]
    for database in databases:
        await database.open()
    jobs = [Job("repair", work, 0.01, database) for database in databases]
    tasks = [asyncio.create_task(job.loop()) for job in jobs]
    await until(lambda: passes >= 5, "both have worked")
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    assert most == 1
    for database in databases:
        await database.close()


class Sealed(list):
    """Remembers which chunks were to be sealed."""

    async def seal(self, space, chunk):
        self.append(chunk)


async def test_the_chunk_of_a_device_that_stays_away_is_sealed_so_that_it_can_be_repaired(world):
    mount, active = await world.open(), await world.open()
    (grant,), _ = await mount.allocate(), await active.allocate()
    sealed = Sealed()
    job = Abandoned(world.database, sealed)
    await world.sql(
        "update meta.leases set expires_at = now() - interval '1 hour' where session = $1 returning 1",
        mount.opened.session,
    )
    await job.run()
    assert not sealed, "the device may have had no time to renew its lease since the metaserver started"
    world.database.steady_since_s -= 3600
    await job.run()
    assert sealed == [grant.chunk]
