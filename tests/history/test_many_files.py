"""No cap cuts a list or a command short. These tests have a cluster with tiny caps, so a few files cross each."""

import json
import os
import pty
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from cloudverge_client.metadata.virtualfolders import MORE
from cloudverge_host.caps import TINY_CAPS
from tests.fixtures.cluster import Cluster, program
from tests.fixtures.trees import contents
from tests.history.conftest import ask, record_always, time_between

COUNT = 14


@pytest.fixture(scope="module")
def tiny_cluster():
    made = Cluster(1, 1, {TINY_CAPS: "1"})
    made.enter = made.enter_servers = ["env"]  # no copies of the prepared process, which has read its caps
    try:
        made.up()
        yield made
    finally:
        made.close()


@pytest.fixture
def mount(tiny_cluster):
    made = tiny_cluster.mount()
    record_always(tiny_cluster, made)
    yield made
    tiny_cluster.end_mounts()


def fill(folder, count=COUNT):
    folder.mkdir(parents=True, exist_ok=True)
    for number in range(count):
        (folder / f"{number}.txt").write_text(f"{folder.name} {number}")


def trash_of(path):
    return sorted(row["path"] for row in json.loads(program("cv", "trash", path, "--json")))


def test_a_folder_gets_all_files_back_that_were_deleted_from_it(mount):
    fill(mount / "many")
    mount.sync()
    before = contents(mount.path)
    for file in (mount / "many").iterdir():
        file.unlink()
    assert program("cv", "restore", mount / "many") == f"{COUNT} files and folders: {COUNT} restored\n"
    assert contents(mount.path) == before


def test_many_later_deletions_hide_no_older_file(mount):
    fill(mount / "taxes" / "2026", 1)
    fill(mount / "build")
    mount.sync()
    for file in (mount / "taxes/2026/0.txt", *(mount / "build").iterdir()):
        file.unlink()
    assert trash_of(mount / "taxes") == ["/taxes/2026/0.txt"]
    assert (
        len(trash_of(mount.path)) == len(os.listdir(mount / f".Trash-{os.getuid()}" / "files")) == COUNT + 1
    )
    first = ask(mount, "trash")
    assert first["next"]


def test_the_trash_of_file_managers_says_when_it_shows_only_a_part(mount):
    fill(mount / "many", 2_110)
    mount.sync()
    for file in (mount / "many").iterdir():
        file.unlink()
    mount.sync()
    note = mount / f".Trash-{os.getuid()}" / "files" / os.fsdecode(MORE)
    assert "cv trash" in note.read_text()
    with pytest.raises(PermissionError):
        note.unlink()


def test_an_undo_in_many_parts_returns_files_and_folders_that_depend_on_each_other(mount):
    for name in ("encrypted", "deleted/inner", "replaced", "moved", "rotated"):
        fill(mount / name, 5)
    mount.sync()
    before, since = contents(mount.path), time_between()
    times = {path: path.stat().st_mtime_ns for path in mount.path.rglob("*")}
    for file in list((mount / "encrypted").iterdir()):
        (mount / "temporary").write_text("scrambled")
        (mount / "temporary").rename(file)
        file.rename(f"{file}.locked")
    shutil.rmtree(mount / "deleted")
    (mount / "replaced").rename(mount / "old")
    fill(mount / "replaced" / "new", 5)
    for file in list((mount / "moved").iterdir()):
        file.rename(mount / "replaced" / f"moved {file.name}")
    (mount / "moved").rmdir()
    for number in reversed(range(5)):
        (mount / "rotated" / f"{number}.txt").rename(mount / "rotated" / f"{number + 1}.txt")
    (mount / "temporary").write_text("left behind")
    mount.sync()
    damaged, again = contents(mount.path), time_between()
    program("cv", "undo", mount.path, "--since", since, "--yes")
    assert contents(mount.path) == before
    assert {path: path.stat().st_mtime_ns for path in mount.path.rglob("*")} == times
    program("cv", "undo", mount.path, "--since", again, "--yes")
    assert contents(mount.path) == damaged


