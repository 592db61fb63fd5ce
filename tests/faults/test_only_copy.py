"""Unsent work outlasts cache cleaners, ended sign-ins, copies of its folder and dead background work."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from cloudverge_client.account.identity import TICKET_AGE_MAX_S
from cloudverge_mount.process.runningmounts import mount_at
from tests.fixtures.cluster import Mount, program, try_program, wait_until

pytestmark = pytest.mark.timeout(400)

PASSWORD = "a long password\n"
WAIT_S = 120


def save(path, text):
    with path.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())


def problems(mount):
    return " ".join(mount.status()["degraded"])


def wait_for(mount, text):
    wait_until(lambda: text in problems(mount), WAIT_S, f"the status says {text!r}", 0.5)


class Device:
    """A user with a password and a home folder."""

    def __init__(self, cluster, home):
        self.cluster, self.home, self.user = cluster, home, cluster.new_path("person").name
        self.env = os.environ | {
            f"XDG_{kind}_HOME": str(home / kind) for kind in ("CONFIG", "STATE", "CACHE")
        }
        self.account = "--cluster", cluster.home, "--user", self.user
        self.enter("signup")

    def enter(self, verb):
        program("cv", verb, *self.account, "--password-stdin", input=PASSWORD, env=self.env)

    def mount(self, *options):
        path = self.cluster.new_path("m")
        program("cvmount", *self.account, *options, path, env=self.env)
        return self.cluster.adopt(Mount(path, Path(mount_at(path).cache_dir), self.user))

    def stored(self):
        mount = self.mount("--cache-dir", self.cluster.new_path("cache"))
        found = {path.name: path.read_text() for path in mount.path.iterdir()}
        mount.umount()
        return found

    def die_with_unsent(self, mount):
        save(mount / "first", "sent")
        os.listdir(mount.path)
        with self.cluster.silent():
            save(mount / "thesis", "chapter")
            mount.kill()

    def end_sign_in(self, statement):
        own = "select d.id from auth.devices d join auth.users u on u.id = d.user_id where u.name = $1"
        self.cluster.sql(f"{statement} where device_id in ({own})", self.user)
        self.cluster.kill("metaserver-1")  # so that the mount needs a new ticket soon
        time.sleep(TICKET_AGE_MAX_S)


@pytest.fixture
def device(cluster, tmp_path):
    return Device(cluster, tmp_path)


def test_unsent_work_of_a_released_layout_is_listed_moved_and_outlasts_cleaners(device):
    mount, cache = device.mount(), device.home / "CACHE"
    device.die_with_unsent(mount)
    status = json.loads(program("cv", "status", "--json", env=device.env))
    assert not status["well"]
    assert status["unmounted"] == [
        {"folder": str(mount.cache), "mountpoint": str(mount.path), "has_unsent": True, "is_dead": True}
    ]
    assert "not uploaded" in try_program("cvumount", mount.path, env=device.env).stderr
    shutil.rmtree(cache / "cloudverge" / mount.cache.name)
    for name in ("place", "incarnation", "mount.json"):
        (mount.cache / name).unlink()
    mount.cache.rename(cache / "cloudverge" / mount.cache.name)
    with tempfile.TemporaryDirectory(dir="/dev/shm") as other_disk:
        device.env["XDG_STATE_HOME"] = other_disk
        mount = device.mount()
        assert mount.cache.is_relative_to(other_disk)
        cache.rename(device.home / "cleaned")
        save(mount / "later", "more")
        wait_until(lambda: list(cache.glob("*/*/blocks/*.blocks")), WAIT_S, "the disk cache works again")
        assert list(cache.glob("*/*/blocks/CACHEDIR.TAG"))
        mount.umount()
        assert device.stored() == {"first": "sent", "thesis": "chapter", "later": "more"}


def test_with_an_expired_sign_in_the_mount_works_offline_until_cv_login(device):
    mount = device.mount()
    save(mount / "first", "sent")
    os.listdir(mount.path)
    device.end_sign_in("delete from auth.families")
    save(mount / "thesis", "chapter")
    device.cluster.up()
    wait_until(lambda: "cv login" in problems(mount) and mount.status()["is_away"], WAIT_S, "offline", 0.5)
    save(mount / "later", (mount / "first").read_text())
    assert "cv login" in try_program("cv", "sync", mount.path).stderr
    device.enter("login")
    wait_until(lambda: not mount.status()["is_away"], WAIT_S, "online", 0.5)
    mount.umount()
    assert device.stored() == {"first": "sent", "thesis": "chapter", "later": "sent"}


def test_a_changed_password_blocks_reading_and_keeps_the_journal(device):
    mount = device.mount()
    save(mount / "first", "sent")
    os.listdir(mount.path)
    device.end_sign_in("update auth.families set ended_at = now(), end_reason = 'password'")
    save(mount / "thesis", "chapter")
    device.cluster.up()
    wait_for(mount, "for the next mount")
    with pytest.raises(PermissionError):
        (mount / "first").read_text()
    assert not list(device.home.glob("CACHE/*/*/blocks"))
    assert try_program("cvumount", mount.path).returncode
    device.enter("login")
    device.mount().umount()
    assert device.stored() == {"first": "sent", "thesis": "chapter"}


@pytest.mark.parametrize("is_image", [False, True])
def test_a_copied_folder_gets_its_own_id_and_both_mounts_work(cluster, is_image):
    first = cluster.mount()
    first.umount()
    copy = shutil.copytree(first.cache, cluster.new_path("copy"))
    if is_image:  # nothing on the device tells them apart
        (copy / "place").unlink()
    first = cluster.mount_again(first)
    second = cluster.mount(user=first.user, cache=copy)
    assert (copy / "cache-id").read_bytes() != (first.cache / "cache-id").read_bytes()
    for number, mount in enumerate([first, second] * 2):
        save(mount / str(number), str(number))
    assert sorted(path.read_text() for path in first.path.iterdir()) == list("0123")


def test_of_two_images_of_a_running_mount_one_stops_and_says_why(cluster):
    first = cluster.mount()
    save(first / "first", "sent")
    with stopped(first):
        copy = shutil.copytree(
            first.cache, cluster.new_path("copy"), ignore=shutil.ignore_patterns("place", "replica*")
        )
        second = cluster.mount(user=first.user, cache=copy)
        save(second / "second", "sent")
    wait_for(first, "a copy of its folder")
    first.umount()
    first = cluster.mount_again(first)
    save(first / "third", "sent")
    save(second / "fourth", "sent")
    assert len(os.listdir(first.path)) == 4


@contextmanager
def stopped(mount):
    os.kill(mount.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(mount.pid, signal.SIGCONT)


def test_a_folder_from_a_backup_does_not_send_its_changes_again(device):
    mount = device.mount()
    device.die_with_unsent(mount)
    backup = shutil.copytree(mount.cache, device.home / "backup")
    mount = device.mount()
    save(mount / "thesis", "newer")
    mount.umount()
    shutil.rmtree(mount.cache)
    backup.rename(mount.cache)
    mount = device.mount()
    assert "not-shipped" in try_program("cv", "sync", mount.path).stderr
    assert [path.read_text() for path in mount.cache.glob("recovery/*/files/thesis")] == ["chapter"]
    assert device.stored() == {"first": "sent", "thesis": "newer"}


BROKEN_SENDER = """
from cloudverge_cli.programs import cvmount
from cloudverge_client.journal.sender import Shipper
send = Shipper._send
Shipper._send = lambda self, items: 1 / 0 if any(b"poison" in bytes(i.raw) for i in items) else send(self, items)
cvmount()
"""


def test_after_background_work_has_died_no_change_is_accepted_or_lost(device):
    path = device.cluster.new_path("m")
    subprocess.run([sys.executable, "-c", BROKEN_SENDER, *device.account, path], env=device.env, check=True)
    mount = device.cluster.adopt(Mount(path, Path(mount_at(path).cache_dir), device.user))
    with (mount / "open").open("wb", buffering=0) as file:
        file.write(b"accepted")
        os.mknod(mount / "poison")
        wait_for(mount, "accepts no more changes")
        for change in (lambda: file.write(b"more"), (mount / "new").mkdir):
            with pytest.raises(OSError, match="Read-only"):
                change()
    assert "ZeroDivisionError" in try_program("cv", "sync", path).stderr
    assert "poison" not in device.stored(), "other devices go on"
    assert "not uploaded" in try_program("cvumount", "--force", path).stderr
    device.mount().umount()
    assert device.stored() == {"open": "accepted", "poison": ""}


def test_a_mount_whose_journal_was_deleted_accepts_no_more_changes(cluster):
    mount = cluster.mount()
    save(mount / "first", "sent")
    mount.cache.rename(cluster.new_path("deleted"))
    wait_for(mount, "was deleted")
    with pytest.raises(OSError, match="Read-only"):
        save(mount / "second", "refused")
    assert (mount / "first").read_text() == "sent"


def test_the_status_names_a_file_that_could_not_be_read(cluster):
    mount = cluster.mount()
    save(mount / "letter", "text")
    mount = cluster.remount_cold(mount)
    for name in cluster.chunkservers():
        cluster.kill(name)
    with pytest.raises(OSError, match="Errno"):
        (mount / "letter").read_text()
    assert "letter could not be read" in problems(mount)
    cluster.up()
    assert (mount / "letter").read_text() == "text"
    assert "letter" not in problems(mount)


def test_commands_take_paths_that_are_not_utf8(device):
    odd = os.fsdecode(b"caf\xe9")
    device.env["XDG_STATE_HOME"] = str(device.home / odd)
    mount = device.mount()
    (mount / odd).mkdir()
    save(mount / odd / odd, "text")
    for words in (["doctor"], ["link"], ["sync"]):
        program("cv", *words, mount / odd / odd, env=device.env, errors="strict")
    program("cv", "grant", "--token", "camera", mount / odd, env=device.env, errors="strict")
    assert "caf\\xe9" in program("cv", "grants", env=device.env)
