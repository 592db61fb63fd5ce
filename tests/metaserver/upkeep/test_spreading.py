"""Copies go where they belong: on several disks, in the wanted number, and into the list after a restore."""

import pytest

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.seal import Sealer
from cloudverge_metaserver.chunks.servers import Heartbeat, Registration
from cloudverge_metaserver.upkeep.jobs import Abandoned
from cloudverge_metaserver.upkeep.repairs import copycount, spreading
from cloudverge_metaserver.upkeep.repairs.copycount import CopyCount, set_copies
from cloudverge_metaserver.upkeep.repairs.repair import Repairer
from cloudverge_protocol.errors import Refused
from cloudverge_protocol.messages import Digest, FrameType, ReplicaState, ReplicaStates, ReplicaVerified
from tests.metaserver.upkeep.test_repair import LENGTH, seal

pytestmark = pytest.mark.anyio
GIB = 1 << 30


class Machine:
    """The chunkservers of one machine, and repair. ``holders`` have every chunk; ``rotten`` ones fail verification."""

    def __init__(self, world):
        self.world, self.holders, self.rotten, self.copied = world, set(), set(), 0
        desk = TicketDesk(world.chunks._desk.key, "c" * 32)
        self.sealer = Sealer(world.database, self, desk)
        self.repairer = Repairer(world.database, world.servers, self, desk, self.sealer, 0.0)

    async def call(self, place, kind, message, reply, timeout_s=0.0):
        if kind == FrameType.REPLICA_DIGEST:
            return Digest(1, LENGTH, (7,))
        if kind == FrameType.REPLICA_VERIFY:
            return ReplicaVerified(LENGTH, (0,) if place.server in self.rotten else ())
        if kind == FrameType.REPLICA_FETCH:
            self.copied += 1
            return ReplicaState(message.chunk, "SEALED", 1, LENGTH)
        state = ("SEALED", 1, LENGTH) if place.server in self.holders else ("ABSENT", 0, 0)
        if kind == FrameType.REPLICA_STAT:
            return ReplicaStates(tuple(ReplicaState(chunk, *state) for chunk in message.chunks))
        return ReplicaState(message.chunk, *state)

    async def add(self, disk, free=100 * GIB):
        server = await self.world.add_server()
        await self.beat(server, disk, free)
        return server

    async def beat(self, server, disk, free=100 * GIB):
        await self.world.servers.beat(server, Heartbeat(free, free, 0, 0, False, disk, free))

    async def silence(self, *servers, for_s=20):
        self.world.database.steady_since_s -= for_s
        await self.world.sql(
            "update meta.servers set last_seen = now() - $2::int * interval '1 s' where server = any($1::bigint[])",
            servers, for_s,
        )  # fmt: skip

    async def settle(self):
        """The servers with good copies of each chunk, when repair has done what it can."""
        for _ in range(10):
            if not await self.repairer.run():
                break
        rows = await self.world.sql(
            "select array_agg(server) from meta.replicas where state = 2 group by chunk order by chunk"
        )
        return [set(row[0]) for row in rows]


@pytest.fixture
async def machine(world, mount):
    await world.sql("delete from meta.servers")
    return Machine(world)


async def test_a_new_disk_takes_the_place_of_one_of_two_copies_on_the_old_one(world, machine, monkeypatch):
    monkeypatch.setattr(spreading, "LOOK_AT", 2)
    one, two = await machine.add("boot:1"), await machine.add("boot:1")
    await seal(world, 5, one, two)
    assert await machine.settle() == [{one, two}] * 5
    small = await machine.add("boot:2", free=GIB)
    assert await machine.settle() == [{one, small}] * 5
    assert machine.copied == 5


async def test_a_chunk_that_is_still_written_gets_its_copy_on_the_new_disk_at_once(world, machine, mount):
    machine.holders = {await machine.add("boot:1"), await machine.add("boot:1")}
    await mount.allocate()
    assert await machine.settle() == []
    new = await machine.add("boot:2")
    assert await machine.settle() == [{min(machine.holders), new}]


async def test_a_reboot_does_not_make_one_disk_look_like_two(world, machine):
    """The servers of the first disk report one after the other, with a new name for it."""
    one, two, apart = await machine.add("old:1"), await machine.add("old:1"), await machine.add("old:2", GIB)
    await seal(world, 1, one, two, apart)
    for row in await world.servers.all():
        key = world.keys[row.state.server]
        await world.servers.register(Registration(row.uuid, "127.0.0.1", 1, "", "", key, GIB, GIB))
    await machine.beat(one, "new:1")
    assert await machine.settle() == [{one, two, apart}]
    await machine.beat(two, "new:1")
    await machine.beat(apart, "new:2", GIB)
    assert await machine.settle() == [{one, apart}]
    assert machine.copied == 0