def renumbered_through_a_new_folder(root):
    (root / "new").mkdir()
    for number in range(6):
        (root / "a" / f"{number}.txt").rename(root / "new" / f"{5 - number}.txt")
    (root / "a").rmdir()
    (root / "new").rename(root / "a")


def replaced_by_a_file_whose_name_gets_a_folder(root):
    fill(root, 3)
    shutil.rmtree(root / "a")
    (root / "file").rename(root / "a")
    fill(root / "file", 1)


@pytest.mark.parametrize(
    "change", [renumbered_through_a_new_folder, replaced_by_a_file_whose_name_gets_a_folder]
)
def test_the_parts_of_an_undo_get_names_that_depend_on_other_parts(mount, change):
    fill(mount / "a", 6)
    (mount / "file").write_text("file")
    mount.sync()
    before, since = contents(mount.path), time_between()
    change(mount.path)
    program("cv", "undo", mount.path, "--since", since, "--yes")
    assert contents(mount.path) == before


def test_an_undo_of_one_folder_leaves_the_many_changes_elsewhere(mount):
    fill(mount / "wanted", 3)
    fill(mount / "other")
    mount.sync()
    since = time_between()
    for file in list(mount.path.rglob("*.txt")):
        file.rename(f"{file}.locked")
    program("cv", "undo", mount / "wanted", "--since", since, "--yes")
    assert sorted(os.listdir(mount / "wanted")) == ["0.txt", "1.txt", "2.txt"]
    assert len(list((mount / "other").glob("*.locked"))) == COUNT


def test_the_history_has_all_versions_and_a_purge_removes_all(mount):
    (mount / "folder").mkdir()
    for number in range(COUNT):
        (mount / "folder" / "notes").write_text("x" * (number + 1))
        mount.sync()
    sizes = [each["size"] for each in ask(mount, "history", path="folder/notes")["versions"] if each["size"]]
    assert sizes == list(range(COUNT, 0, -1))
    assert {path.stat().st_size for path in (mount / "folder" / ".snapshots").glob("*/notes")} >= set(
        sizes[1:]
    )
    fill(mount / "folder" / "inner")
    mount.sync()
    shutil.rmtree(mount / "folder")
    program("cv", "purge", mount / "folder", "--yes")
    assert trash_of(mount.path) == []
    assert not list((mount / ".snapshots").glob("*/folder/**/*"))


def test_the_history_reaches_through_all_folders_that_have_had_a_path(mount):
    for number in range(22):
        (mount / "build").mkdir()
        (mount / "build" / "log").write_text("x" * (number + 1))
        mount.sync()
        shutil.rmtree(mount / "build")
    assert {each["size"] for each in ask(mount, "history", path="build/log")["versions"]} >= set(range(1, 23))


def test_a_deleted_folder_comes_back_with_all_its_hard_links(mount):
    fill(mount / "kept")
    subprocess.run(["cp", "-al", mount / "kept", mount / "links"], check=True)
    mount.sync()
    shutil.rmtree(mount / "links")
    program("cv", "restore", mount / "links")
    assert [path.stat().st_nlink for path in (mount / "links").iterdir()] == [2] * COUNT


def test_a_terminal_gets_a_bar_for_the_progress_of_a_request():
    script = (
        "from cloudverge_cli.commands.terminal import with_bar\n"
        "def answers():\n"
        "    yield {'progress': {'work': 'restoring', 'done': 3, 'total': 7}}\n"
        "    yield {'restored': 7}\n"
        "print(with_bar(answers()))"
    )
    ours, theirs = pty.openpty()
    environment = os.environ | {"TERM": "xterm", "NO_COLOR": "1"}
    done = subprocess.run(
        [sys.executable, "-c", script], stdout=subprocess.PIPE, stderr=theirs, env=environment
    )
    shown = os.read(ours, 1 << 16).decode()
    for each in (ours, theirs):
        os.close(each)
    assert (done.stdout, "restoring" in shown, "3/7" in shown) == (b"{'restored': 7}\n", True, True)


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("name", ["undo", "exact", "trash", "restored_folders"])
def test_the_tests_of_history_pass_with_tiny_caps(name):
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "--tiny-caps",
        Path(__file__).with_name(f"test_{name}.py"),
    ]
    assert subprocess.run(command, check=False).returncode == 0
