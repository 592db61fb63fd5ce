"""CloudVerge itself as a system under test, and the floor it stands on: a no-op pyfuse3 filesystem."""

import json
import os
import pwd
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from measure import DATA, sh
from peer import HERE, Conditions, Peer, is_mounted, out, wait

BIN = Path(sys.executable).parent
LAST_RELEASE = "311cf2d2"
REMOTE_CACHE = "cache=2G"  # the default of a mount whose servers are on another machine
# A Python for other users, who cannot reach one in root's home. It must fit the compiled packages of this environment.
SYSTEM_PYTHON = shutil.which(f"/usr/bin/python3.{sys.version_info.minor}") or os.path.realpath(sys.executable)


def commit_in(name: str) -> str | None:
    """The commit of a system such as ``cloudverge-311cf2d2``."""
    found = re.fullmatch(r"cloudverge-([0-9a-f]{7,40})", name)
    return found and found[1]


def is_usual(name: str) -> bool:
    """Whether this is CloudVerge with the usual options, of this checkout or of another commit."""
    return name == "cloudverge" or bool(commit_in(name))


class CloudVerge(Peer):
    """Three chunkservers, two replicas, PostgreSQL, auth and metaserver; mounts are unmounted by cvumount.

    All stores (PostgreSQL's too) and the client's cache lie on tmpfs; "-disk": on the real disk, for fsync's
    sake; "-tls": every wire but PostgreSQL's is encrypted; "-pyfuse3": pyfuse3 serves the mount instead of the direct
    binding. A remount wipes the client's whole cache folder, so that "cold" is as cold as for a new device.
    """

    python, programs, options = sys.executable, BIN, ("preserve_owner",)
    source = HERE.parent
    runs_on_network = True

    def __init__(self, name, conditions):
        if name.endswith("-disk") and not conditions.disk:
            conditions = conditions._replace(disk="/var/tmp")
        super().__init__(name, conditions)
        self.is_secured = name.endswith("-tls") or bool(conditions.at_server)
        self.binding = "pyfuse3" if name.endswith("-pyfuse3") else "direct"
        self.has_crowd = is_usual(name)
        self.cluster = self.root / "cluster"
        self.barrier = shlex.join(map(str, [*self.program("cv"), "sync", self.mounts[0]]))

    def interpreter(self):
        """The words that start this system's Python. It keeps compiled modules, as an installed package has them."""
        return ["env", "PYTHONDONTWRITEBYTECODE=", self.python]

    def start(self) -> None:
        self.install()
        # The servers run as users who cannot save compiled modules.
        sh([self.python, "-m", "compileall", "-q", *self.source.glob("*/cloudverge_*/")])
        super().start()

    def program(self, name):
        return [*self.interpreter(), self.programs / name]

    def servers(self):
        shape = ("--chunkservers", "3", "--replicas", "2", *(("--tls",) if self.is_secured else ()))
        listen = ("--listen", self.address) if self.conditions.at_server else ()
        self.call(*self.program("cv"), "up", "--dir", self.cluster, *shape, *listen, "--json")

    def metaserver_pids(self):
        # On a running cluster, "up" changes nothing and reports the servers.
        report = json.loads(sh([*self.at_server, *self.program("cv"), "up", "--dir", self.cluster, "--json"]))
        return [server["pid"] for server in report["servers"] if "meta" in server["name"]]

    def cache(self, m):
        return self.root / f"cache-{m.name}"

    def mount_options(self) -> list[str]:
        """With a limit for its cache, the mount behaves as on another machine, and reads no file of the cluster."""
        return [*self.options, REMOTE_CACHE, f"fuse={self.binding}"]

    def cache_flags(self, m: Path) -> list[str]:
        return ["--cache-dir", str(self.cache(m))]

    def mount(self, m, *more):
        where = ("--cluster", self.cluster, *self.cache_flags(m))
        options = ",".join(self.mount_options())
        self.call(*self.program("cvmount"), *where, "-o", options, *more, m, is_client=True)

    def ready(self):
        # Its first run compiles modules, which must not be measured.
        self.call(*shlex.split(self.barrier), is_client=True)

    def remount(self):
        self.umount(self.mounts[0])
        self.forget()
        self.mount(self.mounts[0])

    def umount(self, m):
        # It returns when all is uploaded and the process has ended.
        self.call(*self.program("cvumount"), m, is_client=True)
        wait(f"end of the mount at {m}", lambda: not is_mounted(m), 110)

    def forget(self):
        shutil.rmtree(self.cache(self.mounts[0]))

    def stop(self):
        if self.cluster.exists() and self.cgroup.exists():
            self.detach_all()
            self.call(*self.program("cv"), "down", "--force", "--dir", self.cluster, check=False)
        super().stop()

    def note(self):
        python = out([self.python, "--version"]).removeprefix("Python ")
        return (
            f"CloudVerge: PostgreSQL, auth, metaserver, 3 chunkservers, 2 replicas, every acknowledged fsync "
            f"fsynced by both and committed; all stores and the client's cache on {self.medium}; "
            f"{'TLS 1.3 on every wire but the database' if self.is_secured else 'plain text on loopback'}; -o {','.join(self.mount_options())}; CPython {python}"
        )