async def test_a_disk_that_is_away_keeps_its_copy_until_it_returns(world, machine):
    one, two, away = (
        await machine.add("boot:1"),
        await machine.add("boot:1"),
        await machine.add("boot:2", GIB),
    )
    await seal(world, 1, one, away)
    await machine.silence(away, for_s=3600)
    assert await machine.settle() == [{one, two, away}]
    await machine.beat(away, "boot:3", GIB)
    assert await machine.settle() == [{one, away}]


async def test_chunks_with_too_few_listed_copies_are_repaired_in_the_first_passes(world, machine):
    one, two = await machine.add("boot:1"), await machine.add("boot:1")
    await seal(world, 3, one)
    assert await machine.settle() == [{one, two}] * 3


async def test_a_chunk_that_was_just_found_complete_is_repaired_at_once_when_it_loses_a_copy(world, machine):
    one, two, three = [await machine.add(f"boot:{number}") for number in range(3)]
    await seal(world, 1, one, two)
    await machine.settle()
    await world.sql("update meta.chunks set tried_at = now() + interval '4 min'")
    await world.sql("update meta.servers set removed_at = now() where server = $1", one)
    assert await machine.settle() == [{two, three}]


async def test_a_chunk_that_had_no_room_for_its_copy_is_tried_again(world, machine, monkeypatch):
    monkeypatch.setattr(spreading, "RETRY_AFTER_S", 0.0)
    one, two = await machine.add("boot:1"), await machine.add("boot:2", free=LENGTH)
    await seal(world, 1, one)
    assert await machine.settle() == [{one}]
    await machine.beat(two, "boot:2")
    assert await machine.settle() == [{one, two}]


@pytest.mark.parametrize("fate", ["removed", "lost", "silent", "unlisted"])
async def test_moved_copies_are_found_when_the_listed_servers_are_gone(world, machine, fate):
    """The servers that have them are unknown to the restored database, and register late."""
    old = [await machine.add("boot:1"), await machine.add("boot:1")]
    await seal(world, 1, *old)
    await machine.silence(*old, for_s=3600 if fate == "lost" else 20)
    if fate == "removed":
        await world.sql("update meta.servers set removed_at = now()")
    if fate == "unlisted":
        await world.sql("delete from meta.replicas")
    await machine.settle()
    await world.sql("update meta.chunks set tried_at = null")
    machine.holders = {await machine.add("boot:2"), await machine.add("boot:3")}
    (listed,) = await machine.settle()
    assert listed >= machine.holders
    assert machine.copied == 0


async def test_moved_copies_of_a_chunk_that_was_still_written_at_the_backup_are_found(world, machine):
    await seal(world, 1, await machine.add("boot:1"), await machine.add("boot:1"))
    await world.sql("update meta.chunks set state = 3, sealed_length = null, committed_end = $1", LENGTH)
    await world.sql("update meta.chunks set incarnation = (select max(incarnation) from meta.incarnations)")
    await world.sql("update meta.replicas set state = 1")
    machine.holders = {await machine.add("boot:2"), await machine.add("boot:3")}
    await machine.settle()
    await Abandoned(world.database, machine.sealer).run()
    assert await machine.settle() == [machine.holders]


async def test_with_fewer_copies_a_damaged_one_is_not_the_one_that_stays(world, machine):
    roomy, other = await machine.add("boot:1"), await machine.add("boot:2", GIB)
    await seal(world, 1, roomy, other)
    machine.rotten = {roomy}
    await set_copies(world.database, world.servers, [1], 1)
    assert await machine.settle() == [{other}]


async def test_more_copies_are_refused_without_servers_or_room_for_them(world, machine):
    await seal(world, 1, await machine.add("boot:1", LENGTH // 4), await machine.add("boot:2", LENGTH // 4))
    with pytest.raises(Refused, match="3 copies need 3 storage servers"):
        await set_copies(world.database, world.servers, [1], 3)
    await machine.add("boot:3", LENGTH // 4)
    with pytest.raises(Refused, match="the further copies need"):
        await set_copies(world.database, world.servers, [1], 3)
    assert await world.value("select replicas from meta.spaces") == 2


async def test_all_chunks_of_a_large_space_get_its_new_number(world, machine, monkeypatch):
    monkeypatch.setattr(copycount, "AT_ONCE", 2)
    servers = [await machine.add("boot:1") for _ in range(3)]
    await seal(world, 5, *servers[:2])
    await set_copies(world.database, world.servers, [1], 3)
    await machine.settle()
    await CopyCount(world.database, machine.repairer.spreading.begin).run()
    assert await machine.settle() == [set(servers)] * 5
