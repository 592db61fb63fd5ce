"""Before a device follows restored servers, it saves the pinned and cached files that they lack (I34)."""

import json
import os
import shutil
import subprocess

import pytest

from cloudverge_protocol.ids import REGION_BYTES
from tests.faults.test_full_device import fill
from tests.faults.test_offline_start import back, contents, killed, pin
from tests.fixtures.cluster import program, try_program, wait_until
from tests.fixtures.signups import ensure_account

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(make_cluster):
    cluster = make_cluster()
    cluster.up()
    return cluster


def git(folder, *words):
    settings = "-c", "user.name=ann", "-c", "user.email=ann@example.org", "-c", "safe.directory=*"
    return subprocess.run(["git", "-C", folder, *settings, *words], check=True, capture_output=True).stdout


def commit(folder, day):
    (folder / day).write_text(f"the work of {day}")
    git(folder, "add", ".")
    git(folder, "commit", "-m", day)


def back_up(cluster):
    return program("cv", "backup", "--dir", cluster.home).split()[-1]


def restore(cluster, backup):
    program("cv", "restore-backup", backup, "--dir", cluster.home, "--yes", within_s=120)
    cluster.up()


def saved_by(mount):
    wait_until(lambda: "copy what you need" in str(mount.status()["degraded"]), 60, "the status names copies")
    [folder] = mount.cache.glob("recovery/*-last-copies")
    assert str(folder) in str(mount.status()["degraded"])
    return folder


@pytest.mark.parametrize("state", ["running", "killed"])
def test_a_pinned_repository_with_unsent_commits_is_saved_whole(cluster, state):
    mount = cluster.mount("-o", "cache=1M")
    repository, odd = mount / "repository", os.fsdecode(b"odd \xff\n")
    for name in ("repository/empty", "unchanged"):
        (mount / name).mkdir(parents=True)
    (mount / "unchanged" / "file").write_bytes(b"as in the backup")
    git(repository, "init", "--template=")
    (repository / odd).write_bytes(os.urandom(2_500_000))
    (repository / odd).chmod(0o755)
    (repository / "symlink").symlink_to(odd)
    os.link(repository / odd, repository / "hard link")
    commit(repository, "monday")
    mount.sync()
    backup = back_up(cluster)
    commit(repository, "tuesday")
    mount.sync()
    pin(repository, mount / "unchanged")
    cluster.down()
    wait_until(lambda: mount.status()["is_away"], 20, "the mount knows that it is offline")
    with (repository / odd).open("r+b") as file:
        file.write(b"an unsent start")
    commit(repository, "wednesday")
    wanted = contents(repository)
    if state == "killed":
        killed(mount)
    restore(cluster, backup)
    if state == "killed":
        mount = cluster.mount_again(mount)
    saved = saved_by(mount)
    assert os.listdir(saved) == ["repository"]
    assert contents(saved / "repository") == wanted
    assert (saved / "repository" / "empty").is_dir()
    assert (saved / "repository" / "hard link").samefile(saved / "repository" / odd)
    git(saved / "repository", "fsck", "--strict")
    assert not git(saved / "repository", "status", "--porcelain")
    back(mount)
    assert not (cluster.mount(user=mount.user) / "repository" / "tuesday").exists()

    subprocess.run(["cp", "-af", saved / "repository", mount.path], check=True)
    git(repository, "fsck")
    assert git(repository, "log", "--format=%s").split() == [b"wednesday", b"tuesday", b"monday"]
    shutil.rmtree(saved)
    assert "copy what you need" not in str(mount.status()["degraded"])


