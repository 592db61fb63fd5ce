"""A file system under test: how it is started, remounted and stopped, with all its processes in one cgroup."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from packetline import SERVER

HERE = Path(__file__).resolve().parent
NET, ADDR = "peerbench", "10.77.0.1"


def out(cmd):
    r = subprocess.run(
        cmd, shell=isinstance(cmd, str), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    return r.stdout.strip()


def deb_version(pkg):
    return out(["dpkg-query", "-W", "-f=${Version}", pkg])


def wait(what, test, seconds=60):
    end = time.monotonic() + seconds
    while not test():
        if time.monotonic() > end:
            sys.exit(f"{what}: not there after {seconds} s")
        time.sleep(0.1)


TOOLS = ("fio", "git", "rsync")  # used by fsbench.py
WARMED_KIB = 4 << 20  # about what one system stores and caches
WARMED_SHARE = 0.6  # of the memory that is available, at most


def mount_table():
    """All mount points. Root cannot stat the FUSE mount of another user, and nobody can stat a dead one."""
    return [Path(line.split()[1]) for line in Path("/proc/self/mounts").read_text().splitlines()]


def is_mounted(path):
    return path in mount_table()


def warm_memory():
    """Use once as much memory as a system will need.

    A virtual machine gets its memory from the host page by page, at the first use. Without this, the first system of a
    run pays for that, and its streams look up to seven times slower.
    """
    available_kib = int(out("awk '/^MemAvailable/ {print $2}' /proc/meminfo"))
    file, piece = Path("/dev/shm/peer-warm"), bytes(16 << 20)
    try:
        with file.open("wb") as f:
            for _ in range(min(WARMED_KIB, int(available_kib * WARMED_SHARE)) * 1024 // len(piece)):
                f.write(piece)
    finally:
        file.unlink()


class Conditions(NamedTuple):
    """What is the same for all systems of a run. The default is loopback and tmpfs."""

    disk: str | None = None  # the folder for all stores and caches
    at_server: Sequence[str] = ()  # on a network: the prefixes of commands at its ends
    at_client: Sequence[str] = ()


class Peer:
    packages: tuple[str, ...] = ()
    netns, second, barrier = False, True, None
    user = None  # who mounts and runs the workloads, if not root
    has_crowd = False
    loopback_address, runs_on_network = "127.0.0.1", False

    def __init__(self, name, conditions):
        self.name, self.conditions = name, conditions
        self.root = Path(conditions.disk or "/dev/shm", f"peer-{name}")
        self.medium = "the real disk" if conditions.disk else "tmpfs"
        self.address = SERVER if conditions.at_server else self.loopback_address
        own = ("nsenter", f"--net=/run/netns/{NET}") if self.netns else ()
        self.at_server, self.at_client = conditions.at_server or own, conditions.at_client or own
        self.mounts = [Path(f"/tmp/mnt-{name}"), Path(f"/tmp/mnt-{name}-2")][: 2 if self.second else 1]
        v1, v2 = Path("/sys/fs/cgroup/cpuacct"), Path("/sys/fs/cgroup/unified")
        self.cgroup = (v1 if v1.is_dir() else v2 if v2.is_dir() else Path("/sys/fs/cgroup")) / f"peer-{name}"

    # --- processes ----------------------------------------------------------------------------
    def popen(self, cmd, is_client=False, **kw):
        cmd = [*(self.at_client if is_client else self.at_server), *cmd]
        log = open(self.root / "log", "ab")
        join = lambda: (self.cgroup / "cgroup.procs").write_text(str(os.getpid()))
        return subprocess.Popen(
            [str(c) for c in cmd],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            preexec_fn=join,
            **kw,
        )

    def call(self, *cmd, check=True, is_client=False):
        rc = self.popen(cmd, is_client).wait(timeout=180)
        if check and rc:
            sys.exit(
                f"{self.name}: {cmd[0]} exit {rc}; see {self.root}/log:\n{out(['tail', '-5', self.root / 'log'])}"
            )

    def listens(self, port):
        return bool(out([*self.at_server, "ss", "-Hltn", f"sport = :{port}"]))

    def pids(self):
        f = self.cgroup / "cgroup.procs"
        return [int(p) for p in f.read_text().split()] if f.exists() else []

    # --- life ------------------------------------------------------------------------------------
    def install(self):
        missing = [
            p for p in (*TOOLS, *self.packages) if not deb_version(p) or "no packages found" in deb_version(p)
        ]
        if missing:  # services must not start by themselves
            subprocess.run(
                ["apt-get", "install", "-y", "-q", "--no-install-recommends", *missing],
                check=True,
                env=dict(os.environ, DEBIAN_FRONTEND="noninteractive", RUNLEVEL="1"),
                stdout=subprocess.DEVNULL,
            )

    def start(self):
        self.install()
        self.stop()
        self.root.mkdir(parents=True)
        self.cgroup.mkdir(exist_ok=True)
        (self.root / "data").mkdir()
        if self.netns and not self.conditions.at_server and not Path(f"/run/netns/{NET}").exists():
            for c in (
                f"ip netns add {NET}",
                f"ip -n {NET} link set lo up",
                f"ip -n {NET} addr add {ADDR}/32 dev lo",
            ):
                subprocess.run(c, shell=True, check=True)
        self.servers()
        self.attach(self.mounts[0])
        self.ready()

    def attach(self, m):
        m.mkdir(exist_ok=True)
        if self.user:
            shutil.chown(m, self.user)
        self.mount(m)
        wait(f"mount of {self.name}", lambda: is_mounted(m))

    def mount_second(self):
        """Only for the group that needs it: even an idle second client changes who may cache what."""
        self.attach(self.mounts[1])

    def umount_second(self):
        self.umount(self.mounts[1])

    def umount(self, m):
        for _ in range(100):
            if not is_mounted(m) or subprocess.run(["umount", m], stderr=subprocess.DEVNULL).returncode == 0:
                return
            time.sleep(0.1)
        sys.exit(f"{m} stays busy")

    def remount(self):
        before = set(self.pids())
        self.umount(self.mounts[0])
        wait("end of the old client", lambda: len(set(self.pids())) < len(before), 30)
        self.forget()
        self.attach(self.mounts[0])

    def detach_all(self):
        for m in mount_table():
            if m in self.mounts or m.is_relative_to(self.root):
                subprocess.run(["umount", "-l", "--no-canonicalize", m])

    def stop(self):
        self.detach_all()
        for sig in (signal.SIGTERM, signal.SIGKILL):
            for p in self.pids():
                try:
                    os.kill(p, sig)
                except ProcessLookupError:
                    pass
            end = time.monotonic() + (2 if sig == signal.SIGTERM else 8)  # the stores are deleted anyway
            while self.pids() and time.monotonic() < end:
                time.sleep(0.1)
        if self.cgroup.is_dir() and not self.pids():
            self.cgroup.rmdir()
        shutil.rmtree(self.root, ignore_errors=True)
        for m in self.mounts:
            with contextlib.suppress(OSError):
                m.rmdir()

    # --- what a peer fills in ------------------------------------------------------------------
    def servers(self):
        pass

    def mount(self, m):
        pass

    def ready(self):
        pass

    def forget(self):
        pass

    def note(self):
        return ""
