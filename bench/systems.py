"""The systems that are compared: peers, floors and limits, each in its usual configuration."""

import contextlib
import shutil
import subprocess
import sys
import tarfile
import time
from pathlib import Path

from juicefs import JuiceFS, JuiceFSOnS3
from measure import DATA, download_source, write_file
from ours import CloudVerge, Noop, OneMachine, OtherCommit, Unprivileged, commit_in
from peer import ADDR, Conditions, Peer, deb_version, out, wait
from seaweedfs import SeaweedFS


class MooseFS(Peer):
    """``moosefs-gN`` has N copies. ``moosefs-flush-gN`` also has both settings that its manual offers for flushing.

    Its master then flushes each change. Its chunkservers flush later, so fsync still does not wait for their disks.
    """

    netns = runs_on_network = True
    loopback_address = ADDR
    packages = ("moosefs-master", "moosefs-chunkserver", "moosefs-client", "moosefs-cli")

    def flushing(self) -> tuple[str, str]:
        """The setting of the master, and that of the chunkservers."""
        master, chunkservers = (2, 1) if "-flush-" in self.name else (0, 0)
        return f"CHANGELOG_SAVE_MODE = {master}", f"HDD_FSYNC_BEFORE_CLOSE = {chunkservers}"

    def servers(self):
        r, common = self.root, "WORKING_USER = root\nWORKING_GROUP = root\nLOCK_MEMORY = 0\nNICE_LEVEL = 0\n"
        (r / "master").mkdir()
        shutil.copy("/var/lib/mfs/metadata.mfs.empty", r / "master/metadata.mfs")
        (r / "exports").write_text("* / rw,alldirs,admin,maproot=0:0\n* . rw\n")
        (r / "topology").write_text("")
        (r / "master.cfg").write_text(
            common
            + f"DATA_PATH = {r}/master\nEXPORTS_FILENAME = {r}/exports\nTOPOLOGY_FILENAME = {r}/topology\n"
            + "".join(f"{p}_LISTEN_HOST = {self.address}\n" for p in ("MATOML", "MATOCS", "MATOCL"))
            + f"{self.flushing()[0]}\n"
        )
        self.call("mfsmaster", "-c", r / "master.cfg", "start")
        for i in range(3):
            (r / f"data/{i}").mkdir()
            (r / f"cs{i}").mkdir()
            (r / f"hdd{i}").write_text(f"{r}/data/{i}\n")
            (r / f"cs{i}.cfg").write_text(
                common
                + f"DATA_PATH = {r}/cs{i}\nHDD_CONF_FILENAME = {r}/hdd{i}\nMASTER_HOST = {self.address}\n"
                f"CSSERV_LISTEN_HOST = {self.address}\nCSSERV_LISTEN_PORT = {9422 + 10 * i}\nBIND_HOST = {self.address}\n"
                f"{self.flushing()[1]}\n"
            )
            self.call("mfschunkserver", "-c", r / f"cs{i}.cfg", "start")

    def mount(self, m):
        self.call("mfsmount", m, "-H", self.address, is_client=True)

    def ready(self):
        goal = self.name[-1]
        self.call("mfssetgoal", "-r", goal, self.mounts[0], is_client=True)
        probe = self.mounts[0] / "probe"

        def has_all_copies():  # not before the chunkservers have registered
            with contextlib.suppress(OSError):
                write_file(probe, b"x" * 100000)
            return out([*self.at_client, "mfsfileinfo", probe]).count("status:VALID") == int(goal)

        wait("a first write to MooseFS", has_all_copies)

    def note(self):
        return (
            f"MooseFS {deb_version('moosefs-master')} (Debian): master + 3 chunkservers, goal {self.name[-1]}, on {self.medium}, "
            f"{', '.join(self.flushing())}, defaults otherwise; mfsmount, defaults"
        )


class Sshfs(Peer):
    packages = ("openssh-server", "sshfs")
    port, runs_on_network = 2822, True

    def servers(self):
        r = self.root
        Path("/run/sshd").mkdir(exist_ok=True)
        for k in ("host", "user"):
            out(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(r / k)])
        shutil.copy(r / "user.pub", r / "authorized")
        (r / "sshd.cfg").write_text(
            f"ListenAddress {self.address}\nPort {self.port}\nHostKey {r}/host\nAuthorizedKeysFile {r}/authorized\nStrictModes no\n"
            f"PermitRootLogin prohibit-password\nPasswordAuthentication no\nUsePAM no\nPidFile {r}/sshd.pid\nSubsystem sftp internal-sftp\n"
        )
        self.call("/usr/sbin/sshd", "-f", r / "sshd.cfg")

    def mount(self, m):
        r = self.root
        self.call(
            "sshfs",
            f"root@{self.address}:{r}/data",
            m,
            "-p",
            str(self.port),
            "-o",
            f"IdentityFile={r}/user,StrictHostKeyChecking=no,UserKnownHostsFile={r}/known",
            is_client=True,
        )

    def note(self):
        return (
            f"sshfs {deb_version('sshfs')} on OpenSSH {deb_version('openssh-server')} (Debian): one copy, encrypted, internal-sftp; "
            "sshfs defaults (cache 20 s, one connection)"
        )


