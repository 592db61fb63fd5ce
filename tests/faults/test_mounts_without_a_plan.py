"""A real mount sets all its unsent work aside, because the rules refuse the plan for it."""

import contextlib
import os
import random
import signal
import subprocess

import pytest

from tests.fixtures.cluster import PROGRAMS, SHORT_LEASE, Cluster, Mount, wait_until
from tests.fixtures.device import Device

# Files beside this module control it. "hold": no commit leaves the mount. "die-in-NAME": it is killed there, once.
SITECUSTOMIZE = """
import os, pathlib, trio
from cloudverge_client.journal.merging.plan import Plan
from cloudverge_client.journal.refused import Aside
from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_protocol.errors import Code, Refused

here, send = pathlib.Path(__file__).parent, MetaClient.batch

def decide(self):
    raise Refused(Code.STALE, "this test refuses each plan")

async def batch(self, request):
    while (here / "hold").exists():
        await trio.sleep(0.1)
    return await send(self, request)

def die(*arguments):
    next(here.glob("die-in-*")).unlink()
    os.kill(os.getpid(), 9)

Plan.decide, MetaClient.batch = decide, batch
for path in here.glob("die-in-*"):
    setattr(Aside, path.name.removeprefix("die-in-"), die)
"""
MIB = 1 << 20
OLD = {name: random.Random(name).randbytes(3 * MIB) for name in ("edited", "saved", "moved", "open", "gone")}
LARGE = random.Random(1).randbytes(80 * MIB)
NEW = {
    "new/large": LARGE[:MIB] + b"written again" + LARGE[MIB + 13 :],
    "new/moved": OLD["moved"],
    "edited": OLD["edited"][:5000] + b"edited" + OLD["edited"][5006:],
    "saved": b"saved by a rename",
    "open": b"dirty" + OLD["open"][5:],
}


@pytest.fixture(scope="module")
def servers():
    cluster = Cluster(1, 1, SHORT_LEASE)
    try:
        cluster.up()
        yield cluster
    finally:
        cluster.close()


class Laptop:
    """A device whose mount runs with ``SITECUSTOMIZE``."""

    def __init__(self, cluster, folder, user):
        self.cluster, self.user, self.hooks = cluster, user, folder / "hooks"
        self.device, self.cache = Device(folder / "home"), folder / "cache"
        self.device.environment["PYTHONPATH"] = str(self.hooks)
        self.hooks.mkdir()
        (self.hooks / "sitecustomize.py").write_text(SITECUSTOMIZE)

    def start(self):
        options = "--cluster", self.cluster.home, "--user", self.user, "--cache-dir", self.cache
        command = [PROGRAMS / "cvmount", *options, self.device.cloud]
        subprocess.run(command, env=self.device.environment, timeout=120, check=False)

    def mount(self):
        self.start()
        return self.cluster.adopt(Mount(self.device.cloud, self.cache, self.user))


def files_in(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def write_at(path, offset, data):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def work(mount):
    """Makes the closed files of ``NEW``."""
    (mount / "new").mkdir()
    (mount / "new/large").write_bytes(LARGE)
    write_at(mount / "new/large", MIB, b"written again")
    write_at(mount / "edited", 5000, b"edited")
    (mount / "saving").write_bytes(NEW["saved"])
    (mount / "saving").rename(mount / "saved")
    (mount / "moved").rename(mount / "new/moved")
    (mount / "gone").unlink()


@pytest.fixture
def devices(servers, tmp_path):
    desktop = servers.mount()
    for name, data in OLD.items():
        (desktop / name).write_bytes(data)
    desktop.sync()
    laptop = Laptop(servers, tmp_path, desktop.user)
    yield laptop, desktop
    servers.end_mounts()
    laptop.device.crash()


def leave(laptop):
    """Returns a mount that has uploaded most bytes of ``work``, and has committed nothing of it."""
    mount = laptop.mount()
    assert files_in(mount.path) == OLD
    (mount / "lease").mkdir()
    (mount / "lease").rmdir()
    mount.sync()
    (laptop.hooks / "hold").touch()
    work(mount)
    wait_until(lambda: mount.pending()[1] < 8 * MIB, 60, "most bytes are uploaded")
    return mount


def go_on(laptop, desktop):
    (desktop / "theirs").write_bytes(b"of the desktop")
    desktop.sync()
    (laptop.hooks / "hold").unlink()


def assert_set_aside(mount, desktop, expected):
    wait_until(lambda: mount.status()["degraded"] and not any(mount.pending()), 60, "the work is set aside")
    lists = list(mount.cache.glob("recovery/*.jsonl"))
    assert lists
    for path in lists:
        copies = files_in(path.with_suffix(""))
        assert copies.keys() == expected.keys()
        assert [name for name in expected if copies[name] != expected[name]] == []
        assert "deleted 'gone'" in path.with_suffix(".txt").read_text()
    theirs = OLD | {"theirs": b"of the desktop"}
    wait_until(lambda: sorted(os.listdir(mount.path)) == sorted(theirs), what="it shows the servers' names")
    assert [files_in(each.path) == theirs for each in (mount, desktop)] == [True, True]
    (mount / "later").write_bytes(b"later")
    assert (desktop / "later").read_bytes() == b"later"


def test_a_mount_that_wakes_without_a_plan_saves_uploaded_and_dirty_bytes(devices):
    laptop, desktop = devices
    mount = leave(laptop)
    fd = os.open(mount / "open", os.O_RDWR)
    try:
        os.write(fd, b"dirty")
        os.kill(mount.pid, signal.SIGSTOP)
        go_on(laptop, desktop)
        os.kill(mount.pid, signal.SIGCONT)
        wait_until(lambda: list(mount.cache.glob("recovery/*.jsonl")), 60, "the work is set aside")
        with pytest.raises(OSError, match="Input/output error"):
            os.fsync(fd)
    finally:
        os.kill(mount.pid, signal.SIGCONT)
        with contextlib.suppress(OSError):
            os.close(fd)
    assert_set_aside(mount, desktop, NEW)


@pytest.mark.parametrize("killed_in", ["_explaining", "_remove"])
def test_the_journal_of_an_earlier_mount_is_set_aside_whole_through_a_kill(devices, killed_in):
    """The kill comes before the copies, or just after the record that gives the work up."""
    laptop, desktop = devices
    leave(laptop).end()
    go_on(laptop, desktop)
    (trap := laptop.hooks / f"die-in-{killed_in}").touch()
    laptop.start()
    wait_until(lambda: not trap.exists(), 60, "the mount is killed")
    laptop.device.crash()
    assert_set_aside(laptop.mount(), desktop, {name: NEW[name] for name in NEW.keys() - {"open"}})
