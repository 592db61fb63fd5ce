"""A cluster with a target, and what the tests do to both."""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from cloudverge_offsite.config import read_key
from cloudverge_offsite.encryptedtarget import EncryptedTarget
from cloudverge_offsite.formats import path_of
from cloudverge_offsite.targets import Directory
from tests.fixtures.cluster import is_running, kill_process, program, try_program, wait_until
from tests.life.tree import scan

MIB = 1 << 20
WITHIN_S = 240


def save(path, data):
    with open(path, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def tree_of(folder):
    return scan(os.fsencode(folder))


def burn(cluster):
    """End all servers at once, and delete the cluster's folder."""
    for pid in (cluster.report["supervisor_pid"], *(server["pid"] for server in cluster.report["servers"])):
        kill_process(pid)
    cluster.down()
    shutil.rmtree(cluster.home)


class Site:
    """``options``: those that reach the target."""

    def __init__(self, cluster, target=None, options=()):
        self.cluster, self.target, self.options = cluster, target or cluster.new_path("target"), options
        self.key = cluster.folder / "key"

    def set(self, *options):
        return self.offsite("set", self.target, *self.options, "--key-file", self.key, *options)

    def offsite(self, *arguments):
        return program("cv", "offsite", *arguments, "--dir", self.cluster.home, within_s=WITHIN_S)

    def refusal(self, *arguments):
        """The message of a ``cv offsite`` that fails."""
        done = try_program("cv", "offsite", *arguments, "--dir", self.cluster.home, within_s=WITHIN_S)
        assert done.returncode, done.stdout
        assert "Traceback" not in done.stderr, done.stderr
        return done.stderr

    def run(self, *options):
        """Returns the new row of the list."""
        self.offsite("run", *options)
        return self.listed()[-1]

    def listed(self):
        return json.loads(self.offsite("list", "--json"))

    @property
    def source(self):
        return self.target, *self.options, "--key-file", self.key

    def try_export(self, *options):
        to = self.cluster.new_path("export")
        return to, try_program("cv", "export", *self.source, "--to", to, *options, within_s=WITHIN_S)

    def export(self, space, *options):
        to, done = self.try_export("--space", space, *options)
        assert done.returncode == 0, done.stderr
        return tree_of(to / space)

    @property
    def restoring(self):
        return "restore-backup", *self.source, "--dir", self.cluster.home, "--yes"

    def restore(self, *options):
        done = try_program("cv", *self.restoring, *options, within_s=WITHIN_S, env=self.cluster._environment)
        if (self.cluster.home / "cluster.json").exists():
            self.cluster.up()
        return done

    @property
    def encrypted(self):
        return EncryptedTarget(Directory(self.target), read_key(self.key))

    def objects(self):
        """The files with the contents of the newest backup, by chunk and offset."""
        pieces = self.encrypted.index(self.encrypted.heads()[0][-1])
        return [
            self.target / path_of(each.name)
            for each in sorted(pieces, key=lambda each: (each.chunk, each.ranges))
        ]

    def interrupted(self, number, place, call, *arguments):
        script = Path(__file__).with_name("interrupted.py")
        command = [sys.executable, "-P", script, number.name, place, call, *arguments]
        return subprocess.Popen([*map(str, command)], stdin=subprocess.DEVNULL, env=self.cluster._environment)

    def killed(self, place, call, *arguments):
        """Run ``cv``, and kill it before the given call of a function."""
        assert self.interrupted(signal.SIGKILL, place, call, *arguments).wait(WITHIN_S) == -signal.SIGKILL

    def paused_run(self, place):
        """A backup that stands still before the first call of a function, until it gets SIGCONT."""
        process = self.interrupted(signal.SIGSTOP, place, 1, "offsite", "run", "--dir", self.cluster.home)

        def is_stopped():
            assert is_running(process.pid)
            return Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"

        wait_until(is_stopped, WITHIN_S, "the backup has reached that step")
        return process
