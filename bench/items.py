#!/usr/bin/env python3
"""items.py: what the identity of files costs.

It counts the SQL statements and the written rows for each saved file, with fixed batches. The metaserver runs in this
program, without sockets.
"""

import asyncio
import stat
import sys
import time
from pathlib import Path

import asyncpg

from cloudverge_metaserver.app import prepare_database
from cloudverge_protocol.operations import Create, Link, Rename, Unlink

sys.path.append(str(Path(__file__).parents[1]))

from tests.fixtures.postgres import PostgresServer, find_binaries
from tests.metaserver.conftest import identity, make_world

SAVES = 200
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


def main():
    server = PostgresServer(find_binaries())
    try:
        server.start()
        found = asyncio.run(count(server.create()))
    finally:
        server.remove()
    print(f"{'for each file':18}{'statements':>12}{'rows':>8}")
    for way, (statements, rows) in found.items():
        print(f"{way:18}{statements:12.2f}{rows:8.2f}")


if __name__ == "__main__":
    main()
