#!/usr/bin/env python3
"""activity.py [--scale N] [--one-copy]: the pages Recent and Activity with a million files, beside a tenth.

Each of two spaces has an owner and a guest. The guest's folder has the oldest 1,000 files, so all other lines of the
log lie in the way. Files and log are made by SQL: the files are empty, and the lines have no valid hashes.
Ends with 1 if the large case takes more than twice as long.
"""

import argparse
import asyncio
import sys
import time
from pathlib import Path

import asyncpg
import httpx
from checks import Checks
from finding import compare, took_ms

from cloudverge_metaserver.audit.folderindex import STEP
from web import Cluster  # noqa: TID251 - bench/web.py

FILES, AT_A_TIME, ROUNDS = 1_000_000, 20, 15
# Each thousandth item is the folder of the next ones. The first of them lies in the shared folder.
FILL = """
    with item as (
        select g, 1000000000 + g as ino, case when g % 1000 = 0 then 16384 else 32768 end as kind,
            case when g = 0 then (select ino from meta.dentries where space = $1 and name = 'shared')
                when g % 1000 = 0 then 1 else 1000000000 + g - g % 1000 end as parent,
            convert_to(case when g % 1000 = 0 then 'folder ' || g else 'report ' || g || '.txt' end, 'utf8') as name
        from generate_series(0, $2 - 1) g
    ), inodes as (
        insert into meta.inodes
            (space, ino, mode, uid, gid, nlink, size, atime_ns, mtime_ns, ctime_ns, btime_ns, parent, version)
        select $1, ino, kind + 493, 0, 0, 3 - kind / 16384, 0, g, g, g, g, (kind = 16384)::int * parent, 1 from item
    ), names as (
        insert into meta.dentries select $1, parent, name, ino, kind, ino, 1 from item
    ), head as (
        update meta.audited set n = n + $2 where space = $1 returning n - $2 as n, meta.now() as at
    )
    insert into meta.audit select $1, n + 1 + g, 1, 1, at + g * interval '1 microsecond', 1, 'ann', 1,
        'laptop ' || g / $3 % 25, g / $3, 'created', ino, parent, name, null, null,
        case when kind = 16384 then 'folder' else '' end, sha256(name), sha256(name)
    from item, head
"""


def signed_up(url, user):
    browser = httpx.Client(base_url=url, headers={"origin": url}, timeout=120, follow_redirects=True)
    answer = browser.post("/sign-up", data={"user": user, "password": "only for a benchmark", "next": "/"})
    return browser, answer.raise_for_status().url.path


async def fill(dsn, space, files, at_a_time):
    """Returns the seconds that the metaserver then needs to index the log."""
    connection = await asyncpg.connect(dsn)
    await connection.execute(FILL, space, files, at_a_time)
    began = time.monotonic()
    while await connection.fetchval("select n - indexed_n from meta.audited where space = $1", space) >= STEP:  # noqa: ASYNC110
        await asyncio.sleep(0.2)
    await connection.close()
    return time.monotonic() - began


def prepared(made, checks, size, files, at_a_time):
    """The browsers of the owner and of the guest."""
    url, dsn = made.report["web_url"], (made.home / "secrets" / "meta-dsn").read_text().strip()
    (owner, home), (guest, _) = signed_up(url, size), signed_up(url, f"{size}-guest")
    owner.post(home, data={"do": "new-folder", "name": "shared"}).raise_for_status()
    owner.post(f"{home}/shared", data={"do": "share", "to": f"{size}-guest", "rw": "1"}).raise_for_status()
    took_ms(owner, "/activity", "shared")
    took_s = asyncio.run(fill(dsn, int(home.rpartition("/")[2]), files, at_a_time))
    checks.note(f"indexing {files:,} lines, with the wait for the job", took_s, "s")
    return {"owner": owner, "guest": guest}


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-activity"), help="for all files")
    parser.add_argument("--scale", type=float, default=1, help="part of the full size, to try it out")
    parser.add_argument(
        "--one-copy", action="store_true", help=f"all files came at once, not {AT_A_TIME} at a time"
    )
    options = parser.parse_args()
    checks, made = Checks(), Cluster(options.work)
    try:
        spaces = [
            prepared(made, checks, size, int(FILES * part), FILES if options.one_copy else AT_A_TIME)
            for size, part in (("small", options.scale / 10), ("large", options.scale))
        ]
        for who in ("owner", "guest"):
            for page in ("/recent", "/activity"):
                times = [[took_ms(each[who], page, "report ") for each in spaces] for _ in range(ROUNDS)]
                compare(checks, f"{page} of the {who}", *zip(*times, strict=True))
    finally:
        made.stop()
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
