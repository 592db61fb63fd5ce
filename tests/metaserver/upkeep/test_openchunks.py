"""Repair reaches chunks that a mount still has open, and ``cv repairs`` tells what is left and why."""

import asyncio

import pytest

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.counts import count_chunks
from cloudverge_metaserver.upkeep.repairs.damagereports import Suspicions
from cloudverge_metaserver.upkeep.repairs.repair import Repairer
from cloudverge_metaserver.upkeep.repairs.repairwaits import explain
from cloudverge_metaserver.upkeep.repairs.serverremoval import Removal
from cloudverge_protocol.errors import ChunkFault, Code
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.messages import FrameType, ReplicaVerified
from tests.fixtures.waiting import until
from tests.metaserver.upkeep.test_repair import LENGTH, seal
from tests.metaserver.upkeep.test_spreading import Machine

pytestmark = pytest.mark.anyio
SETTLE_S = 15.0


class Servers(Machine):
    """``failing`` servers answer with an error. Those that are no ``holders`` have nothing."""

    def __init__(self, world):
        super().__init__(world)
        self.failing, self.desk = set(), TicketDesk(world.chunks._desk.key, "c" * 32)
        self.repairer = Repairer(world.database, world.servers, self, self.desk, self.sealer, SETTLE_S)

    async def call(self, place, kind, message, reply, timeout_s=0.0):
        if place.server in self.failing:
            raise ChunkFault(Code.DAMAGED, "the disk fails")
        if kind == FrameType.REPLICA_FETCH:
            self.holders.add(place.server)
        if kind == FrameType.REPLICA_VERIFY and place.server not in self.holders:
            return ReplicaVerified(0, ())
        return await super().call(place, kind, message, reply, timeout_s)

    async def die(self, server, for_s=20):
        self.failing.add(server)
        await self.silence(server, for_s=for_s)

    async def waits(self):
        counts = await count_chunks(self.world.database)
        return explain(counts.lacks, await self.world.servers.all(), self.world.servers.lost_in_s)


@pytest.fixture
async def servers(world, mount):
    """Two servers with an open chunk, whose writer is idle, and renews its lease."""
    made = Servers(world)
    (grant,) = await mount.allocate()
    file = mount.create(ROOT_INODE, b"file")
    await mount.do(file, mount.write(file.ino, grant, LENGTH), receipts=mount.receipts(grant, LENGTH))
    made.holders = {place.server for place in grant.places}
    made.first, made.second = sorted(made.holders)
    assert await made.settle() == []
    return made


async def state(world):
    return await world.value("select min(state) from meta.chunks")


async def test_the_open_chunk_of_an_idle_writer_is_copied_when_a_server_is_gone(world, servers):
    spare = await world.add_server()
    await servers.die(servers.first, for_s=12)
    assert await servers.settle() == [], "a server that is only restarted causes no copy"
    await servers.die(servers.first)
    assert await servers.settle() == [{servers.second, spare}]
    assert (await count_chunks(world.database)).incomplete == 0


async def test_an_open_chunk_is_copied_when_its_dead_server_is_removed(world, servers):
    spare = await world.add_server()
    await servers.settle()
    await servers.die(servers.first, for_s=12)
    assert (await Removal(world.database, world.servers).remove(servers.first, dead=True)).removed
    await world.sql("update meta.replicas set changed_at = now() - interval '1 min'")
    await servers.settle()
    await world.sql("update meta.replicas set changed_at = now() - interval '1 min'")
    assert await servers.settle() == [{servers.second, spare}]


async def test_an_open_chunk_stays_open_until_there_is_a_server_to_copy_it_from_and_one_to_copy_it_to(
    world, servers
):
    await servers.die(servers.first)
    await servers.settle()
    assert await state(world) == 1
    assert [(each.reason, len(each.servers)) for each in await servers.waits()] == [("no_target", 1)]
    spare = await world.add_server()
    assert [each.reason for each in await servers.waits()] == ["due"]
    await servers.die(servers.second)
    await servers.settle()
    assert await state(world) == 1
    servers.failing.remove(servers.second)
    await world.beat(servers.second)
    assert await servers.settle() == [{servers.second, spare}]


async def test_a_chunk_that_is_written_slowly_is_sealed_after_a_day_so_that_it_is_scrubbed(world, servers):
    await world.sql("update meta.chunks set created_at = now() - interval '25 h'")
    assert await servers.settle() == [servers.holders]


async def test_a_reported_replica_that_lacks_bytes_of_an_open_chunk_is_replaced(world, servers):
    servers.holders.remove(servers.first)
    found = []
    suspicions = Suspicions(world.database, servers, servers.desk, servers.sealer, lambda: found.append(True))
    task = asyncio.create_task(suspicions.run())
    suspicions.suspect(servers.first, await world.value("select chunk from meta.chunks"))
    try:
        await until(lambda: found, "the report is confirmed")
    finally:
        task.cancel()
    await world.sql("update meta.replicas set changed_at = now() - interval '1 min'")
    assert await servers.settle() == [{servers.first, servers.second}]
    assert servers.copied == 1


@pytest.mark.parametrize("since", ["- interval '1 min'", "+ interval '1 year'"])
async def test_neither_a_failing_disk_nor_a_time_in_the_future_keeps_a_chunk_from_its_copy(
    world, mount, since
):
    servers = Servers(world)
    first, second = (row.state.server for row in await world.servers.all())
    spare = await world.add_server()
    servers.holders, servers.failing = {second}, {first}
    await seal(world, 1, first, second)
    await world.sql(
        f"update meta.replicas set state = 5, changed_at = now() {since} where server = $1", first
    )
    await world.sql(f"update meta.chunks set tried_at = now() {since}")
    assert await servers.settle() == [{second, spare}]


async def test_the_missing_copies_are_counted_by_what_they_wait_for(world, servers):
    await world.add_server()
    await seal(world, 3, servers.first, servers.second)
    await servers.die(servers.first, for_s=100)
    waits = {each.reason: each for each in await servers.waits()}
    assert {reason: (each.chunks, each.missing_bytes) for reason, each in waits.items()} == {
        "due": (1, LENGTH),
        "server_away": (3, 3 * LENGTH),
    }
    assert 100 < waits["server_away"].begins_in_s <= 200
    await servers.die(servers.first, for_s=400)
    assert [(each.reason, each.chunks) for each in await servers.waits()] == [("due", 4)]
