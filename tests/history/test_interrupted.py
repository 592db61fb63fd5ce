"""A command that is ended while it waits for an upload changes nothing later."""

import json
import os
import socket

from cloudverge_mount.process.runningmounts import mount_at
from cloudverge_protocol.ids import PROTOCOL_VERSION
from tests.fixtures.cluster import program, wait_until


def test_a_restore_or_purge_whose_command_has_ended_does_not_begin(mount):
    (mount / "notes").write_text("first")
    program("cv", "snapshot", mount.path, "early")
    (mount / "notes").write_text("second")
    program("cv", "limit", "--path", mount.path, "upload=64K")
    (mount / "part").write_bytes(os.urandom(16 << 20))
    (mount / "part").rename(mount / "video")
    requests = [
        {"do": "restore", "path": "notes", "name": "early"},
        {"do": "undo", "name": "early", "go": True},
        {"do": "purge", "path": "notes"},
        {"do": "snapshot", "name": "early", "remove": True},
    ]
    for request in requests:
        with socket.socket(socket.AF_UNIX) as command:
            command.connect(mount_at(mount.path).socket)
            command.sendall(json.dumps(request | {"protocol": PROTOCOL_VERSION}).encode() + b"\n")
    (mount / "notes").write_text("newer work")
    program("cv", "limit", "--path", mount.path, "upload=none")
    wait_until(lambda: mount.log.count("a request was dropped") == len(requests))
    assert (mount / "notes").read_text() == "newer work"
    assert (mount / ".snapshots/early/notes").read_text() == "first"
