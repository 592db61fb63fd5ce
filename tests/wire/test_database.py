"""A pool survives restarts of the database, and an unavailable database is one kind of error."""

import asyncio
import socket
import time
from urllib.parse import urlsplit, urlunsplit

import asyncpg
import pytest

from cloudverge_protocol.errors import Code, ProtocolFault, Refused, Unavailable
from cloudverge_wire.database import (
    close_pool,
    connect,
    connection,
    hosts_of,
    open_pool,
    read_dsn,
    transaction,
)
from cloudverge_wire.dsn import for_asyncpg
from cloudverge_wire.jointoken import read_join_token

pytestmark = pytest.mark.anyio


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio", {"use_uvloop": True}


@pytest.fixture
async def open_one(database, anyio_backend):
    """Opens pools on the database of the test, and closes their connections at the end."""
    opened = []

    async def run(**options):
        opened.append(await open_pool(database, schema="public", **options))
        return opened[-1]

    yield run
    for pool in opened:
        await close_pool(pool, grace_s=0.1)


async def test_a_connection_returns_to_the_pool_without_a_further_request(open_one):
    used, other = await open_one(), await open_one()
    pid = await used.fetchval("select pg_backend_pid()")
    last = await other.fetchval("select query from pg_stat_activity where pid = $1", pid)
    assert last == "select pg_backend_pid()"


async def test_arrays_need_no_lookup_of_their_types(open_one):
    pool = await open_one(max_size=1)
    arrays = {
        "boolean": [True, None],
        "bytea": [b"\0,\xff", b""],
        "smallint": [-(2**15)],
        "integer": [[1, 2], [3, 4]],
        "bigint": [2**63 - 1],
        "float8": [0.1],
    }
    for name, array in arrays.items():
        assert await pool.fetchval(f"select $1::{name}[]", array) == array
    assert await pool.fetchval("select array[(1, 'a'::text)]") == [(1, "a")]
    lookups = "select count(*) from pg_prepared_statements where statement like $1"
    assert await pool.fetchval(lookups, "%pg_type%") == 0
    assert await pool.fetchval("select $1::float4[]", [0.5]) == [0.5]
    assert await pool.fetchval(lookups, "%pg_type%") == 1, "other types are looked up"


async def test_the_pool_works_again_after_a_crash_of_the_database(postgres, open_one):
    pool = await open_one()
    async with transaction(pool) as acquired:
        await acquired.execute("create table kept (id integer)")
    postgres.kill()
    try:
        for _ in range(3):
            with pytest.raises(Unavailable) as caught:
                async with connection(pool) as acquired:
                    await acquired.fetchval("select 1")
            assert caught.value.code == Code.UNAVAILABLE
    finally:
        postgres.start()
    async with connection(pool) as acquired:
        assert await acquired.fetchval("select count(*) from kept") == 0


async def test_a_dead_host_does_not_delay_the_connection_to_the_one_that_answers(database):
    parts = urlsplit(database)
    with socket.create_server(("127.0.0.1", 0)) as silent:  # accepts connections, and never says anything
        hosts = f"127.0.0.1:{silent.getsockname()[1]},127.0.0.1:1,{parts.hostname}:{parts.port}"
        both = urlunsplit(parts._replace(netloc=f"{parts.username}@{hosts}"))
        started = time.monotonic()
        acquired = await connect(f"{both}?target_session_attrs=read-write", timeout=20)
        assert time.monotonic() - started < 15, "it has waited for the time limit of the silent host"
    assert await acquired.fetchval("select 1") == 1
    await acquired.close()


def test_a_dsn_is_divided_into_its_hosts():
    assert hosts_of("postgresql://ann:secret@one,two:5433/cv?target_session_attrs=read-write") == [
        "postgresql://ann:secret@one/cv?target_session_attrs=read-write",
        "postgresql://ann:secret@two:5433/cv?target_session_attrs=read-write",
    ]
    assert hosts_of("postgresql:///cv") == ["postgresql:///cv"]


async def test_a_transaction_is_unavailable_and_rolled_back_when_its_connection_breaks(postgres, open_one):
    pool = await open_one()
    async with connection(pool) as acquired:
        await acquired.execute("create table kept (id integer)")
    with pytest.raises(Unavailable):
        async with transaction(pool) as acquired:
            await acquired.execute("insert into kept values (1)")
            pid = await acquired.fetchval("select pg_backend_pid()")
            await asyncio.to_thread(postgres.execute, f"select pg_terminate_backend({pid})")
            await acquired.fetchval("select pg_sleep(5)")
    async with connection(pool) as acquired:
        assert await acquired.fetchval("select count(*) from kept") == 0


async def test_an_exhausted_pool_is_unavailable_within_its_deadline(open_one, monkeypatch):
    pool = await open_one(max_size=1)
    async with connection(pool):
        monkeypatch.setattr("cloudverge_wire.database.ACQUIRE_WITHIN_S", 0.1)
        with pytest.raises(Unavailable):
            async with connection(pool):
                pass


async def test_opening_a_pool_fails_when_the_database_does_not_answer():
    with pytest.raises(Unavailable):
        await open_pool("postgresql://nobody@127.0.0.1:1/none", schema="public", wait_s=0.3)


async def test_closing_a_pool_ends_connections_that_are_still_used(open_one):
    pool = await open_one()
    acquired = await pool.acquire()
    await close_pool(pool, grace_s=0.1)
    with pytest.raises(asyncpg.InterfaceError):
        await acquired.fetchval("select 1")


def test_the_dsn_is_read_from_a_file(tmp_path):
    path = tmp_path / "dsn"
    with pytest.raises(ProtocolFault, match="cannot read"):
        read_dsn(path)
    path.write_text(" \n")
    with pytest.raises(ProtocolFault, match="empty"):
        read_dsn(path)
    path.write_text("postgresql://x\n")
    assert read_dsn(path) == "postgresql://x"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_files_of_a_server_may_be_saved_on_windows(tmp_path, encoding):
    dsn, path = "postgresql://meta:secret@db.example.org/cloudverge", tmp_path / "secret"
    path.touch(0o600)
    path.write_bytes(f"{dsn}\r\n".encode(encoding))
    assert read_dsn(path) == read_join_token(path) == dsn


def test_a_password_that_looks_like_a_port_and_a_parameter_is_refused():
    with pytest.raises(Refused, match="%3F"):
        for_asyncpg("postgresql://ann:hunter?a=b@db/cloudverge")
    for hosts in ("db:5432", "[::1]", "[::1]:5432,db"):
        assert for_asyncpg(f"postgresql://{hosts}/cloudverge?user=ann@db")


@pytest.mark.parametrize("mark", "/?#@[")
def test_a_password_that_breaks_its_url_is_refused_and_not_shown(mark):
    with pytest.raises(Refused, match="%2F") as refusal:
        for_asyncpg(f"postgresql://ann:hunter{mark}hunter@db/cloudverge")
    assert "hunter" not in refusal.value.message
    assert for_asyncpg(f"host=db user=ann password=a{mark}b") == f"postgresql://ann:a%{ord(mark):X}b@db/"