def test_each_kind_of_device_saves_only_the_whole_files_that_the_servers_lack(cluster):
    owner = cluster.mount()
    (owner / "shared").mkdir()
    for name in ("same", "changed", "renamed"):
        (owner / "shared" / name).write_bytes(b"old " + name.encode())
    owner.sync()
    ensure_account(cluster.home, cluster.report, "guest")
    grant = str(json.loads(program("cv", "grant", owner / "shared", "--to", "guest", "--json"))["id"])
    backup = back_up(cluster)
    newer = {"changed": b"new changed", "new": os.urandom(300_000)}
    for name, data in newer.items():
        (owner / "shared" / name).write_bytes(data)
    (owner / "shared" / "renamed").rename(owner / "shared" / "other name")
    owner.sync()
    guest = cluster.mount("--grant", grant, user="guest")
    strict = cluster.mount("-o", "offline=strict", user=owner.user)
    earlier, moved, idle = (cluster.mount(user=owner.user) for _ in range(3))
    for mount in (guest, strict, earlier, moved):
        assert len(contents(mount.path)) == 4
    assert (idle / "shared" / "same").read_bytes() == b"old same"
    for mount in (strict, earlier, moved):
        mount.umount()
    (earlier.cache / "offline.json").unlink()  # b9b78ce writes none
    (strict.cache / "recovery" / "unfinished-copies" / "shared").mkdir(parents=True)
    (strict.cache / "recovery" / "unfinished-copies" / "shared" / "new").write_bytes(b"cut by a crash")
    place = moved.cache.rename(cluster.new_path("elsewhere"))
    restore(cluster, backup)

    started = [cluster.mount_again(strict), cluster.mount_again(earlier)]
    started.append(cluster.mount(user=owner.user, cache=place))
    for mount in started:
        assert sorted(os.listdir(mount / "shared")) == ["changed", "renamed", "same"]
    for mount in (*started, owner):
        assert contents(saved_by(mount) / "shared") == newer
        assert len(os.listdir(mount.cache / "recovery")) == 1
    assert contents(saved_by(guest)) == newer
    wait_until(lambda: not (idle / "shared" / "new").exists(), 60, "the idle device follows")
    for folder in idle.cache.glob("recovery/*"):  # it may have read ahead
        assert contents(folder / "shared").items() <= newer.items()


def test_a_large_cached_file_is_saved_after_another_device_has_changed_its_attributes(cluster):
    owner = cluster.mount()
    backup = back_up(cluster)
    for name in ("touched", "overwritten"):
        with (owner / name).open("wb") as file:
            for offset in (0, REGION_BYTES):
                os.pwrite(file.fileno(), b"first", offset)
    owner.sync()
    laptop = cluster.mount(user=owner.user)
    wanted = contents(laptop.path)
    with (owner / "overwritten").open("r+b") as file:
        os.pwrite(file.fileno(), b"other", REGION_BYTES)
    os.utime(owner / "touched", (5, 5))
    owner.sync()
    owner.umount()
    assert (laptop / "touched").stat().st_mtime == 5
    wanted["overwritten"] = (laptop / "overwritten").read_bytes()
    assert wanted["overwritten"][-5:] == b"other"
    restore(cluster, backup)
    saved = contents(saved_by(laptop))
    assert [name for name in wanted if saved.get(name) != wanted[name]] == []


@pytest.mark.parametrize("kind", ["pinned", "cached"])
def test_without_room_for_the_copies_a_device_stays_offline_with_its_files(cluster, kind):
    disk = cluster.new_path("disk")
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256m", "small", disk], check=True)
    mount = cluster.mount("-o", "cache=1M" if kind == "pinned" else "cache=128M", cache=disk / "state")
    backup, files = back_up(cluster), {"newer": os.urandom(9_000_000)}
    (mount / "newer").write_bytes(files["newer"])
    mount.sync()
    if kind == "pinned":
        pin(mount.path)
    else:
        mount.umount()  # which writes all of the cache to the disk
        mount = cluster.mount_again(mount)
        assert os.getxattr(mount / "newer", "user.cloudverge.state") == b"cached"
    fill(disk)
    os.truncate(disk / "filler", (disk / "filler").stat().st_size - 3_000_000)
    restore(cluster, backup)
    for _ in ("running", "started again"):
        wait_until(lambda: "so this device stays offline" in str(mount.status()), 60, "the status says why")  # noqa: B023
        wait_until(lambda: mount.status()["is_away"], 60, "the device counts as offline")  # noqa: B023
        assert try_program("cv", "status", "--check", mount.path).returncode
        assert contents(mount.path) == files
        mount = cluster.mount_again(killed(mount))
    (disk / "filler").unlink()
    assert contents(saved_by(mount)) == files
    wait_until(lambda: not os.listdir(mount.path), 60, "the mount follows the restored servers")
