"""The trash of desktops: files that ``gio trash`` or ``rm`` deleted, moved out of it or deleted for good."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.fixtures.cluster import Cluster, Mount, program
from tests.fixtures.waiting import wait_until
from tests.history.conftest import space_of

TRASH = f".Trash-{os.getuid()}"


@pytest.fixture
def trash(mount: Mount) -> Path:
    """The folder that file managers use."""
    return mount / TRASH


def inode_at(path: Path) -> int | None:
    try:
        return path.lstat().st_ino
    except FileNotFoundError:
        return None


def wait_for_new_inode(path: Path, old: int | None) -> None:
    """For a moment after a move into the trash or out of it, the kernel takes it that the inode itself has moved."""
    wait_until(lambda: inode_at(path) not in (old, None), 20, "the kernel forgets the old inode")


def gio_trash(path: Path, trash: Path) -> None:
    ino = inode_at(path)
    subprocess.run(["gio", "trash", path], check=True, timeout=60)
    wait_for_new_inode(trash / "files" / path.name, ino)


def move(old: Path, new: Path) -> None:
    ino = inode_at(old)
    old.rename(new)
    wait_until(lambda: inode_at(new) != ino, 20, "the kernel forgets the old inode")


def fill(folder: Path, count: int) -> None:
    folder.mkdir()
    for number in range(count):
        (folder / f"{number}.txt").write_text(f"{folder.name} {number}")


def test_the_trash_has_what_programs_and_file_managers_deleted(mount: Mount, trash: Path) -> None:
    fill(mount / "one", 3)
    mount.sync()
    (mount / "one" / "1.txt").unlink()
    mount.sync()
    gio_trash(mount / "one" / "0.txt", trash)
    assert sorted(os.listdir(trash / "files")) == ["0.txt", "1.txt"]
    assert "Path=one/0.txt\n" in (trash / "info" / "0.txt.trashinfo").read_text()
    move(trash / "files" / "0.txt", mount / "one" / "0.txt")
    assert (mount / "one" / "0.txt").read_text() == "one 0"
    assert os.listdir(trash / "files") == ["1.txt"]


def test_a_folder_goes_to_the_trash_with_its_contents(mount: Mount, trash: Path) -> None:
    fill(mount / "one", 3)
    gio_trash(mount / "one", trash)
    assert not (mount / "one").exists()
    assert (trash / "files" / "one" / "2.txt").read_text() == "one 2"
    move(trash / "files" / "one", mount / "back")
    assert sorted(os.listdir(mount / "back")) == ["0.txt", "1.txt", "2.txt"]


def test_a_folder_comes_back_completely_although_the_file_manager_is_killed(
    cluster: Cluster, mount: Mount, trash: Path
) -> None:
    fill(mount / "one", 3_000)
    mount.sync()
    shutil.rmtree(mount / "one")
    mount.sync()
    assert os.listdir(trash / "files") == ["one"]
    ino, names = inode_at(trash / "files" / "one"), "select 1 from meta.dentries where space = $1 limit 1"
    with subprocess.Popen(["mv", "-T", trash / "files" / "one", mount / "one"]) as moving:
        # With tiny caps, the mount first needs thousands of requests to read the folder.
        wait_until(lambda: cluster.sql(names, space_of(mount)), 200, "the restore has begun")
        moving.kill()
    wait_for_new_inode(mount / "one", ino)
    assert len(os.listdir(mount / "one")) == 3_000


def test_an_empty_folder_goes_to_the_trash_alone(mount: Mount, trash: Path) -> None:
    (mount / "work" / "empty").mkdir(parents=True)
    (mount / "work" / "important").write_text("stays")
    assert {path.name for path in (mount / "work").iterdir()} == {"empty", "important"}
    (mount / "work" / "empty").rename(trash / "files" / "empty")
    assert [path.name for path in (mount / "work").iterdir()] == ["important"]
    assert (mount / "work" / "important").read_text() == "stays"


def test_deleting_one_of_several_files_with_one_name_leaves_the_others(mount: Mount, trash: Path) -> None:
    for name in ("one", "two", "three"):
        fill(mount / name, 1)
        mount.sync()
        (mount / name / "0.txt").unlink()
        mount.sync()
    texts = {name: (trash / "files" / name).read_text() for name in os.listdir(trash / "files")}
    assert set(texts.values()) == {"one 0", "two 0", "three 0"}
    first = sorted(texts)[0]
    move(trash / "files" / first, trash / "expunged" / "1")
    del texts[first]
    assert {name: (trash / "files" / name).read_text() for name in os.listdir(trash / "files")} == texts


def test_a_long_trash_is_listed_completely(mount: Mount, trash: Path) -> None:
    fill(mount / "many", 2_000)
    mount.sync()
    shutil.rmtree(mount / "many", ignore_errors=True)
    fill(mount / "more", 2_000)
    mount.sync()
    for path in (mount / "more").iterdir():
        path.unlink()
    mount.sync()
    assert len(os.listdir(trash / "files")) == 2_001
    assert os.listdir(mount / ".snapshots")
    assert os.listdir(mount / "more" / ".snapshots")
    assert len(json.loads(program("cv", "trash", mount / "more", "--json"))) == 2_000
