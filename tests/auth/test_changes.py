"""A server that waits at one auth server hears of a change at any other one."""

import asyncio

import pytest

from cloudverge_auth import changes
from tests.fixtures.waiting import until

pytestmark = pytest.mark.anyio


async def poll(auth, version=""):
    answer = await auth.as_server("GET", f"/v1/revocations?keys=true&wait_s=20&version={version}")
    return answer.json()


async def waiting_at(auth):
    """A request that has read the state. If nothing wakes it, it answers with that state."""
    await until(lambda: auth.services.changes.is_listening)
    began, wait = asyncio.Event(), auth.services.changes.wait

    def note(count, within_s):
        if within_s == 20:
            began.set()
        return wait(count, within_s)

    auth.services.changes.wait = note
    request = asyncio.create_task(poll(auth, (await poll(auth))["version"]))
    await began.wait()
    return request


async def test_a_revocation_and_a_new_key_answer_a_waiting_server(start_auth, monkeypatch):
    monkeypatch.setattr(changes, "PROBE_WITHIN_S", 60)  # a slow probe would wake the request, too
    one, two = await start_auth(), await start_auth()
    ann, _ = await one.sign_up(), await one.sign_up("bob")
    team = await ann.team(bob="editor")
    request = await waiting_at(two)
    await ann.do("DELETE", f"/v1/spaces/{team}/members/bob")
    assert str(team) in (await request)["spaces"]
    request = await waiting_at(two)
    new = await one.services.keys.rotate()
    assert new in (await request)["keys"]["published"]


async def test_a_change_whose_notification_is_lost_with_the_connection_is_found(auth):
    space = await (await auth.sign_up()).space()
    await auth.sql("alter table spaces disable trigger notify_change")
    request = await waiting_at(auth)
    await auth.sql("update spaces set epoch_raised_at = now()")
    await auth.sql(
        "select pg_terminate_backend(pid) from pg_stat_activity"
        " where application_name = $1 and datname = current_database()",
        changes.CONNECTION_NAME,
    )
    assert str(space) in (await request)["spaces"]
    await until(lambda: auth.services.changes.is_listening, "auth listens again")


async def test_a_database_that_falls_silent_brings_the_polling_back(dsn_file, monkeypatch):
    monkeypatch.setattr(changes, "PROBE_EVERY_S", 0.01)
    answers, watched = asyncio.Event(), changes.Changes()
    answers.set()
    running = asyncio.create_task(watched.run(dsn_file.read_text().strip(), lambda _: answers.wait()))
    await until(lambda: watched.is_listening)
    assert not await watched.wait(watched.count, 0.01)
    answers.clear()
    assert await watched.wait(watched.count, 3600)
    assert await watched.wait(watched.count, 3600)
    running.cancel()


async def test_the_probe_notices_a_history_that_another_server_has_begun(start_auth):
    auth = await start_auth()
    assert not auth.services.history_ended.is_set()
    await auth.sql("update public.cluster set history = repeat('1', 32)")
    await auth.services.history_ended.wait()
