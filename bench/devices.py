#!/usr/bin/env python3
"""devices.py [--only ROW,...] [--minutes N]: several mounts of one space, and what they cost each other.

Starts a cluster of its own below --work, and mounts one space several times. Each mount is a device with a cache of its
own. "Alone" is measured in the same run. Prints one line for each figure; ends with 1 if a limit is missed.
"""

import argparse
import contextlib
import fcntl
import json
import multiprocessing
import os
import shutil
import signal
import sqlite3
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from checks import Checks, Memory, pid_of, run
from longline import long_line_before

PROGRAMS = Path(sys.executable).parent
FILES = 3000
BUSY_MOUNTS = 10
SILENT_S = 2  # until a mount has heard that the other one is gone
SOURCES = 20
COMMIT = "git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm a"
MAKEFILE = "CC = ccache cc\nmain: $(patsubst %.c,%.o,$(wildcard *.c))\n"
LINE_PORTS = 1  # a port near that of the server
TICKS_S = os.sysconf("SC_CLK_TCK")
_fork = multiprocessing.get_context("fork")


class Devices:
    """A cluster, and mounts of one space."""

    def __init__(self, work: Path) -> None:
        self.work, self.count = work, 0
        self.mounts: list[Path] = []
        shutil.rmtree(work, ignore_errors=True)
        work.mkdir(parents=True)
        up = ("up", "--dir", work / "cluster", "--chunkservers", 3, "--replicas", 2, "--json")
        self.servers = {
            each["name"]: each["pid"] for each in json.loads(run(PROGRAMS / "cv", *up))["servers"]
        }

    def mount(self) -> Path:
        """One more device."""
        self.count += 1
        path, cache = self.work / f"device-{self.count}", self.work / f"cache-{self.count}"
        run(PROGRAMS / "cvmount", "--cluster", self.work / "cluster", "--cache-dir", cache, path)
        self.mounts.append(path)
        return path

    def settle(self) -> None:
        """Wait until everything is stored, so that no figure contains the work of the one before."""
        for path in self.mounts:
            run(PROGRAMS / "cv", "sync", path)

    def stop(self) -> None:
        """Unmount all, and stop the cluster."""
        for path in self.work.glob("device-*"):
            subprocess.run([PROGRAMS / "cvumount", path], check=False, capture_output=True)
            subprocess.run(["umount", "-l", path], check=False, capture_output=True)  # of a killed process
        run(PROGRAMS / "cv", "down", "--force", "--dir", self.work / "cluster")
        shutil.rmtree(self.work)


# --- work of programs --------------------------------------------------------------------------------------


def unpack(folder: Path, prefix: str = "", files: int = FILES) -> tuple[float, float]:
    """Create files like tar does. Returns the files per second, and the longest time for one file."""
    slowest_s, began_s = 0.0, time.perf_counter()
    folder.mkdir(exist_ok=True)
    for number in range(files):
        at_s = time.perf_counter()
        inside = folder if prefix else folder / f"folder-{number // 50}"
        if not prefix and number % 50 == 0:
            inside.mkdir()
        (inside / f"{prefix}{number}").write_bytes(b"text" * (250 + number % 2000))
        slowest_s = max(slowest_s, time.perf_counter() - at_s)
    return files / (time.perf_counter() - began_s), slowest_s


def new_repository(folder: Path) -> Path:
    """A git repository with ``FILES`` files."""
    unpack(folder)
    run("sh", "-c", COMMIT, cwd=folder)
    return folder


def work_elsewhere(folder: Path) -> None:
    """List, read and save a file every second, for ever."""
    folder.mkdir(exist_ok=True)
    for number in range(1 << 60):
        (folder / f"note-{number % 20}").write_text(f"{number}\n" * 1000)
        for path in folder.iterdir():
            path.read_bytes()
        time.sleep(1)


@contextlib.contextmanager
def beside(work: Callable[..., object], *arguments: object) -> Iterator[None]:
    """Run this in another process meanwhile."""
    process = _fork.Process(target=work, args=arguments)
    process.start()
    time.sleep(0.5)
    try:
        yield
    finally:
        process.kill()
        process.join()


def per_second(step: Callable[[int], object], for_s: float = 5.0) -> float:
    """How often ``step`` can be done in a second."""
    began_s, count = time.perf_counter(), 0
    while time.perf_counter() < began_s + for_s:
        step(count)
        count += 1
    return count / (time.perf_counter() - began_s)