class OneMachine(CloudVerge):
    """The default mount beside its cluster, which reads the files of chunks directly."""

    runs_on_network = second = False

    def interpreter(self) -> list[str]:
        """The default folders of the mount lie beside the cluster."""
        cache = self.cache(self.mounts[0])
        return [
            "env",
            f"XDG_CACHE_HOME={cache}/cache",
            f"XDG_STATE_HOME={cache}/state",
            *super().interpreter(),
        ]

    def cache_flags(self, m: Path) -> list[str]:
        return []

    def mount_options(self) -> list[str]:
        return [*self.options]


class OtherCommit(CloudVerge):
    """A commit that its own ``./dev`` sets up. The speed of a machine drifts, so only one run can compare two versions."""

    def __init__(self, name: str, conditions: Conditions) -> None:
        self.commit, self.source = commit_in(name), DATA / name
        self.programs = self.source / ".venv/bin"
        self.python = self.programs / "python"
        super().__init__(name, conditions)

    def install(self):
        super().install()
        if not (self.source / "dev").exists():
            files = subprocess.check_output(["git", "-C", HERE.parent, "archive", self.commit])
            self.source.mkdir(parents=True, exist_ok=True)
            subprocess.run(["tar", "-xC", self.source], input=files, check=True)
        subprocess.run([self.source / "dev", "run", "true"], check=True)

    def note(self):
        return f"the commit {self.commit} of {super().note()}"


class Unprivileged(CloudVerge):
    """Cluster, mounts and workloads belong to a user other than root, so the kernel checks permissions.

    The Python of this environment may lie in root's home. So the system's Python runs this environment's packages.
    """

    user, options, runs_on_network = "nobody", (), False
    venv = DATA / "cloudverge-user"
    python = venv / "bin/python"

    def interpreter(self):
        environment = (f"HOME={self.root}/home", "PATH=/usr/bin:/bin", "LANG=C.UTF-8")
        return ["env", "-i", *environment, *super().interpreter()]

    def popen(self, cmd, is_client=False, **kw):
        # Not Popen's user=: the child joins the cgroup after that, and needs root for it.
        user = pwd.getpwnam(self.user)
        become = ("setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups")
        return super().popen([*become, *cmd], is_client, cwd="/", **kw)

    def install(self):
        super().install()
        subprocess.run([SYSTEM_PYTHON, "-m", "venv", "--without-pip", self.venv], check=True)
        (site,) = self.venv.glob(f"lib/{Path(SYSTEM_PYTHON).name}/site-packages")
        (site / "borrowed.pth").write_text(
            f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n"
        )

    def servers(self):
        shutil.chown(self.root, self.user)
        super().servers()

    def note(self):
        return (
            f"{super().note()}, from {SYSTEM_PYTHON}, which can be another build than that of the other columns; servers, "
            f"mount and workloads run as {self.user}, without preserve_owner, and tar and rsync set no owners"
        )


class Noop(Peer):
    """The cheapest honest answer pyfuse3 can give: names and bytes in memory, no network (bench/noopfs.py)."""

    second = False

    def mount(self, m):
        self.popen([sys.executable, HERE / "noopfs.py", m])

    def remount(self):
        """It has only its memory: nothing can be cold, the process stays."""

    def note(self):
        return "an in-memory pyfuse3 filesystem with CloudVerge's cache timeouts, no network"
