"""Power cuts lose no file that was synced, and the cluster and the mount start again without help.

The cluster or the mount's cache folder lies on a loop device. A cut shuts its file system down without flushing the
log, which loses all that was not synced. Then the processes are killed. The cache of a real drive is not simulated.
"""

import contextlib
import fcntl
import itertools
import os
import random
import signal
import struct
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.fixtures.cluster import (
    Cluster,
    Mount,
    assert_consistent,
    is_running,
    try_program,
    wait_until,
)

SHUTDOWN, WITHOUT_LOG_FLUSH = 0x8004587D, 2  # EXT4_IOC_SHUTDOWN
SIZES = (1, 700, 5000, 70_000, 300_000, 2_000_000)
KINDS = ("servers", "device", "both")  # what loses its power


class Disk:
    """An ext4 file system that can lose its power."""

    def __init__(self, path: Path) -> None:
        self.path, self._image = path, path.with_suffix(".img")
        path.mkdir()
        with self._image.open("wb") as image:
            image.truncate(8 << 30)
        subprocess.run(["mkfs.ext4", "-q", self._image], check=True)
        self._attach()

    def _attach(self) -> None:
        """A new loop device each time, because another mount namespace may still hold the dead file system."""
        found = subprocess.run(["losetup", "--find", "--show", self._image], check=True, capture_output=True)
        loop = found.stdout.decode().strip()
        try:
            subprocess.run(["mount", loop, self.path], check=True)
        finally:
            subprocess.run(["losetup", "--detach", loop], check=True)  # takes effect at the unmount

    def cut(self) -> None:
        fd = os.open(self.path, os.O_RDONLY)
        try:
            (self.path / "not synced").write_bytes(b"x")
            fcntl.ioctl(fd, SHUTDOWN, struct.pack("I", WITHOUT_LOG_FLUSH))
        finally:
            os.close(fd)

    def restart(self) -> None:
        unmount = ["umount", self.path]
        wait_until(
            lambda: not subprocess.run(unmount, capture_output=True).returncode, 60, "the disk is free"
        )
        self._attach()
        witness = self.path / "not synced"
        assert not witness.exists() or not witness.read_bytes(), "the cut has lost nothing"
        witness.unlink(missing_ok=True)


def content_of(name: str) -> bytes:
    dice = random.Random(name)
    return dice.randbytes(dice.choice(SIZES))


class Saves:
    """Saves files by rename, as editors do. Two of three are synced, and those are noted in a log with O_SYNC."""

    def __init__(self) -> None:
        self.begun: list[str] = []
        self.synced: list[str] = []

    def until_an_error(self, folder: Path, prefix: str) -> None:
        with contextlib.suppress(OSError):
            for number in itertools.count():
                self._save(folder, f"{prefix}-{number}", syncs=number % 3 > 0)

    def _save(self, folder: Path, name: str, *, syncs: bool) -> None:
        self.begun.append(name)
        with (folder / f"{name}.tmp").open("wb") as file:
            file.write(content_of(name))
            file.flush()
            if syncs:
                os.fsync(file.fileno())
        (folder / f"{name}.tmp").rename(folder / name)
        if syncs:
            with opened(folder, os.O_RDONLY) as fd:
                os.fsync(fd)
            with opened(folder / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_SYNC) as fd:
                os.write(fd, f"{name}\n".encode())
            self.synced.append(name)

    def assert_kept(self, folder: Path) -> None:
        present = {name for name in self.begun if (folder / name).exists()}
        assert not set(self.synced) - present, "synced files are missing"
        assert not [name for name in present if (folder / name).read_bytes() != content_of(name)]
        assert set(self.synced) <= set((folder / "log").read_text().splitlines()) <= set(self.begun)


@contextlib.contextmanager
def opened(path: Path, flags: int) -> Iterator[int]:
    fd = os.open(path, flags)
    try:
        yield fd
    finally:
        os.close(fd)


def children_of(pid: int) -> list[int]:
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            if int(stat.read_bytes().rpartition(b")")[2].split()[1]) == pid:
                found.append(int(stat.parent.name))
    return found


def kill_with_children(pids: list[int]) -> None:
    """They are stopped first, so that none can react to the end of another."""
    found = list(pids)
    for pid in found:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGSTOP)
        found += [child for child in children_of(pid) if child not in found]
    for pid in found:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not any(map(is_running, found)), 60, "the processes have ended")


def cut_power(kind: str, cluster: Cluster, mount: Mount, disks: list[Disk]) -> None:
    for disk in disks:
        disk.cut()
    if kind != "device":
        report = cluster.report
        kill_with_children([report["supervisor_pid"], *(server["pid"] for server in report["servers"])])
    mount.end()


def one_round(kind: str, name: str, cluster: Cluster, disks: dict[str, Disk], saves: Saves) -> None:
    """After a cut of the servers alone, the device never returns. So only the servers can have its files."""
    cache = disks["device"].path / name
    mount = cluster.mount(*(("-o", "offline=strict") if kind == "servers" else ()), user="ann", cache=cache)
    affected = list(disks.values()) if kind == "both" else [disks[kind]]
    wanted = len(saves.synced) + random.randint(5, 20)
    with ThreadPoolExecutor(1) as pool:
        saving = pool.submit(saves.until_an_error, mount.path, name)
        try:
            wait_until(lambda: len(saves.synced) >= wanted or saving.done(), 120, "files are saved", 0.2)
            assert not saving.done(), "a save has failed before the cut"
            cut_power(kind, cluster, mount, affected)
        finally:
            mount.end()
        saving.result()
    for disk in affected:
        disk.restart()
    cluster.up()
    if kind != "servers":
        cluster.mount_again(mount).umount()
    cold = cluster.mount(user="ann")
    saves.assert_kept(cold.path)
    cold.umount()
    cluster.end_mounts()


@pytest.mark.parametrize(
    "kinds",
    [
        pytest.param(("servers", "both"), marks=pytest.mark.timeout(600), id="short"),
        pytest.param(KINDS * 10, marks=[pytest.mark.soak, pytest.mark.timeout(3600)], id="long"),
    ],
)
def test_power_cuts_lose_no_synced_file_and_leave_no_wrong_byte(make_cluster, kinds):
    cluster, saves = make_cluster(2, 2), Saves()
    disks = {name: Disk(cluster.folder / name) for name in ("servers", "device")}
    cluster.home = disks["servers"].path / "c"
    cluster.up()
    for number, kind in enumerate(kinds):
        one_round(kind, f"{kind}{number}", cluster, disks, saves)
    assert_consistent(lambda: try_program("cv", "fsck", "--dir", cluster.home))
