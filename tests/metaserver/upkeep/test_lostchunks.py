"""Chunks that a restore has lost are deleted from the chunkservers a week later."""

import pytest

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.database.witnesses import Witness, note_witness
from cloudverge_metaserver.upkeep.lostchunks import LostChunks
from cloudverge_protocol.ids import LIST_PARTS
from cloudverge_protocol.messages import Empty, FrameType, ReplicaListed

pytestmark = pytest.mark.anyio


class Chunkservers:
    """They have these chunks."""

    def __init__(self, *chunks):
        self.chunks = set(chunks)

    async def call(self, place, kind, message, reply, timeout_s=0.0):
        if kind == FrameType.REPLICA_DELETE:
            self.chunks.difference_update(message.chunks)
            return Empty()
        return ReplicaListed(tuple(chunk for chunk in self.chunks if chunk % LIST_PARTS == message.part))


async def test_chunks_that_the_database_does_not_know_are_deleted_a_week_after_the_last_restore(world, mount):
    (known,) = await mount.allocate()
    links = Chunkservers(known.chunk, 100, known.chunk + 1, 1 << 60)
    job = LostChunks(world.database, world.servers, links, TicketDesk(world.chunks._desk.key, "c" * 32))
    await job.run()
    await world.sql("insert into meta.lost_chunks values (50, now() - interval '8 days'), (100, now())")
    await job.run()
    await world.sql("update meta.lost_chunks set since = now() - interval '8 days'")
    async with world.database.connection() as connection:
        await note_witness(connection, Witness.DEVICE)
    await job.run()
    assert len(links.chunks) == 4
    await world.sql("delete from meta.witnesses")
    await job.run()
    assert links.chunks == {known.chunk}
    assert await world.value("select count(*) from meta.lost_chunks") == 0
