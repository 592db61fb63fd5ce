"""Programs that follow the trash specification of freedesktop.org work, and no others empty the trash by accident."""

import errno
import os
import shutil
import subprocess

import pytest

from tests.fixtures.needs import needs
from tests.history.test_exact import in_trash
from tests.history.test_trash import TRASH, fill, gio_trash, inode_at, move, wait_for_new_inode

# trash-empty would empty the trash of every mount of the machine, so it is told of only one.
TRASH_CLI = """
import os, runpy, shutil, sys, trashcli.list_mount_points as table
assert table.mount_points
table.mount_points = lambda: [os.getcwd()]
del sys.argv[0]
runpy.run_path(shutil.which(sys.argv[0]), run_name="__main__")
"""


@pytest.fixture
def trash(mount):
    """It has a file and a folder."""
    fill(mount / "folder", 2)
    fill(mount / "folder/below", 300)
    (mount / ".letter").write_text("text")
    for name in ("folder", ".letter"):
        gio_trash(mount / name, mount / TRASH)
    return mount / TRASH


@needs("trash-put")
def test_trash_cli_puts_lists_restores_and_empties(mount, trash, tmp_path):
    def run(*words, answer=""):
        command = ["/usr/bin/python3", "-c", TRASH_CLI, *words]
        home = os.environ | {"XDG_DATA_HOME": str(tmp_path)}
        done = subprocess.run(
            command,
            cwd=mount.path,
            env=home,
            input=answer,
            text=True,
            capture_output=True,
            timeout=60,
            check=False,
        )
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    (mount / "note").write_text("note")
    ino = inode_at(mount / "note")
    run("trash-put", "note")
    wait_for_new_inode(trash / "files/note", ino)
    assert len(run("trash-list").splitlines()) == 3
    offered = run("trash-restore", answer="\n").splitlines()
    run("trash-restore", answer=next(line.split()[0] for line in offered if line.endswith("/note")))
    assert (mount / "note").read_text() == "note"
    run("trash-empty")
    assert (in_trash(mount), run("trash-list")) == ([], "")


def test_find_empties_the_trash(mount, trash):
    assert len(os.listdir(trash / "info")) == 2
    subprocess.run(["find", trash / "files", "-mindepth", "1", "-delete"], check=True)
    assert in_trash(mount) == os.listdir(trash / "files") == os.listdir(trash / "info") == []


def test_a_folder_stays_whole_until_it_is_deleted_itself(mount, trash):
    shutil.rmtree(trash / "files/folder/below")
    with pytest.raises(OSError, match=os.strerror(errno.ENOTEMPTY)):
        (trash / "files/folder").rmdir()
    move(trash / "files/folder", mount / "folder")
    assert len(os.listdir(mount / "folder/below")) == 300


def test_deleting_a_folder_for_good_leaves_its_hard_links_in_another_item(mount):
    fill(mount / "monday", 1)
    shutil.copytree(mount / "monday", mount / "tuesday", copy_function=os.link)
    for name in ("monday", "tuesday"):
        gio_trash(mount / name, mount / TRASH)
    shutil.rmtree(mount / TRASH / "files/monday")
    move(mount / TRASH / "files/tuesday", mount / "tuesday")
    assert (mount / "tuesday/0.txt").read_text() == "monday 0"


@pytest.mark.parametrize("name", ["directorysizes", "info/new.trashinfo"])
def test_a_text_is_created_only_once_and_replaced_by_a_rename(mount, name):
    text, temporary = mount / TRASH / name, mount / TRASH / f"{name}.X1Y2Z3"
    text.touch(exist_ok=False)
    with pytest.raises(FileExistsError):
        text.touch(exist_ok=False)
    with temporary.open("wb", buffering=0) as file:
        file.write(b"new")
        os.fsync(file.fileno())
    temporary.rename(text)
    assert text.read_text() == "new"
    text.unlink()
    assert not text.exists()


def test_an_item_has_the_name_that_its_program_has_chosen(mount):
    item = mount / TRASH / "files/letter (1)"
    for text in ("first", "second"):
        (mount / "letter").write_text(text)
        move(mount / "letter", item)
        assert item.read_text() == text
        item.unlink()


@needs("rsync")
@pytest.mark.parametrize("binding", ["direct", "pyfuse3"])
def test_removing_or_mirroring_a_whole_mount_leaves_the_trash(cluster, mount, trash, tmp_path, binding):
    other, disk = cluster.mount("-o", f"fuse={binding}", user=mount.user), tmp_path / "disk"
    (disk / TRASH / "files").mkdir(parents=True)
    subprocess.run(["rsync", "-r", "--delete", f"{disk}/", other.path], check=False, capture_output=True)
    subprocess.run(["rm", "-rf", other.path], check=False)
    assert in_trash(mount) == ["/.letter", "/folder"]
    assert sorted(os.listdir(other / TRASH / "files")) == [".letter", "folder"]
    (other / TRASH / "files/.letter").unlink()
    assert os.listdir(other / TRASH / "files") == ["folder"]
