"""Random changes on a real mount, and after each step a copy of the whole tree on the local disk. In the end, each
folder in ``.snapshots`` equals its copy.
"""

import os
import random
import shutil
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.fixtures import libc
from tests.fixtures.cluster import Cluster, Mount, wait_until
from tests.history.conftest import ask, record_always

STEPS = int(os.environ.get("STEPS", "12"))
CHANGES = 12  # between two steps
NAMES = ("a", "b", "c", "d e", "\udcff")


class Changer:
    """Makes random changes in ``root``. Those that are impossible are skipped."""

    def __init__(self, root: Path, seed: int) -> None:
        self.root, self.random = root, random.Random(seed)

    def paths(self) -> list[Path]:
        return [path for path in self.root.rglob("*")]

    def place(self) -> Path:
        folders = [self.root, *(path for path in self.paths() if path.is_dir() and not path.is_symlink())]
        return self.random.choice(folders) / self.random.choice(NAMES)

    def any(self) -> Path:
        return self.random.choice(self.paths() or [self.root / "none"])

    def write(self) -> None:
        self.place().write_bytes(self.random.randbytes(self.random.choice((0, 10, 5_000, 200_000))))

    def change(self) -> None:
        with self.any().open("r+b") as file:
            file.seek(self.random.choice((0, 3_000, 100_000)))
            file.write(self.random.randbytes(700))

    def cut(self) -> None:
        os.truncate(self.any(), self.random.choice((0, 5, 4_000, 300_000)))

    def folder(self) -> None:
        self.place().mkdir()

    def rename(self) -> None:
        self.any().rename(self.place())

    def link(self) -> None:
        os.link(self.any(), self.place(), follow_symlinks=False)

    def symlink(self) -> None:
        self.place().symlink_to("some target")

    def copy(self) -> None:
        source = self.any()
        with source.open("rb") as taken, self.place().open("wb") as given:
            libc.copy_file_range(taken.fileno(), given.fileno(), source.stat().st_size)

    def remove(self) -> None:
        path = self.any()
        shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()

    def attribute(self) -> None:
        os.setxattr(self.any(), "user.note", self.random.randbytes(9), follow_symlinks=False)

    def mode(self) -> None:
        self.any().chmod(self.random.choice((0o600, 0o755, 0o444)))

    def run(self) -> None:
        kinds: list[Callable[[], None]] = [
            self.write, self.write, self.write, self.change, self.cut, self.folder, self.folder, self.rename,
            self.rename, self.link, self.symlink, self.copy, self.remove, self.attribute, self.mode,
        ]  # fmt: skip
        for _ in range(CHANGES):
            try:
                self.random.choice(kinds)()
            except OSError, shutil.Error:
                pass


def described(root: Path) -> dict[str, object]:
    """All that programs can see of a tree, but for inode numbers, ctime and atime."""
    found: dict[str, object] = {}
    inodes: dict[int, str] = {}
    for path in sorted(root.rglob("*")):
        status, name = path.lstat(), str(path.relative_to(root))
        twin = inodes.setdefault(status.st_ino, name)
        content: object = None
        if stat.S_ISREG(status.st_mode):
            content = path.read_bytes()
        elif path.is_symlink():
            content = os.readlink(path)
        attributes = {
            key: os.getxattr(path, key, follow_symlinks=False)
            for key in os.listxattr(path, follow_symlinks=False)
        }
        found[name] = (status.st_mode, status.st_mtime_ns, status.st_nlink, twin, attributes, content)
    return found


def play(mount: Mount, seed: int, between: Callable[[int], Mount]) -> None:
    changer, copies = Changer(mount / "tree", seed), []
    changer.root.mkdir()
    for step in range(STEPS):
        changer.run()
        mount.sync()
        ask(mount, "snapshot", path="tree", name=f"step {step}")
        copies.append(described(changer.root))
        mount = between(step)
    for step, copy in enumerate(copies):
        assert described(mount / "tree" / ".snapshots" / f"step {step}") == copy, f"seed {seed}, step {step}"


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "2"))))
def test_each_snapshot_equals_a_copy_that_was_made_then(mount: Mount, seed: int) -> None:
    play(mount, seed, lambda _: mount)


def test_snapshots_stay_while_chunks_are_cleaned_and_servers_and_the_mount_are_killed(make_cluster) -> None:
    cluster: Cluster = make_cluster(environment={"CLOUDVERGE_METASERVER_DELETE_GRACE_S": "1"})
    cluster.up()
    mount = cluster.mount()
    record_always(cluster, mount)
    chance = random.Random(5)

    def disturb(step: int) -> Mount:
        nonlocal mount
        if step % 3 == 1:
            mount.kill()
            mount = cluster.mount_again(mount, cold=step % 2 == 0)
        elif step % 3 == 2:
            cluster.kill(chance.choice([*cluster.chunkservers(), "metaserver-1"]))
            cluster.up()
        wait_until(lambda: not mount.status()["is_away"], 30, "the mount is online")
        return mount

    play(mount, 77, disturb)


def test_the_folder_is_hidden_and_read_only(mount: Mount) -> None:
    (mount / "file").write_text("one")
    mount.sync()
    ask(mount, "snapshot", path="", name="first")
    (mount / "file").write_text("two")
    past = mount / ".snapshots" / "first"
    assert os.listdir(mount.path) == ["file"]
    assert (past / "file").read_text() == "one"
    for change in (
        lambda: (past / "file").write_text("x"),
        lambda: (past / "file").unlink(),
        lambda: (past / "new").mkdir(),
        lambda: (past / "file").rename(mount / "other"),
        lambda: (past / "file").chmod(0o600),
    ):
        with pytest.raises(OSError, match="Read-only file system"):
            change()
    with pytest.raises(FileExistsError):
        past.mkdir()


def test_a_mount_without_snapshots_does_not_have_the_folder(cluster: Cluster) -> None:
    mount = cluster.mount("-o", "nosnapshots")
    assert not (mount / ".snapshots").exists()
