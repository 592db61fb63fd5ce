"""The cluster clock in the database: before a server has noticed a leap, with two servers, and after an upgrade."""

from datetime import timedelta

import asyncpg
import pytest

from cloudverge_auth.services import PACKAGE
from cloudverge_metaserver.app import prepare_database
from cloudverge_wire import clusterclock, migrate
from cloudverge_wire.clusterclock import ClockKeeper
from cloudverge_wire.clusterid import ensure_cluster, enter_history

pytestmark = pytest.mark.anyio

YEAR, HOUR, MINUTES = timedelta(days=365), timedelta(hours=1), timedelta(minutes=5)
SAVED = "(select valid_from from meta.clock)"
CRASH = "select setval('meta.clock_unsaved', 1)"
AGE = """
    update meta.clock set valid_from = valid_from - $1::interval, valid_until = valid_until - $1::interval,
        uptime_s = uptime_s - extract(epoch from $1::interval)
"""
# A test cannot move the date of this PostgreSQL. To SQL, an opposite change of all shifts is the same.
LEAP = """
    with periods as (update meta.clock_periods set shift = shift - $1::interval, seen_shift = seen_shift - $1::interval)
    update meta.clock set shift = shift - $1::interval
"""


@pytest.fixture
async def connection(database, anyio_backend):
    connection = await asyncpg.connect(database)
    yield connection
    await connection.close()


@pytest.fixture
async def running(database, connection):
    await prepare_database(database)
    await ClockKeeper("meta").check(connection)
    return connection


async def behind(connection, clock="meta.now()") -> timedelta:
    return await connection.fetchval(f"select pg_catalog.now() - {clock}")


@pytest.mark.parametrize("leap", [YEAR, -YEAR])
async def test_a_leap_does_not_move_the_cluster_clock_also_before_a_server_has_noticed_it(running, leap):
    await running.execute(LEAP, leap)
    assert abs(await behind(running)) < MINUTES
    await ClockKeeper("meta").check(running)
    assert abs(await behind(running)) < MINUTES
    assert abs(await behind(running, "meta.date_of(meta.now())")) < MINUTES


async def test_servers_on_two_machines_count_a_leap_once(running, monkeypatch):
    monkeypatch.setattr(clusterclock, "CHECK_EVERY_S", 0.0)
    servers = {"one": ClockKeeper("meta"), "other": ClockKeeper("meta")}
    for leap in (timedelta(0), YEAR, timedelta(0)):
        await running.execute(LEAP, leap)
        for machine, clock in servers.items():
            monkeypatch.setattr(clusterclock, "boot_id", lambda machine=machine: machine)
            await clock.check(running)
    assert await running.fetchval("select count(*) from meta.clock_periods") == 2
    assert abs(await behind(running)) < MINUTES


@pytest.fixture
async def resting(running, monkeypatch):
    """A keeper that has not saved the last hour. Other tests commit all the time, so it is shown only our commits."""
    monkeypatch.setattr(clusterclock, "CHECK_EVERY_S", 0.0)
    monkeypatch.setattr(
        clusterclock, "_READ", clusterclock._READ.replace("pg_current_snapshot()", "(table commits)")
    )
    await running.execute("create temporary table commits as select 0 as count")
    keeper = ClockKeeper("meta")
    await keeper.check(running)
    await running.execute(AGE, HOUR)
    await keeper.check(running, may_rest=True)
    assert await behind(running, SAVED) >= HOUR
    assert abs(await behind(running)) < MINUTES
    return keeper


async def test_moving_the_window_at_rest_is_no_write(running, resting):
    await running.execute(CRASH)
    async with running.transaction():
        await resting.check(running, may_rest=True)
        assert await running.fetchval("select pg_current_xact_id_if_assigned()") is None
    assert abs(await behind(running)) < MINUTES


@pytest.mark.parametrize("leap", [YEAR, -YEAR, HOUR / 2, -HOUR / 2])
async def test_a_leap_does_not_move_a_clock_that_rests(running, resting, leap):
    await running.execute(LEAP, leap)
    assert abs(await behind(running)) < MINUTES
    await resting.check(running, may_rest=True)
    assert abs(await behind(running, SAVED)) < MINUTES


@pytest.mark.parametrize("reason", ["a request", "a commit", "its age"])
async def test_a_clock_that_rests_is_saved(running, resting, monkeypatch, reason):
    if reason == "a request":
        monkeypatch.setattr(clusterclock, "CHECK_EVERY_S", 1000.0)
    elif reason == "a commit":
        await running.execute("update commits set count = 1")
    else:
        await running.execute(AGE, HOUR)
    await resting.check(running, may_rest=reason != "a request")
    assert abs(await behind(running, SAVED)) < MINUTES


