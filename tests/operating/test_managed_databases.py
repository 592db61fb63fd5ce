"""PostgreSQL as providers offer it."""

import asyncio
from unittest.mock import AsyncMock, Mock
from urllib.parse import urlsplit

import asyncpg
import pytest

from cloudverge_embedded.database import check_service
from cloudverge_host import systemcas
from cloudverge_protocol.errors import Refused
from cloudverge_wire.dsn import for_asyncpg, for_libpq
from tests.fixtures.cluster import program
from tests.offsite.backups import Site


@pytest.mark.parametrize(
    ("given", "taken"),
    [
        (
            "postgres://a:b@h/d?channel_binding=require&options=a%3Db",
            "postgres://a:b@h/d?options=a%3Db&sslmode=require",
        ),
        ("hostaddr=192.0.2.1 dbname=d", "postgresql://192.0.2.1/d"),
        ("host=a,::1 port=5 dbname=d", "postgresql://a:5,[::1]:5/d"),
        ("postgresql:///d?host=/run&connect_timeout=3", "postgresql:///d?host=/run"),
        (
            r"host=h port=5 dbname=d user=a@b password='x \'?' keepalives=1",
            "postgresql://a%40b:x%20%27%3F@h:5/d",
        ),
    ],
)
def test_a_string_for_libpq_is_translated(given, taken):
    assert for_asyncpg(given) == taken


def test_the_cas_of_the_system_count_only_with_a_check_of_the_name():
    wanted = f"postgresql://h?sslmode=verify-full&sslrootcert={systemcas.bundle()}"
    assert {
        each("postgresql://h?sslmode=require&sslrootcert=system") for each in (for_asyncpg, for_libpq)
    } == {wanted}


def test_a_cluster_runs_with_such_a_string_and_goes_on_after_a_providers_upgrade(make_cluster, postgres):
    with postgres.database() as dsn:
        url = urlsplit(dsn)
        given = f"host={url.hostname} port={url.port} user={url.username} password='{url.password or ''}' "
        given += f"dbname={url.path[1:]} channel_binding=prefer connect_timeout=10 keepalives=1"
        cluster = make_cluster(1, 1, environment={"CLOUDVERGE_DSN": given})
        cluster.up()
        site = Site(cluster)
        site.set("--read-back", "none")
        site.run()
        cluster.down()

        async def give_it_another_identifier():  # as pg_upgrade does
            connection = await asyncpg.connect(dsn)
            await connection.execute(
                "update meta.histories set place = ''; update auth.histories set place = ''"
            )
            await connection.close()

        asyncio.run(give_it_another_identifier())
        cluster.up()
        assert "--take-over" in site.refusal("run")
        assert "100% of it" in program(
            "cv", "offsite", "set", "--take-over", "--read-back=all", "--dir", cluster.home
        )
        site.run()
        cluster.down()


def test_a_user_who_does_not_own_the_database_is_told_so(postgres):
    async def check(dsn):
        connection = await asyncpg.connect(dsn)
        try:
            await connection.execute("revoke create on schema public from public; set role pg_monitor")
            await check_service(connection)
        finally:
            await connection.close()

    with postgres.database() as dsn, pytest.raises(Refused, match="OWNER TO"):
        asyncio.run(check(dsn))


@pytest.mark.parametrize(("major", "remedy"), [(13, "14 or newer"), (16, "rds.logical_replication")])
def test_an_old_server_and_aurora_are_refused_with_the_remedy(major, remedy):
    connection = AsyncMock(get_server_version=lambda: Mock(major=major))
    connection.execute.side_effect = asyncpg.ObjectNotInPrerequisiteStateError(
        "wal_level must be set to 'logical'"
    )
    with pytest.raises(Refused, match=remedy):
        asyncio.run(check_service(connection))
