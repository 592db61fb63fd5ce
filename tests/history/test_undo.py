"""``cv undo`` after a program has encrypted the files of one device, while another one went on working."""

import os
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.fixtures.cluster import Cluster, Mount, program
from tests.fixtures.trees import contents
from tests.history.conftest import record_always, space_of, time_between

FILES = int(os.environ.get("FILES", "300"))


def encrypt(folder: Path) -> None:
    """Like ransomware: half of the files are encrypted in place, the others by a new file."""
    for number, path in enumerate(sorted(folder.rglob("*.txt"))):
        scrambled = bytes(byte ^ 85 for byte in path.read_bytes())
        if number % 2:
            path.write_bytes(scrambled)
        else:
            path.with_suffix(".locked").write_bytes(scrambled)
            path.unlink()
    (folder / "READ ME").write_text("send money")


def test_files_that_one_device_has_encrypted_come_back_and_the_work_of_others_stays(cluster: Cluster) -> None:
    mount = cluster.mount()
    record_always(cluster, mount)
    desk = cluster.mount(user=mount.user)
    rename_device(cluster, mount, "laptop")
    for number in range(FILES):
        folder = mount / f"folder {number % 7}"
        folder.mkdir(exist_ok=True)
        (folder / f"{number}.txt").write_bytes(b"%d" % number * 50)
    mount.sync()
    before = contents(mount.path)
    since = time_between()
    encrypt(mount.path)
    mount.sync()
    (desk / "folder 1" / "1.txt").write_text("the desk has saved its own copy")
    (desk / "new").write_text("work")
    desk.sync()
    said = program("cv", "undo", mount.path, "--since", since, "--device", "laptop", "--yes", within_s=60)
    assert "1 file stays" in said
    assert "stays   /folder 1/1.txt" in said
    expected = before | {"folder 1/1.txt": b"the desk has saved its own copy", "new": b"work"}
    assert contents(mount.path) == expected
    assert contents(desk.path) == expected
    again = re.search(r"--since (\S+)", said)
    assert again is not None
    program("cv", "undo", mount.path, "--since", again[1], "--yes", within_s=60)
    assert (mount / "READ ME").exists()


def replace_a_folder(root: Path) -> None:
    shutil.rmtree(root / "one")
    (root / "one").mkdir()
    (root / "one" / "a").write_text("new")
    (root / "one" / "new").write_text("new")


def rename_a_folder(root: Path) -> None:
    (root / "one").rename(root / "two" / "moved")
    (root / "two" / "moved" / "a").write_text("changed")
    (root / "one").mkdir()


def replace_a_folder_by_a_symlink(root: Path) -> None:
    shutil.rmtree(root / "one")
    (root / "one").symlink_to("two")


def exchange_names(root: Path) -> None:
    (root / "one" / "a").rename(root / "c")
    (root / "two" / "b").rename(root / "one" / "a")
    (root / "c").rename(root / "two" / "b")


def move_a_folder_into_its_sub_folder(root: Path) -> None:
    (root / "one" / "deep").rename(root / "deep")
    (root / "one").rename(root / "deep" / "one")


@pytest.mark.parametrize(
    "change",
    [
        replace_a_folder,
        rename_a_folder,
        replace_a_folder_by_a_symlink,
        exchange_names,
        move_a_folder_into_its_sub_folder,
    ],
)
def test_undo_leads_back(mount: Mount, change: Callable[[Path], None]) -> None:
    for name in ("one/a", "one/deep/x", "two/b"):
        (mount / name).parent.mkdir(parents=True, exist_ok=True)
        (mount / name).write_text(name)
    mount.sync()
    before = contents(mount.path)
    since = time_between()
    change(mount.path)
    assert contents(mount.path) != before
    said = program("cv", "undo", mount.path, "--since", since, "--yes", within_s=60)
    assert contents(mount.path) == before, said
    assert not (mount / "one").is_symlink()


def test_what_others_did_before_the_damage_stays(cluster: Cluster, mount: Mount) -> None:
    desk = cluster.mount(user=mount.user)
    rename_device(cluster, mount, "laptop")
    (mount / "letter").write_text("first")
    mount.sync()
    since = time_between()
    (mount / "notes").write_text("own work")
    mount.sync()
    (desk / "letter").write_text("second")
    (desk / "list").write_text("of the desk")
    desk.sync()
    for name in ("letter", "list"):
        (mount / name).unlink()
    mount.sync()
    program("cv", "undo", mount.path, "--since", since, "--device", "laptop", "--yes", within_s=60)
    assert contents(mount.path) == {"letter": b"second", "list": b"of the desk"}


def rename_device(cluster: Cluster, mount: Mount, name: str) -> None:
    """Both mounts are on this machine, so they would have the same name."""
    session = cluster.sql(
        "select session from meta.sessions where space = $1 order by session limit 1", space_of(mount)
    )
    cluster.sql("update meta.sessions set device_name = $2 where session = $1", session[0][0], name)
