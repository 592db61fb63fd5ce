"""The answers of ``cvmount``, ``cv status`` and ``cv sync``. None depends on the FUSE binding, so one is enough."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import httpx
import pytest

from cloudverge_mount.process.runningmounts import mount_at, write_record
from tests.faults.test_only_copy import stopped
from tests.fixtures.cluster import (
    PROGRAMS,
    Cluster,
    Mount,
    is_mounted,
    program,
    try_program,
    wait_until,
)
from tests.fixtures.signups import ensure_account
from tests.fixtures.trees import contents, furnish

pytestmark = pytest.mark.posix


def cvmount_on(cluster: Cluster, user: str, cache: Path, path: Path) -> str:
    """The line that ``cvmount`` prints when it refuses to mount."""
    done = cluster.try_mount(user, cache, path)
    assert done.returncode == 1, done.stdout + done.stderr
    assert re.fullmatch(r"cvmount: [^\n]*\n", done.stderr)
    return done.stderr


def test_sync_makes_everything_independent_of_this_machine(cluster):
    mount = cluster.mount()
    files = furnish(mount.path)
    program("cv", "sync", mount.path)
    status = mount.status()
    assert (status["pending_files"], status["pending_bytes"]) == (0, 0)
    mount.end()
    assert contents(cluster.mount_again(mount, cold=True).path) == files


def test_status_names_every_mount_and_its_state(cluster):
    mount = cluster.mount()
    (mount / "file").write_bytes(b"x")
    (status,) = (
        each
        for each in json.loads(program("cv", "status", "--json"))["mounts"]
        if each["mountpoint"] == str(mount.path)
    )
    assert (status["space"], status["lease"], status["degraded"]) == (mount.user, "EXCLUSIVE", [])
    assert {"pending_files", "pending_bytes", "cache_bytes", "pid"} <= set(status)
    words = program("cv", "status", "--verbose")
    assert str(mount.path) in words
    assert "EXCLUSIVE" in words


def test_commands_find_a_mount_again_after_the_runtime_folder_was_deleted(cluster):
    mount = cluster.mount()
    record = mount_at(mount.path)
    with stopped(mount):  # or it could list itself again at any moment
        for suffix in (".sock", ".json"):  # systemd does this when the user logs out
            Path(record.socket).with_suffix(suffix).unlink()
        assert mount_at(mount.path) is None
    (mount / "file").write_bytes(b"x")
    wait_until(lambda: mount_at(mount.path), 15, "the mount is listed again")
    program("cv", "sync", mount.path)
    assert mount.pending()[:2] == (0, 0)
    mount.umount()
    assert not Path(record.socket).with_suffix(".json").exists()


def test_a_second_mount_of_a_folder_or_a_cache_is_refused_with_the_reason(cluster):
    mount = cluster.mount()
    path = cluster.new_path("m")
    assert "already mounted" in cvmount_on(cluster, mount.user, mount.cache, mount.path)
    assert "in use by another mount" in cvmount_on(cluster, mount.user, mount.cache, path)
    assert not is_mounted(path)


def test_a_read_only_mount_sends_the_unsent_changes_of_a_crashed_mount(cluster):
    mount = cluster.mount()
    files = furnish(mount.path)
    mount.kill()
    reader = cluster.mount("-o", "ro", user=mount.user, cache=mount.cache, path=mount.path)
    assert contents(reader.path) == files
    reader.umount()
    assert contents(cluster.mount_again(mount, cold=True).path) == files


def test_a_pipe_from_cvmount_closes_when_the_command_ends(cluster):
    user, cache, path = "piped", cluster.new_path("cache"), cluster.new_path("m")
    ensure_account(cluster.home, cluster.report, user)
    words = f"--cluster {cluster.home} --user {user} --cache-dir {cache} {path}"
    said = subprocess.run(
        f"{PROGRAMS}/cvmount {words} | cat; echo ended",
        shell=True, capture_output=True, text=True, timeout=30, check=True,
    )  # fmt: skip
    mount = cluster.adopt(Mount(path, cache, user))
    assert said.stdout.endswith("\nended\n")
    assert os.readlink(f"/proc/{mount.pid}/fd/1") == os.devnull


@pytest.mark.timeout(300)
def test_cvmount_starts_the_cluster_of_the_data_folder_by_default(tmp_path):
    folder = Path(tempfile.mkdtemp(prefix="cv-data-"))
    folder.chmod(0o755)
    settings = os.environ | {
        "CLOUDVERGE_DATA_DIR": str(folder / "cluster"),
        "XDG_CACHE_HOME": str(tmp_path / "cache"),
        "XDG_STATE_HOME": str(tmp_path / "state"),
        "XDG_CONFIG_HOME": str(tmp_path / "config"),  # without a signed-in account
    }
    path = tmp_path / "cloud"
    try:
        said = program("cvmount", path, env=settings, within_s=120)
        assert re.match(
            rf"{path} is mounted, with [0-9.]+ .iB free.* in {folder}/cluster.\n"
            rf"All copies of your files are on one disk.\n.*\n.*umount {path}\n$",
            said,
        )
        (path / "file").write_bytes(b"content")
        program("cvumount", path, env=settings)
        assert path.stat().st_mode & 0o777 == 0o555  # files saved there now would not reach the cloud
        assert list((tmp_path / "state" / "cloudverge").glob("*/replica.sqlite3"))
        secrets = list((folder / "cluster" / "secrets").glob("user-*.json"))
        assert len(secrets) == 1
        assert secrets[0].stat().st_mode & 0o077 == 0
        assert "one disk" not in program("cvmount", path, env=settings)
        assert (path / "file").read_bytes() == b"content"
        refused = try_program("cv", "down", env=settings)
        assert re.search(f"(?s)in use:.*{path} of .*cvumount.*--force", refused.stderr)
        program("cvumount", path, env=settings)
    finally:
        program("cv", "down", env=settings)
        shutil.rmtree(folder)


def test_a_mistyped_user_name_does_not_create_an_account(cluster):
    cache, path = cluster.new_path("cache"), cluster.new_path("m")
    assert "there is no user anne on this machine: cv signup" in cvmount_on(cluster, "anne", cache, path)
    assert not path.exists()
    ensure_account(cluster.home, cluster.report, "anne")  # the name is still free


def test_only_the_first_mount_of_a_remote_cluster_needs_the_password(cluster, tmp_path):
    user, password = f"elsewhere{os.getpid()}", "a password hard to guess"
    known = {"user": user, "password": password, "device": "test"}
    httpx.post(f"{cluster.report['auth_url']}/v1/signup", json=known).raise_for_status()
    path, cache = cluster.new_path("m"), cluster.new_path("cache")
    words = ["--server", cluster.report["auth_url"], "--metaserver", cluster.report["metaserver_frames"]]
    words += ["--user", user, "--cache-dir", cache, path]
    settings = os.environ | {"XDG_CONFIG_HOME": str(tmp_path / "config")}
    assert "not signed in" in try_program("cvmount", *words, env=settings, stdin=subprocess.DEVNULL).stderr
    program("cvmount", *words, env=settings | {"CLOUDVERGE_PASSWORD": password})
    (path / "file").write_bytes(b"content")
    program("cvumount", path)
    kept = list((tmp_path / "config").rglob("*.json"))
    assert len(kept) == 1
    assert password not in kept[0].read_text()
    assert kept[0].stat().st_mode & 0o077 == 0
    program("cvmount", *words, env=settings)
    assert (path / "file").read_bytes() == b"content"
    program("cvumount", path)


def test_a_mount_on_a_symlink_is_found_by_the_link_and_by_its_target(cluster):
    target, link, outer = cluster.new_path("disk"), cluster.new_path("link"), cluster.new_path("outer")
    target.mkdir()
    link.symlink_to(target.name)
    outer.symlink_to(link)
    cache = cluster.new_path("cache")
    ensure_account(cluster.home, cluster.report, "linker")
    assert cluster.try_mount("linker", cache, outer).returncode == 0
    mount = cluster.adopt(Mount(target, cache, "linker"))
    (outer / "file").write_bytes(b"x")
    for path in (outer, link, target, outer / "file"):
        program("cv", "sync", path)
        assert str(target) in program("cv", "status", "--json", path)
    program("cvumount", outer)
    assert not is_mounted(target)
    assert (cluster.mount_again(mount, cold=True) / "file").read_bytes() == b"x"


def test_a_released_mount_on_a_symlink_is_synced_and_is_not_unmounted_while_in_use(cluster):
    mount, link = cluster.mount(), cluster.new_path("link")
    link.symlink_to(mount.path)
    write_record(mount_at(mount.path)._replace(mountpoint=str(link), device=""))  # as 056b1cea writes it
    with (link / "file").open("wb"):
        assert "is in use" in try_program("cvumount", link).stderr
    program("cv", "sync", link / "file")
    program("cvumount", link)
    assert not is_mounted(mount.path)


def test_sync_fails_for_the_unsent_changes_of_an_ended_mount_inside_another(cluster):
    outer = cluster.mount()
    inner = cluster.mount(path=outer.path / "inner")
    pid = mount_at(inner.path).pid
    (inner.path / "file").write_bytes(os.urandom(60 << 20))
    os.kill(pid, 9)
    wait_until(lambda: mount_at(inner.path) is None)
    assert "not uploaded" in try_program("cvumount", inner.path).stderr
    done = try_program("cv", "sync", inner.path / "file")
    assert done.returncode
    assert "not uploaded" in done.stderr
    program("cv", "sync", outer.path / "other")
