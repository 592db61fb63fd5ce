"""A database that lacks changes is noticed, and one that lacks nothing goes on."""

import shutil
from contextlib import AsyncExitStack
from unittest.mock import Mock, patch

import anyio
import pytest

from cloudverge_metaserver.app import prepare_database
from cloudverge_metaserver.chunks.connections import Links
from cloudverge_metaserver.database.continuity import Continuity
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.database.failovers import NOTE_TIMELINE, failover_problem
from cloudverge_protocol.errors import Denied, Unavailable
from cloudverge_protocol.messages import Empty, FrameType, Place
from cloudverge_wire.marks import Mark, MarkFile, Seen
from tests.fixtures.postgres import SETTINGS, PostgresServer, find_binaries
from tests.fixtures.wiring import accept_alone

pytestmark = pytest.mark.anyio


async def begun(database, history="one", file=None, stop=None):
    continuity = Continuity(database, history, file, stop or Mock(), accept_alone)
    await continuity.begin()
    return continuity


async def test_an_older_copy_never_catches_up_with_the_mark_of_a_chunkserver(world):
    first = await begun(world.database)
    first.committed(1, 0)
    await first.run()
    await (await begun(world.database)).check_server(b"key", Seen(first.mark), 0)
    await world.sql("update meta.marks set number = 1")
    second = await begun(world.database)
    for _ in range(3):
        second.committed(1, 0)
        await second.run()
    with pytest.raises(Denied, match="older copy"):
        await second.check_server(b"key", Seen(first.mark), 0)


async def test_a_new_history_is_accepted_and_one_that_has_ended_is_not(world):
    seen = Seen().after(Mark("one", "a", 1)).after(Mark("two", "b", 1))
    await (await begun(world.database, "three")).check_server(b"key", seen, 0)
    with pytest.raises(Denied, match="older copy"):
        await (await begun(world.database, "one")).check_server(b"key", seen, 0)


async def test_a_chunkserver_without_a_mark_is_refused_for_good_if_it_has_newer_chunks(world):
    key = await world.value("select receipt_key from meta.servers limit 1")
    last = await world.value("select nextval('meta.chunk_ids')")
    await (await begun(world.database)).check_server(key, Seen(), last)
    for _ in range(2):
        with pytest.raises(Denied, match="older copy"):
            await (await begun(world.database)).check_server(key, Seen(), last + 1)
        await world.value("select nextval('meta.chunk_ids')")
    await (await begun(world.database, "two")).check_server(key, Seen(), last + 1)


@pytest.mark.parametrize("kind", [FrameType.REPLICA_DELETE, FrameType.REPLICA_CLEAN])
async def test_nothing_is_deleted_on_a_chunkserver_that_has_not_reported(world, kind):
    links = Links(Mock(), None, world.servers.is_admitted)
    links._client = Mock(side_effect=AssertionError("it connects"))
    with pytest.raises(Unavailable, match="has not reported"):
        await links.call(Place(1, "", 0), kind, Empty(), Empty)


async def test_a_single_lost_commit_stops_the_metaserver_and_its_next_start(
    world, mount, meta_database, tmp_path
):
    stop = Mock()
    continuity = await begun(world.database, file=MarkFile(tmp_path / "mark"), stop=stop)
    for (key,) in await world.sql("select receipt_key from meta.servers"):
        assert continuity.confirmed_mark is None
        await continuity.check_server(key, Seen(), 0)
    continuity.committed(1, (await mount.do(mount.create(1, b"file"))).seq)
    await world.database._pool.expire_connections()
    await world.sql("update meta.spaces set seq = seq - 1")
    stop.assert_not_called()
    await world.database._pool.expire_connections()
    with pytest.raises(Unavailable, match="lost changes"):
        await world.value("select 1")
    stop.assert_called_once()
    world.database.check_connection = None
    with pytest.raises(Unavailable, match="older copy"):
        await begun(world.database, file=MarkFile(tmp_path / "mark"))


async def test_a_failover_begins_a_new_history_only_if_it_has_lost_changes(postgres):
    server, stop = PostgresServer(find_binaries()), Mock()
    data, copy = server.folder / "data", server.folder / "copy"

    async def promote():
        (data / "recovery.signal").touch()
        (data / "recovery.signal").chmod(0o666)
        (data / "postgresql.auto.conf").write_text("restore_command = 'false'\nhot_standby = off\n")
        server.start()
        await database._pool.expire_connections()

    async def warning():
        async with database.connection() as connection:
            await connection.execute(NOTE_TIMELINE)
            return await failover_problem(connection)

    async with AsyncExitStack() as stack:
        stack.callback(server.remove)
        stack.enter_context(patch.dict(SETTINGS, wal_level="replica"))
        server.start()
        dsn = server.create()
        ids, database = await prepare_database(dsn), Database(dsn)
        await database.open()
        stack.push_async_callback(database.close)
        continuity = await begun(database, ids.history, stop=stop)
        assert not await warning()
        server.stop()
        await promote()
        assert "failed over" in await warning()
        continuity.committed(1, 0)
        await continuity.run()
        assert await prepare_database(dsn) == ids

        server.stop()
        await anyio.run_process(["cp", "-a", data, copy])
        server.start()
        await database._pool.expire_connections()
        continuity.committed(1, 0)
        await continuity.run()
        server.stop()
        shutil.rmtree(data)
        copy.rename(data)
        await promote()
        continuity.committed(1, 0)
        with pytest.raises(Unavailable, match="lost changes"):
            await continuity.run()
        stop.assert_called_once()
        assert (await prepare_database(dsn)).history != ids.history
