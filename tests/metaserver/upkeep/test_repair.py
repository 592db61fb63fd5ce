"""Repair of sealed chunks on real PostgreSQL, with chunkservers that copy whatever they are asked for."""

import pytest

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.counts import count_chunks
from cloudverge_metaserver.chunks.digests import Digests
from cloudverge_metaserver.chunks.durability import ReplicaState as ReplicaStatus
from cloudverge_metaserver.upkeep.repairs import repair, spreading
from cloudverge_metaserver.upkeep.repairs.repair import Repairer
from cloudverge_metaserver.upkeep.repairs.repairplan import RepairPlan, SealedChunk
from cloudverge_metaserver.upkeep.repairs.serverremoval import Removal
from cloudverge_protocol.errors import Code, ProtocolFault, Refused, Unavailable
from cloudverge_protocol.messages import (
    Digest,
    FrameType,
    Place,
    ReplicaState,
    ReplicaStates,
    ReplicaVerified,
)

pytestmark = pytest.mark.anyio
LENGTH = 1000


class Chunkservers:
    """The connections to them."""

    async def call(self, place, kind, message, reply, timeout_s=0.0):
        if kind == FrameType.REPLICA_DIGEST:
            return Digest(1, LENGTH, (7,))
        if kind == FrameType.REPLICA_STAT:
            return ReplicaStates(tuple(ReplicaState(chunk, "ABSENT", 0, 0) for chunk in message.chunks))
        if kind == FrameType.REPLICA_VERIFY:
            return ReplicaVerified(LENGTH, ())
        return ReplicaState(message.chunk, "SEALED", message.epoch, LENGTH)


class Whole(Chunkservers):
    """They have all replicas."""

    async def call(self, place, kind, message, reply, timeout_s=0.0):
        if kind == FrameType.REPLICA_STAT:
            return ReplicaStates(tuple(ReplicaState(chunk, "SEALED", 1, LENGTH) for chunk in message.chunks))
        return await super().call(place, kind, message, reply, timeout_s)


async def seal(world, count, *servers):
    """Sealed chunks with good replicas on these servers."""
    await world.sql(
        """with made as (
            insert into meta.chunks (space, state, session, incarnation, limit_bytes, sealed_length, live_bytes,
                wanted_replicas) select 1, 2, 1, 1, $1, $1, $1, 2 from generate_series(1, $2) returning chunk
        ) insert into meta.replicas (chunk, server, state, position)
            select chunk, server, 2, 0 from made, unnest($3::bigint[]) server""",
        LENGTH, count, list(servers),
    )  # fmt: skip


async def test_a_copy_whose_digest_is_refused_does_not_count_as_compared(world):
    class Refusing:
        async def call(self, *_):
            raise ProtocolFault(Code.BAD_REQUEST, "no such digest")

    server = await world.add_server()
    await seal(world, 1, server)
    chunk = await world.value("select chunk from meta.chunks")
    digests = Digests(world.database, Refusing(), world.chunks._desk)
    with pytest.raises(ProtocolFault, match="no such digest"):
        await digests.is_same(Place(server, "127.0.0.1", 1000), chunk)


async def test_two_metaservers_do_not_remove_different_copies(world):
    """Both see one copy too many, and each chooses another one to remove."""
    servers = [await world.add_server() for _ in range(3)]
    await seal(world, 1, *servers)
    chunk = await world.value("select chunk from meta.chunks")
    desk = TicketDesk(world.chunks._desk.key, "c" * 32)
    repairer = Repairer(world.database, world.servers, Chunkservers(), desk, None, 60.0)
    states = {row.state.server: row.state for row in await world.servers.all()}
    sealed = SealedChunk(chunk, 1, 1, LENGTH, 2, dict.fromkeys(servers, ReplicaStatus.GOOD))
    for surplus in (servers[0], servers[2]):
        sources = tuple(states[server] for server in servers)
        await repairer._drop_surplus(RepairPlan(sealed, sources, (), (), (), (surplus,), 3))
    assert await world.value("select count(*) from meta.replicas where state = 2") == 2


