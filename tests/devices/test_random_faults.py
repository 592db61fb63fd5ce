"""Two devices work in one space while mounts and servers are killed or stopped at random moments.

Nothing that was fsynced may be lost, no call may hang, and in the end both devices must show the same files.
"""

import contextlib
import os
import random
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.devices.conftest import Pair
from tests.fixtures.cluster import Cluster, Mount, wait_until

SLOWEST_CALL_S = 30.0
SETTLED_WITHIN_S = 90.0
FAULTS = [f"{how} {what}" for how in ("kill", "stop") for what in ("ann", "bob", "metaserver-1", "postgres")]


class Worker(threading.Thread):
    """Writes, appends, moves, reads and deletes files until ``finish``. Files are never overwritten."""

    def __init__(self, root: Path, who: str, seed: int) -> None:
        super().__init__(daemon=True)
        self.root, self.own, self.who = root, root / who, who
        self.rng = random.Random(f"{who} {seed}")
        self.synced: dict[str, int] = {}  # name of a file -> how often its name is in it
        self.lines: set[str] = set()  # of the shared log
        self.steps, self.slowest_s, self.wrong = 0, 0.0, list[str]()
        self.may_work, self.is_over = threading.Event(), False
        self.may_work.set()
        self._calls = threading.Lock()
        self._began_s = time.monotonic()

    def run(self) -> None:
        while not self.is_over:
            self.may_work.wait()
            with self._calls:
                self._began_s = time.monotonic()
                try:
                    self._step()
                except OSError:  # the mount or a server is gone
                    time.sleep(0.05)
                self.slowest_s = max(self.slowest_s, time.monotonic() - self._began_s)
            self.steps += 1

    def _step(self) -> None:
        kind, name = self.rng.random(), f"{self.who}-{self.steps}"
        if kind < 0.5:
            self._write(name)
        elif kind < 0.7:
            with (self.root / "shared/log").open("a") as log:
                log.write(f"{name}\n")
                log.flush()
                os.fsync(log.fileno())
            self.lines.add(name)
        elif kind < 0.8:
            chosen = self.rng.choice(os.listdir(self.own) or [name])
            (self.own / chosen).rename(self.root / "shared" / chosen)
        elif kind < 0.9:
            folder = self.root / self.rng.choice(("ann", "bob", "shared"))
            (folder / self.rng.choice(os.listdir(folder) or [name])).read_bytes()
        elif self.synced:
            chosen = self.rng.choice(list(self.synced))
            del self.synced[chosen]
            (self.own / chosen).unlink(missing_ok=True)

    def _write(self, name: str) -> None:
        times = self.rng.choice((1, 100, 10_000))
        with (self.own / name).open("xb", buffering=0) as file:
            file.write(name.encode() * times)
            if self.rng.random() < 0.5:
                os.fsync(file.fileno())
                self.synced[name] = times

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Its mountpoint is another folder for a moment."""
        self.may_work.clear()
        with self._calls:
            yield
        self.may_work.set()

    def finish(self) -> None:
        self.is_over = True
        self.join(2 * SLOWEST_CALL_S)
        assert not self.is_alive(), f"a call of {self.who} hangs"


def _family(pid: int) -> list[int]:
    """A process and its children."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [pid, *map(int, children)]


def _signal(pids: list[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):  # children end at any time
            os.kill(pid, number)


class Scene:
    """The two mounts with their workers, and the faults that happen to them."""

    def __init__(self, cluster: Cluster, pair: Pair) -> None:
        self.cluster = cluster
        self.mounts: dict[str, Mount] = pair._asdict()
        self.workers: dict[str, Worker] = {}

    def happen(self, fault: str, absent_s: float) -> None:
        how, what = fault.split()
        mount = self.mounts.get(what)
        pid = mount.pid if mount else self.cluster.server(what)["pid"]
        if how == "stop":
            family = _family(pid)
            _signal(family, signal.SIGSTOP)
            time.sleep(absent_s)
            _signal(family, signal.SIGCONT)
        elif mount:
            mount.kill()
            with self.workers[what].paused():
                self.mounts[what] = self.cluster.mount_again(mount)
        else:
            self.cluster.kill(what)
            time.sleep(absent_s)
            self.cluster.up()

    def live(self, seed: int, fault: str = "", absent_s: float = 0.0) -> str:
        """One round: both work, something happens, both work on, and then all is compared. Returns a summary."""
        rng = random.Random(seed)
        fault, absent_s = fault or rng.choice(FAULTS), absent_s or rng.choice((0.3, 2.0, 13.0))
        for folder in ("shared", "ann", "bob"):
            (self.mounts["ann"] / folder).mkdir()
        self.workers = {who: Worker(mount.path, who, seed) for who, mount in self.mounts.items()}
        for worker in self.workers.values():
            worker.start()
        time.sleep(rng.uniform(0.1, 1.5))
        self.happen(fault, absent_s)
        before = {who: worker.steps for who, worker in self.workers.items()}
        wait_until(
            lambda: all(worker.steps > before[who] + 20 for who, worker in self.workers.items()),
            2 * SLOWEST_CALL_S,
            f"both go on after: {fault} (seed {seed})",
        )
        for worker in self.workers.values():
            worker.finish()
        self._compare(f"{fault}, {absent_s} s (seed {seed})")
        slowest_s = max(worker.slowest_s for worker in self.workers.values())
        return f"seed {seed}: {fault}, {absent_s} s: the slowest call took {slowest_s:.1f} s"

    def _compare(self, what: str) -> None:
        for mount in self.mounts.values():
            mount.sync(SETTLED_WITHIN_S)
        ann, bob = ({p.relative_to(m.path): p for p in m.path.rglob("*")} for m in self.mounts.values())
        assert ann.keys() == bob.keys(), what
        different = [
            str(at)
            for at, path in ann.items()
            if path.is_file() and path.read_bytes() != bob[at].read_bytes()
        ]
        assert not different, what
        by_name = {path.name: path for path in ann.values()}
        logs = [path.read_text().splitlines() for path in ann.values() if path.name.startswith("log")]
        for worker in self.workers.values():
            assert worker.slowest_s < SLOWEST_CALL_S, what
            lost = [name for name, times in worker.synced.items() if not _is_whole(by_name.get(name), times)]
            assert not lost, what
            assert worker.lines <= {line for log in logs for line in log}, what
        for folder in ("shared", "ann", "bob"):
            for path in (self.mounts["bob"] / folder).iterdir():
                path.unlink()
            (self.mounts["bob"] / folder).rmdir()


def _is_whole(path: Path | None, times: int) -> bool:
    return path is not None and path.read_bytes() == path.name.encode() * times


def test_nothing_is_lost_when_mounts_and_servers_fail(cluster, pair):
    scene = Scene(cluster, pair)
    for seed, (fault, absent_s) in enumerate((("kill ann", 0.3), ("kill postgres", 5.0), ("stop bob", 2.0))):
        scene.live(seed, fault, absent_s)


@pytest.mark.soak
@pytest.mark.timeout(7200)
def test_nothing_is_lost_in_two_hundred_faults(cluster, pair):
    scene = Scene(cluster, pair)
    for seed in range(200):
        print(scene.live(seed))
