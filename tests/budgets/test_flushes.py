"""The flushes of a slow disk that has all servers. ``tests/simulation/world/fsynccases.py`` counts round trips."""

import os

import pytest

from tests.fixtures.slowdisk import slow_disk

FLUSHES_MAX = 3.5  # one for each of two copies, and one for PostgreSQL
FSYNCS, ROUNDS_MAX = 30, 20


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can attach a loop device")
@pytest.mark.timeout(300)
def test_a_small_fsync_flushes_once_for_each_copy_and_once_for_the_database(make_cluster):
    cluster, rounds = make_cluster(2, 2), []
    disk = cluster.folder / "disk"
    disk.mkdir()
    cluster.home = disk / "c"
    cluster.up()
    cluster.down()
    with slow_disk(disk, disk) as flushes:
        try:
            cluster.up()
            with (cluster.mount(user="ann").path / "log").open("wb", buffering=0) as file:
                while len(rounds) < ROUNDS_MAX and min(rounds, default=99) > FLUSHES_MAX:
                    before = flushes()
                    for _ in range(FSYNCS):
                        file.write(os.urandom(4096))
                        os.fsync(file.fileno())
                    rounds.append((flushes() - before) / FSYNCS)
        finally:
            cluster.end_mounts()
            cluster.down()
    # The copies can share a flush. The jobs that follow a start only add flushes, and more on a busy machine.
    assert 2 <= min(rounds) <= FLUSHES_MAX, rounds
