"""One device uploads slowly while others use its space. The simulation has the cases about time."""

import errno
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.faults.test_offline_start import pins_of_all_clusters
from tests.fixtures.cluster import program, try_program, wait_until
from tests.fixtures.slowuploads import SLOW, VIDEO, check_pending_rename, finish_upload

pytestmark = pytest.mark.posix


@pytest.fixture
def devices(cluster):
    slow = cluster.mount(*SLOW)
    return slow, cluster.mount(user=slow.user)


def has_size(path, size):
    return path.exists() and path.stat().st_size == size


def is_waited_for(mount, name):
    return any(f"/{name} cannot be read yet (the device " in each for each in mount.status()["degraded"])


def test_a_closed_file_is_whole_or_unreadable_on_another_device(devices, tmp_path):
    slow, other = devices
    (slow / "video").write_bytes(VIDEO)
    wait_until(lambda: has_size(other / "video", len(VIDEO)), 30, "the close is known")
    with subprocess.Popen(["cp", other / "video", tmp_path / "copy"]) as copying:
        try:
            wait_until(lambda: is_waited_for(other, "video"), 30, "the status names the device")
            (other / "small").write_text("goes on")
            assert sorted(os.listdir(other.path)) == ["small", "video"]
        finally:
            finish_upload(slow.path)
    assert copying.returncode == 0
    assert (tmp_path / "copy").read_bytes() == VIDEO
    assert not is_waited_for(other, "video")


def test_ctrl_c_ends_the_wait_and_truncate_accepts_the_part_of_a_lost_device(devices):
    slow, other = devices
    (slow / "video").write_bytes(VIDEO)
    wait_until(lambda: has_size(other / "video", len(VIDEO)), 30, "the close is known")
    code = "import signal, sys; signal.signal(signal.SIGINT, lambda *_: sys.exit(7)); open(sys.argv[1])"
    with subprocess.Popen([sys.executable, "-c", code, other / "video"]) as reading:
        try:
            wait_until(lambda: is_waited_for(other, "video"), 30, "the program waits")
            reading.send_signal(signal.SIGINT)
            assert reading.wait(30) == 7
        finally:
            reading.kill()
    wait_until(lambda: "part of 0 bytes" not in str(other.status()["degraded"]), 30, "a part has arrived")
    slow.kill()
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        (other / "video").read_bytes()
    subprocess.run(["truncate", "-s", "1000", other / "video"], check=True)
    assert (other / "video").read_bytes() == VIDEO[:1000]


def test_a_backup_does_not_wait_for_an_upload_and_its_export_names_the_file(make_cluster, tmp_path):
    cluster = make_cluster(1, 1)
    cluster.up()
    (cluster.mount(*SLOW) / "video").write_bytes(VIDEO)
    wait_until(lambda: cluster.sql("select 1 from meta.inodes where upload <> ''"), 30, "the close is known")
    program("cv", "backup", "--dir", cluster.home, "--to", place := cluster.new_path("backups"))
    done = try_program(
        "cv", "export", next(place.iterdir()), "--chunks", cluster.home, "--to", tmp_path / "out"
    )
    assert done.returncode == 1
    assert "is incomplete: the device" in done.stdout + done.stderr


@pytest.fixture
def with_zeroes(make_cluster):
    """A cluster of its own, and a mount with a stored file."""
    cluster = make_cluster(1, 1)
    cluster.up()
    mount = cluster.mount()
    (mount / "video").write_bytes(bytes(len(VIDEO)))
    mount.sync()
    return cluster, mount


def overwrite_in_part(cluster, mount):
    """As a database does it: with an earlier fsync, and beside an idle descriptor that is closed last."""
    with open(mount / "video", "r+b"), open(mount / "video", "r+b", buffering=0) as file:
        file.write(VIDEO[:2])
        mount.sync()
        program("cv", "limit", "--path", mount.path, "upload=64K")
        file.write(VIDEO[2:])
    versions = set()

    def has_a_part():
        versions.update(row[0] for row in cluster.sql("select version from meta.inodes where upload <> ''"))
        return len(versions) > 2

    wait_until(has_a_part, 60, "a part has arrived")


def test_a_half_overwritten_file_in_a_snapshot_is_refused_and_replaces_nothing(with_zeroes):
    cluster, mount = with_zeroes
    other = cluster.mount(user=mount.user)
    overwrite_in_part(cluster, mount)
    made = try_program("cv", "snapshot", other.path, "early")
    assert "1 of the files in this snapshot cannot be read" in made.stdout + made.stderr
    finish_upload(mount.path)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        (other / ".snapshots/early/video").read_bytes()
    assert try_program("cv", "restore", other / "video", "--at", "early").returncode
    assert (other / "video").read_bytes() == VIDEO


def test_a_snapshot_has_the_earlier_version_if_no_byte_of_an_overwrite_has_arrived(with_zeroes):
    cluster, mount = with_zeroes
    other = cluster.mount(user=mount.user)
    cluster.kill("chunkserver-1")
    with open(mount / "video", "r+b") as file:
        file.write(b"new")
        file.flush()
        os.utime(file.fileno(), (1, 1))  # as rsync --inplace --times does
        os.fchmod(file.fileno(), 0o600)
    wait_until(lambda: cluster.sql("select 1 from meta.inodes where upload <> ''"), 30, "the close is known")
    mount.kill()
    cluster.up()
    program("cv", "snapshot", other.path, "early")
    assert (other / ".snapshots/early/video").read_bytes() == bytes(len(VIDEO))


