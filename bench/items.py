#!/usr/bin/env python3
"""items.py [--files N]: what the identity of files costs, beside release 3aa67781, which has no items.

It counts the SQL statements and the written rows for each saved file, with fixed batches. Then it migrates a space with
a million files and a tenth as many in the trash, and lists that trash before and after. Both versions of the metaserver
run in this program, without sockets. Ends with 1 if a count grows by more than 3 %.
"""

import argparse
import asyncio
import json
import stat
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import asyncpg

from cloudverge_metaserver.app import prepare_database
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_protocol.messages import Trash
from cloudverge_protocol.operations import Create, Link, Rename, Unlink
from cloudverge_protocol.retention import POLICY

ROOT, RELEASE, SAVES = Path(__file__).parents[1], "3aa67781", 200
sys.path.append(str(ROOT))  # after the folder of the release, if that is the one to run

from tests.fixtures.postgres import PostgresServer, find_binaries  # noqa: E402
from tests.metaserver.conftest import identity, make_world  # noqa: E402
from tests.releases.installed import CURRENT, install  # noqa: E402

# F is an old file, N a new name, and "|" ends a batch.
WAYS = {
    "create": "new N",
    "create and fsync": "new N |",
    "delete": "rm F",
    "save by rename": "new N | mv N F |",
    "vim": "mv F N, new F | rm N |",
    "git": "new index.lock, new N, ln N F.object, rm N, mv index.lock index | new head.lock, mv head.lock head |",
    "sqlite": "new journal | write journal | write index | rm journal",
}
# Each thousandth inode is the folder of the next ones. Of each 100 folders, 9 are deleted, and one has lost its files.
# Each hundredth file has two names. Some of the deleted files were restored.
FILL = """
    with item as (
        select 1000000000 + g as ino, case when g % 1000 = 0 then 16384 else 32768 end as kind, g,
            case when g % 1000 = 0 then 1 else 1000000000 + g - g % 1000 end as parent, ('file ' || g)::bytea as name,
            g / 1000 % 100 < 9 or g / 1000 % 100 = 9 and g % 1000 > 0 as deleted
        from generate_series(0, $1::int - 1) g
    ), inode as (
        select 1 as space, ino, kind + 493 as mode, 0 as uid, 0 as gid, 1 + (g % 100 = 0)::int as nlink, 0 as size,
            g as atime_ns, g as mtime_ns, g as ctime_ns, g as btime_ns, 0 as rdev, parent, 0 as entries,
            ''::bytea as target, 1 as version, 0 as hole_bytes, deleted, g from item
    ), inodes as (
        insert into meta.inodes ({0}) select {0} from inode where not deleted
    ), past_inodes as (
        insert into meta.past_inodes ({0}, until, deleted) select {0}, 2 + g, true from inode where deleted
    ), names as (
        insert into meta.dentries select 1, parent, name, ino, kind, 2 * ino::bigint, 1 from item where not deleted
        union all select 1, parent, name || ' link', ino, kind, 3 * ino::bigint, 1 from item
        where not deleted and kind = 32768 and g % 100 = 0
    ), log as (
        insert into meta.oplog (space, seq, session, incarnation, number, op) select 1, 2 + g, 0, 0, 0, name from item
    )
    insert into meta.past_dentries (space, parent, name, ino, kind, dentry, version, until, deleted, restored_file)
    select 1, parent, name, ino, kind, ino, 1, 2 + g, true, case when g % 5 = 1 then ino + 50000 end
    from item where deleted
""".format(
    "space, ino, mode, uid, gid, nlink, size, atime_ns, mtime_ns, ctime_ns, btime_ns, rdev, parent, entries, target,"
    " version, hole_bytes"
)
WRITTEN = (
    "select sum(n_tup_ins + n_tup_upd + n_tup_del)::int from pg_stat_user_tables where relname <> 'clock'"
)


class Saver:
    """Turns the commands of ``WAYS`` into batches."""

    def __init__(self, mount, grant):
        self.mount, self.grant, self.files, self.ops, self.now_ns = mount, grant, {}, [], 10**18

    async def run(self, text):
        for command in filter(str.strip, text.replace("|", ",|,").split(",")):
            if command == "|":
                reply = await self.mount.do(*self.ops)
                assert len(reply.seqs) == len(self.ops), reply
                self.ops = []
            else:
                self.add(*command.encode().split())

    def add(self, verb, name, other=b""):
        files, ids, now_ns = self.files, self.mount.ids, self.now_ns
        if verb == b"new":
            files[name] = next(ids)
            self.ops.append(Create(1, name, files[name], next(ids), stat.S_IFREG, 0, 0, now_ns))
        if verb in (b"new", b"write"):
            self.ops.append(self.mount.write(files[name], self.grant, 100))
        elif verb == b"rm":
            self.ops.append(Unlink(1, name, files.pop(name), False, now_ns))
        elif verb == b"ln":
            self.ops.append(Link(files[name], 1, other, next(ids), now_ns))
        else:
            self.ops.append(
                Rename(1, name, 1, other, files[name], files.get(other, 0), 0, False, next(ids), 0, now_ns)
            )
            files[other] = files.pop(name)


