#!/usr/bin/env python3
"""largecluster.py [--servers N] [--chunks N]: the metaserver's decisions about a cluster with many servers and chunks.

Fills a database with rows of chunkservers and chunks that do not exist, and runs the real planners on it. Measures how
long each decision takes, and what the heartbeats of all servers cost PostgreSQL. Ends with 1 if a limit is missed.
"""

import argparse
import asyncio
import json
import os
import random
import resource
import secrets
import shutil
import sys
import time
from collections.abc import Awaitable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import asyncpg
from checks import Checks, run

from cloudverge_auth.keys import SigningKey
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.app import prepare_database
from cloudverge_metaserver.chunks.placement import place_chunk
from cloudverge_metaserver.chunks.servers import HEARTBEAT_S, Heartbeat, Servers
from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.cleaning import Cleaning
from cloudverge_metaserver.upkeep.deadchunks import Deletion
from cloudverge_metaserver.upkeep.repairs.repair import Repairer
from cloudverge_protocol.messages import Empty, FrameType, ReplicaState

PROGRAMS = Path(sys.executable).parent
TICKS_S = os.sysconf("SC_CLK_TCK")
BEAT_FOR_S = 20
CHUNK = 64 << 20
FILL = (
    """insert into meta.servers (uuid, host, frame_port, http_url, rack, receipt_key, capacity_bytes, free_bytes)
        select 'server-' || n, '10.0.' || n / 250 || '.' || n % 250, 4000, '', 'rack ' || n % 40, $2, 1e13, 5e12
        from generate_series(1, $1::bigint) n""",
    """insert into meta.chunks (space, state, session, incarnation, limit_bytes, sealed_length, live_bytes,
            wanted_replicas) select n % 5000 + 1, 2, 1, 1, $2, $2, $2, 2 from generate_series(1, $1::bigint) n""",
    """insert into meta.replicas (chunk, server, state, position)
        select c, 1 + (c * 7919 + copy * (1 + c % ($2 - 1))) % $2, 2, copy
        from generate_series(1, $1::bigint) c, generate_series(0, 1) copy""",
)


class Answering:
    """Chunkservers that do at once what they are asked for."""

    async def call(
        self, _place: Any, kind: FrameType, message: Any, _reply: Any, timeout_s: float = 0.0
    ) -> Any:
        """The answer of a server."""
        if kind is FrameType.REPLICA_FETCH:
            return ReplicaState(message.chunk, "SEALED", message.epoch, message.length)
        return Empty()


async def fill(dsn: str, servers: int, chunks: int) -> None:
    """Write the rows. The indexes follow at once afterwards, which takes a fraction of the time."""
    connection = await asyncpg.connect(dsn, command_timeout=7200)
    await connection.execute("set statement_timeout = 0; set maintenance_work_mem = '2GB'")
    large = ("meta.chunks", "meta.replicas")
    for table in large:
        await connection.execute(
            f"update pg_index set indisready = false where indrelid = '{table}'::regclass"
        )
    await connection.execute(FILL[0], servers, secrets.token_bytes(32))
    await connection.execute(FILL[1], chunks, CHUNK)
    await connection.execute(FILL[2], chunks, servers)
    for table in large:
        await connection.execute(f"reindex table {table}")
        # else PostgreSQL does it during the measurements
        await connection.execute(f"vacuum (analyze) {table}")
    await connection.close()


async def timed(checks: Checks, what: str, work: Awaitable[object]) -> None:
    """One decision."""
    began_s = time.perf_counter()
    await work
    checks.note(what, time.perf_counter() - began_s, "s", 1)


async def decide(dsn: str, checks: Checks) -> None:
    """Each decision once with a cold cache, and once more."""
    database = Database(dsn)
    await database.open()
    servers, links, desk = (
        Servers(database, 300.0, lambda: None),
        Answering(),
        TicketDesk(SigningKey.generate(), "c" * 32),
    )
    repairer = Repairer(database, servers, links, desk, None, 15.0)  # type: ignore[arg-type]
    deletion = Deletion(database, servers, links, desk, 30.0)  # type: ignore[arg-type]
    cleaning = Cleaning(database, servers, links, desk, 0.0)  # type: ignore[arg-type]
    async with database.connection() as connection:
        ages = "update meta.servers set last_seen = now() - case when server = 7 then interval '1 h' else '0' end"
        await connection.execute(ages)
    database.steady_since_s -= 3600
    for when in ("first", "again"):
        await timed(checks, f"200 chunks of a lost server repaired, {when}", repairer.run())
        await timed(checks, f"dead chunks found, {when}", deletion.run())
        await timed(checks, f"unused space found, {when}", cleaning.run())
        states = [row.state for row in await servers.all()]
        began_s = time.perf_counter()
        place_chunk(states, 2, (), random.random)
        checks.note(f"a new chunk placed, {when}", time.perf_counter() - began_s, "s", 1)
    await beats(servers, database, checks)
    await database.close()


async def beats(servers: Servers, database: Database, checks: Checks) -> None:
    """The heartbeats of all servers."""
    rows = [row.state.server for row in await servers.all()]
    before_s, began_s = postgres_s(), time.monotonic()
    rounds = int(BEAT_FOR_S / HEARTBEAT_S)
    for number in range(rounds):
        for at, server in enumerate(rows):
            await servers.beat(server, Heartbeat(5 << 40, 10 << 40, 0, 1, False))
            await asyncio.sleep(max(0, began_s + HEARTBEAT_S * (number + at / len(rows)) - time.monotonic()))
    share = 100 * (postgres_s() - before_s) / (time.monotonic() - began_s)
    checks.note(f"PostgreSQL for {len(rows)} servers' heartbeats", share, "% of a core", 10)


def postgres_s() -> float:
    """CPU time of all processes of PostgreSQL, in seconds."""
    total = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            name, fields = path.read_text().split("(", 1)[1].rsplit(") ", 1)
        except OSError, IndexError:
            continue
        if name == "postgres":
            total += sum(map(int, fields.split()[11:13]))
    return total / TICKS_S


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-large"), help="for the database")
    parser.add_argument("--servers", type=int, default=1000)
    parser.add_argument("--chunks", type=int, default=10_000_000)
    options = parser.parse_args()
    checks, home = Checks(), options.work / "cluster"
    shutil.rmtree(options.work, ignore_errors=True)
    dsn = json.loads(
        run(PROGRAMS / "cv", "up", "--dir", home, "--chunkservers", 1, "--replicas", 1, "--json")
    )["dsn"]
    try:
        own = asyncio.run(own_database(dsn))
        began_s = time.monotonic()
        asyncio.run(fill(own, options.servers, options.chunks))
        print(f"{options.chunks:,} chunks written in {time.monotonic() - began_s:.0f} s", flush=True)
        asyncio.run(decide(own, checks))
        checks.note("memory", resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024, "MiB", 1024)
    finally:
        run(PROGRAMS / "cv", "down", "--force", "--dir", home)
        shutil.rmtree(options.work)
    sys.exit(checks.failed)


async def own_database(dsn: str) -> str:
    """A database beside that of the cluster, so that its metaserver does not see these rows."""
    connection = await asyncpg.connect(dsn)
    await connection.execute("create database large")
    await connection.close()
    own = urlsplit(dsn)._replace(path="/large").geturl()
    await prepare_database(own)
    return own


if __name__ == "__main__":
    main()
