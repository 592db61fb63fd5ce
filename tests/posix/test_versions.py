"""A mount and its servers have different protocol versions, because only one side was upgraded."""

import json
import os
import sqlite3
from contextlib import closing

import pytest

from cloudverge_protocol.ids import PROTOCOL_VERSION
from tests.fixtures.cluster import is_mounted, program, try_program
from tests.fixtures.otherversion import as_version
from tests.fixtures.waiting import wait_until

pytestmark = pytest.mark.posix


@pytest.mark.parametrize(
    ("version", "side"),
    [
        (PROTOCOL_VERSION - 1, "on this machine"),
        pytest.param(PROTOCOL_VERSION + 1, "on that server", marks=pytest.mark.slow),
    ],
)
def test_a_refused_mount_works_offline_and_its_changes_arrive_after_the_upgrade(
    cluster, monkeypatch, version, side
):
    mount = cluster.mount()
    (mount / "report").write_text("first")
    assert [each.name for each in mount.path.iterdir()] == ["report"]
    mount.umount()
    other = as_version(version, cluster.new_path("version"))
    with monkeypatch.context() as patch:
        patch.setattr(cluster, "enter", other)
        mount = cluster.mount_again(mount)

    def status(enter):
        return try_program("cv", "status", mount.path, enter=enter).stdout

    wait_until(lambda: f"upgrade CloudVerge {side}" in status(other), 30, "the status names the older side")
    (mount / "report").write_text("second")
    with closing(sqlite3.connect(mount / "notes.db", timeout=0)) as database, database:  # it takes file locks
        database.execute("create table notes as select 'unsent'")

    assert "was mounted by another version of CloudVerge" in status(())
    ended = try_program("cvumount", mount.path)
    assert "the next mount sends them" in ended.stderr
    assert not is_mounted(mount.path)

    mount = cluster.mount_again(mount)
    mount.sync()
    assert not list(mount.cache.glob("recovery/*"))
    second = cluster.mount(user=mount.user)
    assert (second / "report").read_text() == "second"
    with closing(sqlite3.connect(second / "notes.db")) as database:
        assert database.execute("select * from notes").fetchall() == [("unsent",)]


@pytest.mark.slow
def test_a_revocation_reaches_a_mount_of_another_version(cluster, monkeypatch):
    mount = cluster.mount()
    (mount / "secret").write_text("secret")
    program("cv", "pin", mount / "secret")
    mount.umount()
    monkeypatch.setattr(cluster, "enter", as_version(PROTOCOL_VERSION - 1, cluster.new_path("version")))
    mount = cluster.mount_again(mount)
    assert (mount / "secret").read_text() == "secret"
    assert (mount.cache / "mark").exists()  # so the mount asks whether the refusal comes from a rollback
    account = "--cluster", cluster.home, "--user", mount.user
    (device,) = json.loads(program("cv", "devices", *account, "--json"))
    program("cv", "devices", "revoke", device["id"], *account, "--yes")
    wait_until(lambda: not os.access(mount / "secret", os.R_OK), 60, "the mount has lost its files")


@pytest.mark.slow
def test_commands_of_another_version_change_nothing_and_stop_no_cluster(cluster):
    other = as_version(PROTOCOL_VERSION + 1, cluster.new_path("version"))
    for words, refusal in [
        (("down",), "cv down --force"),
        (("copies",), "upgrade CloudVerge"),
    ]:
        done = try_program("cv", *words, "--dir", cluster.home, enter=other)
        assert done.returncode
        assert refusal in done.stderr


def test_a_first_mount_of_another_version_is_refused_with_the_side_to_upgrade(cluster, monkeypatch):
    user = cluster.mount().user
    monkeypatch.setattr(cluster, "enter", as_version(PROTOCOL_VERSION + 1, cluster.new_path("version")))
    refused = cluster.try_mount(user, cluster.new_path("cache"), cluster.new_path("m"), within_s=25)
    assert refused.returncode
    assert "upgrade CloudVerge on that server" in refused.stderr