async def written_rows(dsn):
    """Connections report their counts when they end."""
    connection = await asyncpg.connect(dsn)
    others = "select count(*) from pg_stat_activity where application_name = 'cloudverge-metaserver'"
    while await connection.fetchval(others):  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    count = await connection.fetchval(WRITTEN)
    await connection.close()
    return count


async def count(dsn):
    await prepare_database(dsn)
    found, statements = {}, []
    for method in ("execute", "executemany", "fetch", "fetchrow", "fetchval"):

        def counted(self, query, *arguments, original=getattr(asyncpg.Connection, method), **options):  # noqa: B008
            statements.append(query)
            return original(self, query, *arguments, **options)

        setattr(asyncpg.Connection, method, counted)
    keys = {}
    for space, (way, text) in enumerate(WAYS.items(), 1):
        world = await make_world(dsn, lease_s=600)
        world.keys = keys
        for _ in range(2):
            await world.add_server()
        mount = await world.open(identity(space))
        saver = Saver(mount, *await mount.allocate())
        await mount.do(receipts=mount.receipts(saver.grant, 100))
        await saver.run(", ".join(f"new old{n}" for n in range(SAVES)) + ", new index |")
        await world.database.close()
        rows, mount.world, saver.now_ns = await written_rows(dsn), await make_world(dsn), time.time_ns()
        statements.clear()
        await saver.run(
            ", ".join(text.replace("F", f"old{n}").replace("N", f"new{n}") for n in range(SAVES)) + "|"
        )
        sent = len(statements)
        await mount.world.database.close()
        found[way] = sent / SAVES, (await written_rows(dsn) - rows) / SAVES
    return found


async def trash(dsn, files=""):
    """With ``files``, fills the space first. Returns the seconds of the migration and of the list, and its entries."""
    began = time.monotonic()
    await prepare_database(dsn)
    migrated_s, world, times = time.monotonic() - began, await make_world(dsn), []
    if files:
        await world.open()
        connection = await asyncpg.connect(dsn)
        await connection.execute(FILL, int(files))
        await connection.execute("vacuum analyze")
        await connection.close()
    for _ in range(7):
        began = time.monotonic()
        reply = await PastFiles(world.database, POLICY).trash(identity(), Trash(1))
        times.append(time.monotonic() - began)
    await world.database.close()
    return migrated_s, min(times), sorted(each.inode.ino for each in reply.deleted)


def run(programs, *words):
    tree = {"PYTHONPATH": str(ROOT if programs == CURRENT else programs.parents[1])}
    return json.loads(
        subprocess.check_output([programs / "python", __file__, "--part", *words], env=tree).splitlines()[-1]
    )


def compare(server, released, files):
    before, after = (run(programs, "count", server.create()) for programs in (released, CURRENT))
    print(f"{'for each file':18}{'statements':>16}{'rows':>16}")
    for way in WAYS:
        print(
            f"{way:18}", *(f"{old:7.2f} {new:7.2f}" for old, new in zip(before[way], after[way], strict=True))
        )
    dsn = server.create()
    (_, old_s, old), (migrated_s, new_s, new) = (
        run(released, "trash", dsn, str(files)),
        run(CURRENT, "trash", dsn),
    )
    print(
        f"{files} files: migration {migrated_s:.1f} s; trash of {len(new)} entries {old_s:.2f} s, then {new_s:.2f} s"
    )
    assert old == new, "the migration has changed the trash"
    return any(new > 1.03 * old for way in WAYS for old, new in zip(before[way], after[way], strict=True))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=1_000_000)
    parser.add_argument("--part", nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.part:
        return print(
            json.dumps(asyncio.run({"count": count, "trash": trash}[options.part[0]](*options.part[1:])))
        )
    server = PostgresServer(find_binaries())
    try:
        server.start()
        with tempfile.TemporaryDirectory() as folder:
            return int(compare(server, install(RELEASE, Path(folder)), options.files * 11 // 10))
    finally:
        server.remove()


if __name__ == "__main__":
    sys.exit(main())
