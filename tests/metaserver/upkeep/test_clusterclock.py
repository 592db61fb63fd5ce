"""The cluster clock in the database: before a server has noticed a leap, with two servers, and after an upgrade."""

from datetime import timedelta

import asyncpg
import pytest

from cloudverge_auth.services import PACKAGE
from cloudverge_metaserver.app import prepare_database
from cloudverge_wire import clusterclock, migrate
from cloudverge_wire.clusterclock import ClockKeeper
from cloudverge_wire.clusterid import ensure_cluster

pytestmark = pytest.mark.anyio

YEAR, MINUTES = timedelta(days=365), timedelta(minutes=5)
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
            monkeypatch.setattr(clusterclock, "_boot_id", lambda machine=machine: machine)
            await clock.check(running)
    assert await running.fetchval("select count(*) from meta.clock_periods") == 2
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
