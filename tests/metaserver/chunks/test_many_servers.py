"""Allocating chunks in a cluster with many chunkservers."""

from collections import Counter

import pytest

from cloudverge_metaserver.chunks import servers
from cloudverge_metaserver.chunks.servers import Heartbeat
from cloudverge_protocol.errors import NoRoom

pytestmark = pytest.mark.anyio
MIB = 1 << 20


@pytest.fixture
async def many(world, monkeypatch):
    """All servers. Their recent state does not expire, and none falls silent."""
    monkeypatch.setattr(servers, "RECENT_S", 3600.0)
    monkeypatch.setattr(servers, "SILENT_AFTER_S", 3600.0)
    for number in range(40):
        await world.add_server(f"192.0.2.{number // 2}")
    return [row.state.server for row in await world.servers.all()]


async def test_an_allocation_reads_only_the_rows_of_its_servers(world, many, monkeypatch):
    read, convert = [], world.servers._rows
    monkeypatch.setattr(world.servers, "_rows", lambda records: read.append(len(records)) or convert(records))
    grants = await (await world.open()).allocate(16)
    assert read == [2] * 16
    assert {len({place.host for place in grant.places}) for grant in grants} == {2}


@pytest.mark.parametrize(
    "change", ['"full" = true', "draining = true", "removed_at = now()", "free_bytes = 0"]
)
async def test_a_server_that_has_just_changed_gets_no_chunk(world, many, change):
    await world.sql(f"update meta.servers set {change} where server <> all($1::bigint[])", many[-3:])
    grants = await (await world.open()).allocate(8)
    assert {place.server for grant in grants for place in grant.places} <= set(many[-3:])


async def test_servers_on_one_disk_promise_its_room_only_once(world, many):
    for number, server in enumerate(many):
        await world.servers.beat(
            server, Heartbeat(130 * MIB, 130 * MIB, 0, 0, False, f"disk {number % 4}", 130 * MIB)
        )
    await world.servers.all()
    mount, promised = await world.open(), Counter()
    try:
        for _ in range(200):
            (grant,) = await mount.allocate()
            for place in grant.places:
                promised[many.index(place.server) % 4] += grant.limit
    except NoRoom:
        pass
    assert 100 * MIB < max(promised.values()) <= 130 * MIB


async def test_room_that_has_just_come_is_found(world, many):
    await world.sql("update meta.servers set free_bytes = 0")
    await world.servers.all()
    for server in many[-3:]:
        await world.beat(server)
    (grant,) = await (await world.open()).allocate()
    assert grant.limit == 64 * MIB
