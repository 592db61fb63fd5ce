"""Files that this machine wrote or read stay readable while no server answers, also after a crash of the mount."""

import sqlite3
import subprocess
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from tests.fixtures.cluster import Cluster, Mount, detach, wait_until
from tests.fixtures.trees import differences, make_tree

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


def is_on_disk(mount: Mount, contents: list[bytes]) -> bool:
    """Whether the files of the disk cache have the end of each. The header of a record can divide one half of it."""
    stored = b"".join(path.read_bytes() for path in mount.cache.rglob("blocks/**/*") if path.is_file())
    return all(data[-8:] in stored or data[-16:-8] in stored for data in contents if any(data[-8:]))


def has_stored_name(mount: Mount, name: bytes) -> bool:
    """Whether the local database has this name, and so all rows from before it."""
    (path,) = mount.cache.rglob("replica.sqlite3")
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as replica:
        return bool(replica.execute("select 1 from dentry where name = ?", (name,)).fetchall())


def crash_and_mount_again(cluster: Cluster, mount: Mount, repository: Path) -> Mount:
    """The kernel has nothing cached afterwards: all bytes must come from the mount."""
    names = git(repository, "ls-files", "-z").split("\0")[:-1]
    files = [mount / "clone/.git/index", *(repository / name for name in names)]
    contents = [path.read_bytes() for path in files if not path.is_symlink()]
    wait_until(lambda: is_on_disk(mount, contents), 60, "a busy disk has taken the cached bytes")
    # The second round gives the cache time for the other files of git.
    for name in ("marker", "later marker"):
        (mount / name).mkdir()
        mount.sync()
        wait_until(partial(has_stored_name, mount, name.encode()), 60, "the local database has all rows")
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
    clone = crash_and_mount_again(cluster, mount, repository) / "clone"
    assert clone.is_dir()  # a new mount needs the servers for its first lease
    with cluster.silent():
        assert git(clone, "status", "--porcelain") == ""
        git(clone, "fsck", "--full")  # git maps its packs into memory
        wrong = differences(repository, clone)
    assert {name: what for name, what in wrong.items() if not name.startswith(".git")} == {}
