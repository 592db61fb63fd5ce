"""Runs the tests of system calls that need no cluster on Linux 6.1, the kernel of Debian 12.

User-mode Linux is a kernel that runs as a process. It sees the files of this machine read-only, and has no network.
"""

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1000)]

ROOT = Path(__file__).parents[2]
MODULES = Path("/usr/lib/uml/modules")
WITHIN_S = 900
FILES = ("test_pagecache", "test_binding", "test_replay", "test_paths")
LEFT_OUT = (
    "cluster",  # PostgreSQL starts too slowly there
    "large_folder",  # thousands of files
    *("do_not_block_others", "takes_one_time_limit", "under_load"),  # they measure times
)
INIT = """#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin PYTHONDONTWRITEBYTECODE=1 HOME=/run TMPDIR=/run CI=true
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /run
mount -t hostfs -o {results} results {results}
insmod {module}
uname -r > {results}/release
cd {root} && {pytest} > {results}/output 2>&1
echo $? > {results}/status
sync
echo o > /proc/sysrq-trigger
sleep 60
"""


def boot(folder: Path, module: Path) -> Path:
    """Run the tests in the other kernel. Returns the folder with their results."""
    results, init = folder / "results", folder / "init"
    results.mkdir()
    command = [
        *(sys.executable, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider"),
        *(f"--junitxml={results}/tests.xml", "-k", f"not ({' or '.join(LEFT_OUT)})"),
        *(f"tests/posix/{name}.py" for name in FILES),
    ]
    paths = {"results": results, "module": module, "root": ROOT}
    quoted = {name: shlex.quote(str(path)) for name, path in paths.items()}
    init.write_text(INIT.format(pytest=shlex.join(command), **quoted))
    init.chmod(0o755)
    arguments = ["mem=1G", "rootfstype=hostfs", "rootflags=/", "ro", f"init={init}", f"uml_dir={folder}"]
    environment = {**os.environ, "TMPDIR": str(folder)}  # for its memory, which must be executable
    if "amx_tile" in Path("/proc/cpuinfo").read_text():
        source, environment["LD_PRELOAD"] = Path(__file__).with_name("xstate.c"), str(folder / "xstate.so")
        subprocess.run(["gcc", "-shared", "-fPIC", "-o", environment["LD_PRELOAD"], source], check=True)
    with subprocess.Popen(
        ["linux.uml", *arguments, "con=null", "con0=null,fd:1"],
        stdin=subprocess.DEVNULL,
        env=environment,
        start_new_session=True,  # at its end, it signals its whole process group
    ) as kernel:
        try:
            with contextlib.suppress(subprocess.TimeoutExpired):
                kernel.wait(WITHIN_S)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(kernel.pid, signal.SIGKILL)
    return results


def test_the_tests_of_system_calls_pass_on_linux_6_1(tmp_path_factory):
    modules = sorted(MODULES.glob("6.1.*/kernel/fs/fuse/fuse.ko"))
    if not (modules and shutil.which("linux.uml")):
        pytest.skip("needs Linux 6.1 from Debian 12: apt-get install user-mode-linux kmod")
    results = boot(tmp_path_factory.mktemp("uml"), modules[-1])
    assert (results / "output").exists(), "the kernel did not start"
    print((results / "output").read_text(errors="replace"))
    assert (results / "release").read_text().startswith("6.1.")
    assert (results / "status").exists(), f"the tests did not end within {WITHIN_S} s"
    assert (results / "status").read_text() == "0\n"
    cases = ElementTree.parse(results / "tests.xml").iter("testcase")
    passed = {case.get("classname") for case in cases if case.find("skipped") is None}
    assert passed == {f"tests.posix.{name}" for name in FILES}