async def test_a_chunk_on_a_server_that_is_being_emptied_is_incomplete_but_not_unavailable(world):
    await seal(world, 1, await world.add_server())
    await world.sql("update meta.servers set draining = true")
    counts = await count_chunks(world.database)
    assert (counts.unavailable, counts.incomplete, counts.missing_bytes) == (0, 1, 2 * LENGTH)


async def test_a_server_is_not_emptied_if_the_others_cannot_take_all_copies(world, mount):
    server = await world.add_server()
    await seal(world, 1, server)
    others = await world.value("select count(*) - 1 from meta.servers")
    removal = Removal(world.database, world.servers)
    await world.sql("update meta.spaces set replicas = $1", others + 1)
    with pytest.raises(Refused, match="add one first"):
        await removal.drain(server)
    await world.sql("update meta.spaces set replicas = $1", others)
    assert (await removal.drain(server)).chunks == 1


async def test_a_chunk_that_was_still_written_when_its_only_server_died_is_unavailable(world):
    await seal(world, 1, await world.add_server())
    await world.sql("update meta.chunks set state = 1, sealed_length = null, durable_length = $1", LENGTH)
    await world.sql("update meta.replicas set state = 1")
    assert (await count_chunks(world.database)).unavailable == 0
    await world.sql("update meta.servers set last_seen = clock_timestamp() - interval '1 hour'")
    world.database.steady_since_s -= 3600
    counts = await count_chunks(world.database)
    assert (counts.unavailable, counts.incomplete, counts.missing_bytes) == (1, 1, 2 * LENGTH)


async def test_copies_that_were_moved_after_a_backup_are_found_again(world):
    """The restored database lists a server without the chunk, and another one has it."""
    old, new = await world.add_server(), await world.add_server()
    await seal(world, 3, old)
    await world.sql("update meta.replicas set state = 4")
    desk = TicketDesk(world.chunks._desk.key, "c" * 32)

    class Moved(Chunkservers):
        async def call(self, place, kind, message, reply, timeout_s=0.0):
            if kind == FrameType.REPLICA_STAT:
                found = ("SEALED", 1, LENGTH) if place.server == new else ("ABSENT", 0, 0)
                return ReplicaStates(tuple(ReplicaState(chunk, *found) for chunk in message.chunks))
            if kind == FrameType.REPLICA_FETCH and message.sources == ():
                raise Unavailable(Code.UNAVAILABLE, "nobody has it")
            return await super().call(place, kind, message, reply, timeout_s)

    repairer = Repairer(world.database, world.servers, Moved(), desk, None, 0.0)
    await repairer.run()
    assert await world.value("select count(*) from meta.replicas where server = $1 and state = 2", new) == 3


async def test_lost_chunks_keep_no_others_waiting(world, monkeypatch):
    """Chunks whose copies were all on lost servers can never be repaired, and stay in the list."""
    monkeypatch.setattr(repair, "AT_ONCE", 5)
    lost = [await world.add_server() for _ in range(2)]
    await seal(world, 12, *lost)
    (one, _) = [
        row["server"] for row in await world.sql("select server from meta.servers order by server limit 2")
    ]
    await seal(world, 7, lost[0], one)
    await world.sql("update meta.servers set removed_at = now() where server = any($1::bigint[])", lost)
    desk = TicketDesk(world.chunks._desk.key, "c" * 32)
    repairer = Repairer(world.database, world.servers, Chunkservers(), desk, None, 60.0)
    passes = 0
    while await repairer.run():
        passes += 1
    assert passes <= 7  # each of the 31 copies on a lost server can take one of 5 places
    whole = """select count(*) from (select from meta.replicas where state = 2 and server <> all($1::bigint[])
        group by chunk having count(*) = 2) w"""
    assert await world.value(whole, lost) == 7


