#!/usr/bin/env python3
"""bucket.py [--store seaweedfs|garage] [--only ROW,...] [--gib N] [--work DIR]: a cluster with a bucket on loopback.

speed     a cold stream of 1 GiB through a mount, beside the same objects with obstore; a cold tree of 2,000 small files
capacity  two disks of 512 MiB store --gib GiB with two copies, and give them back; the bucket has no plain contents

Needs root, and the stores of the tests. Ends with 1 if a limit is missed.
"""

import argparse
import hashlib
import json
import os
import random
import shutil
import statistics
import subprocess
import sys
import time
from pathlib import Path

import httpx
from checks import Checks, run
from storage import MIB, PROGRAMS, Cluster, cluster

sys.path.insert(0, str(Path(__file__).parents[1]))

from tests.buckets.site import store_of
from tests.fixtures.garage import garage
from tests.fixtures.seaweed import BUCKET, seaweed

CV = PROGRAMS / "cv"
STORES = {"seaweedfs": seaweed, "garage": garage}
MARKER = b"plain contents of a file"
STREAM_MIB, FILE_MIB, SMALL_FILES, ROUNDS = 1024, 64, 2000, 5
SHARE, REQUESTS, MEMORY_MIB = 0.6, 100, 300


class Site:
    """A cluster whose bucket is added."""

    def __init__(self, made: Cluster, s3, *rules: str) -> None:
        self.made = made
        run(CV, "bucket", "add", "cold", f"s3://{BUCKET}/bench", *s3.options, *rules, "--dir", made.home)
        self.store = store_of(s3, f"bench/{self.report['cluster']}")

    @property
    def report(self) -> dict:
        return json.loads((self.made.home / "cluster.json").read_text())

    @property
    def gateway(self) -> dict:
        return next(each for each in self.report["servers"] if each["name"] == "gateway-1")

    def objects(self) -> list[str]:
        return [each["path"] for each in self.store.list("chunks").collect()]

    def requests(self) -> int:
        """Those of the gateway to the bucket so far."""
        headers = {"authorization": f"Bearer {(self.made.home / 'secrets/join-token').read_text()}"}
        return httpx.get(f"{self.gateway['url']}/v1/status", headers=headers, trust_env=False).json()[
            "bucket_requests_total"
        ]

    def note_memory(self, checks: Checks, what: str) -> None:
        lines = Path(f"/proc/{self.gateway['pid']}/status").read_text().splitlines()
        peak = next(int(line.split()[1]) for line in lines if line.startswith("VmHWM"))
        checks.note(f"peak memory of the gateway, {what}", peak / 1024, "MiB", MEMORY_MIB)

    def remount(self, *, when_moved: bool = False) -> None:
        """With an empty cache."""
        subprocess.run([PROGRAMS / "cvumount", self.made.path], check=True)
        while when_moved and any(self.made.home.glob("chunkserver-*/chunks/*/*.data")):
            time.sleep(0.5)
        shutil.rmtree(cache := self.made.home.parent / "cache")
        run(PROGRAMS / "cvmount", "--cluster", self.made.home, "--cache-dir", cache, self.made.path)


def contents(number: int, size_mib: int):
    """The pieces of a file. Each has the marker."""
    chance = random.Random(number)
    for _ in range(size_mib):
        yield (MARKER + chance.randbytes(MIB))[:MIB]


def read_through(path: Path) -> None:
    buffer = bytearray(MIB)
    with path.open("rb", buffering=0) as file:
        while file.readinto(buffer):
            pass


def read_directly(site: Site, paths: list[str]) -> None:
    for path in paths:
        for _ in site.store.get(path).stream():
            pass


def mib_per_s(work, *arguments) -> float:
    began_s = time.monotonic()
    work(*arguments)
    return STREAM_MIB / (time.monotonic() - began_s)


def speed(work: Path, s3, checks: Checks, _gib: float) -> None:
    with cluster(work, chunkservers=2) as made:
        site = Site(made, s3, "--after", "0", "--settle", "0")
        with (made.path / "stream").open("wb") as file:
            file.writelines(contents(0, STREAM_MIB))
        site.remount(when_moved=True)
        paths, ours, direct = site.objects(), [], []
        for _ in range(ROUNDS):  # the stream is much larger than the gateway's cache
            direct.append(mib_per_s(read_directly, site, paths))
            ours.append(mib_per_s(read_through, made.path / "stream"))
            site.remount()
        checks.note("cold stream through a mount", statistics.median(ours), "MiB/s")
        checks.note("the same objects with obstore", statistics.median(direct), "MiB/s")
        share = statistics.median(one / other for one, other in zip(ours, direct, strict=True))
        checks.note(f"share (at least {SHARE})", share, "")
        checks.failed |= share < SHARE

        chance = random.Random(1)
        tree = {
            f"tree/{n % 40}/{n}": chance.randbytes(chance.randrange(500, 30_000)) for n in range(SMALL_FILES)
        }
        for name, data in tree.items():
            (made.path / name).parent.mkdir(parents=True, exist_ok=True)
            (made.path / name).write_bytes(data)
        site.remount(when_moved=True)
        before = site.requests()
        wrong = [name for name in sorted(tree) if (made.path / name).read_bytes() != tree[name]]
        checks.note(
            "requests for a cold tree, not in written order", site.requests() - before, "", REQUESTS - 1
        )
        checks.note("wrong files", len(wrong), "", 0.5)
        site.note_memory(checks, "speed")


def capacity(work: Path, s3, checks: Checks, gib: float) -> None:
    with cluster(work, chunkservers=2, disk_mib=512) as made:
        site, count = Site(made, s3, "--settle", "2s"), int(gib * 1024 / FILE_MIB)
        began_s, refused, digests = time.monotonic(), 0, []
        while len(digests) < count and refused < 20:
            try:
                with (made.path / str(len(digests))).open("wb") as file:
                    file.write(data := b"".join(contents(len(digests), FILE_MIB)))
                digests.append(hashlib.sha256(data).digest())
            except OSError as error:
                print(f"after {len(digests)} files: {error}", flush=True)
                refused += 1
        made.sync()
        checks.note("written to 1 GiB of disks", len(digests) * FILE_MIB, "MiB")
        checks.note("speed", len(digests) * FILE_MIB / (time.monotonic() - began_s), "MiB/s")
        checks.note("writes refused", refused, "")
        site.remount()
        found = [
            hashlib.sha256((made.path / str(number)).read_bytes()).digest() for number in range(len(digests))
        ]
        checks.note(
            "wrong or missing files", count - sum(map(bytes.__eq__, found, digests, strict=False)), "", 0.5
        )
        checks.note("objects", len(paths := site.objects()), "")
        plain = sum(MARKER in bytes(site.store.get(path).bytes()) for path in paths)
        checks.note("objects with plain contents", plain, "", 0.5)
        print(run(CV, "fsck", "--dir", made.home), end="")
        site.note_memory(checks, "capacity")


def main() -> None:
    """Entry point."""
    rows = {"speed": speed, "capacity": capacity}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--store", choices=STORES, default="seaweedfs")
    parser.add_argument("--only", default=",".join(rows))
    parser.add_argument("--gib", type=float, default=5)
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-bucket"))
    options, checks = parser.parse_args(), Checks()
    os.environ["CLOUDVERGE_WEB"] = "no"
    for name in options.only.split(","):
        with STORES[options.store]() as s3:
            rows[name](options.work.absolute(), s3, checks, options.gib)
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
