"""Files that this machine wrote or read stay readable while no server answers, also after a crash of the mount."""

import subprocess
import time
from pathlib import Path

import pytest

from tests.fixtures.cluster import Cluster, Mount, detach
from tests.fixtures.trees import differences, make_tree

CACHED_WITHIN_S = 1.5  # after the upload
AT_ONCE_S = 10.0


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("source") / "repository"
    make_tree(folder, files=100, large=2)
    git(folder, "init", "--quiet")
    git(folder, "add", ".")
    git(folder, "-c", "user.name=A", "-c", "user.email=a@example.org", "commit", "--quiet", "-m", "All")
    return folder


def git(folder: Path, *arguments: str, within_s: float = AT_ONCE_S) -> str:
    command = ["git", "-C", str(folder), *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=within_s).stdout


def crash_and_mount_again(cluster: Cluster, mount: Mount) -> Mount:
    """The kernel has nothing cached afterwards: all bytes must come from the mount."""
    time.sleep(CACHED_WITHIN_S)
    mount.kill()
    detach(mount.path)
    return cluster.mount_again(mount)


@pytest.mark.parametrize(("source", "binding"), [("written here", "direct"), ("only read here", "pyfuse3")])
def test_a_repository_works_without_servers(cluster, repository, source, binding):
    mount = cluster.mount("-o", f"fuse={binding}")
    git(repository, "clone", "--quiet", "--no-hardlinks", ".", str(mount / "clone"), within_s=120)
    mount.sync()
    if source == "only read here":
        mount = cluster.remount_cold(mount)
        for path in (mount / "clone").rglob("*"):
            if path.is_file():
                path.read_bytes()
    clone = crash_and_mount_again(cluster, mount) / "clone"
    with cluster.silent():
        assert git(clone, "status", "--porcelain") == ""
        git(clone, "fsck", "--full")  # git maps its packs into memory
        wrong = differences(repository, clone)
    assert {name: what for name, what in wrong.items() if not name.startswith(".git")} == {}