def test_an_offsite_backup_names_a_half_overwritten_file_and_keeps_its_whole_version(with_zeroes, tmp_path):
    cluster, mount = with_zeroes
    target, own = (tmp_path / "target", "--key-file", tmp_path / "key"), ("--dir", cluster.home)

    def back_up():
        """The daily backup can have the lock."""
        tries = []
        wait_until(
            lambda: tries.append(try_program("cv", "offsite", "run", *own)) or not tries[-1].returncode
        )
        return tries[-1].stdout + tries[-1].stderr, json.loads(
            program("cv", "offsite", "list", *target, "--json")
        )

    program("cv", "offsite", "set", *target, "--keep", "last=1,daily=0,weekly=0,monthly=0", *own)
    back_up()
    overwrite_in_part(cluster, mount)
    said, rows = back_up()
    assert ":/video is in this backup only in part" in said
    assert [row["has_unfinished_uploads"] for row in rows] == [False, True]
    program("cv", "export", *target, "--at", rows[0]["name"], "--to", tmp_path / "out")
    assert next(tmp_path.glob("out/*/video")).read_bytes() == bytes(len(VIDEO))
    finish_upload(mount.path)
    assert [row["has_unfinished_uploads"] for row in back_up()[1]] == [False]


def test_an_export_names_a_file_whose_overwrite_in_place_has_arrived_in_part(with_zeroes, tmp_path):
    cluster, mount = with_zeroes
    overwrite_in_part(cluster, mount)
    mount.kill()
    program("cv", "backup", "--dir", cluster.home, "--to", place := cluster.new_path("backups"))
    done = try_program(
        "cv", "export", next(place.iterdir()), "--chunks", cluster.home, "--to", tmp_path / "out"
    )
    assert done.returncode == 1
    assert "/video is incomplete: the device" in done.stderr
    stored = next(tmp_path.glob("out/*/video")).read_bytes().rstrip(b"\0")
    assert 0 < len(stored) < len(VIDEO)
    assert VIDEO.startswith(stored)


def test_an_earlier_state_never_gives_a_part_of_a_file_as_the_whole(devices):
    slow, other = devices
    (slow / "video").write_bytes(VIDEO)
    with open(slow / "log", "ab") as log:
        log.write(VIDEO[:1_000_000])
    wait_until(lambda: has_size(other / "log", 1_000_000), 30, "the closes are known")
    done = try_program("cv", "snapshot", other.path, "early")
    assert (done.returncode, "1 of the files in this snapshot cannot be read" in done.stderr) == (1, True)
    finish_upload(slow.path)
    for mount in devices:
        with pytest.raises(OSError, match=os.strerror(errno.EIO)):
            (mount / ".snapshots/early/video").read_bytes()
    assert VIDEO.startswith((other / ".snapshots/early/log").read_bytes())
    versions = json.loads(program("cv", "history", "--json", other / "video"))
    assert [each["size"] for each in versions] == [len(VIDEO)]
    restore = "cv", "restore", other / "video", "--at", "early"
    assert "the present one stays" in try_program(*restore).stderr
    assert (other / "video").read_bytes() == VIDEO
    done = try_program(*restore, "--to", other / "part")
    assert (done.returncode, "only a part of it is back" in done.stderr) == (5, True)
    assert VIDEO.startswith((other / "part").read_bytes())


def test_a_pending_rename_blocks_nothing_else_in_its_folder(devices):
    check_pending_rename(devices[0].path, devices[1].path)


def test_a_pin_stays_with_its_path_and_covers_the_target_of_a_symlink(cluster):
    def pinned():
        return {path.name for path in map(Path, pins_of_all_clusters()) if path.is_relative_to(mount.path)}

    mount = cluster.mount()
    (mount / "2026").mkdir()
    (mount / "current").symlink_to("2026")
    (mount / "outside").symlink_to("/etc")
    (mount / "thesis").write_text("one")
    program("cv", "pin", mount / "thesis", f"{mount.path}/current/")
    assert pinned() == {"thesis", "current", "2026"}
    assert "pin its target" in try_program("cv", "pin", mount / "outside").stderr
    program("cv", "unpin", mount / "current")
    (mount / "thesis").rename(mount / "thesis~")
    wait_until(lambda: pinned() == {"thesis~"}, 30, "the pin keeps the only version")
    (mount / "thesis").write_text("two")
    wait_until(lambda: pinned() == {"thesis"}, 30, "the pin returns to its path")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make a mount namespace")
def test_cvumount_refuses_while_a_container_has_a_file_open(cluster):
    mount = cluster.mount()
    script = """findmnt -rn -t fuse.cloudverge -o TARGET | grep -vxF "$1" | xargs -r umount -lc
        exec 3>> "$1/log"; echo ready; read -r; echo two >&3"""
    command = ["unshare", "-m", "bash", "-c", script, "-", mount.path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as container:
        container.stdout.readline()
        assert "is in use" in try_program("cvumount", mount.path).stderr
    assert (mount / "log").read_text() == "two\n"
