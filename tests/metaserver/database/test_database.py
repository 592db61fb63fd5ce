"""Which errors mean that the database was away. Until it is back for a while, no silent chunkserver counts as lost."""

import asyncio
import time
from contextlib import AsyncExitStack

import pytest

from cloudverge_metaserver.database import database as module
from cloudverge_metaserver.database.database import Database
from cloudverge_protocol.errors import Unavailable

pytestmark = pytest.mark.anyio


@pytest.fixture
async def database(meta_database):
    made = Database(meta_database, size=3)
    await made.open()
    made.steady_since_s = 1.0
    yield made
    await made.close()


async def test_no_session_could_be_renewed_while_the_process_was_frozen(database, monkeypatch):
    await database.keep_time()
    frozen_s = time.monotonic()
    assert database.renewable_since_s < frozen_s
    monkeypatch.setattr("cloudverge_metaserver.database.database.STALL_S", 0)
    await database.keep_time()
    monkeypatch.undo()
    assert database.renewable_since_s >= frozen_s


async def test_a_lock_that_another_request_holds_is_no_absence(database):
    async with database.transaction() as holder:
        await holder.execute("select pg_advisory_xact_lock(1)")
        for setting in ("lock_timeout", "statement_timeout"):
            with pytest.raises(Unavailable):
                async with database.transaction() as other:
                    await other.execute(f"set local {setting} = 50")
                    await other.execute("select pg_advisory_xact_lock(1)")
    assert database.steady_since_s == 1.0


async def test_waiting_for_a_connection_in_vain_is_no_absence_while_others_are_answered(
    database, monkeypatch
):
    async def use():
        async with database.connection():
            pass

    async with AsyncExitStack() as stack:
        for _ in range(3):
            await stack.enter_async_context(database.connection())
        monkeypatch.setattr(module, "ACQUIRE_TIMEOUT_S", 0.5)
        waiting = asyncio.create_task(use())
        await asyncio.sleep(0)
        monkeypatch.setattr(module, "ACQUIRE_TIMEOUT_S", 60)  # other requests were answered within this time
        with pytest.raises(Unavailable):
            await waiting
    assert database.steady_since_s == 1.0


async def test_a_database_that_answers_no_request_is_absent(database, monkeypatch):
    async with AsyncExitStack() as stack:
        for _ in range(3):
            await stack.enter_async_context(database.connection())
        monkeypatch.setattr(module, "ACQUIRE_TIMEOUT_S", 0.5)
        with pytest.raises(Unavailable):
            async with database.connection():
                pass
    assert database.steady_since_s > 1.0


async def test_a_lost_connection_is_an_absence(database):
    with pytest.raises(Unavailable):
        async with database.connection() as connection:
            await connection.execute("select pg_terminate_backend(pg_backend_pid())")
    assert database.steady_since_s > 1.0


async def test_requests_that_wait_for_a_busy_space_leave_the_connections_to_others(database):
    async def change():
        async with database.on_space(1):
            pass

    async with database.on_space(1):
        waiting = [asyncio.ensure_future(change()) for _ in range(10)]
        await asyncio.sleep(0.1)
        async with database.on_space(2) as connection:
            assert await connection.fetchval("select 1") == 1
    await asyncio.gather(*waiting)