def percentiles(checks: Checks, what: str, times_s: list[float], p50_ms: float, p99_ms: float) -> None:
    """Note the median and the 99th percentile."""
    ordered = sorted(times_s)
    checks.note(f"{what}, p50", ordered[len(ordered) // 2] * 1000, "ms", p50_ms)
    checks.note(f"{what}, p99", ordered[len(ordered) * 99 // 100] * 1000, "ms", p99_ms)


# --- rows ----------------------------------------------------------------------------------------------------


def elsewhere(devices: Devices, checks: Checks) -> None:
    """Unpacking and reading while another device works in another folder, and while it pauses.

    Names are brief in both cases. ``paths`` compares with a device that is really alone.
    """
    ann, bob = devices.mounts[:2]
    repository = new_repository(ann / "repository")
    works: dict[str, Callable[[str], float]] = {
        "untar": lambda turn: unpack(ann / f"elsewhere-{turn}")[0],
        "git status": lambda _: per_second(lambda _: run("git", "status", cwd=repository), 2),
        "find": lambda _: per_second(lambda _: run("find", repository, "-size", "+1G"), 2),
    }
    for name, work in works.items():
        alone, shared = list[float](), list[float]()
        for turn in range(3):
            alone.append(work(f"alone-{turn}"))
            with beside(work_elsewhere, bob / "notes"):
                shared.append(work(f"shared-{turn}"))
        slower = 100 - 100 * statistics.median(shared) / statistics.median(alone)
        checks.note(f"{name}, another device elsewhere: slower by", slower, "%", 10)


def together(devices: Devices, checks: Checks) -> None:
    """Two devices unpack at once, in two folders and in one."""
    ann, bob = devices.mounts[:2]
    alone = statistics.median(unpack(ann / f"alone-{turn}")[0] for turn in range(3))
    (ann / "one").mkdir()
    with _fork.Pool(2) as pool:
        devices.settle()
        two = pool.starmap(unpack, [(ann / "two-a",), (bob / "two-b",)])
        devices.settle()
        one = pool.starmap(unpack, [(ann / "one", "a"), (bob / "one", "b")])
    checks.note(
        "two unpack in two folders: slower than alone by", 100 - 100 * sum(r for r, _ in two) / alone, "%", 10
    )
    checks.note(
        "two unpack in one folder: slower than alone by", 100 - 100 * sum(r for r, _ in one) / alone, "%", 60
    )
    checks.note("two unpack in one folder: the slowest file", max(slowest for _, slowest in one), "s", 0.3)


def visible(devices: Devices, checks: Checks) -> None:
    """How long until another device reads what was closed here."""
    ann, bob = devices.mounts[:2]
    (ann / "seen").mkdir()
    new, changed, stale = list[float](), list[float](), 0
    for number in range(400):
        here, there = ann / "seen" / f"{number}", bob / "seen" / f"{number}"
        there.exists()
        for content, times_s in ((b"first" * 800, new), (b"again" * 800, changed)):
            here.write_bytes(content)
            began_s = time.perf_counter()
            stale += there.read_bytes() != content
            times_s.append(time.perf_counter() - began_s)
    percentiles(checks, "a new file on the other device", new, 12, 80)
    percentiles(checks, "a changed file on the other device", changed, 12, 80)
    checks.note("stale reads", stale, "", 0.5)


def synced(devices: Devices, checks: Checks) -> None:
    """Fsync alone, and while another device unpacks."""
    ann, bob = devices.mounts[:2]

    def fsyncs() -> list[float]:
        times_s = []
        with (ann / "synced").open("wb", buffering=0) as file:
            for _ in range(1000):
                began_s = time.perf_counter()
                file.write(bytes(4096))
                os.fsync(file.fileno())
                times_s.append(time.perf_counter() - began_s)
        return times_s

    percentiles(checks, "fsync of 4 KiB", fsyncs(), 2, 120)
    with beside(unpack, bob / "meanwhile", "", 1 << 20):
        percentiles(checks, "fsync of 4 KiB, another device unpacks", fsyncs(), 2, 120)


def turns(devices: Devices, checks: Checks) -> None:
    """Two devices use the same file in turns."""
    folders = [path / "turns" for path in devices.mounts[:2]]
    folders[0].mkdir()
    (folders[0] / "locked").touch()

    def append(turn: int) -> None:
        with (folders[turn % 2] / "log").open("a") as log:
            log.write(f"{turn}\n")

    def lock(turn: int) -> None:
        with (folders[turn % 2] / "locked").open("r+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)

    databases = [sqlite3.connect(folder / "database", isolation_level=None, timeout=30) for folder in folders]
    databases[0].execute("create table t (n)")
    for what, step, at_least in (
        ("an append", append, 60),
        ("a lock", lock, 150),
        ("a transaction of sqlite", lambda turn: databases[turn % 2].execute("insert into t values (1)"), 20),
    ):
        checks.note(f"{what} in turns", 1000 / per_second(step), "ms", 1000 / at_least)


def first_look(devices: Devices, checks: Checks) -> None:
    """The first ls of a new device while another one unpacks, and changes in the folders of a dead one."""
    ann, bob = devices.mounts[:2]
    with beside(unpack, ann / "growing", "", 1 << 20):
        began_s = time.perf_counter()
        list((bob / "growing").iterdir())
        checks.note("first ls while another device unpacks", time.perf_counter() - began_s, "s", 1)
    for how in (signal.SIGSTOP, signal.SIGKILL):
        cat = devices.mount()
        unpack(cat / f"of-{how.name}")
        pid = pid_of(cat)
        os.kill(pid, how)
        began_s = time.perf_counter()
        (ann / f"of-{how.name}" / "new").touch()
        took_s = time.perf_counter() - began_s
        checks.note(f"first change in a folder of a device after {how.name}", took_s, "s", 11)
        os.kill(pid, signal.SIGCONT) if how == signal.SIGSTOP else devices.mounts.remove(cat)


def busy(path: Path, ends_s: float) -> None:
    """Save, list and build in a folder of one's own."""
    folder = path / f"{path.name}-own"
    folder.mkdir()
    for turn in range(1 << 60):
        if time.monotonic() > ends_s:
            return
        (folder / f"saved-{turn % 200}").write_bytes(bytes(20_000))
        if turn % 20 == 0:
            unpack(folder / f"build-{turn}", files=100)
            if turn >= 60:
                shutil.rmtree(folder / f"build-{turn - 60}")
        sum(entry.stat().st_size for entry in folder.iterdir())
        time.sleep(0.5)


def ten(devices: Devices, checks: Checks, minutes: float) -> None:
    """Ten devices, each busy in its own folder."""
    while len(devices.mounts) < BUSY_MOUNTS:
        devices.mount()
    pid = devices.servers["metaserver-1"]

    def used_s() -> float:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
        return (int(fields[11]) + int(fields[12])) / TICKS_S

    before_s, began_s = used_s(), time.monotonic()
    with contextlib.ExitStack() as stack:
        memories = [stack.enter_context(Memory(pid_of(path))) for path in devices.mounts]
        workers = [_fork.Process(target=busy, args=(path, began_s + minutes * 60)) for path in devices.mounts]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        share = 100 * (used_s() - before_s) / (time.monotonic() - began_s)
    checks.note(f"metaserver with ten busy devices, {minutes:g} minutes", share, "% of a core", 30)
    checks.note("the largest of ten mounts", max(memory.peak_mib for memory in memories), "MiB", 200)


def long_line(devices: Devices, checks: Checks) -> None:
    """Unpacking in a folder of one's own over a line that takes 20 ms each way, alone and beside another device."""
    report = devices.work / "cluster" / "cluster.json"
    frames = int(json.loads(report.read_text())["metaserver_frames"].rpartition(":")[2])
    line = _fork.Process(target=long_line_before, args=({frames + LINE_PORTS: frames},), daemon=True)
    line.start()
    text = report.read_text()
    report.write_text(text.replace(f":{frames}", f":{frames + LINE_PORTS}"))
    ann, bob = devices.mount(), devices.mount()
    report.write_text(text)
    alone, shared = list[float](), list[float]()
    for turn in range(3):
        alone.append(unpack(ann / f"far-{turn}")[0])
        with beside(work_elsewhere, bob / "far-notes"):
            shared.append(unpack(ann / f"far-shared-{turn}")[0])
        devices.settle()
    slower = 100 - 100 * statistics.median(shared) / statistics.median(alone)
    checks.note("untar over a long line, another device elsewhere: slower by", slower, "%", 10)
    line.kill()


def paths(devices: Devices, checks: Checks) -> None:
    """What it costs that names are brief beside other devices."""
    ann, bob = devices.mounts[:2]
    repository = new_repository(ann / "statuses")
    run(PROGRAMS / "cvumount", bob)

    def status_ms() -> float:
        time.sleep(0.5)
        began_s = time.perf_counter()
        run("git", "status", cwd=repository)
        return (time.perf_counter() - began_s) * 1000

    time.sleep(SILENT_S)
    checks.note(
        f"git status of {FILES:,} files, alone", statistics.median(status_ms() for _ in range(9)), "ms"
    )
    bob = devices.mount()
    devices.mounts[1] = devices.mounts.pop()
    with beside(work_elsewhere, bob / "notes"):
        checks.note(
            "the same beside a working device", statistics.median(status_ms() for _ in range(9)), "ms"
        )

    def handover_ms(folder: Path, name: str) -> float:
        (ann / folder / "0").stat()
        began_s = time.perf_counter()
        (bob / folder / name).touch()
        return (time.perf_counter() - began_s) * 1000

    folders = [Path(f"handed-{number}") for number in range(15)]
    for folder in folders:
        (ann / folder).mkdir()
        (ann / folder / "0").touch()
    devices.settle()
    first_ms = statistics.median(handover_ms(folder, "new") for folder in folders)
    checks.note("first handover of a folder in use", first_ms, "ms")
    further_ms = statistics.median(handover_ms(folders[0], f"new-{number}") for number in range(50))
    checks.note("further handovers", further_ms, "ms")


def build(folder: Path, ends_s: float) -> None:
    """Build a C project again and again. All devices share ccache's folder. Raises at the first error."""
    environment = os.environ | {"CCACHE_DIR": str(folder.parent / "ccache")}
    folder.mkdir()
    (folder / "Makefile").write_text(MAKEFILE)
    for number in range(SOURCES):
        (folder / f"part{number}.c").write_text(f"int part{number}(void) {{ return 0; }}\n")
    (folder / "main.c").write_text(
        '#include <stdio.h>\nint part0(void);\nint main(void) { printf("%d", part0()); }\n'
    )
    run("sh", "-c", COMMIT, cwd=folder)
    turn = 0
    while time.monotonic() < ends_s:
        turn += 1
        (folder / "part0.c").write_text(f"int part0(void) {{ return {turn}; }}\n")
        run("make", "-j4", "-B", cwd=folder, env=environment)
        assert run(folder / "main") == str(turn)
        for _ in range(5):
            assert "part0.c" in run("git", "status", cwd=folder)
    lines = run("ccache", "--print-stats", env=environment).splitlines()
    errors = {line for line in lines if "error" in line and not line.endswith("\t0")}
    assert not errors, errors
    print(f"{folder.name}: {turn} builds, {5 * turn} times git status", flush=True)


def builds(devices: Devices, checks: Checks, minutes: float) -> None:
    """Two devices run make -j, ccache and git status in folders of one space."""
    ends_s = time.monotonic() + minutes * 60
    workers = [
        _fork.Process(target=build, args=(path / f"{path.name}-code", ends_s)) for path in devices.mounts[:2]
    ]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    checks.note(
        "devices whose builds had an error", sum(bool(worker.exitcode) for worker in workers), "", 0.5
    )


TIMED_ROWS = {row.__name__: row for row in (builds, ten)}
ROWS = {
    row.__name__: row for row in (paths, elsewhere, together, visible, synced, turns, first_look, long_line)
}


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--work", type=Path, default=Path("/dev/shm/cv-devices"), help="for all files")
    parser.add_argument("--only", default=",".join([*ROWS, *TIMED_ROWS]), help="rows, separated by commas")
    parser.add_argument("--minutes", type=float, default=10, help="for the rows builds and ten")
    options = parser.parse_args()
    checks, devices = Checks(), Devices(options.work)
    try:
        for _ in range(2):
            devices.mount()
        for name in options.only.split(","):
            devices.settle()
            if name in TIMED_ROWS:
                TIMED_ROWS[name](devices, checks, options.minutes)
            else:
                ROWS[name](devices, checks)
    finally:
        devices.stop()
    sys.exit(checks.failed)


if __name__ == "__main__":
    main()
