#!/usr/bin/env python3
"""history.py [--files N] [--days N] [--work DIR]: the history of a space after months of changes.

Every simulated day, 10 % of the files are changed in eight steps, each with its own moment, and the metaserver's own code
removes what the default policy does not keep any more. The changes are made in the database, as commits make them. Ends
with 1 if a limit is missed.
"""

import argparse
import asyncio
import os
import sys
import time
from pathlib import Path

import asyncpg
from checks import Checks, run
from storage import PROGRAMS, cluster

from cloudverge_metaserver.database.database import Database
from cloudverge_metaserver.upkeep.history.thinning import Thinning
from cloudverge_protocol.retention import POLICY, retention_of

DAY_S = 86_400
STEPS = 8  # in one day
SHARE = 0.1  # of the files, changed every day

CHANGE = """
    with chosen as (
        select ino, size from meta.inodes where space = $1 and ino >= $3 and ino < $4 and mode & 61440 = 32768
    ), moment as (
        insert into meta.moments (space, number, seq, at)
        select space, moment_number + 1, seq, to_timestamp($5::float8) from meta.spaces where space = $1
    ), inodes as (
        insert into meta.past_inodes (
            space, ino, mode, uid, gid, nlink, size, atime_ns, mtime_ns, ctime_ns, btime_ns, rdev, parent, entries,
            target, version, hole_bytes, upload, until, deleted, ended_at
        ) select i.*, s.seq + 1, false, to_timestamp($5::float8)
        from meta.inodes i, meta.spaces s where i.space = $1 and i.ino in (select ino from chosen) and s.space = $1
    ), extents as (
        insert into meta.past_extents select e.*, s.seq + 1, false, to_timestamp($5::float8)
        from meta.extents e, meta.spaces s where e.space = $1 and e.ino in (select ino from chosen) and s.space = $1
    ), newer as (
        update meta.inodes i set version = s.seq + 1, mtime_ns = i.mtime_ns + 1 from meta.spaces s
        where i.space = $1 and i.ino in (select ino from chosen) and s.space = $1
    ), written as (
        update meta.extents e set version = s.seq + 1 from meta.spaces s
        where e.space = $1 and e.ino in (select ino from chosen) and s.space = $1
    ), chunks as (
        update meta.chunks set live_bytes = live_bytes + k.size, past_bytes = past_bytes + k.size
        from (select coalesce(sum(size), 0)::bigint as size from chosen) k where chunk = $2
    )
    update meta.spaces set seq = seq + 1, moment_seq = seq, moment_number = moment_number + 1 where space = $1
"""
ROWS = """
    select (select count(*) from meta.past_inodes) as inodes, (select count(*) from meta.past_extents) as extents,
        (select count(*) from meta.moments) as moments
"""


async def live_through(dsn: str, checks: Checks, days: int) -> None:
    """Simulate the days, and thin the history after each of them."""
    database = Database(dsn)
    await database.open()
    connection = await asyncpg.connect(dsn)
    space = await connection.fetchval("select space from meta.spaces order by used_inodes desc limit 1")
    chunk = await connection.fetchval("select chunk from meta.chunks order by live_bytes desc limit 1")
    thinning, kept = Thinning(database, None, POLICY), retention_of(POLICY)  # type: ignore[arg-type]
    parts, worst_s, start_s = int(STEPS / SHARE), 0.0, time.time() - days * DAY_S
    await connection.execute(
        "set enable_seqscan = off; set enable_hashjoin = off; set enable_mergejoin = off"
    )
    first, last = await connection.fetchrow(
        "select min(ino), max(ino) from meta.inodes where space = $1", space
    )
    width = (last - first) // parts + 1
    for day in range(days):
        for step in range(STEPS):
            at_s = start_s + day * DAY_S + step * 3600
            low = first + (day * STEPS + step) % parts * width
            await connection.execute(CHANGE, space, chunk, low, low + width, at_s, timeout=600)
        began_s = time.monotonic()
        await thinning.forget(space, kept, start_s + (day + 1) * DAY_S)
        worst_s = max(worst_s, time.monotonic() - began_s)
        if day % 10 == 9:
            print(f"day {day + 1}: {dict(await connection.fetchrow(ROWS))}", flush=True)
    rows = await connection.fetchrow(ROWS)
    files = await connection.fetchval("select count(*) from meta.inodes where mode & 61440 = 32768")
    checks.note("removing the old history of one day, at most", worst_s, "s", DAY_S / 100)
    checks.note("moments", rows["moments"], "", 1 + STEPS + 6 * STEPS + 25 + days / 7)
    checks.note("history rows for each file", (rows["inodes"] + rows["extents"]) / files, "")
    await connection.close()
    await database.close()


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--files", type=int, default=1_000_000)
    parser.add_argument("--days", type=int, default=90)
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-history"), help="for all files")
    options = parser.parse_args()
    os.environ["CLOUDVERGE_METASERVER_RETENTION"] = (
        "all=9999d,trash=9999d"  # this program thins the history itself
    )
    checks = Checks()
    with cluster(options.work) as made:
        fill = Path(__file__).with_name("fill_space.py")
        run(
            sys.executable,
            fill,
            "--cluster",
            made.home,
            "--files",
            options.files,
            "--deep",
            1000,
            "--user",
            "deep",
        )
        asyncio.run(
            live_through((made.home / "secrets" / "meta-dsn").read_text().strip(), checks, options.days)
        )
        place = options.work / "deep"
        run(
            PROGRAMS / "cvmount",
            "--cluster",
            made.home,
            "--user",
            "deep",
            "--cache-dir",
            options.work / "cache2",
            place,
        )
        month_ago = time.strftime("%Y-%m-%d", time.localtime(time.time() - 30 * DAY_S))
        names = run("ls", place / ".snapshots").split()
        then = next(name for name in reversed(names) if name <= month_ago)
        began_s = time.monotonic()
        folder = place / ".snapshots" / then / "flat" / "folder-0"
        (folder / "file-000007.dat").read_bytes()
        checks.note(f"opening {then}, and a file in it", time.monotonic() - began_s, "s", 1)
        run(PROGRAMS / "cvumount", place)
        print(run(PROGRAMS / "cv", "fsck", "--dir", made.home))
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
