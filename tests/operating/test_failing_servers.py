"""While servers are dead, repair and backups go on, and ``cv status --check`` tells a monitor."""

import json
import shutil

import pytest

from cloudverge_cli.catalog import installed_verbs
from cloudverge_cli.main import run
from tests.fixtures.clock import Clock
from tests.fixtures.cluster import try_program, wait_until
from tests.operating.test_wrong_database import CONTENTS, cv, expect_files, store

pytestmark = pytest.mark.timeout(600)
PROBLEM = 3
HOUR_S = 3600


@pytest.fixture
def status(monkeypatch, capsys):
    """Runs ``cv status`` without the mounts of other tests; returns its exit code and its output."""
    monkeypatch.setattr("cloudverge_cli.commands.status.all_mounts", list)
    monkeypatch.setattr("cloudverge_cli.commands.status.unmounted", list)
    verbs = installed_verbs()

    def look(*words):
        capsys.readouterr()
        return run(["status", *words], verbs), capsys.readouterr().out

    return look


def expect_problem(status, words):
    wait_until(lambda: words in status()[1], 90, f"cv status says: {words}", every_s=0.5)
    assert (status("--check")[0], status()[0]) == (PROBLEM, 0)


def test_the_file_that_a_running_mount_saved_last_gets_its_copy_after_a_server_is_lost(make_cluster):
    cluster = make_cluster(3, 2)
    cluster.up()
    mount = cluster.mount(user="ann")
    (mount / "first").write_bytes(b"first" + CONTENTS)
    mount.sync()
    holders = """select frame_port from meta.chunks c join meta.replicas r using (chunk)
        join meta.servers using (server) where c.live_bytes > 0 and r.state in (1, 2) order by position"""
    lost, kept = (row[0] for row in cluster.sql(holders))
    names = {cluster.address(name)[1]: name for name in cluster.chunkservers()}
    cluster.kill(names[lost])
    shutil.rmtree(cluster.home / names[lost])
    wait_until(lambda: {row[0] for row in cluster.sql(holders)} == names.keys() - {lost}, 120, "it is copied")
    wait_until(lambda: "all their copies" in cv(cluster, "repairs").stdout, 30, "cv repairs knows it", 0.5)
    assert try_program("cv", "status", "--check", mount.path).returncode == PROBLEM

    (mount / "second").write_bytes(b"second" + CONTENTS)
    mount.umount()
    cluster.kill(names[kept])
    wait_until(lambda: "no other storage server" in cv(cluster, "repairs").stdout, 60, "it says why", 0.5)
    expect_files(cluster, "first", "second")


def test_backups_need_only_the_database_and_a_check_needs_no_mount(make_cluster, status, monkeypatch):
    cluster = make_cluster(2, 2, tls=True)
    monkeypatch.setenv("CLOUDVERGE_DATA_DIR", str(cluster.home))
    clock = Clock(cluster.folder)
    cluster.enter_servers = ("env", *(f"{name}={value}" for name, value in clock.environment.items()))
    cluster.up()
    store(cluster, "file")
    target, key = cluster.folder / "usb", cluster.folder / "key"
    assert cv(cluster, "offsite", "set", target, "--key-file", key).returncode == 0
    wait_until(lambda: not status("--check")[0], 60, "all is well", every_s=0.5)
    told = json.loads(status("--json")[1])
    assert "there is no complete backup" in told["clusters"][0].pop("backup")
    assert told["clusters"] == [
        {"folder": str(cluster.home), "state": "running", "problems": [], "notices": []}
    ]
    cluster.sql("update meta.offsite set trouble = 'it is full'")
    expect_problem(status, "the last backup failed")

    for name in ("auth", "metaserver-1", "chunkserver-1"):
        cluster.kill(name)
    expect_problem(status, "chunkserver-1 is not running")
    clock.advance(HOUR_S)
    wait_until(lambda: list(cluster.home.glob("backups/2*")), 120, "the metadata is backed up")
    ended = "select 1 from meta.offsite where complete_at is not null and running_at is null and trouble = ''"
    wait_until(lambda: cluster.sql(ended), 120, "the off-site backup is complete", every_s=0.5)

    (cluster.home / "backups").rename(cluster.folder / "backups")
    (cluster.home / "backups").touch()
    (cluster.home / "secrets" / "recovery-key").unlink()
    clock.advance(25 * HOUR_S)
    expect_problem(status, "the daily backup of the metadata failed")
    wait_until(lambda: cluster.sql("select 1 from meta.offsite where trouble like '%is missing%'"), 60, "why")

    cluster.down()
    expect_problem(status, "it is stopped: start it with cv up")
    assert json.loads(status("--json")[1])["clusters"][0]["state"] == "stopped"
