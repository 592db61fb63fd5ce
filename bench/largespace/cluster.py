"""A throw-away cluster with one user and one mount, all in one folder."""

import asyncio
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import asyncpg
from checks import PROGRAMS

from cloudverge_mount.process.runningmounts import mount_at

USER = "ann"
WITHIN_S = 900  # for each command and each wait
KINDS = ("postgres", "metaserver", "chunkserver", "web", "auth")
_UNSETTLED = """
    select 1 from meta.spaces s left join meta.audited a using (space)
    where coalesce(a.seq, 0) < s.seq or a.n - a.indexed_n >= 500
"""


def wait_until(condition: Callable[[], object], what: str) -> None:
    """Raises TimeoutError."""
    deadline = time.monotonic() + WITHIN_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {WITHIN_S} s until {what}")
        time.sleep(0.25)


def _process_table() -> dict[int, tuple[int, float]]:
    """The parent of each process, and its CPU seconds with those of its ended children."""
    table, ticks = {}, os.sysconf("SC_CLK_TCK")
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            fields = path.read_text().rsplit(") ", 1)[1].split()
            table[int(path.parent.name)] = int(fields[1]), sum(map(int, fields[11:15])) / ticks
    return table


class Cluster:
    """It changes this process's environment, so that commands do not touch the settings of the real user."""

    def __init__(self, work: Path) -> None:
        self.work, self.home, self.mountpoint = work, work / "cluster", work / "mnt"
        self.mount_pid = 0
        self.facts: dict = {}  # what ``cv up --json`` has printed
        os.environ.update(
            {
                f"XDG_{each.upper()}_HOME": f"{work}/xdg-{each}"
                for each in ("config", "state", "cache", "data")
            }
        )
        os.environ["PATH"] = f"{PROGRAMS}:{os.environ['PATH']}"

    def sh(self, line: str) -> str:
        """The output of a shell line that runs in the folder. Raises if any of its commands fails."""
        command = ["timeout", str(WITHIN_S), "bash", "-eo", "pipefail", "-c", line]
        done = subprocess.run(command, capture_output=True, text=True, cwd=self.work, errors="replace")
        if done.returncode:
            raise RuntimeError(f"{line}: exit {done.returncode}: {(done.stdout + done.stderr)[-600:]}")
        return done.stdout.strip()

    def in_database(self, work, database: str = "cloudverge"):
        """The result of ``await work(connection)``."""

        async def run():
            connection = await asyncpg.connect(
                urlsplit(self.facts["dsn"])._replace(path=f"/{database}").geturl()
            )
            try:
                return await work(connection)
            finally:
                await connection.close()

        return asyncio.run(run())

    def sql(self, statement: str, *arguments: object, database: str = "cloudverge") -> list:
        """The rows of one statement."""
        return self.in_database(lambda each: each.fetch(statement, *arguments), database)

    def start(self) -> None:
        """With two chunkservers, each has a copy of every chunk."""
        is_new = not self.home.exists()
        self.mountpoint.mkdir(parents=True, exist_ok=True)
        self.facts = json.loads(self.sh("cv up --dir cluster --chunkservers 2 --json"))
        if is_new:
            self.sql("alter system set shared_preload_libraries = pg_stat_statements")
            self.sql("update meta.cluster_indexing set is_on = false")  # the files contain random bytes
            self.stop()
            self.start()
            self.sql("create extension pg_stat_statements", database="postgres")

    def stop(self) -> None:
        """The mount, too."""
        try:
            self.unmount()
        finally:
            self.sh("cv down --force --dir cluster")

    def mount(self) -> None:
        """Does nothing if the space is mounted."""
        if not self.mount_pid:
            self.sh(f"cvmount --cluster cluster --user {USER} --cache-dir cache mnt")
            self.mount_pid = mount_at(self.mountpoint).pid

    def unmount(self) -> None:
        """Does nothing if the space is not mounted."""
        if self.mount_pid:
            self.mount_pid = 0
            self.sh("cvumount mnt")

    def settle(self) -> None:
        """Wait until the log of changes is written, so that this job does not count for the next row."""
        wait_until(lambda: not self.sql(_UNSETTLED), "the log of changes is written")

    def processes(self) -> dict[int, tuple[str, float]]:
        """The kind and the CPU seconds of each process of the cluster and the mount."""
        table, roots, found = _process_table(), {self.mount_pid: "mount"}, {}
        with suppress(OSError, KeyError):  # the cluster is stopped
            supervisor = table[int((self.home / "postgres/data/postmaster.pid").read_text().split()[0])][0]
            for pid in (pid for pid, (parent, _) in table.items() if parent == supervisor):
                words = " ".join(Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:4])
                roots[pid] = next((kind for kind in KINDS if re.search(rf"[-_/]{kind}\b", words)), "other")
        for pid, (_, seconds) in table.items():
            at = pid
            while at in table and at not in roots:
                at = table[at][0]
            if at and at in roots:
                found[pid] = roots[at], seconds
        return found

    def pids(self, *kinds: str) -> set[int]:
        """The processes of these kinds."""
        return {pid for pid, (kind, _) in self.processes().items() if kind in kinds}

    @contextmanager
    def frozen(self, *kinds: str) -> Iterator[None]:
        """These processes stand still meanwhile."""
        pids = self.pids(*kinds)
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    def end_web_server(self) -> None:
        """It closes its spaces, and the cluster starts it again."""
        pids = self.pids("web")
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
        wait_until(lambda: pids.isdisjoint(self.pids("web")), "the web server has ended")
