"""A mount begins although another program has filled the disk of its folder, and sends its unsent changes."""

import contextlib
import os
import subprocess

import pytest

from tests.faults.test_offline_start import back, contents, killed, no_servers
from tests.fixtures.cluster import Mount, wait_until
from tests.fixtures.device import Device

pytestmark = pytest.mark.slow


@pytest.fixture
def disk(cluster):
    folder = cluster.new_path("disk")
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=96m", "small", folder], check=True)
    yield folder
    cluster.end_mounts()
    subprocess.run(["umount", "--lazy", folder], check=True)


def fill(disk):
    with contextlib.suppress(OSError), (disk / "filler").open("ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 20))


def work_offline(mount):
    wait_until(lambda: mount.status()["is_away"], 20, "the mount knows that it is offline")
    (mount / "folder").mkdir()
    for number in range(200):
        (mount / "folder" / str(number)).write_bytes(os.urandom(3000))
    (mount / "new").write_bytes(os.urandom(300_000))
    (mount / "new").rename(mount / "document")
    return contents(mount.path)


def says_full(mount):
    return "is full or nearly full" in str(mount.status()["degraded"])


def left_with_changes(cluster, disk, *, is_killed):
    """The ended mount, and its files. No disk cache is left that could make room."""
    mount = cluster.mount("-o", "cache=1M", cache=disk / "state")
    (mount / "document").write_bytes(b"old")
    mount.sync()
    with no_servers(cluster):
        wanted = work_offline(mount)
        killed(mount) if is_killed else mount.umount("--force")
    return mount, wanted


@pytest.mark.parametrize("is_of_a_release", [False, True])
def test_a_mount_begins_on_a_full_disk_and_sends_its_changes(cluster, disk, is_of_a_release):
    mount, wanted = left_with_changes(cluster, disk, is_killed=not is_of_a_release)
    if is_of_a_release:
        (mount.cache / "reserve").unlink()
    fill(disk)
    mount = cluster.mount_again(mount)
    assert contents(mount.path) == wanted
    assert says_full(mount)
    mount.sync()
    assert contents(cluster.mount(user=mount.user).path) == wanted
    fill(disk)
    mount = cluster.mount_again(killed(mount))
    assert contents(mount.path) == wanted
    assert not list(mount.cache.glob("recovery/*"))

    (disk / "filler").unlink()
    wait_until(lambda: not mount.status()["degraded"], 20, "the problem has ended")
    assert (mount.cache / "reserve").stat().st_blocks
    (mount / "later").write_bytes(b"later")
    mount.umount()
    with no_servers(cluster):
        mount = cluster.mount_again(mount)
        assert set(os.listdir(mount.path)) == {"document", "folder", "later"}


def test_a_mount_begins_on_a_full_disk_without_the_servers_and_sends_its_changes_later(cluster, disk):
    mount, wanted = left_with_changes(cluster, disk, is_killed=False)
    with no_servers(cluster):
        for _ in range(2):
            fill(disk)
            mount = cluster.mount_again(mount)
            assert contents(mount.path) == wanted
            assert says_full(mount)
            killed(mount)
        mount = cluster.mount_again(mount)
        fill(disk)
    back(mount)
    assert contents(cluster.mount(user=mount.user).path) == wanted


def test_a_mount_signs_in_and_sends_its_changes_on_a_full_home_disk(cluster, disk, tmp_path):
    laptop = Device(disk / "home")
    laptop.sign("signup", cluster.report["auth_url"], "full-home")
    try:
        laptop.mount("-o", "cache=1M")
        assert not os.listdir(laptop.cloud)
        with no_servers(cluster):
            wait_until(lambda: mount_of(laptop).status()["is_away"], 20, "the mount is offline")
            (laptop.cloud / "thesis").write_bytes(thesis := os.urandom(100_000))
            laptop.crash()
        fill(disk)
        laptop.mount()
        assert says_full(mount_of(laptop))
        laptop.cv("sync", laptop.cloud)
    finally:
        laptop.crash()
    desktop = Device(tmp_path / "desktop")
    desktop.sign("login", cluster.report["auth_url"], "full-home")
    with desktop.mounted() as cloud:
        assert contents(cloud) == {"thesis": thesis}


def mount_of(device):
    return Mount(device.cloud, device.home, "")
