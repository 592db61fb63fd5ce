"""Changes that the servers refuse after the device has accepted them."""

import errno
import os
import shutil
import subprocess

import pytest

from cloudverge_client import connect
from tests.fixtures.cluster import wait_until

MIB = 1 << 20


@pytest.fixture
def small_disk(cluster, tmp_path):
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "small", tmp_path], check=True)
    yield tmp_path
    cluster.end_mounts()
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


def test_a_refused_file_stays_in_the_journal_until_there_is_space_for_its_copy(cluster, small_disk):
    mount, data = cluster.mount("-o", "cache=1M", cache=small_disk / "cache"), os.urandom(12 * MIB)
    (mount / "known").touch()
    mount.sync()
    with cluster.silent():
        with (mount / "film").open("wb") as file:
            file.write(data)
            os.fsync(file.fileno())
        mount.kill()
    cluster.sql("update auth.spaces set quota_bytes = $2 where name = $1", mount.user, MIB)
    (small_disk / "other").write_bytes(bytes(shutil.disk_usage(small_disk).free - 6 * MIB))
    mount = cluster.mount_again(mount)

    def says(text):
        return any(text in each for each in mount.status()["degraded"])

    wait_until(lambda: says("recovery"), 60, "the status names the refused file")
    assert (mount / "film").read_bytes() == data
    assert says("cannot be saved")
    (small_disk / "other").unlink()
    wait_until(lambda: says("were set aside"), 60, "the file is set aside")
    assert data in [path.read_bytes() for path in mount.cache.glob("recovery/*/film")]


def test_a_save_beyond_a_quota_that_was_just_lowered_fails_with_the_error_of_a_quota(cluster, tmp_path):
    mount = cluster.mount()
    mount.umount()
    with connect(cluster=cluster.home, user=mount.user, cache_dir=tmp_path) as space:
        space.write_bytes("a", b"old")
        cluster.sql("update auth.spaces set quota_bytes = $2 where name = $1", mount.user, MIB)
        cluster.mount_again(mount).umount()  # its ticket tells the metaserver
        with pytest.raises(OSError, match="quota") as caught:
            space.write_bytes("a", os.urandom(3 * MIB))
        assert caught.value.errno == errno.EDQUOT
        assert space.read_bytes("a") == b"old"
