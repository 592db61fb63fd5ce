"""Leases after a start of the metaserver, and those of lost devices."""

import asyncio

import pytest

from cloudverge_metaserver.database.restored import _TERM as RESTORED_TERM
from cloudverge_metaserver.leasing.spaceleases import QUIET_S
from cloudverge_metaserver.upkeep.orphans import Reaper
from cloudverge_protocol.errors import CloudVergeError, Code
from cloudverge_protocol.messages import WHOLE_SPACE, Events, Recall
from cloudverge_protocol.operations import Unlink
from tests.fixtures.wiring import lone_leasing
from tests.metaserver.conftest import NOW_NS

pytestmark = pytest.mark.anyio
NOTHING_RECALLED = Recall(0, 0, ())


async def test_after_a_restart_a_busy_space_does_not_delay_the_others(world, make_identity):
    busy, other = [await world.open(make_identity(space=n, user=n)) for n in (1, 2)]

    def ask(mount):
        message = Events(*mount.mine, 0, 0, 0, -1, (), False, 0.0)
        return asyncio.ensure_future(world.leasing.events(mount.who, message))

    async with world.database.on_space(1):  # a long commit
        waits = ask(busy)
        await asyncio.sleep(0.1)
        async with asyncio.timeout(15):
            assert (await ask(other)).term
    assert (await waits).term


async def test_a_mount_that_is_alone_is_told_only_of_commits_that_are_not_its_own(world, device):
    ann = await device()
    await ann.acquire(change=(WHOLE_SPACE,))
    waits = asyncio.ensure_future(ann.events(8.0))
    await ann.commit(ann.mount.create(1, b"a"))
    await asyncio.sleep(2 * QUIET_S)
    assert not waits.done()
    await ann.mount.do(ann.mount.create(1, b"b"))  # its reply does not pass here
    await ann.commit(ann.mount.create(1, b"c"))
    async with asyncio.timeout(4):
        assert (await waits).seq == 3


async def test_a_deleted_file_ends_although_a_lost_device_had_it_open(world, device):
    ann, lost = await device(), await device()
    file = ann.mount.create(1, b"a")
    await ann.commit(file)
    await lost.release(NOTHING_RECALLED, opened=(file.ino,))
    await ann.commit(Unlink(1, b"a", file.ino, False, NOW_NS))
    await world.sql(
        "update meta.leases set expires_at = now() - interval '8 days' where session = $1 returning 1",
        lost.mount.opened.session,
    )
    reaper = Reaper(world.database)
    await reaper.run()
    assert not await world.sql("select 1 from meta.incarnations where fenced_at < now()"), "just started"
    world.database.steady_since_s -= 3600
    await reaper.run()
    await world.sql("update meta.incarnations set fenced_at = fenced_at - interval '8 days' returning 1")
    assert await reaper.run()
    assert await world.value("select used_inodes from meta.spaces") == 1
    assert (await ann.mount.do(ann.mount.create(1, b"b"))).refused_code == 0


async def test_a_lease_comes_with_what_its_holder_has_committed_through_the_metaserver_before(world, device):
    ann, bob = await device(), await device()
    await ann.acquire(change=(WHOLE_SPACE,))
    before, world.leasing = world.leasing, lone_leasing(world.database, 10.0)
    await bob.events(0.0)
    assert not (await bob.acquire(change=(WHOLE_SPACE,), wait_s=0.0)).change
    after, world.leasing = world.leasing, before
    await ann.commit(ann.mount.create(1, b"a"))  # it has not noticed yet that another one has taken over
    world.leasing = after
    await ann.events(0.0)
    granted = await bob.acquire(change=(WHOLE_SPACE,))
    assert granted.change
    assert granted.seq == 1


async def test_a_machine_that_returns_to_a_snapshot_does_not_repeat_its_terms(world, device):
    ann = await device()
    saved, terms = await world.value("select home_epoch from meta.spaces"), set()
    for _ in range(20):
        await world.sql("update meta.spaces set home_epoch = $1 returning 1", saved)
        world.leasing = lone_leasing(world.database, 10.0)
        terms.add((await ann.events(0.0)).term)
    assert len(terms) > 10
    assert min(terms) > saved


async def test_a_week_after_a_restore_a_rollback_leads_to_no_lower_term(world, device):
    """A mount would keep its leases through recalls with lower numbers."""
    ann, week_s = await device(), 7 * 24 * 3600
    await world.sql("update meta.spaces set home_epoch = 0 returning 1")
    restored = await world.value(f"select {RESTORED_TERM} from meta.spaces")
    await world.sql("update meta.spaces set home_epoch = $1 returning 1", restored - week_s)
    world.leasing = lone_leasing(world.database, 10.0)
    assert restored - week_s // 2 < (await ann.events(0.0)).term < restored


@pytest.mark.parametrize("knows", ["a recall", "a lease"])
async def test_a_mount_that_knows_versions_of_a_lost_time_is_fenced_and_delays_nobody(device, knows):
    ann, bob = await device(), await device()
    later = (await ann.acquire(change=(WHOLE_SPACE,))).change[0][1] + 5
    ann.version = later if knows == "a recall" else 0
    with pytest.raises(CloudVergeError) as raised:
        await ann.events(0.0, held=((WHOLE_SPACE, later),) if knows == "a lease" else ())
    assert raised.value.code == Code.FENCED
    assert (await bob.acquire(change=(WHOLE_SPACE,))).change
