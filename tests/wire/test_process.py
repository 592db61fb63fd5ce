"""A server process: options, environment variables, ready file, logs and signals."""

import json
import signal
import subprocess
import sys

import pytest

from tests.fixtures.waiting import wait_until

SERVER = """
import asyncio, contextlib, sys
import structlog
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_wire.arguments import ServerSettings, parse, settings_config
from cloudverge_wire.process import Endpoints, run

class Settings(ServerSettings):
    model_config = settings_config("demo")
    trouble: str = ""

@contextlib.asynccontextmanager
async def serve(settings):
    if settings.trouble == "refuse":
        raise Unavailable(Code.UNAVAILABLE, "no database here")
    if settings.trouble == "hang":
        print("starting", flush=True)
        await asyncio.sleep(3600)
    structlog.get_logger().warning("careful", token="hunter2", port=settings.port, insecure=settings.insecure)
    try:
        yield Endpoints("http://127.0.0.1:1", "127.0.0.1:2")
    finally:
        print("stopped")

sys.exit(run("demo", parse(Settings), serve))
"""


@pytest.fixture
def start(tmp_path, monkeypatch):
    started = []

    def run(*flags, **environment):
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        command = [sys.executable, "-c", SERVER, *flags]
        pipe = subprocess.PIPE
        started.append(subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True))
        return started[-1]

    yield run
    for process in started:
        if process.poll() is None:
            process.kill()
        process.communicate()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_server_writes_its_ready_file_and_stops_on_a_signal(start, tmp_path, number):
    ready = tmp_path / "ready"
    process = start("--ready-file", str(ready), "--port", "7", "--insecure")
    wait_until(ready.exists)
    assert json.loads(ready.read_text()) == {
        "http": "http://127.0.0.1:1",
        "frames": "127.0.0.1:2",
        "pid": process.pid,
    }
    process.send_signal(number)
    output, errors = process.communicate(timeout=60)
    assert process.returncode == 0
    assert output == "stopped\n"
    assert not ready.exists()
    line = json.loads(errors)
    assert (line["event"], line["level"], line["server"]) == ("careful", "warning", "demo")
    assert (line["port"], line["insecure"], line["token"]) == (7, True, "***")


def test_options_take_precedence_over_environment_variables(start, tmp_path):
    ready = tmp_path / "ready"
    process = start("--port", "8", CLOUDVERGE_DEMO_PORT="7", CLOUDVERGE_DEMO_READY_FILE=str(ready))
    wait_until(ready.exists)
    process.terminate()
    assert json.loads(process.communicate(timeout=60)[1])["port"] == 8


def test_the_log_level_can_be_set(start, tmp_path):
    ready = tmp_path / "ready"
    process = start("--ready-file", str(ready), CLOUDVERGE_LOG="error")
    wait_until(ready.exists)
    process.terminate()
    assert process.communicate(timeout=60)[1] == ""


def test_a_server_that_cannot_start_prints_the_reason_in_one_line(start):
    process = start("--trouble", "refuse")
    assert process.communicate(timeout=60)[1] == "cloudverge-demo: no database here\n"
    assert process.returncode == 1


def test_a_server_can_be_stopped_while_it_starts(start):
    process = start("--trouble", "hang")
    assert process.stdout.readline() == "starting\n"
    process.terminate()
    process.communicate(timeout=60)
    assert process.returncode == 0


def test_errors_about_options_do_not_contain_their_values(start):
    process = start("--port", "hunter2")
    assert "port" in (errors := process.communicate(timeout=60)[1])
    assert "hunter2" not in errors
    assert process.returncode == 2


def test_errors_about_options_are_one_plain_line(start):
    process = start("--port", "70000", "--tls-ca")
    assert process.communicate(timeout=60)[1].endswith("argument --tls-ca: expected one argument\n")
    process = start("--port", "70000")
    assert (
        process.communicate(timeout=60)[1] == "cloudverge-demo: --port must be less than or equal to 65535\n"
    )
    assert process.returncode == 2


def test_a_server_prints_its_version_and_its_options(start):
    assert start("--version").communicate(timeout=60)[0].startswith("CloudVerge ")
    told = start("-h").communicate(timeout=60)[0]
    assert "--host HOST" in told
    assert "CLOUDVERGE_DEMO_READY_FILE" in told
