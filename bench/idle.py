"""What CloudVerge costs while nobody uses it. Each group has a cluster of its own, on the real disk.

A wake-up is a voluntary context switch. The kernel forgets those of a thread that ends, so they are read several times
a second, and a thread with a shorter life may be missed. Written bytes are those of the pages that the processes
change, without the journal of the disk's file system. PSS divides shared pages among all their users, so it is lower
while other Pythons or PostgreSQLs run.
"""

import contextlib
import json
import os
import time
from dataclasses import dataclass
from pathlib import Path

from measure import MiB, fuse_servers, sh, write_file
from ours import CloudVerge
from peer import HERE

SAMPLE_S = 0.25
TIDY_S = 5  # for the mount to delete its copy of what was unsent

Thread = tuple[int, str]  # with its process


@dataclass(frozen=True)
class Plan:
    settle_s: float
    measure_s: float
    stored_bytes: int
    spaces: int


class DefaultCluster(CloudVerge):
    """What ``cvmount DIR`` of this version starts for a new user."""

    def __init__(self, version: CloudVerge) -> None:
        super().__init__(f"{version.name}-idle-disk", version.conditions)
        self.python, self.programs, self.source = version.python, version.programs, version.source

    def interpreter(self) -> list[str | Path]:
        unset = [f"--unset={name}" for name in os.environ if name.startswith("CLOUDVERGE_")]
        homes = [
            f"XDG_{kind.upper()}_HOME={self.root / kind}" for kind in ("config", "cache", "state", "data")
        ]
        return ["env", *unset, *homes, f"CLOUDVERGE_DATA_DIR={self.cluster}", *super().interpreter()]

    def servers(self) -> None:
        """The mount starts them."""

    def mount(self, m: Path) -> None:
        self.call(*self.program("cvmount"), m)


def number_in(path: Path, name: str) -> int:
    """A field of a file in /proc, or 0 if the process has ended."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for line in path.read_text().splitlines():
            if line.startswith(f"{name}:"):
                return int(line.split()[1])
    return 0


def total(peer: CloudVerge, file: str, name: str) -> int:
    return sum(number_in(Path(f"/proc/{pid}/{file}"), name) for pid in peer.pids())


def switches(peer: CloudVerge) -> dict[Thread, int]:
    found = {}
    for pid in peer.pids():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for thread in Path(f"/proc/{pid}/task").iterdir():
                if count := number_in(thread / "status", "voluntary_ctxt_switches"):
                    found[pid, thread.name] = count
    return found


def watch(peer: CloudVerge, seconds: float) -> dict[str, float]:
    (mount,) = {int(folder.name) for folder in fuse_servers(peer.pids())}
    written = total(peer, "io", "write_bytes")  # a parent's figure includes its children that have ended
    first, began_s = switches(peer), time.monotonic()
    last = dict(first)
    while (took_s := time.monotonic() - began_s) < seconds:
        time.sleep(SAMPLE_S)
        last |= switches(peer)
    rates = [(thread[0], (count - first.get(thread, 0)) / took_s) for thread, count in last.items()]
    return dict(
        idle_wakeups=sum(rate for _, rate in rates),
        idle_wakeups_mount=sum(rate for pid, rate in rates if pid == mount),
        idle_disk_writes=(total(peer, "io", "write_bytes") - written) / 1024 * 60 / took_s,
        idle_pss=total(peer, "smaps_rollup", "Pss") / 1024,
    )


def disk_bytes(folder: Path) -> int:
    used = 0
    for parent, _, names in os.walk(folder):
        for name in (".", *names):
            with contextlib.suppress(FileNotFoundError):
                used += Path(parent, name).lstat().st_blocks * 512
    return used


def idle_cluster(version: CloudVerge, plan: Plan) -> dict[str, float]:
    """The default cluster and one mount, after one save. Then their disk space with a large file, and its growth."""
    peer = DefaultCluster(version)
    try:
        peer.start()
        write_file(peer.mounts[0] / "note", b"saved\n")
        time.sleep(plan.settle_s)
        metrics = watch(peer, plan.measure_s)
        empty = disk_bytes(peer.root)
        with (peer.mounts[0] / "large").open("wb") as file:
            file.writelines(os.urandom(MiB) for _ in range(plan.stored_bytes // MiB))
        sh(peer.barrier)
        time.sleep(TIDY_S)
        used, stored = disk_bytes(peer.root), plan.stored_bytes
        return metrics | dict(disk_used=used / stored, disk_added=(used - empty) / stored)
    finally:
        peer.stop()


def idle_device(version: CloudVerge, plan: Plan) -> dict[str, float]:
    """The CPU time of all servers. The devices are clients of the same version."""
    options = f"--only idle --settle {plan.settle_s} --measure {plan.measure_s} --spaces {plan.spaces}"
    *told, costs = sh([*version.interpreter(), HERE / "metaservers.py", *options.split()]).splitlines()
    print(*told, sep="\n")
    return dict(cpu_idle_device=sum(json.loads(costs).values()))


IDLE_GROUPS = dict(idle=idle_cluster, idle_device=idle_device)
