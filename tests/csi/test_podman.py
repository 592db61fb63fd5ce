"""The commands of the guide for Docker and Podman."""

import os
import re
import shlex
from pathlib import Path

import pytest

from tests.csi.nodes import IMAGE, busybox_image
from tests.fixtures.needs import needs
from tests.packaging.test_container import LIMITS, Podman

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    *map(needs, ("podman", "runc", "busybox")),
]
GUIDE = (Path(__file__).parents[2] / "docs/guides/docker.md").read_text()


def test_a_container_writes_to_the_mount_and_does_not_start_without_it(cluster):
    mount = cluster.mount("-o", re.search(r"cvmount .* -o (\S+)", GUIDE)[1])
    (mount / "data").mkdir()
    (folder := cluster.new_path("podman")).mkdir()
    (folder / "image.tar").write_bytes(busybox_image())
    podman = Podman(folder)
    podman("load", "-i", folder / "image.tar")
    text = GUIDE.replace("/mnt/team", str(mount.path)).replace("busybox", IMAGE)
    text = text.replace(
        "podman run", shlex.join(["podman", "run", "--network=none", "--pull=never", *LIMITS])
    )
    create, run, remove = map(shlex.split, re.findall(r"^    podman (.*)", text, re.MULTILINE))
    podman(*create)
    podman(*run)
    mount.umount()
    assert podman.attempt(*run).returncode != 0
    assert os.listdir(mount.path) == []
    mount = cluster.mount_again(mount, cold=True)
    podman(*remove)
    assert (mount / "data/greeting").read_text() == "hello\n"