class Rclone(Peer):
    packages = ("rclone", "fuse3")

    def servers(self):
        self.popen(
            [
                "rclone",
                "serve",
                "sftp",
                self.root / "data",
                "--addr",
                "127.0.0.1:2823",
                "--user",
                "u",
                "--pass",
                "p",
            ]
        )
        time.sleep(1)

    def mount(self, m):
        self.popen(
            [
                "rclone",
                "mount",
                f":sftp,host=127.0.0.1,port=2823,user=u,pass={out('rclone obscure p')}:",
                m,
                "--vfs-cache-mode",
                "full",
                "--cache-dir",
                self.root / f"cache-{m.name}",
                *self.more(),
            ]
        )

    def more(self):
        return ["--vfs-write-back", "0s", "--dir-cache-time", "1s"] if self.name.endswith("-sync") else []

    def uploads(self):
        return out(
            f"grep -rl '\"Dirty\": *true' {self.root}/cache-{self.mounts[0].name}/vfsMeta 2>/dev/null | head -1"
        )

    def umount(self, m):
        wait("upload of what the client has cached", lambda: not self.uploads(), 110)
        super().umount(m)

    def forget(self):
        shutil.rmtree(self.root / f"cache-{self.mounts[0].name}")

    def note(self):
        more = (
            " ".join(self.more())
            or "write-back 5 s, dir cache 5 min (defaults): data are NOT on the server at fsync/close"
        )
        return f"rclone {deb_version('rclone')} (Debian): rclone serve sftp, one copy, encrypted; rclone mount --vfs-cache-mode full, cache on {self.medium}; {more}"


class Pyfuse3(Peer):
    """pyfuse3's own example, run from its source package; "cached" lets the kernel cache entries and attributes."""

    second = False
    venv = Path("/tmp/peer-venv")
    src = DATA / "pyfuse3-3.5.0"
    cached = """
import sys
sys.path.insert(0, sys.argv.pop(1))
import passthroughfs as p
plain = p.Operations._getattr
def getattr_cached(self, *a, **k):
    e = plain(self, *a, **k)
    e.entry_timeout = e.attr_timeout = 60
    return e
p.Operations._getattr = getattr_cached
p.main()
"""

    def install(self):
        if not (self.venv / "bin/python").exists():
            subprocess.run([sys.executable, "-m", "venv", self.venv], check=True)
        subprocess.run([self.venv / "bin/pip", "install", "-q", "pyfuse3==3.5.0"], check=True)
        if not self.src.exists():
            with tarfile.open(download_source("pyfuse3", "3.5.0")) as t:
                t.extractall(DATA)

    def mount(self, m):
        py, ex = self.venv / "bin/python", self.src / "examples"
        (self.root / "cached.py").write_text(self.cached)
        self.popen(
            [py, self.root / "cached.py", ex, "--enable-writeback-cache", self.root / "data", m]
            if self.name.endswith("-cached")
            else [py, ex / "passthroughfs.py", self.root / "data", m]
        )

    def note(self):
        how = (
            "entry/attribute timeouts 60 s, kernel write-back cache"
            if self.name.endswith("-cached")
            else "as it comes (timeouts 0, no write-back cache)"
        )
        return f"pyfuse3 3.5.0's example passthroughfs.py over {self.medium}, no network, {how}; CPython {sys.version.split()[0]}"


class Local(Peer):
    def __init__(self, name, conditions):
        super().__init__(name, conditions._replace(disk=None))
        d = self.root / "data" if name == "limit-tmpfs" else Path("/tmp/peer-limit-ext4")
        self.mounts = [d, d]

    def start(self):
        self.stop()
        self.mounts[0].mkdir(parents=True)

    def remount(self):
        pass

    def stop(self):
        shutil.rmtree(self.mounts[0], ignore_errors=True)
        shutil.rmtree(self.root, ignore_errors=True)

    def note(self):
        return (
            "a plain folder on "
            + ("tmpfs (nothing to be cold)" if self.name == "limit-tmpfs" else "the machine's ext4 disk")
            + ", no network, no FUSE"
        )


NAMES = {
    CloudVerge: ["cloudverge", "cloudverge-disk", "cloudverge-tls", "cloudverge-pyfuse3"],
    OneMachine: ["cloudverge-local"],
    Unprivileged: ["cloudverge-user"],
    MooseFS: ["moosefs-g2", "moosefs-g3", "moosefs-flush-g2"],
    JuiceFS: ["juicefs-pg", "juicefs-redis"],
    JuiceFSOnS3: ["juicefs-s3"],
    SeaweedFS: ["seaweedfs"],
    Sshfs: ["sshfs"],
    Rclone: ["rclone", "rclone-sync"],
    Noop: ["floor-noop"],
    Pyfuse3: ["floor-pyfuse3", "floor-pyfuse3-cached"],
    Local: ["limit-ext4", "limit-tmpfs"],
}
PEERS = {name: kind for kind, names in NAMES.items() for name in names}


def kind_of(name: str) -> type[Peer] | None:
    return OtherCommit if commit_in(name) else PEERS.get(name)


def system(name: str, conditions: Conditions) -> Peer:
    return kind_of(name)(name, conditions)
