"""Contents of deleted files stay for as long as a backup needs them, unless the chunkservers get full."""

import pytest

from cloudverge_embedded.backup.holds import holds_in
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.database.restored import RAISE_COUNTERS
from cloudverge_metaserver.upkeep.deadchunks import Deletion
from cloudverge_metaserver.upkeep.history.thinning import Thinning
from cloudverge_protocol.messages import Empty
from cloudverge_protocol.operations import ChunkDone, Unlink
from tests.metaserver.upkeep.test_repair import seal

pytestmark = pytest.mark.anyio

DELETED = 4
GIB = 1 << 30
SIZE = 30 << 20


class Obedient:
    """Chunkservers that do everything at once."""

    async def call(self, *_arguments, **_options):
        return Empty()


@pytest.fixture
def delete(world):
    """Ends the holds that must give way, and runs a pass of the deletion."""
    job = Deletion(
        world.database, world.servers, Obedient(), TicketDesk(world.chunks._desk.key, "c" * 32), 0.0
    )

    async def run():
        thinning = Thinning(world.database, world.servers, "none")
        while await thinning.run():
            pass
        await job.run()

    return run


async def chunk_with_a_file(mount, name):
    (grant,) = await mount.allocate()
    file = mount.create(1, name)
    await mount.do(file, mount.write(file.ino, grant, SIZE), receipts=mount.receipts(grant, SIZE))
    await mount.do(ChunkDone(grant.chunk))
    await mount.world.sql(
        "update meta.chunks set state = 2, sealed_length = $2 where chunk = $1 returning 1", grant.chunk, SIZE
    )
    return grant.chunk, Unlink(1, name, file.ino, False, 1)


async def back_up(world, name, *, automatic=False):
    """Everything else happened some minutes before."""
    await world.sql(
        "update meta.chunks set idle_since = idle_since - interval '5 min', "
        "created_at = created_at - interval '5 min' returning 1"
    )
    await world.sql(
        "update meta.backups set taken_at = taken_at - interval '5 min', "
        "finished_at = finished_at - interval '5 min' returning 1"
    )
    await world.sql(
        """insert into meta.backups (name, automatic, keeps_until, finished_at)
            values ($1, $2, clock_timestamp() + interval '1 day', clock_timestamp()) returning 1""",
        name,
        automatic,
    )


async def is_deleted(world, chunk):
    return await world.value("select state from meta.chunks where chunk = $1", chunk) == DELETED


async def test_a_chunk_is_kept_for_backups_that_were_made_while_it_was_in_use(world, mount, delete):
    before, unlink_before = await chunk_with_a_file(mount, b"deleted before the backup")
    needed, unlink_needed = await chunk_with_a_file(mount, b"deleted after it")
    await mount.do(unlink_before)
    await back_up(world, "one")
    later, unlink_later = await chunk_with_a_file(mount, b"made after it")
    await mount.do(unlink_needed, unlink_later)
    await delete()
    assert [await is_deleted(world, chunk) for chunk in (before, needed, later)] == [True, False, True]
    await world.sql("update meta.backups set keeps_until = clock_timestamp() returning 1")
    await delete()
    assert await is_deleted(world, needed)


async def test_daily_backups_give_way_when_the_chunkservers_get_full_but_manual_ones_do_not(
    world, mount, delete
):
    chunks = []
    for name, automatic in (("daily", True), ("manual", False)):
        chunk, unlink = await chunk_with_a_file(mount, name.encode())
        await back_up(world, name, automatic=automatic)
        await mount.do(unlink)
        chunks.append(chunk)
    await world.sql("update meta.spaces set replicas = 1 returning 1")
    one, other = [row["server"] for row in await world.sql("select server from meta.servers")]
    for server, deleted in (
        (one, [False, False]),
        (other, [True, False]),
    ):  # one full server alone changes nothing
        await world.sql(
            "update meta.servers set free_bytes = $1 where server = $2 returning 1", GIB // 4, server
        )
        await delete()
        assert [await is_deleted(world, chunk) for chunk in chunks] == deleted


async def test_servers_that_are_away_are_not_full(world):
    world.servers.copies = 2
    await world.sql("update meta.servers set last_seen = now() - interval '1 h' returning 1")
    world.database.steady_since_s -= 10_000
    assert not await world.servers.is_full()
    await world.sql("update meta.servers set last_seen = now(), free_bytes = 0 returning 1")
    assert await world.servers.is_full()


async def test_the_hold_of_a_restore_gives_way_but_not_for_bytes_that_lost_changes_have_stored(
    world, mount, delete
):
    files = [await chunk_with_a_file(mount, name) for name in (b"sealed", b"open", b"appended to")]
    chunks = [chunk for chunk, _ in files]
    await mount.do(*(unlink for _, unlink in files))
    await world.sql("update meta.chunks set sealed_length = null where chunk > $1 returning 1", chunks[0])
    await world.sql("insert into meta.backups (name, keeps_until) values ('running', 'infinity') returning 1")
    async with world.database.transaction() as connection:
        await connection.execute(RAISE_COUNTERS)
    for chunk, length in zip(chunks, (SIZE, SIZE, SIZE + 100), strict=True):
        await world.sql(
            "update meta.chunks set sealed_length = $2 where chunk = $1 returning 1", chunk, length
        )
    await delete()
    assert [await is_deleted(world, chunk) for chunk in chunks] == [False, False, False]
    await world.sql("update meta.servers set free_bytes = $1 returning 1", GIB // 4)
    await delete()
    assert [await is_deleted(world, chunk) for chunk in chunks] == [True, True, False]


async def test_the_size_of_a_hold_includes_deleted_files_that_share_their_chunk(world):
    await seal(world, 1, await world.add_server())
    await world.sql(
        "update meta.chunks set limit_bytes = 60 << 20, sealed_length = 60 << 20, live_bytes = 10 << 20"
    )
    await world.sql("insert into meta.backups (name, keeps_until) values ('b', now() + interval '1 day')")
    async with world.database.connection() as connection:
        [hold] = await holds_in(connection)
    assert "up to 50 MiB" in hold.what
