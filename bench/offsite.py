#!/usr/bin/env python3
"""offsite.py [--work DIR] [--scale N]: an off-site backup and its restore, beside restic on the same files.

300 MB of random bytes in 10,000 files, times the scale. restic reads and writes a local folder; both targets are local
folders. Memory is the peak of the largest process of a command. Ends with 1 if a limit is missed.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from checks import Checks, run
from storage import MIB, PROGRAMS, Cluster, cluster

FILES, FILE_BYTES, IN_FOLDER = 10_000, 30_000, 100
MEMORY_MIB = 300
CV = PROGRAMS / "cv"


def measured(*command: object) -> tuple[float, float]:
    """The seconds of a command, and its peak memory in MiB."""
    os.sync()
    began_s = time.monotonic()
    with subprocess.Popen(
        list(map(str, command)), stdout=subprocess.DEVNULL, env={**os.environ, "RESTIC_PASSWORD": "bench"}
    ) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit(f"{command} has failed")
    return time.monotonic() - began_s, usage.ru_maxrss / 1024


def compare(
    checks: Checks, what: str, ours: tuple[float, float], restic: tuple[float, float], most: float = 1
) -> None:
    """Print both times, their ratio, and both peaks. ``most``: the limit of the ratio; 0: none."""
    checks.note(what, ours[0], "s")
    checks.note("  restic", restic[0], "s")
    checks.note("  ratio", ours[0] / restic[0], "", most)
    checks.note("  memory", ours[1], "MiB", MEMORY_MIB)
    checks.note("  memory of restic", restic[1], "MiB")


def fill(made: Cluster, plain: Path, count: int) -> None:
    """Write the same files into a local folder and into the cluster."""
    for number in range(count):
        name, data = f"{number // IN_FOLDER}/{number}", os.urandom(FILE_BYTES)
        for root in (plain, made.path):
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_bytes(data)
    made.sync()


def change(checks: Checks, made: Cluster, target: Path) -> None:
    """What a backup sends after 5 MiB were written."""
    checks.note("without a change, it sends (the metadata)", metadata := sent_mib(made), "MiB")
    (made.path / "new").write_bytes(os.urandom(5 * MIB))
    made.sync()
    checks.note("after a change of 5 MiB, it sends more", sent_mib(made) - metadata, "MiB", 6)
    checks.note("size of the target", int(run("du", "-sk", target).split()[0]) / 1024, "MiB")


def sent_mib(made: Cluster) -> float:
    """Make a backup."""
    run(CV, "offsite", "run", "--dir", made.home)
    return json.loads(run(CV, "offsite", "list", "--json", "--dir", made.home))[-1]["sent_bytes"] / MIB


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, default=Path("/var/tmp/cv-offsite"))
    parser.add_argument("--scale", type=float, default=1)
    options, checks = parser.parse_args(), Checks()
    work = options.work.absolute()
    plain, target, key, out = work / "plain", work / "target", work / "key", work / "out"
    restic = "restic", "--no-cache", "--repo", work / "restic"
    with cluster(work) as made:
        fill(made, plain, int(FILES * options.scale))
        measured(*restic, "init")
        run(CV, "offsite", "set", target, "--key-file", key, "--dir", made.home)
        theirs = measured(*restic, "backup", plain)
        compare(checks, "first backup", measured(CV, "offsite", "run", "--dir", made.home), theirs)
        change(checks, made, target)
        run(PROGRAMS / "cvumount", made.path)
        run(CV, "down", "--dir", made.home)
        for folder in (made.home, plain, work / "cache"):
            shutil.rmtree(folder)
        theirs = measured(*restic, "restore", "latest", "--target", out)
        began_s = time.monotonic()
        os.sync()  # our commands flush what they write, and restic does not
        theirs = theirs[0] + time.monotonic() - began_s, theirs[1]
        shutil.rmtree(out)
        compare(checks, "export", measured(CV, "export", target, "--key-file", key, "--to", out), theirs, 0)
        shutil.rmtree(out)
        restored = measured(CV, "restore-backup", target, "--key-file", key, "--dir", made.home, "--yes")
        compare(checks, "restore, until the cluster runs", restored, theirs)
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
