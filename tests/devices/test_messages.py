"""What commands say while a device uploads, and after a mount was killed."""

import os

from tests.fixtures.cluster import program, try_program
from tests.fixtures.waiting import wait_until


def test_a_pin_names_a_file_that_another_device_uploads_and_waits_for_it(cluster):
    ann = cluster.mount("-o", "upload=100K")
    bob = cluster.mount(user=ann.user)
    (ann / "video").write_bytes(os.urandom(2_500_000))
    wait_until(lambda: (bob / "video").exists() and (bob / "video").stat().st_size == 2_500_000)
    program("cv", "pin", "--no-wait", bob / "video")
    wait_until(lambda: "the pinned file /video is not here yet" in str(bob.status()["degraded"]))
    program("cv", "pin", bob / "video", within_s=120)
    assert bob.status()["pinned"]["bytes"] >= 2_500_000


def test_commands_say_that_the_process_of_a_mount_has_ended(cluster):
    mount = cluster.mount()
    mount.path.stat()  # the kernel keeps this answer, so the folder seems to exist, but to be unreadable
    mount.kill()
    verbs = ("status", "sync", "history", "trash", "restore", "conflicts", "pin", "unpin", "evict")
    for verb in (*verbs, "limit --path", "snapshots", "thumbnails"):
        assert "run cvmount again" in try_program("cv", *verb.split(), mount.path).stderr, verb
