"""Settings that a child process has read are those that ``parse`` gives. Each test needs a new interpreter."""

import os
import subprocess
import sys

import pytest

HERE = """
from cloudverge_chunkserver.settings import Settings
from cloudverge_wire.arguments import parse
settings = parse(Settings)
print({**dict(settings), "tls": settings.tls})
"""
APART = """
import signal
from cloudverge_wire.apart import parse_apart
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
print(vars(parse_apart("cloudverge_chunkserver.settings:Settings")))
"""
NEEDED = "--data-dir d --metaserver-url u --join-token-file t"


def outcome(code, options, stdin=b"", **variables):
    command = [sys.executable, "-c", code, *options.split()]
    done = subprocess.run(command, input=stdin, env=os.environ | variables, capture_output=True, check=False)
    return done.returncode, done.stdout, done.stderr


@pytest.mark.parametrize(
    ("options", "code"),
    [(f"{NEEDED} --tls-ca a --tls-certificate c --tls-key k", 0), ("--help", 0), ("--port 70000", 2)],
)
def test_values_messages_and_exit_codes_are_the_same(options, code):
    apart = outcome(APART, options, CLOUDVERGE_CHUNKSERVER_INSECURE="yes")
    assert apart == outcome(HERE, options, CLOUDVERGE_CHUNKSERVER_INSECURE="yes")
    assert apart[0] == code


def test_a_held_server_needs_exactly_one_byte():
    assert outcome(APART, NEEDED, b"x", CLOUDVERGE_HOLD="1")[0] == 0
    assert outcome(APART, NEEDED, b"", CLOUDVERGE_HOLD="1") == (1, b"", b"")


def test_a_child_that_fails_says_why_and_does_not_go_on_as_a_server():
    code, said, complaint = outcome(APART.replace(":Settings", ":Absent"), NEEDED)
    assert (code, said, complaint.count(b"Traceback")) == (1, b"", 1)
    assert complaint.endswith(b"'Absent'\nthe settings could not be read\n")
