#!/usr/bin/env python3
"""contents.py [--scale N]: the search in 100,000 documents and the timeline of 100,000 photos, beside a tenth of each.

SQL fills the index, and makes each photo a copy of one real picture. The last row times the saves of one user while
real documents of another one are indexed. Ends with 1 if a limit is passed.
"""

import argparse
import asyncio
import io
import os
import random
import re
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import asyncpg
import httpx
import trio
from checks import Checks
from fill_space import FILE, FOLDER, Filler, opened
from finding import IN_A_FOLDER, compare, signed_in, took_ms
from PIL import Image

from cloudverge_protocol.ids import ROOT_INODE
from web import Cluster  # noqa: TID251 - bench/web.py

FILES, ROUNDS, VISIBLE_TILES, SAVES = 100_000, 15, 24, 300
# Each document has the word "common", and 200 draws from 200,000 others, of which the first are the most frequent.
FILL = """
    update meta.file_facts set due_at = null,
        taken_s = case when ending = 'jpg' then 1104537600 + (random() * 20 * 365 * 86400)::bigint end,
        words = case when ending = 'pdf' then array_to_tsvector(array(
            select space || '/w' || pow(200000, random())::int from generate_series(1, 200)
        ) || (space || '/common')) end;
    update meta.file_facts set words = words || array_to_tsvector(array[space || '/boiler'])
    where (space, ino) in (select space, max(ino) from meta.file_facts where ending = 'pdf' group by space);
    create temporary table copies as
        select f.space, f.ino, i.size, e.packed, e.pieces from meta.dentries d join meta.inodes i using (space, ino)
        join meta.extents e using (space, ino) join meta.file_facts f using (space)
        where d.name = 'original' and f.ending = 'jpg';
    update meta.inodes i set size = c.size from copies c where (i.space, i.ino) = (c.space, c.ino);
    update meta.extents e set packed = c.packed, pieces = c.pieces from copies c
    where (e.space, e.ino) = (c.space, c.ino);
    update meta.file_facts set stamp = meta.stamp_of(space, ino) where ending = 'jpg';
    update meta.cluster_indexing set is_on = true
"""


def sql(made: Cluster, statements: str) -> str:
    """The status of the last statement."""

    async def execute() -> str:
        connection = await asyncpg.connect((made.home / "secrets" / "meta-dsn").read_text().strip())
        try:
            return await connection.execute(statements)
        finally:
            await connection.close()

    return asyncio.run(execute())


async def fill(cluster: Path, user: str, number: int) -> None:
    """So many documents, and as many photos."""
    async with opened(cluster, user) as (meta, session, cluster_id, nursery):
        filler = Filler(meta, session)
        await filler.write_data(cluster_id, nursery)
        for at in range(number):
            if not at % IN_A_FOLDER:
                folder = await filler.create(ROOT_INODE, f"folder {at}", FOLDER)
            for ending in ("pdf", "jpg"):
                await filler.create(folder, f"{at}.{ending}", FILE)
        await filler.finish()


def upload(browser: httpx.Client, name: str, contents: bytes) -> None:
    """Store a file at the top of the user's space."""
    browser.put(f"/dav/{name}", content=contents).raise_for_status()


def prepared(made: Cluster, user: str, number: int) -> httpx.Client:
    """A browser of a new user, whose files have empty rows in the index."""
    trio.run(fill, made.home, user, number)
    browser, picture = signed_in(made, made.home, user), io.BytesIO()
    Image.effect_noise((640, 480), 30).save(picture, "JPEG")
    upload(browser, "original", picture.getvalue())
    while (
        "More files may match" in browser.get("/search?name=zebra").text
        or "may be missing" in browser.get("/photos").text
    ):
        pass
    return browser


def screen_ms(browser: httpx.Client, path: str) -> float:
    """The page and its visible thumbnails, six at a time as in a browser with an empty cache."""
    began_s = time.monotonic()
    tiles = re.findall(r'<img src="(/thumb/[^"]*)"', browser.get(path).text)[:VISIBLE_TILES]
    with ThreadPoolExecutor(6) as pool:
        if [each.status_code for each in pool.map(browser.get, tiles)] != [200] * VISIBLE_TILES:
            raise SystemExit(f"{path} lacks thumbnails")
    return 1000 * (time.monotonic() - began_s)


def save_ms(made: Cluster) -> float:
    """The mean time to save 64 KiB with fsync in the mount."""
    began_s = time.monotonic()
    for number in range(SAVES):
        with (made.path / f"saved-{number}").open("wb", buffering=0) as file:
            file.write(os.urandom(65536))
            os.fsync(file.fileno())
    return 1000 * (time.monotonic() - began_s) / SAVES


def beside_indexing(made: Cluster, browser: httpx.Client, checks: Checks) -> None:
    """Saves in turns with and without indexing."""
    sql(made, "update meta.cluster_indexing set is_on = false")
    for number in range(1000):
        upload(browser, f"{number}.txt", random.randbytes(50_000).hex(" ", 4).encode())
    unread = "select 1 from meta.file_facts where ending = 'txt' and due_at is not null"
    alone, beside = [], []
    for _ in range(3):
        browser.get("/photos")
        time.sleep(10)  # until the indexer's turn has ended
        alone.append(save_ms(made))
        before = sql(made, f"update meta.cluster_indexing set is_on = true; {unread}")
        browser.get("/photos")
        while sql(made, unread) == before:
            time.sleep(0.5)
        beside.append(save_ms(made))
        if sql(made, f"update meta.cluster_indexing set is_on = false; {unread}") == "SELECT 0":
            raise SystemExit("indexing has ended before the saves")
    slow, fast = statistics.median(beside), statistics.median(alone)
    checks.note(f"a save beside indexing: {slow:.1f} ms, alone {fast:.1f} ms", slow / fast, "times", 2)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-contents"), help="for all files")
    parser.add_argument("--scale", type=float, default=1, help="part of the full size, to try it out")
    options = parser.parse_args()
    checks, made, number = Checks(), Cluster(options.work), int(FILES * options.scale)
    try:
        sql(made, "update meta.cluster_indexing set is_on = false")
        users = {"small": number // 10, "large": number}
        for user, files in users.items():
            prepared(made, user, files).close()
        sql(made, FILL)
        sql(made, "vacuum analyze")
        browsers = [signed_in(made, made.home, user) for user in users]  # the first ones have cached rows
        for what, limit_ms, measure in (
            ("a rare word", 200, lambda each: took_ms(each, "/search?name=boiler", ".pdf")),
            ("a common word", 200, lambda each: took_ms(each, "/search?name=common", ".pdf")),
            ("the first screen of photos", 300, lambda each: screen_ms(each, "/photos")),
            ("a jump to a year", 300, lambda each: screen_ms(each, "/photos?year=2012")),
        ):
            small, large = zip(*([measure(each) for each in browsers] for _ in range(ROUNDS)), strict=True)
            checks.note(what, statistics.median(large), "ms", limit_ms)
            compare(checks, f"  {what}", small, large)
        beside_indexing(made, browsers[0], checks)
    finally:
        made.stop()
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
