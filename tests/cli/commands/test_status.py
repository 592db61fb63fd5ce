"""The text of ``cv status``."""

from cloudverge_cli.commands import status

OLD = {
    "mountpoint": "/home/ann/cloud", "pid": 7, "space": "ann", "lease": "EXCLUSIVE", "cache_bytes": 0, "degraded": [],
    "pending_files": 0, "pending_bytes": 0, "pending_entries": 0, "fuse": {"binding": "pyfuse3", "missing": []},
}  # fmt: skip


def test_a_mount_that_an_older_version_started_is_shown(monkeypatch, capsys):
    monkeypatch.setattr(status, "all_mounts", lambda: [None])
    monkeypatch.setattr(status, "status_of", lambda record: OLD)
    status.status(verbose=True)
    assert "pyfuse3 (mounted by an older version)" in capsys.readouterr().out


def test_the_devices_that_share_a_space_are_named(monkeypatch, capsys):
    shared = OLD | {"shared_with": ["desktop", "phone"], "waits_for": ["phone"]}
    monkeypatch.setattr(status, "all_mounts", lambda: [None])
    monkeypatch.setattr(status, "status_of", lambda record: shared)
    status.status()
    lines = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert ["shared", "with", "desktop"] in lines
    assert ["waits", "for", "phone"] in lines
