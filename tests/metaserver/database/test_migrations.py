"""Migrations convert existing rows."""

import asyncpg
import pytest

from cloudverge_metaserver.database.clusterpolicy import (
    cluster_policy,
    default_policy,
    store_policy,
    store_start_option,
)
from cloudverge_protocol.codec import encode
from cloudverge_protocol.ids import CHUNK_BYTES
from cloudverge_protocol.inodes import Extent
from cloudverge_wire import migrate

pytestmark = pytest.mark.anyio
MIB = 1 << 20
FILE, FOLDER = 0o100644, 0o40755
PACKAGE = "cloudverge_metaserver"


async def test_holes_of_files_that_exist_are_counted(postgres, monkeypatch):
    migrations = migrate.load_migrations(PACKAGE)
    with postgres.database() as dsn:
        connection = await asyncpg.connect(dsn)
        with monkeypatch.context() as patch:
            patch.setattr(migrate, "load_migrations", lambda _: migrations[:5])
            await migrate.migrate(connection, PACKAGE, "meta")
        many = tuple(Extent(at * 100, 10 + at % 90, 1 << 40, at * 200) for at in range(70_000))
        files = {
            10: (FILE, 1 << 40, []),
            11: (FILE, 3 * MIB, [(Extent(0, 3 * MIB, 1, CHUNK_BYTES - 3 * MIB),)]),
            12: (FILE, 1 << 33, [(Extent(5, 70_000, 1, 0), Extent(80_000, 200, 2, 9)), many]),
            13: (FOLDER, 0, []),
        }
        for ino, (mode, size, regions) in files.items():
            await connection.execute(
                """insert into meta.inodes (space, ino, mode, uid, gid, nlink, size, atime_ns, mtime_ns, ctime_ns,
                btime_ns, version) values (1, $1, $2, 0, 0, 1, $3, 0, 0, 0, 0, 1)""",
                ino, mode, size,
            )  # fmt: skip
            for region, extents in enumerate(regions):
                await connection.execute(
                    "insert into meta.extents values (1, $1, $2, $3, $4, 1)",
                    ino, region, len(extents), b"\1" + encode(extents),
                )  # fmt: skip
        await migrate.migrate(connection, PACKAGE, "meta")
        holes = dict(await connection.fetch("select ino, hole_bytes from meta.inodes"))
        mapped = 70_200 + sum(extent.length for extent in many)
        assert holes == {10: 1 << 40, 11: 0, 12: (1 << 33) - mapped, 13: 0}
        await connection.close()


async def test_a_cluster_in_use_keeps_its_whole_log_and_the_time_of_its_trash(postgres, monkeypatch):
    migrations = migrate.load_migrations(PACKAGE)
    with postgres.database() as dsn:
        connection = await asyncpg.connect(dsn)
        with monkeypatch.context() as patch:
            patch.setattr(migrate, "load_migrations", lambda _: migrations[:27])
            await migrate.migrate(connection, PACKAGE, "meta")
        await connection.execute("insert into meta.spaces (space, replicas) values (1, 2)")
        await migrate.migrate(connection, PACKAGE, "meta")
        is_whole = await connection.fetchval("select one from meta.whole_log")
        policy = await default_policy(connection)
        await connection.close()
    assert is_whole
    assert policy == "all=1d,hourly=7d,daily=31d,weekly=365d,trash=7d"


@pytest.mark.parametrize(("hours", "policy"), [(None, "all=9d,trash=90d"), (48, "all=9d,trash=2d")])
async def test_the_rules_of_a_cluster_outlast_the_upgrade_and_only_a_new_start_option_changes_them(
    postgres, monkeypatch, hours, policy
):
    migrations, option = migrate.load_migrations(PACKAGE), "all=9d,trash=90d"
    with postgres.database() as dsn:
        connection = await asyncpg.connect(dsn)
        with monkeypatch.context() as patch:
            patch.setattr(migrate, "load_migrations", lambda _: migrations[:60])
            await migrate.migrate(connection, PACKAGE, "meta")
        await connection.execute(
            "insert into meta.shared_settings (settings) values ($1)", f'{{"retention": "{option}"}}'
        )
        await connection.execute("update meta.cluster_trash set chosen_hours = $1", hours)
        await migrate.migrate(connection, PACKAGE, "meta")
        found = [await cluster_policy(connection)]
        await store_policy(connection, "trash=1y")
        for given in (option, "trash=2y"):
            await store_start_option(connection, given)
            found.append(await cluster_policy(connection))
        await connection.close()
    assert found == [policy, "trash=1y", "trash=2y"]
