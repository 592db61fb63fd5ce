"""Repair of chunks with lost blocks on real PostgreSQL. The chunkservers are models that know their damaged blocks."""

import pytest

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.counts import count_chunks
from cloudverge_metaserver.chunks.seal import Sealer
from cloudverge_metaserver.upkeep.repairs.lostfiles import (
    LostFiles,
    count_lost_in_history,
    files_with_lost_blocks,
)
from cloudverge_metaserver.upkeep.repairs.repair import Repairer
from cloudverge_metaserver.upkeep.repairs.serverremoval import Removal
from cloudverge_protocol.errors import ChunkFault, Code, Unavailable
from cloudverge_protocol.ids import BLOCK_BYTES, ROOT_INODE
from cloudverge_protocol.messages import Digest, FrameType, ReplicaState, ReplicaStates, ReplicaVerified
from tests.metaserver.conftest import keep_history

pytestmark = pytest.mark.anyio
BLOCKS = 4
LENGTH = BLOCKS * BLOCK_BYTES
GOOD, BAD = 2, 4


class Site:
    """One open chunk on two servers. Its file N is block N. ``bad`` has the damaged blocks of each replica."""

    def __init__(self, world, mount):
        self.world, self.mount = world, mount
        self.bad, self.away, self.failing, self.reads = {}, set(), set(), 0
        desk = TicketDesk(world.chunks._desk.key, "c" * 32)
        self.sealer = Sealer(world.database, self, desk)
        self.repairer = Repairer(world.database, world.servers, self, desk, self.sealer, 0.0)

    async def fill(self):
        await keep_history(self.world)
        (self.grant,) = await self.mount.allocate()
        self.chunk, (self.one, self.two) = self.grant.chunk, [place.server for place in self.grant.places]
        self.bad = {self.one: set(), self.two: set()}
        self.files = [self.mount.create(ROOT_INODE, b"%d" % block) for block in range(BLOCKS)]
        await self.mount.do(*self.files)
        for block in range(BLOCKS):
            await self.write(block, block)

    async def write(self, file, block):
        write = self.mount.write(self.files[file].ino, self.grant, BLOCK_BYTES, block * BLOCK_BYTES)
        await self.mount.do(write, receipts=self.mount.receipts(self.grant, LENGTH))

    async def damage(self, server, *blocks):
        self.bad[server] |= {*blocks}
        await self.world.sql("update meta.replicas set state = 4 where server = $1 and state = 2", server)

    async def lose(self, server):
        self.away.add(server)
        self.world.database.steady_since_s -= 3600
        await self.world.sql(
            "update meta.servers set last_seen = now() - interval '1 h' where server = $1", server
        )

    async def settle(self):
        for _ in range(3):
            for server in self.world.keys.keys() - self.away:
                await self.world.beat(server)
            await self.repairer.run()
            await LostFiles(self.world.database).run()

    async def replicas(self):
        return dict(await self.world.sql("select server, state from meta.replicas"))

    def state(self, server):
        if server not in self.bad:
            return ReplicaState(self.chunk, "ABSENT", 0, 0)
        if not (bad := tuple(sorted(self.bad[server]))):
            return ReplicaState(self.chunk, "SEALED", 2, LENGTH)
        return ReplicaState(self.chunk, "DAMAGED", 2, bad[0] * BLOCK_BYTES, held_length=LENGTH, bad=bad)

    async def call(self, place, kind, message, reply, timeout_s=0.0):
        server = place.server
        if server in self.away:
            raise Unavailable(Code.UNREACHABLE, "it is away")
        if kind == FrameType.REPLICA_DIGEST:
            return Digest(1, LENGTH, (7,) * BLOCKS)
        if kind == FrameType.REPLICA_STAT:
            return ReplicaStates((self.state(server),))
        if kind == FrameType.REPLICA_VERIFY:
            self.reads += 1
            return ReplicaVerified(LENGTH, tuple(self.bad[server]))
        if kind == FrameType.REPLICA_FETCH:
            holders = ({server, *(each.server for each in message.sources)} - self.away) & self.bad.keys()
            lacking = {*range(BLOCKS)}.intersection(*(self.bad[each] for each in holders))
            if server in self.failing or lacking - {*message.lost}:
                raise ChunkFault(Code.DAMAGED, "no source has a good copy")
            self.bad[server] = lacking
        return self.state(server)


@pytest.fixture
async def unsealed(world, mount):
    site = Site(world, mount)
    await site.fill()
    return site


@pytest.fixture
async def site(unsealed):
    await unsealed.sealer.seal(1, unsealed.chunk)
    return unsealed