async def test_a_chunk_that_is_deleted_while_its_copy_waits_leaves_nothing_behind(world):
    """A copy without a chunk would never be deleted, and its server would never become empty."""
    old, new = await world.add_server(), await world.add_server()
    await world.sql("update meta.servers set draining = true where server <> $1", new)
    await seal(world, 3, old)
    copied = []

    class Busy(Chunkservers):
        async def call(self, place, kind, message, reply, timeout_s=0.0):
            if kind == FrameType.REPLICA_FETCH:
                copied.append(message.chunk)
                await world.sql("update meta.chunks set state = 4")
                await world.sql("delete from meta.replicas")
            return await super().call(place, kind, message, reply, timeout_s)

    desk = TicketDesk(world.chunks._desk.key, "c" * 32)
    await Repairer(world.database, world.servers, Busy(), desk, None, 0.0).run()
    assert len(copied) == 1
    assert await world.value("select count(*) from meta.replicas") == 0


async def test_copies_that_were_made_while_a_server_was_away_are_removed_after_its_return(world):
    """It returns before its old copies are given up. The copies that stay are on different hosts."""
    (one, _), away = (
        [await world.add_server("10.0.0.1") for _ in range(2)],
        await world.add_server("10.0.0.2"),
    )
    await world.sql("update meta.servers set draining = true where host = '127.0.0.1'")
    await seal(world, 3, one, away)
    world.database.steady_since_s -= 3600
    await world.sql(
        "update meta.servers set last_seen = clock_timestamp() - interval '1 hour' where server = $1", away
    )

    desk = TicketDesk(world.chunks._desk.key, "c" * 32)
    repairer = Repairer(world.database, world.servers, Whole(), desk, None, 0.0)
    await repairer.run()
    assert await world.value("select count(*) from meta.replicas where state = 2") == 9
    await world.sql("update meta.servers set last_seen = clock_timestamp()")
    await repairer.run()
    assert await world.value("select count(*) from meta.replicas where state = 6") == 3
    assert await world.value("select count(*) from meta.replicas where state = 2 and server = $1", away) == 3


async def test_files_from_the_time_with_one_machine_get_a_copy_on_the_second_one(world, monkeypatch):
    """Otherwise, they would be lost with the first one."""
    await world.sql("update meta.servers set draining = true")
    one, two = [await world.add_server("10.0.0.1") for _ in range(2)]
    await seal(world, 3, one, two)
    desk = TicketDesk(world.chunks._desk.key, "c" * 32)
    repairer = Repairer(world.database, world.servers, Whole(), desk, None, 0.0)
    while await repairer.run():
        pass
    assert await world.value("select count(*) from meta.replicas") == 6
    new = await world.add_server("10.0.0.2")
    while await repairer.run():
        pass
    good = "select count(*) from meta.replicas where state = 2"
    assert (await world.value(good), await world.value(f"{good} and server = $1", new)) == (6, 3)
    assert await world.value("select count(*) from meta.replicas where state = 6") == 3
    await seal(world, 1, one, two)  # the new machine had just failed its writer
    assert not await repairer.run()
    monkeypatch.setattr(spreading, "EVERY_S", 0.0)  # a day later
    await repairer.run()
    assert await world.value(f"{good} and server = $1", new) == 4


async def test_files_on_a_full_machine_get_a_copy_on_the_new_one(world):
    """A full machine is the usual reason to add another one."""
    await world.sql("update meta.servers set draining = true")
    one, two = [await world.add_server("10.0.0.1") for _ in range(2)]
    await seal(world, 3, one, two)
    await world.sql('update meta.servers set "full" = true')
    new = await world.add_server("10.0.0.2")
    desk = TicketDesk(world.chunks._desk.key, "c" * 32)
    repairer = Repairer(world.database, world.servers, Whole(), desk, None, 0.0)
    while await repairer.run():
        pass
    assert await world.value("select count(*) from meta.replicas where state = 2 and server = $1", new) == 3


async def test_chunks_that_no_server_has_do_not_keep_others_from_being_looked_for(world):
    await seal(world, 3)
    await world.sql("update meta.chunks set state = 3")
    assert len({await world.value(repair._DAMAGED, 1) for _ in range(100)}) == 3
