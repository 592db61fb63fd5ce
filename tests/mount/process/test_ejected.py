"""``cv sync`` and ``cv status`` with a mount that was ejected while a program uses it, so that its process goes on."""

import json
import os

from cloudverge_mount.process.runningmounts import all_mounts
from tests.fixtures.cluster import detach, kill_process, program, try_program


def test_an_ejected_mount_does_not_answer_for_a_dead_one_at_its_place(cluster):
    old = cluster.mount()
    held = os.open(old.path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        detach(old.path)
        cluster.mount(path=old.path)
        (new,) = (each for each in all_mounts() if each.mountpoint == str(old.path) and each.pid != old.pid)
        try:
            (old / "file").write_text("new")
            program("cv", "sync", old.path)
            told = json.loads(program("cv", "status", "--json", old.path))["mounts"]
            assert [each["pid"] for each in told] == [new.pid, old.pid]
        finally:
            kill_process(new.pid)
        done = try_program("cv", "sync", old.path)
        assert (done.returncode, "is not in one of your" in done.stderr) == (1, True)
    finally:
        os.close(held)