async def test_good_blocks_are_copied_and_a_server_that_returns_makes_all_copies_whole(site, world):
    third = await world.add_server()
    await site.lose(site.two)
    await site.damage(site.one, 1)
    await site.settle()
    assert site.bad[third] == {1}
    assert await site.replicas() == {site.one: BAD, site.two: GOOD, third: BAD}
    site.away.clear()
    await site.settle()
    assert [site.bad[server] for server, state in (await site.replicas()).items() if state == GOOD] == [
        set()
    ] * 2
    counts = await count_chunks(world.database)
    assert (counts.unavailable, counts.incomplete) == (0, 0)
    assert await world.value("select count(*) from meta.partial_chunks") == 0


async def test_each_copy_gets_the_blocks_that_only_the_other_one_has_also_after_later_damage(site):
    await site.damage(site.one, 0, 1)
    await site.damage(site.two, 1, 2)
    await site.settle()
    assert site.bad == {site.one: {1}, site.two: {1}}
    reads = site.reads
    await site.settle()
    assert site.reads == reads, "unchanged replicas are not read again and again"
    await site.damage(site.two, 3)
    await site.settle()
    assert site.bad == {site.one: {1}, site.two: {1}}


async def test_the_alarm_names_the_file_and_lasts_while_a_present_file_needs_the_block(site, world):
    await site.damage(site.one, 1)
    await site.damage(site.two, 1)
    for file, block, needing in ((0, 0, [1]), (1, 0, []), (3, 1, [3])):
        await site.write(file, block)
        await site.settle()
        counts = await count_chunks(world.database)
        assert await files_with_lost_blocks(world.database, 1) == [site.files[each].ino for each in needing]
        assert (counts.unavailable, counts.incomplete, counts.missing_bytes) == (
            len(needing),
            len(needing),
            0,
        )
        assert counts.unreadable_spaces == ({1} if needing else set())
        assert await count_lost_in_history(world.database) == (not needing)


async def test_a_drain_ends_when_enough_others_have_the_good_blocks_and_deletes_nothing(site, world):
    removal, third = Removal(world.database, world.servers), await world.add_server()
    await site.damage(site.one, 1)
    await site.damage(site.two, 1, 2)
    site.failing.update((site.two, third))
    await removal.drain(site.one)
    await site.settle()
    assert (await removal.drain(site.one)).chunks == 1, "no server has stored a partial copy"
    fourth = await world.add_server()
    await site.settle()
    assert (site.bad[fourth], (await removal.drain(site.one)).chunks) == ({1}, 1)
    site.failing.clear()
    await site.settle()
    left = await removal.remove(site.one, dead=False)
    assert (left.removed, left.chunks, left.only_copies, left.damaged_chunks) == (True, 0, 0, 1)
    assert (await site.replicas())[site.one] == BAD


async def test_a_restart_of_a_server_with_a_partial_copy_causes_no_further_copy(site, world):
    third = await world.add_server()
    await site.damage(site.one, 1)
    await site.damage(site.two, 1)
    await site.settle()
    site.away.add(site.two)
    await site.settle()
    assert third not in site.bad


async def test_partial_copies_that_a_restored_database_does_not_list_are_found(site, world):
    third = await world.add_server()
    await site.damage(site.one)
    await site.damage(site.two)
    site.bad = {third: {1}}
    await site.settle()
    assert list(site.bad.values()) == [{1}, {1}]


@pytest.mark.parametrize(("other", "left"), [(2, set()), (1, {1})])
async def test_an_open_chunk_without_a_whole_copy_is_sealed_and_repaired(unsealed, world, other, left):
    site = unsealed
    await site.damage(site.one, 1)
    await site.damage(site.two, other, 3)
    await site.sealer.seal(1, site.chunk)
    await site.settle()
    assert await world.value("select sealed_length from meta.chunks where chunk = $1", site.chunk) == LENGTH
    assert site.bad == {site.one: left, site.two: left}


async def test_a_seal_waits_while_no_replica_has_stored_its_fence(unsealed):
    unfenced = {unsealed.one, unsealed.two}

    def state(server):
        return ReplicaState(unsealed.chunk, "OPEN", 2, LENGTH, lacks_fence=server in unfenced)

    unsealed.state = state
    for away in (set(), {unsealed.two}):
        unsealed.away = away
        with pytest.raises(Unavailable, match="no disk has stored the seal"):
            await unsealed.sealer.seal(1, unsealed.chunk)
    await unsealed.write(0, 1)
    unfenced.remove(unsealed.one)
    assert (await unsealed.sealer.seal(1, unsealed.chunk)).length == LENGTH
