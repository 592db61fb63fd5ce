#!/usr/bin/env python3
"""finding.py [--scale N]: the first screen of a large folder, and a search among many names, beside a tenth of each.

One user has a folder of 50,000 photos and a million names, another one a tenth of that. Both are measured in turns.
The photos have names and sizes, but their bytes are no pictures: the time is that of the list, without thumbnails.
Ends with 1 if the large case takes more than twice as long.
"""

import argparse
import contextlib
import random
import statistics
import sys
import time
from pathlib import Path

import httpx
import trio
from checks import Checks
from fill_space import FILE, FOLDER, Filler, opened

from cloudverge_client.account.clusteraddress import load_cluster
from cloudverge_client.account.credentials import file_in_cluster_folder
from cloudverge_protocol.ids import ROOT_INODE
from web import Cluster  # noqa: TID251 - bench/web.py

PHOTOS, NAMES, IN_A_FOLDER = 50_000, 1_000_000, 1000
ROUNDS = 7
WORDS = [
    "report",
    "invoice",
    "letter",
    "notes",
    "draft",
    "budget",
    "contract",
    "minutes",
    "photo",
    "scan",
    "plan",
    "list",
    "offer",
    "Übersicht",
]
SEARCHES = {"a rare name": "ärzte 2025", "a common word": "invoice", "nothing": "zebra crossing"}


async def fill(cluster, user, photos, names):
    choose = random.Random(1)
    async with opened(cluster, user) as (meta, session, cluster_id, nursery):
        filler = Filler(meta, session)
        await filler.write_data(cluster_id, nursery)
        folder = await filler.create(ROOT_INODE, "photos", FOLDER)
        for number in range(photos):
            await filler.create(folder, f"IMG_{number:05}.jpg", FILE)
        documents = await filler.create(ROOT_INODE, "documents", FOLDER)
        for number in range(names - photos):
            if not number % IN_A_FOLDER:
                folder = await filler.create(documents, f"folder {number}", FOLDER)
            await filler.create(folder, f"{choose.choice(WORDS)} {number}.pdf", FILE)
        await filler.create(folder, "Ärzte Rechnung 2025.txt", FILE)
        await filler.finish()


def signed_in(made, cluster, user):
    """A new browser, which has opened nothing yet."""
    url = made.report["web_url"]
    password = file_in_cluster_folder(cluster, load_cluster(cluster).cluster, user).load().password
    browser = httpx.Client(base_url=url, headers={"origin": url, "accept": "text/html"}, timeout=120)
    browser.post("/sign-in", data={"user": user, "password": password})
    return browser


def took_ms(browser, path, expected):
    began = time.monotonic()
    answer = browser.get(path)
    if expected not in answer.text:
        raise SystemExit(f"{path}: {answer.status_code}, without {expected!r}")
    return 1000 * (time.monotonic() - began)


def first_screen_ms(made, cluster, user):
    with contextlib.closing(signed_in(made, cluster, user)) as browser:
        path = browser.get("/").headers["location"] + "/photos"
        return [took_ms(browser, path, "IMG_00199.jpg") for _ in range(2)]


def indexed_s(browser):
    began = time.monotonic()
    while "More files may match" in browser.get("/search?name=zebra").text:
        time.sleep(1)
    return time.monotonic() - began


def compare(checks, what, small, large):
    small, large = statistics.median(small), statistics.median(large)
    checks.note(f"{what}: {large:.0f} ms, a tenth {small:.0f} ms", large / small, "times", 2)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-finding"), help="for all files")
    parser.add_argument("--scale", type=float, default=1, help="part of the full size, to try it out")
    options = parser.parse_args()
    checks, made, cluster = Checks(), Cluster(options.work), options.work / "cluster"
    try:
        for user, part in (("small", options.scale / 10), ("large", options.scale)):
            trio.run(fill, cluster, user, int(PHOTOS * part), int(NAMES * part))
        browsers = [signed_in(made, cluster, user) for user in ("small", "large")]
        for user, browser in zip(("small", "large"), browsers, strict=True):
            checks.note(f"building the index of the {user} space", indexed_s(browser), "s")
        screens = [
            [first_screen_ms(made, cluster, user) for user in ("small", "large")] for _ in range(ROUNDS)
        ]
        for at, what in enumerate(("first screen in a new browser", "the same again")):
            compare(checks, what, *([each[size][at] for each in screens] for size in (0, 1)))
        for what, text in SEARCHES.items():
            expected = {"a rare name": "Rechnung", "a common word": ".pdf", "nothing": "No file"}[what]
            times = [
                [took_ms(each, f"/search?name={text}", expected) for each in browsers] for _ in range(ROUNDS)
            ]
            compare(checks, f"search for {what}", *zip(*times, strict=True))
    finally:
        made.stop()
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
