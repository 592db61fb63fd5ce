"""Two hours in the life of a laptop: work goes on while the network, the machine, the servers and the disk do not.

A program works at random in the mount the whole time, and does the same in a local folder. After each part of the
day ``cv status`` must say how things are. No call may take longer than 30 s, and no byte may be lost.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.fixtures.cluster import Cluster, detach
from tests.fixtures.laptop import Laptop
from tests.fixtures.trees import make_tree
from tests.fixtures.wanderer import Wanderer, compare

SLOWEST_CALL_S = 30.0
SETTLES_WITHIN_S = 90.0
DISK_BYTES = 1 << 30  # of the laptop, for the mount's cache folder
LENGTHS = [
    pytest.param(0.02, marks=[pytest.mark.slow, pytest.mark.timeout(1200)], id="minutes"),
    pytest.param(1.0, marks=[pytest.mark.soak, pytest.mark.timeout(4 * 3600)], id="two-hours"),
]


class Day:
    """One laptop, its mount and the person who works there; ``length``: 1 is two hours."""

    def __init__(self, cluster: Cluster, laptop: Laptop, shadow: Path, length: float) -> None:
        self.cluster, self.laptop, self.shadow, self.length = cluster, laptop, shadow, length
        cluster.enter = laptop.enter
        self.disk = cluster.new_path("disk")
        self.disk.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "disk", self.disk], check=True)
        self.mount = cluster.mount(user="ann", cache=self.disk / "cache")
        make_tree(shadow, files=200, large=4, seed=5)
        shutil.copytree(shadow, self.mount.path, symlinks=True, dirs_exist_ok=True)
        self.seeds = iter(range(1, 100))
        self.uncertain: set[str] = set()
        self.steps = 0

    def pass_time(self, minutes: float) -> None:
        """So much of the day."""
        time.sleep(minutes * 60 * self.length)

    @contextlib.contextmanager
    def work(self) -> Iterator[Wanderer]:
        """The person works while the block runs; afterwards every call must have ended well and in time."""
        stop = self.cluster.new_path("stop")
        worker = Wanderer(self.mount.path, self.shadow, stop, next(self.seeds), pause_s=0.1)
        try:
            yield worker
            worker.finish(SLOWEST_CALL_S)
        finally:
            worker.kill()
        self.uncertain |= worker.uncertain
        self.steps += len(worker.steps)
        assert [step for step in worker.steps if step.wrong] == []
        assert [step for step in worker.steps if step.took_s > SLOWEST_CALL_S] == []

    def expect(self, what: str, within_s: float, is_so: Callable[[dict[str, Any]], bool]) -> None:
        """``cv status`` says this soon."""
        give_up_at = time.monotonic() + within_s
        while not is_so(status := self.mount.status()):
            assert time.monotonic() < give_up_at, f"not within {within_s:g} s: {what}, but {status}"
            time.sleep(1)

    def expect_all_is_well(self) -> None:
        """Everything reaches the servers soon, and no problem is reported any more."""
        self.expect(
            "all is well",
            SETTLES_WITHIN_S,
            lambda status: (
                not (status["pending_files"] + status["pending_entries"]) and not status["degraded"]
            ),
        )
        self.mount.sync()

    def expect_offline(self) -> None:
        """The mount says that the servers are away."""
        self.expect("the servers are away", 15, lambda status: status["is_away"])

    def reboot(self) -> None:
        """Every process of the laptop is killed, and the space is mounted again."""
        self.mount.kill()
        detach(self.mount.path)
        self.mount = self.cluster.mount(user="ann", cache=self.mount.cache, path=self.mount.path)


def online(day: Day) -> None:
    """A quarter of an hour at the desk."""
    with day.work():
        day.pass_time(15)
    day.expect_all_is_well()


def cable_out(day: Day) -> None:
    """Half an hour on a train."""
    day.laptop.unplug()
    with day.work():
        day.pass_time(30)
        day.expect_offline()
    day.laptop.plug()
    day.expect_all_is_well()


def suspend(day: Day) -> None:
    """The lid is closed while the person works, and opened in another place with another address."""
    with day.work() as worker:
        day.pass_time(2)
        for process in (worker.signal, lambda number: os.kill(day.mount.pid, number)):
            process(signal.SIGSTOP)
        day.laptop.unplug()
        day.pass_time(15)
        day.laptop.move(3)
        os.kill(day.mount.pid, signal.SIGCONT)
        worker.signal(signal.SIGCONT)
        day.pass_time(1)
        day.laptop.plug()
        day.pass_time(5)
    day.expect_all_is_well()


def reboot_offline(day: Day) -> None:
    """Work without a network, then a crash of the laptop; the network is back when it has started again."""
    day.laptop.unplug()
    with day.work():
        day.pass_time(5)
    day.mount.kill()
    day.laptop.plug()
    day.reboot()
    day.expect_all_is_well()


def servers_away(day: Day) -> None:
    """All servers are killed, and start ten minutes later."""
    with day.work():
        for server in day.cluster.report["servers"]:
            day.cluster.kill(server["name"])
        day.pass_time(10)
        day.expect_offline()
        day.cluster.up()
        day.pass_time(5)
    day.expect_all_is_well()


def full_disk(day: Day) -> None:
    """The laptop's disk is full for a while."""
    ballast = day.disk / "ballast"
    with day.work():
        day.pass_time(2)
        with contextlib.suppress(OSError), ballast.open("wb") as file:  # closing writes, too
            while True:
                file.write(bytes(1 << 20))
        day.pass_time(10)
        ballast.unlink()
        day.pass_time(5)
    day.expect_all_is_well()


DAY: tuple[Callable[[Day], None], ...] = (
    online, cable_out, online, suspend, reboot_offline, servers_away, full_disk, online,
)  # fmt: skip


@pytest.mark.parametrize("length", LENGTHS)
def test_a_laptop_lives_through_its_day(make_cluster, laptop, tmp_path, length):
    cluster = make_cluster(listen=laptop.server)
    cluster.up()
    day = Day(cluster, laptop, tmp_path / "shadow", length)
    for part in DAY:
        part(day)
        print(
            f"{part.__name__}: {day.steps} calls so far, {day.mount.status()['cache_bytes'] >> 20} MiB cached"
        )
        assert compare(day.mount.path, day.shadow, day.uncertain) == {}
    cold = cluster.remount_cold(day.mount)
    assert compare(cold.path, day.shadow, day.uncertain) == {}
