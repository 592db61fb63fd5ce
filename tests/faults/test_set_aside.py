"""Changes that the servers refuse after the device has accepted them."""

import contextlib
import errno
import os
import shutil
import signal
import subprocess

import pytest

from cloudverge_client import connect
from tests.fixtures.cluster import wait_until
from tests.fixtures.sharing import Sharer

MIB = 1 << 20
FILM = os.urandom(12 * MIB)


@pytest.fixture
def small_disk(cluster, tmp_path):
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "small", tmp_path], check=True)
    yield tmp_path
    cluster.end_mounts()
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


def says(mount, text):
    return any(text in each for each in mount.status()["degraded"])


def wait_for(mount, text):
    wait_until(lambda: says(mount, text), 60, f"the status says {text!r}")


def set_quota(cluster, mount, size):
    cluster.sql("update auth.spaces set quota_bytes = $2 where name = $1", mount.user, size)


@contextlib.contextmanager
def overtaken_by_a_lower_quota(cluster, mount):
    """What is written in this block is accepted, and reaches the chunkservers only after the quota was lowered."""
    pids = [cluster.server(name)["pid"] for name in cluster.chunkservers()]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
        set_quota(cluster, mount, MIB)
        cluster.mount(user=mount.user).umount()  # its ticket tells the metaserver
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def copies(mount):
    return [(path.name, path.read_bytes()) for path in sorted(mount.cache.glob("recovery/*/*"))]


@pytest.fixture
def without_space(cluster, small_disk):
    """A mount whose file ``film`` was refused, and whose disk has no space for a copy."""
    mount = cluster.mount("-o", "cache=1M", cache=small_disk / "cache")
    (mount / "known").touch()
    mount.sync()
    with cluster.silent():
        with (mount / "film").open("wb") as file:
            file.write(FILM)
            os.fsync(file.fileno())
        mount.kill()
    set_quota(cluster, mount, MIB)
    (small_disk / "other").write_bytes(bytes(shutil.disk_usage(small_disk).free - 6 * MIB))
    mount = cluster.mount_again(mount)
    wait_for(mount, "cannot be saved")
    return mount


def test_a_refused_file_stays_in_the_mount_until_there_is_space_for_its_copy(without_space, small_disk):
    assert says(without_space, "'film'")
    assert (without_space / "film").read_bytes() == FILM
    (small_disk / "other").unlink()
    wait_for(without_space, "were set aside")
    assert copies(without_space) == [("film", FILM)]


def test_deleting_a_refused_file_ends_the_wait_for_space(without_space):
    (without_space / "film").unlink()
    wait_for(without_space, "were set aside")
    assert copies(without_space) == []


def test_a_refused_save_replaces_nothing_and_its_copy_is_whole_without_a_cache(cluster):
    mount = cluster.mount("-o", "cache=1M")
    (mount / "doc").write_bytes(b"old")
    file = (mount / "new").open("wb", buffering=0)
    file.write(FILM[:1000])
    os.fsync(file.fileno())
    with overtaken_by_a_lower_quota(cluster, mount):
        file.write(FILM[1000:])
    wait_for(mount, "were set aside")
    for step in (lambda: file.write(b"more"), file.close, lambda: (mount / "new").rename(mount / "doc")):
        with pytest.raises(OSError, match="Input/output"):
            step()
    mount.kill()
    mount = cluster.mount_again(mount)
    with pytest.raises(OSError, match="Input/output"):
        (mount / "new").rename(mount / "doc")
    with (mount / "new").open("r+b") as file, pytest.raises(OSError, match="Input/output"):
        os.pwrite(file.fileno(), b"after a gap", len(FILM))
    assert (mount / "doc").read_bytes() == b"old"
    assert copies(mount) == [("new", FILM)]
    assert says(mount, "first copy them back")
    (mount / "new").write_bytes(b"shorter")
    (mount / "new").rename(mount / "doc")
    assert (cluster.mount(user=mount.user) / "doc").read_bytes() == b"shorter"


def test_the_copy_of_a_large_file_has_only_its_refused_bytes_and_says_so(cluster):
    mount, stored = cluster.mount(), FILM * 6
    (mount / "disk").write_bytes(stored)
    mount.sync()
    with overtaken_by_a_lower_quota(cluster, mount), (mount / "disk").open("ab") as file:
        file.write(b"refused")
    wait_for(mount, "were set aside")
    assert copies(mount) == [
        ("disk.missing", b"0 %d\n" % len(stored)),
        ("disk.partial", bytes(len(stored)) + b"refused"),
    ]
    for path in mount.cache.glob("recovery/*.jsonl"):
        path.unlink()
    assert (mount / "disk").rename(mount / "renamed").read_bytes() == stored


def test_a_program_gets_the_error_of_a_quota_that_was_just_lowered_and_goes_on(cluster, tmp_path):
    mount = cluster.mount()
    mount.umount()
    with connect(cluster=cluster.home, user=mount.user, cache_dir=tmp_path) as space:
        space.write_bytes("a", b"old")
        file = space.open("a", "wb")
        with overtaken_by_a_lower_quota(cluster, mount):
            file.write(FILM[: 8 * MIB])
        with pytest.raises(OSError, match="quota") as caught:
            file.close()
        assert caught.value.errno == errno.EDQUOT
        assert not list(tmp_path.glob("**/recovery/*/*"))
        space.mkdir("later")
        assert space.read_bytes("a") == b"old"


def guest_with_a_refused_film(cluster):
    ann, bob = Sharer(cluster, "ann"), Sharer(cluster, "bob")
    own = ann.mount()
    (own / "given").mkdir()
    own.sync()
    mount = bob.mount("--grant", ann.give(own, "given", bob, rw=True), "-o", "cache=1M")
    with (mount / "film").open("wb", buffering=0) as file:
        os.fsync(file.fileno())
        with overtaken_by_a_lower_quota(cluster, own):
            file.write(FILM)
        wait_for(mount, "ask for a larger quota")
    return own, mount


@pytest.mark.parametrize("command", ["ln film b && rm b film", "truncate -s 0 film"])
def test_a_guest_ends_the_wait_by_giving_up_the_refused_bytes(cluster, command):
    _, mount = guest_with_a_refused_film(cluster)
    subprocess.run(["sh", "-c", command], cwd=mount.path, check=False)
    wait_until(lambda: mount.pending() == (0, 0, 0), 120, "nothing waits")


def test_the_refused_file_of_a_guest_without_a_cache_waits_for_a_larger_quota(cluster):
    own, mount = guest_with_a_refused_film(cluster)
    set_quota(cluster, own, 0)
    wait_until(lambda: mount.pending() == (0, 0, 0), 120, "the file is sent")
    assert (own / "given" / "film").read_bytes() == FILM
