#!/usr/bin/env python3
"""shares.py [--shares N] [--work DIR]: what one mount costs with many shares.

One user shares N folders with another one, who mounts without options. The memory is the sum of the resident sets of
the mount and its helper processes. Prints one line for each figure; ends with 1 if the limit is missed.
"""

import argparse
import json
import os
import shutil
import sys
import time
from pathlib import Path

from checks import PROGRAMS, Checks, pid_of, run

IDLE_MAX_MIB = 200
IDLE_S = 10.0
PASSWORD = "correct horse battery"


def resident_mib(pid: int) -> float:
    """Of a process and its children."""
    own = int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20
    stats = (each for each in Path("/proc").glob("[0-9]*/stat"))
    return own + sum(resident_mib(int(each.parent.name)) for each in stats if fields(each)[1:2] == [str(pid)])


def fields(stat: Path) -> list[str]:
    """Those of /proc/PID/stat after the name; none if the process has ended."""
    try:
        return stat.read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return []


def cpu_s(pid: int) -> float:
    """The processor time of a process."""
    return sum(map(int, fields(Path(f"/proc/{pid}/stat"))[11:13])) / os.sysconf("SC_CLK_TCK")


def timed(checks: Checks, what: str, *command: object) -> str:
    """Run a command, and print how long it took."""
    started = time.monotonic()
    said = run(*command)
    checks.note(what, time.monotonic() - started, "s")
    return said


def measure(checks: Checks, cloud: Path, count: int) -> None:
    """The figures of a running mount."""
    pid = pid_of(cloud)
    before_s = cpu_s(pid)
    time.sleep(IDLE_S)
    checks.note("idle: CPU", 100 * (cpu_s(pid) - before_s) / IDLE_S, "%")
    timed(checks, "idle: cv sync", PROGRAMS / "cv", "sync", cloud)
    mounts = json.loads(timed(checks, "idle: cv status", PROGRAMS / "cv", "status", "--json"))["mounts"]
    (own,) = [each for each in mounts if each["mountpoint"] == str(cloud)]
    assert [each["state"] for each in own["shares"]] == ["idle"] * count
    checks.note(f"idle: memory with {count} shares", resident_mib(pid), "MiB", IDLE_MAX_MIB)
    links = sorted((cloud / "Shared").iterdir())
    timed(checks, "first ls of one share", "ls", f"{links[0]}/")
    timed(checks, "first ls of all others", "ls", *(f"{link}/" for link in links[1:]))
    checks.note(f"open: memory with {count} shares", resident_mib(pid), "MiB")
    timed(checks, "open: cv status", PROGRAMS / "cv", "status")


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--shares", type=int, default=60)
    parser.add_argument(
        "--work", type=Path, default=Path("/tmp/cv-shares"), help="a folder that does not exist"
    )
    options, checks = parser.parse_args(), Checks()
    work, cv = options.work.absolute(), PROGRAMS / "cv"
    work.mkdir(mode=0o711)
    os.environ.update({f"XDG_{kind}_HOME": str(work / kind.lower()) for kind in ("CONFIG", "STATE", "CACHE")})
    cluster, given, cloud = ("--cluster", work / "cluster"), work / "given", work / "cloud"
    try:
        run(cv, "up", "--dir", work / "cluster")
        run(PROGRAMS / "cvmount", *cluster, given)
        run(cv, "signup", *cluster, "--user", "bob", "--password-stdin", input=PASSWORD)
        for number in range(options.shares):
            (given / f"folder{number}").mkdir()
            run(cv, "grant", given / f"folder{number}", "--to", "bob", "--rw")
        run(PROGRAMS / "cvumount", given)
        timed(checks, "cvmount", PROGRAMS / "cvmount", *cluster, "--user", "bob", cloud)
        measure(checks, cloud, options.shares)
        timed(checks, "open: cvumount", PROGRAMS / "cvumount", cloud)
    finally:
        for path in filter(os.path.ismount, (given, cloud)):
            run(PROGRAMS / "cvumount", "--force", path)
        run(cv, "down", "--force", "--dir", work / "cluster")
        shutil.rmtree(work)
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
