"""The disk space that absent devices hold is listed for those who may know, and only the operator ends a hold early."""

import json
import time

import pytest

from cloudverge_embedded.backup.holds import holds_in, release_hold
from cloudverge_metaserver.access.leases import fence
from cloudverge_metaserver.upkeep.holdnotices import NOTICES_MAX, hold_notices, old_holds
from cloudverge_metaserver.upkeep.orphans import Reaper
from cloudverge_protocol.errors import Refused
from tests.metaserver.conftest import identity

pytestmark = pytest.mark.anyio
MIB, DAY_S = 1 << 20, 86_400


async def lost(world, who=None, *, mib=300, days=8, used_mib=0):
    """A mount that has pinned a chunk, and whose lease ended so many days ago."""
    mount = await world.open(who)
    [grant] = await mount.allocate()
    await world.sql(
        "update meta.chunks set state = 2, limit_bytes = $2, sealed_length = $2, live_bytes = $3 where chunk = $1",
        *(grant.chunk, mib * MIB, used_mib * MIB),
    )
    async with world.database.on_space(mount.who.space) as connection:
        await fence(connection, mount.who.space, [mount.opened.session])
    await world.sql(
        "update meta.incarnations set fenced_at = fenced_at - $2 * interval '1 day' where session = $1",
        *(mount.opened.session, days),
    )
    return mount


async def holds(world, viewer=None):
    return await old_holds(world.database, viewer)


async def pinned_sessions(world):
    return {row[0] for row in await world.sql("select session from meta.chunks where pinned_by is not null")}


async def test_a_notice_names_the_hold_its_end_and_the_loss(world):
    mount = await lost(world, mib=400, used_mib=100, days=30)
    await Reaper(world.database).run()
    [notice] = hold_notices(await holds(world, mount.who))
    assert notice.startswith(
        "the device 'laptop 1' of user1 holds about 300 MiB for unsent saves in space 1 "
    )
    assert time.strftime("since %Y-%m-%d", time.localtime(time.time() - 30 * DAY_S)) in notice
    assert f"cv backups --release device-{mount.opened.session} " in notice
    assert "gives up the saves" in notice


@pytest.mark.parametrize("hold", [{"days": 6}, {"mib": 255}, {"mib": 300, "used_mib": 100}])
async def test_a_young_or_small_hold_is_listed_without_a_notice(world, hold):
    await lost(world, **hold)
    async with world.database.connection() as connection:
        assert len(await holds_in(connection)) == 1
    assert hold_notices(await holds(world)) == []


async def test_small_holds_add_up_only_for_one_user_and_the_notices_count_those_that_they_leave_out(world):
    await lost(world, identity(user=2), mib=100)
    for _ in range(NOTICES_MAX + 2):
        await lost(world, mib=40)
    *named, rest = hold_notices(await holds(world))
    assert ["of user1 holds about 40 MiB" in notice for notice in named] == [True] * NOTICES_MAX
    assert "more holds (2)" in rest


async def test_users_see_their_own_holds_in_one_space_and_a_token_sees_only_its_own(world):
    token = identity(device=0, role="editor", grant=9)
    callers = identity(), token, identity(user=2), identity(space=2)
    own, of_token, of_other, elsewhere = [(await lost(world, who)).opened.session for who in callers]
    for viewer, seen in (
        (None, {own, of_token, of_other, elsewhere}),
        (identity(device=5), {own, of_token}),
        (token, {of_token}),
        (identity(device=0, role="editor", grant=10), set()),
        (identity(user=3), set()),
    ):
        assert {hold.name for hold in await holds(world, viewer)} == {f"device-{each}" for each in seen}


async def test_a_release_unpins_only_the_chunks_of_its_device(world):
    _, other = await lost(world, mib=400), await lost(world)
    async with world.database.connection() as connection:
        largest, _ = await holds_in(connection)
        await release_hold(connection, largest)
    assert await pinned_sessions(world) == {other.opened.session}


async def test_a_device_that_returns_while_the_operator_is_asked_keeps_its_chunks(world):
    mount = await lost(world)
    async with world.database.connection() as connection:
        [hold] = await holds_in(connection)
        await world.open(mount.who, mount.cache_id)
        with pytest.raises(Refused, match="has returned"):
            await release_hold(connection, hold)
    assert (await holds(world), await pinned_sessions(world)) == ([], {mount.opened.session})


async def test_the_list_reads_no_chunks_that_are_not_pinned(world):
    await lost(world)
    await world.sql(
        """insert into meta.chunks (space, state, session, incarnation, limit_bytes, sealed_length, wanted_replicas)
        select 1, 2, 1, 1, 9, 9, 1 from generate_series(1, 20000)"""
    )
    await world.sql("analyze meta.chunks")
    plan = await world.value("explain (analyze, buffers, format json) select * from meta.device_holds")
    pages = await world.value("select relpages from pg_class where oid = 'meta.chunks'::regclass")
    assert json.loads(plan)[0]["Plan"]["Shared Hit Blocks"] < pages / 4