async def test_a_power_failure_loses_the_unsaved_time_and_adds_none(running, resting, monkeypatch):
    await running.execute(CRASH)
    monkeypatch.setattr(clusterclock, "boot_id", lambda: "the next one")
    await ClockKeeper("meta").check(running)
    assert abs(await behind(running) - HOUR) < MINUTES


async def test_a_new_history_does_not_take_the_unsaved_time_for_a_counter(running, resting):
    await running.execute("update public.cluster set history = repeat('1', 32)")
    await enter_history(running, "meta", await ensure_cluster(running), "select")
    assert await running.fetchval("select count(*) from meta.histories") == 2
    assert abs(await behind(running)) < MINUTES


async def test_no_column_of_the_metaserver_takes_the_date_as_its_default(running):
    await running.execute("set search_path to meta, pg_catalog")
    found = await running.fetch(
        "select distinct table_name from information_schema.columns "
        "where table_schema = 'meta' and column_default ~ 'pg_catalog.(now|clock_timestamp)|CURRENT_'"
    )
    assert {row[0] for row in found} == {"histories", "migrations"}, "write: default meta.now()"


async def migrate_without_the_clock(connection, package, schema, monkeypatch):
    known = migrate.load_migrations(package)
    first = next(at for at, each in enumerate(known) if each.name.endswith("_clock.sql"))
    await ensure_cluster(connection)
    with monkeypatch.context() as patch:
        patch.setattr(migrate, "load_migrations", lambda _: known[:first])
        await migrate.migrate(connection, package, schema)


async def test_time_has_stood_still_for_a_backup_of_a_release(connection, monkeypatch):
    await migrate_without_the_clock(connection, "cloudverge_metaserver", "meta", monkeypatch)
    await migrate_without_the_clock(connection, PACKAGE, "auth", monkeypatch)
    await connection.execute("""
        insert into meta.backups (name, taken_at, keeps_until) values
            ('own', now() - interval '9 days', now()),
            ('of a wrong date', now() + interval '1 year', now() + interval '2 years');
        insert into auth.signing_keys (kid, private, created_at) values ('key', '', now() - interval '9 days')
    """)
    for package, schema, clock in (
        ("cloudverge_metaserver", "meta", "now"),
        (PACKAGE, "auth", "cluster_time"),
    ):
        await migrate.migrate(connection, package, schema)
        await ClockKeeper(schema).check(connection)
        assert abs(await behind(connection, f"{schema}.{clock}()") - timedelta(days=9)) < MINUTES
        assert abs(await behind(connection, f"{schema}.date_of({schema}.{clock}())")) < MINUTES
    assert await connection.fetchval("select max(taken_at) <= meta.now() from meta.backups")


async def test_an_upgrade_under_a_date_that_is_behind_changes_no_stored_time(connection, monkeypatch):
    await migrate_without_the_clock(connection, "cloudverge_metaserver", "meta", monkeypatch)
    await connection.execute("""
        insert into meta.servers (uuid, host, frame_port, http_url, receipt_key, registered_at, last_seen)
            values ('u', 'h', 1, '', '', now() - interval '9 days', now() + interval '4 days');
        insert into meta.backups (name, taken_at, keeps_until) values
            ('old', now() - interval '2 days', now()), ('new', now() + interval '3 days', now() + interval '9 days')
    """)
    query = "select array_agg(taken_at order by name) from meta.backups"
    before = await connection.fetchval(query)
    await migrate.migrate(connection, "cloudverge_metaserver", "meta")
    assert await connection.fetchval(query) == before


async def test_an_upgrade_brings_the_plans_of_a_wrong_date_back(connection, monkeypatch):
    await migrate_without_the_clock(connection, "cloudverge_metaserver", "meta", monkeypatch)
    await connection.execute("""
        insert into meta.backups (name, taken_at, keeps_until) values ('own', now(), now());
        insert into meta.buckets (bucket) values ('b');
        insert into meta.objects (chunk, bucket, state, size_bytes, due_at) values
            (1, 'b', 2, 1, now() + interval '1 year'), (2, 'b', 6, 1, now() + interval '1 year')
    """)
    await migrate.migrate(connection, "cloudverge_metaserver", "meta")
    waits = await connection.fetchval(
        "select array_agg(due_at - meta.now() order by chunk) from meta.objects"
    )
    assert waits == [timedelta(hours=1), timedelta(days=7)]
