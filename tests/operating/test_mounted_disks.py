"""A real cluster on two partitions of one disk, and with a disk that is mounted directly at a chunkserver's folder."""

import os
import subprocess
from contextlib import ExitStack, closing

import pytest

from cloudverge_cli.commands.localcluster import look_at
from cloudverge_host.clusterfolder import Folder
from cloudverge_offsite.config import shares_a_disk
from cloudverge_offsite.targets import Address
from tests.fixtures.cluster import Cluster, detach, wait_until
from tests.fixtures.needs import needs
from tests.operating.test_disks import WITHIN_S, expect_holders, plug, said, write
from tests.operating.test_wrong_database import expect_files

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0 or not os.path.exists("/dev/fuse"), reason="mounts disks and FUSE"),
]
PARTITION_SECTORS = 2**21  # 1 GiB, in a sparse file


def run(*command):
    return subprocess.check_output(list(map(str, command)), text=True).strip()


def mount_partitions(stack, image, *mountpoints):
    """Mount a partition of one new disk at each of these folders."""
    run("truncate", "-s", (len(mountpoints) + 1) * PARTITION_SECTORS * 512, image)
    device = run("losetup", "--find", "--show", "--partscan", image)
    stack.callback(run, "losetup", "--detach", device)
    for number, mountpoint in enumerate(mountpoints, 1):
        run("addpart", device, number, number * PARTITION_SECTORS, PARTITION_SECTORS)
        run("mkfs.ext4", "-q", "-m0", "-E", "lazy_journal_init,nodiscard", f"{device}p{number}")
        mountpoint.mkdir(parents=True)
        run("mount", f"{device}p{number}", mountpoint)
        stack.callback(detach, mountpoint)


@needs("addpart")
@pytest.mark.skipif(not os.path.exists("/dev/loop-control"), reason="needs loop devices")
def test_partitions_of_one_disk_run_but_count_as_one_disk():
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(Cluster(1, 1)))
        second, backups = cluster.folder / "second", cluster.folder / "backups"
        mount_partitions(stack, cluster.folder / "image", cluster.home / "chunkserver-1", second, backups)
        cluster.up()
        assert "same physical disk as chunkserver-1" in said(cluster, "add-disk", second)
        assert shares_a_disk(Folder(cluster.home), Address(str(backups)))
        assert not shares_a_disk(Folder(cluster.home), Address(str(cluster.folder)))
        mount = cluster.mount(user="ann")
        write(mount, "file")
        assert "the cluster has 1 disk" in said(cluster, "copies", 2)
        expect_holders(cluster, 2)
        wait_until(lambda: mount.status().get("is_on_one_disk"), WITHIN_S, "the status warns", 0.5)
        assert len(cluster.sql("select distinct disk from meta.servers")) == 2, "each has its own free space"

        assert "warning" not in said(cluster, "add-disk", plug(cluster, "real"))
        expect_holders(cluster, 2, "chunkserver-3")


@needs("addpart")
@pytest.mark.skipif(not os.path.exists("/dev/loop-control"), reason="needs loop devices")
def test_a_virtual_disk_is_accepted_for_copies_and_backups_with_a_warning():
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(Cluster(1, 1)))
        second, backups = cluster.folder / "second", cluster.folder / "backups"
        for each in (second, backups):
            mount_partitions(stack, each.with_suffix(".image"), each)
        cluster.up()
        assert "may share one real disk" in said(cluster, "add-disk", second)
        setting = ("offsite", "set", backups / "cloud", "--key-file", cluster.folder / "key")
        assert "may share one real disk" in said(cluster, *setting)


def test_a_chunkserver_waits_for_the_disk_at_its_folder_until_that_is_back_or_given_up():
    with closing(Cluster(2, 2)) as cluster:
        disk, home = plug(cluster, "disk"), cluster.home / "chunkserver-2"
        home.mkdir(parents=True)
        run("mount", "--bind", disk, home)
        cluster.up()
        write(mount := cluster.mount(user="ann"), "file")
        mount.umount()
        missing = f"chunkserver-2 does not run, because its disk is missing or cannot be written: {home}."

        def start_without_the_disk():
            cluster.down()
            detach(home)
            assert missing in said(cluster, "up")

        start_without_the_disk()
        assert missing in look_at(cluster.home).problems[0]
        expect_files(cluster, "file")
        assert not any(home.iterdir())
        run("mount", "--bind", disk, home)
        wait_until(lambda: not look_at(cluster.home).problems, WITHIN_S, "the chunkserver is back", 0.5)
        assert len(cluster.sql("select 1 from meta.servers")) == 2

        start_without_the_disk()
        assert "is removed" in said(cluster, "remove-node", "chunkserver-2", "--dead")
        assert "chunkserver-2" not in said(cluster, "up")
        assert not any(home.iterdir())
        assert "is now chunkserver-2" in said(cluster, "add-disk", disk)
        expect_holders(cluster, 2, "chunkserver-2")
