"""Heartbeats in memory, on a real database."""

import asyncio

import pytest

from cloudverge_metaserver.chunks import idleservers
from cloudverge_metaserver.chunks.servers import SILENT_AFTER_S
from tests.fixtures.waiting import until

pytestmark = pytest.mark.anyio

VERSION = "select xmin::text from meta.servers"
IS_IDLE = "select last_seen = 'infinity' from meta.servers"
UNHEARD = "select extract(epoch from now() - nullif(last_seen, 'infinity')) from meta.servers"


@pytest.fixture
async def server(world):
    await world.sql("delete from meta.servers")
    made = await world.add_server()
    await world.beat(made)
    world.servers._activity.is_quiet = True
    await world.beat(made)
    assert await world.value(IS_IDLE)
    return made


async def test_only_a_heartbeat_with_news_is_stored(world, server):
    before = await world.value(VERSION)
    await world.beat(server)
    assert await world.value(VERSION) == before
    await world.beat(server, full=True)
    assert await world.value('select "full" and isfinite(last_seen) from meta.servers')


async def test_an_idle_server_that_stops_is_silent_since_its_last_heartbeat(world, server, monkeypatch):
    later_s = idleservers.uptime_s() + 100
    monkeypatch.setattr(idleservers, "uptime_s", lambda: later_s)
    world.database.steady_since_s -= 1000
    assert (await world.servers.all())[0].state.silent
    running = asyncio.create_task(world.servers.idle.run())
    await until(lambda: world.value(UNHEARD), "the time is stored")
    running.cancel()
    assert await world.value(UNHEARD) >= 100
    await world.beat(server)
    assert not (await world.servers.all())[0].state.silent


async def test_a_new_leader_takes_no_idle_server_on_trust(world, server):
    await idleservers.IdleServers(world.database).end_unheard()
    assert await world.value(UNHEARD) > SILENT_AFTER_S > idleservers.MISSED_AFTER_S


async def test_heartbeats_are_stored_again_after_a_failover(world, server):
    await world.sql("update meta.servers set last_seen = now() - interval '1 h'")
    world.servers.idle.distrust_rows()
    await world.beat(server)
    assert await world.value(IS_IDLE)
