"""Deep trees cost by their size."""

import contextlib
import os
import re
import subprocess
from pathlib import Path

from cloudverge_mount.process.runningmounts import mount_at
from tests.fixtures.cluster import program

DEPTH = 800


def peak_mib(mount):
    status = Path(f"/proc/{mount_at(mount.path).pid}/status").read_text()
    return int(re.search(r"VmHWM:\s+(\d+)", status)[1]) // 1024


def test_a_restore_keeps_no_whole_path_for_each_level(mount):
    (mount / "tree").mkdir()
    with contextlib.chdir(mount / "tree"):
        for _ in range(DEPTH):
            os.mkdir("n" * 255)
            os.chdir("n" * 255)
    program("cv", "snapshot", mount.path, "before")
    before = peak_mib(mount)
    program("cv", "restore", mount / "tree", "--at", "before", "--to", mount / "copy", within_s=200)
    assert peak_mib(mount) - before < 40  # the whole paths have 78 MiB
    assert len(subprocess.check_output(["find", mount / "copy", "-printf", "."])) == DEPTH + 1
