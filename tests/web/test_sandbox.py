"""What a program in the sandbox can reach and use, tried with files and a listener of the test."""

import os
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest
import trio

from cloudverge_web.sandbox import BWRAP, Limits, NoSandbox, Sandbox
from tests.fixtures.cluster import wait_until
from tests.fixtures.needs import needs

pytestmark = [pytest.mark.slow, needs("bwrap")]
MIB = 1024 * 1024


def run(script, sandbox=None, time_s=30, **limits):
    with tempfile.TemporaryFile(buffering=0) as source:
        os.pwrite(source.fileno(), b"input", 0)
        sandbox = sandbox or Sandbox(Path("/var/lib/cluster"))
        return trio.run(sandbox.run, script, source.fileno(), Limits(time_s, **limits))


def test_it_reads_its_input_but_no_other_file_process_or_variable(monkeypatch):
    monkeypatch.setenv("CLOUDVERGE_SECRET", "secret")
    with tempfile.NamedTemporaryFile(dir="/var/tmp", buffering=0) as other:
        other.write(b"secret")
        os.fchmod(other.fileno(), 0o644)
        assert (
            run(f"cat - {other.name} /proc/{os.getpid()}/cmdline; printf %s $CLOUDVERGE_SECRET") == b"input"
        )
    assert run("for each in / /dev /dev/shm /usr/lib /tmp; do [ -w $each ] && echo $each; done") == b"/tmp\n"


def test_it_has_no_network():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        script = f"bash -c ': >/dev/tcp/127.0.0.1/{listener.getsockname()[1]}'; echo $?"
        assert subprocess.check_output(["sh", "-c", script]) == b"0\n"
        assert run(script) == b"1\n"


@pytest.mark.parametrize(
    ("script", "limit"),
    [
        ("dd if=/dev/zero of=/dev/null bs=64M count=1", {"memory_bytes": 32 * MIB}),
        ("head -c 2M /dev/zero", {"output_bytes": MIB}),
        ("head -c 700K /dev/zero >a && cp --sparse=never a b", {"scratch_bytes": MIB}),
        ("for each in 1 2 3 4 5 6; do sleep 9 & done", {"tasks": 4}),
    ],
)
def test_past_a_limit_there_is_no_result(script, limit):
    assert run(f"{script} && echo done").endswith(b"done\n")
    assert run(f"{script} && echo done", **limit) == b""


def test_all_its_processes_end_when_the_time_is_over():
    sleep = f"sleep 60.{os.getpid()}"
    assert run(f"echo half; setsid {sleep} & {sleep}", time_s=3) == b""
    wait_until(lambda: subprocess.run(["pgrep", "-fx", sleep]).returncode == 1, 10, "they have ended")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_shows_a_private_folder_also_where_children_of_bubblewrap_get_no_capabilities(tmp_path):
    """The wrapper does what Ubuntu's profile bwrap-userns-restrict does."""

    async def output(bwrap):
        sandbox, shown = Sandbox(Path("/var/lib/cluster"), bwrap), {"/code": str(tmp_path / "code")}
        process = await sandbox.start("cat /code; id -u", subprocess.DEVNULL, Limits(30), shown)
        async with process.stdout:
            said = b"".join([piece async for piece in process.stdout])
        await process.wait()
        return said

    tmp_path.chmod(0o700)
    (tmp_path / "code").write_text("code\n")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        (wrapper := Path(folder, "bwrap")).write_text(f'#!/bin/sh\nexec {BWRAP} --cap-drop ALL "$@"\n')
        for each in (wrapper, wrapper.parent):
            each.chmod(0o755)
        assert trio.run(output, str(wrapper)) == b"code\n65534\n"


def test_without_a_sandbox_nothing_runs_and_there_is_a_reason(tmp_path):
    for sandbox, reason in (
        (Sandbox(tmp_path, str(tmp_path / "bwrap")), "install the package bubblewrap"),
        (Sandbox(tmp_path, "/bin/cat"), "unrecognized option"),
        (Sandbox(Path("/usr/share/cluster")), "the cluster is in /usr/share"),
    ):
        with pytest.raises(NoSandbox, match=reason):
            run("echo done", sandbox)
