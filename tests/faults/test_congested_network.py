"""Several programs read over a slow network that drops packets when its queue is full (invariant I30)."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.faults.test_cut_network import mount_as_owner, wired

__all__ = ["wired"]


@pytest.mark.soak  # the simulation has the short form
@pytest.mark.timeout(600)
@pytest.mark.parametrize("queue", ["300ms", "2s"])
def test_parallel_reads_do_not_time_out(wired, queue):
    cluster, laptop = wired
    files = {f"{queue}-{number}": os.urandom(300_000) for number in range(6)}
    mount = mount_as_owner(cluster, "direct", cluster.new_path("cache"), cluster.new_path("m"))
    for name, data in files.items():
        (mount / name).write_bytes(data)
    mount.umount()
    mount = mount_as_owner(cluster, "direct", cluster.new_path("cache"), cluster.new_path("m"))
    with laptop.slow_downloads("256kbit", queue), ThreadPoolExecutor(len(files)) as programs:
        assert all(programs.map(lambda name: (mount / name).read_bytes() == files[name], files))
    mount.umount()
