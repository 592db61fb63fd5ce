"""What every workload needs: constants, running commands, writing and reading files, the disturbance probe."""

import contextlib
import json
import os
import runpy
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path

MiB = 1 << 20
GiB = 1 << 30
DATA = Path("/tmp/bench-data")  # downloads, kept
RAM = Path("/dev/shm/fsbench")  # prepared inputs, on tmpfs
TREE = "Django-5.1"
P99_SAMPLES = 300
PATIENCE = 3.0  # seconds until two_client gives up on one file


class TooLong(Exception):
    pass


def sh(cmd, **kw):
    """Run a command (a list, or a shell line) and raise with its last words if it fails."""
    r = subprocess.run(
        cmd, shell=isinstance(cmd, str), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **kw
    )
    if r.returncode:
        last = (r.stderr or r.stdout).strip().splitlines()[-1:] or [""]
        raise RuntimeError(f"{cmd if isinstance(cmd, str) else cmd[0]}: exit {r.returncode}: {last[0][:160]}")
    return r.stdout


def percentile(xs, p):
    xs = sorted(xs)
    return xs[min(len(xs) - 1, int(len(xs) * p / 100))]


def p99(xs):
    """None for too few samples: of 50, the 99th percentile would only be the slowest one."""
    return percentile(xs, 99) if len(xs) >= P99_SAMPLES else None


def download_source(name: str, version: str) -> Path:
    """The source archive of a package on PyPI.

    pip runs the package's build tools to read its name. Those come as wheels, because an older pip, such as Debian's,
    may fail to build them. An environment made by Debian's Python has no pip of its own, so ``devenv`` finds one.
    """
    archive = DATA / f"{name}-{version}.tar.gz"
    if not archive.exists():
        pip = runpy.run_path(str(Path(__file__).resolve().parents[1] / "devenv.py"))["pip_command"]()
        sh([*pip, "download", "-q", "--no-binary", name, "--no-deps", "-d", DATA, f"{name}=={version}"])
    return archive


def write_file(path, data, fsync=True):
    fd = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o644)
    try:
        for p in range(0, len(data), MiB):
            part = data[p : p + MiB]
            while len(part):
                part = part[os.write(fd, part) :]
        if fsync:
            os.fsync(fd)
    finally:
        os.close(fd)


def read_file(path, expect=None):
    """Read in 1 MiB reads; with expect, also compare.  Returns the number of bytes."""
    buf, n = bytearray(MiB), 0
    fd = os.open(path, os.O_RDONLY)
    try:
        while k := os.readv(fd, [buf]):
            if expect is not None and memoryview(buf)[:k] != expect[n : n + k]:
                raise RuntimeError(f"WRONG DATA read back from {path} near byte {n}")
            n += k
    finally:
        os.close(fd)
    if expect is not None and n != len(expect):
        raise RuntimeError(f"WRONG SIZE read back from {path}: {n} instead of {len(expect)}")
    return n


def fuse_servers(pids: Iterable[int | str]) -> list[Path]:
    """The /proc folders of those processes that have /dev/fuse open."""
    found = []
    for pid in pids:
        with contextlib.suppress(OSError):
            for fd in Path(f"/proc/{pid}/fd").iterdir():
                with contextlib.suppress(FileNotFoundError):  # closed meanwhile
                    if os.readlink(fd) == "/dev/fuse":
                        found.append(Path(f"/proc/{pid}"))
    return found


def loopback_traffic(process: Path) -> tuple[int, int]:
    """Bytes and packets so far, in the network namespace of the process with this /proc folder."""
    size, packets, *_ = (process / "net/dev").read_text().partition(" lo:")[2].split()
    return int(size), int(packets)


def device_flushes(folder: str) -> int | None:
    """The flushes so far of the disk with this folder, by all programs. None if the kernel counts none."""
    number = os.stat(folder).st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    if not device.exists():
        return None
    disk = device.parent if (device / "partition").exists() else device
    return int((disk / "stat").read_text().split()[15]) or None


def save_json(path: Path, value: object) -> None:
    """An interruption leaves the earlier file."""
    partial = path.with_suffix(".partial")
    partial.write_text(json.dumps(value, indent=1) + "\n")
    partial.replace(path)


def spin():
    t = time.perf_counter()
    x = 0
    for i in range(1_000_000):
        x += i & 3
    return round((time.perf_counter() - t) * 1000, 1)
