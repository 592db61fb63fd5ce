"""The text of ``cv status``."""

import fcntl
import json
import time

import pytest
import typer

from cloudverge_cli.commands import localcluster, status

MOUNT = {
    "mountpoint": "/home/ann/cloud", "pid": 7, "space": "ann", "lease": "EXCLUSIVE", "cache_bytes": 0, "degraded": [],
    "pending_files": 0, "pending_bytes": 0, "pending_entries": 0,
}  # fmt: skip

BACKUP = {"is_set_up": True, "age_s": 60, "is_paused": False, "is_failing": False, "is_running": False}
BACKUP |= {"is_same_disk": False}
OF_CLUSTER = [
    ({"backup": BACKUP | {"age_s": 3 * 86_400}}, "is 3 days old"),
    ({"backup": BACKUP | {"is_paused": True}}, "backups are paused"),
    ({"backup": BACKUP | {"is_failing": True}}, "the last backup failed"),
    ({"has_unreadable_files": True}, "some files cannot be read"),
    ({"servers": [{"label": "chunkserver:1", "state": "silent"}]}, "do not answer"),
    ({"problems": ["a problem that a later version knows"]}, "a later version knows"),
]


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """That of the default cluster."""
    monkeypatch.setenv("CLOUDVERGE_DATA_DIR", str(tmp_path))
    monkeypatch.setattr(status, "all_mounts", list)
    monkeypatch.setattr(status, "unmounted", list)
    return tmp_path


@pytest.fixture
def answer(folder, monkeypatch):
    """What the servers of a running cluster say."""
    told = {"servers": [], "backup": BACKUP}
    report = {"cluster": "c", "auth_url": "http://127.0.0.1:1", "metaserver_frames": "127.0.0.1:2"}
    (folder / "cluster.json").write_text(json.dumps(report))
    for name in ("run", "secrets"):
        (folder / name).mkdir()
    (folder / localcluster.JOIN_TOKEN).write_text("token")
    monkeypatch.setattr(localcluster, "_get", lambda *_: told)
    with (folder / "supervisor.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        status.status(check=True)
        yield told


def first_line_of_failed_check(capsys):
    status.status()
    capsys.readouterr()
    with pytest.raises(typer.Exit) as ended:
        status.status(check=True)
    assert ended.value.exit_code == 3
    return capsys.readouterr().out.splitlines()[0]


@pytest.mark.parametrize(
    ("facts", "said"),
    [
        *OF_CLUSTER,
        ({"right_ended": "the account was deleted"}, "the account was deleted"),
        ({"used_bytes": 1 << 20, "quota_bytes": 1 << 20}, "ask for a larger quota"),
    ],
)
def test_only_a_check_fails_for_a_problem_of_a_mount(monkeypatch, capsys, facts, said):
    monkeypatch.setattr(status, "all_mounts", lambda: [None])
    monkeypatch.setattr(status, "status_of", lambda record: MOUNT | facts)
    assert said in first_line_of_failed_check(capsys)


@pytest.mark.parametrize(("facts", "said"), [*OF_CLUSTER, ({"is_known": False}, "not known yet")])
def test_a_check_fails_for_a_problem_of_the_cluster_without_a_mount(answer, capsys, facts, said):
    answer |= facts
    assert said in first_line_of_failed_check(capsys)


def test_a_check_fails_while_the_daily_backup_of_the_metadata_is_late(answer, folder, capsys):
    result = {"at_s": time.time() - 3.5 * 86_400, "trouble": ""}
    (folder / localcluster.DAILY_BACKUP).write_text(json.dumps(result))
    assert "the last daily backup of the metadata is 3 days old" in first_line_of_failed_check(capsys)


def test_a_stopped_cluster_is_named_before_the_mount_that_is_offline_because_of_it(
    folder, monkeypatch, capsys
):
    assert "correct CLOUDVERGE_DATA_DIR" in first_line_of_failed_check(capsys)
    (folder / "cluster.json").write_text("{}")
    (folder / "supervisor.lock").touch()
    said = f"the cluster in {folder}: it is stopped: start it with cv up"
    assert first_line_of_failed_check(capsys) == said
    monkeypatch.setattr(status, "all_mounts", lambda: [None])
    monkeypatch.setattr(status, "status_of", lambda record: MOUNT | {"degraded": ["offline since 10:02"]})
    assert first_line_of_failed_check(capsys) == f"{said} (and 1 more, see below)"


@pytest.mark.parametrize("restart", ["always", "never"])
def test_cv_up_is_advised_only_for_a_server_that_nothing_restarts(answer, folder, capsys, restart):
    report = json.loads((folder / "cluster.json").read_text())
    report |= {"restart": restart, "servers": [{"name": "web", "pid": None}]}
    (folder / "cluster.json").write_text(json.dumps(report))
    assert ("cv up" in first_line_of_failed_check(capsys)) == (restart == "never")


@pytest.mark.parametrize(
    ("label", "shown"),
    [
        ("Documents of ann's ann", "Documents, shared by ann"),
        ("best of bob's art of ann's crew", "best of bob's art, shared from the space crew"),
        (" of ann's ann", "all files, shared by ann"),
    ],
)
def test_a_shared_folder_is_named_with_its_origin(monkeypatch, capsys, label, shown):
    monkeypatch.setattr(status, "all_mounts", lambda: [None])
    monkeypatch.setattr(status, "status_of", lambda record: MOUNT | {"space": label})
    status.status()
    assert f"space      {shown}" in capsys.readouterr().out


def test_a_check_cannot_watch():
    with pytest.raises(typer.BadParameter, match="--watch"):
        status.status(check=True, watch=True)


def test_the_devices_that_share_a_space_are_named(monkeypatch, capsys):
    shared = MOUNT | {"shared_with": ["desktop", "phone"], "waits_for": ["phone"]}
    monkeypatch.setattr(status, "all_mounts", lambda: [None])
    monkeypatch.setattr(status, "status_of", lambda record: shared)
    status.status()
    lines = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert ["in", "use", "also", "on", "the", "device", "desktop"] in lines
    assert ["waits", "for", "phone"] in lines
