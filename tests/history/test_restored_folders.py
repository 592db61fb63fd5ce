"""A folder from the trash is a new inode. The past of the deleted one must follow it wherever it goes."""

import shutil
import subprocess

import pytest

from cloudverge_protocol.errors import CloudVergeError
from tests.fixtures.cluster import try_program
from tests.history.conftest import ask, space_of


def in_trash(mount):
    return sorted(each["path"] for each in ask(mount, "trash")["deleted"])


def remove(mount, path):
    mount.sync()
    shutil.rmtree(mount / path)


def delete_for_good(mount, path):
    (item,) = ask(mount, "trash", path=path)["deleted"]
    ask(mount, "purge", items=[item["item"]])


@pytest.fixture
def deleted(mount):
    """The folder r is in the trash."""
    for folder in ("r/sub", "other"):
        (mount / folder).mkdir(parents=True)
    for name in ("left", "sub/back", "sub/left"):
        (mount / "r" / name).write_text(name)
    remove(mount, "r")
    return mount


def test_what_a_restore_has_left_follows_the_folder_and_not_its_old_name(deleted):
    ask(deleted, "restore", path="r/sub/back")
    (deleted / "r/sub").rename(deleted / "other/moved")
    (deleted / "r").rename(deleted / "s")
    assert in_trash(deleted) == ["/other/moved/left", "/s/left"]
    (deleted / "r").mkdir()
    assert in_trash(deleted) == ["/other/moved/left", "/s/left"]
    ask(deleted, "restore", path="other/moved/left")
    assert (deleted / "other/moved/left").read_text() == "sub/left"
    ask(deleted, "purge", path="s/left")
    assert in_trash(deleted) == []


def test_a_purge_reaches_the_past_that_a_restored_folder_has_brought_along(deleted):
    ask(deleted, "restore", path="r/sub/back")
    (deleted / "r").rename(deleted / "other/s")
    assert len(ask(deleted, "history", path="other/s/sub/back")["versions"]) == 2
    ask(deleted, "purge", path="other")
    assert len(ask(deleted, "history", path="other/s/sub/back")["versions"]) == 1
    assert in_trash(deleted) == []


def test_a_folder_stays_in_the_trash_if_only_a_copy_or_a_namesake_was_restored(deleted):
    ask(deleted, "restore", path="r", to="other")
    assert in_trash(deleted) == ["/r"]
    (deleted / "r").mkdir()
    deleted.sync()
    (deleted / "r").rmdir()
    ask(deleted, "restore", path="r")
    (deleted / "r").rename(deleted / "s")
    assert in_trash(deleted) == ["/r"]


@pytest.mark.parametrize("from_the_trash", [True, False])
def test_a_purge_of_its_old_parent_spares_the_trash_of_a_moved_folder(deleted, from_the_trash):
    ask(deleted, "restore", path="r/sub/back")
    (deleted / "r/sub").rename(deleted / "moved")
    if from_the_trash:
        deleted.sync()
        (deleted / "r").rmdir()
        for _ in range(2):  # the restored folder, and then its source
            delete_for_good(deleted, "r")
    else:
        ask(deleted, "purge", path="r")
    assert in_trash(deleted) == ["/moved/left"]
    ask(deleted, "restore", path="moved/left")
    assert (deleted / "moved/left").read_text() == "sub/left"


@pytest.mark.parametrize(("to", "names"), [("moved", ["left"]), ("r/renamed", ["left", "renamed"])])
def test_the_restore_of_its_old_parent_does_not_bring_a_moved_folder_back_again(deleted, to, names):
    ask(deleted, "restore", path="r")
    shutil.rmtree(deleted / "r/sub")
    ask(deleted, "restore", path="r/sub")
    (deleted / "r/sub").rename(deleted / to)
    deleted.sync()
    shutil.rmtree(deleted / "r")
    ask(deleted, "restore", path="r")
    assert sorted(each.name for each in (deleted / "r").iterdir()) == names


def test_restores_at_its_old_path_do_not_take_the_past_from_a_moved_folder(deleted):
    ask(deleted, "restore", path="r")
    (deleted / "r").rename(deleted / "s")
    ask(deleted, "restore", path="r/left")
    ask(deleted, "restore", path="r/sub/back")
    assert len(ask(deleted, "history", path="s/left")["versions"]) == 2


def test_the_trash_of_a_moved_folder_goes_into_the_trash_with_it_and_ends_with_it(deleted):
    ask(deleted, "restore", path="r/sub/back")
    (deleted / "r/sub").rename(deleted / "moved")
    remove(deleted, "moved")
    assert in_trash(deleted) == ["/moved", "/r/left"]
    remove(deleted, "r")
    for _ in range(2):
        delete_for_good(deleted, "r")
    (deleted / "moved").mkdir()
    assert in_trash(deleted) == ["/moved/back", "/moved/left"]
    (left,) = ask(deleted, "trash", path="moved/left")["deleted"]
    (deleted / "moved").rename(deleted / "away")
    delete_for_good(deleted, "moved")
    with pytest.raises(CloudVergeError, match="not kept any more"):
        ask(deleted, "restore", path="left", item=left["item"])


@pytest.mark.parametrize("was_restored", [False, True])
def test_a_purge_of_its_old_path_or_parent_spares_the_later_files_of_a_folder(deleted, was_restored):
    (deleted / "other/sub").mkdir()
    deleted.sync()
    (deleted / "other/sub").rename(deleted / "moved")
    for name in ("back", "left"):
        (deleted / "moved" / name).write_text("later")
    delete_for_good(deleted, "r")
    (deleted / "other").rename(deleted / "r")
    if was_restored:
        remove(deleted, "moved")
        ask(deleted, "restore", path="moved/back")
    else:
        (deleted / "moved/left").unlink()
    for path in ("r/sub", "r/sub/left"):
        assert "purge the new path" in try_program("cv", "purge", deleted / path, "--yes").stderr
    (deleted / "r/sub").mkdir()
    (deleted / "r/sub/left").touch()
    assert "was renamed or moved" in try_program("cv", "purge", deleted / "r/sub", "--yes").stderr
    for path in ("r/sub/left", "r"):
        ask(deleted, "purge", path=path)
        assert in_trash(deleted) == ["/moved/left"]


def test_a_restore_takes_the_deleted_folder_and_not_a_later_one_that_was_renamed(deleted):
    (deleted / "r").mkdir()
    deleted.sync()
    (deleted / "r").rename(deleted / "s")
    ask(deleted, "restore", path="r")
    assert (deleted / "r/left").read_text() == "left"


def test_the_restore_of_a_folder_finds_what_the_restore_before_the_last_has_left(deleted):
    ask(deleted, "restore", path="r/sub")
    remove(deleted, "r")
    for _ in range(2):
        ask(deleted, "restore", path="r")
    assert (deleted / "r/left").read_text() == "left"


def test_a_folder_that_a_rename_has_replaced_gives_versions_to_its_old_path_until_a_purge(deleted):
    for folder in ("site", "new"):
        (deleted / folder).mkdir()
        (deleted / folder / "key").write_text(folder)
    deleted.sync()
    (deleted / "site").rename(deleted / "old")
    (deleted / "new").rename(deleted / "site")
    remove(deleted, "old")
    # A moment may also have the file between its creation and its first write.
    *_, first = (each for each in ask(deleted, "history", path="site/key")["versions"] if each["size"])
    ask(deleted, "restore", path="site/key", item=first["item"])
    assert (deleted / "site/key").read_text() == "site"
    done = try_program("cv", "purge", deleted / "site/key", "--yes")
    assert done.stdout.startswith("all earlier versions")
    assert len(ask(deleted, "history", path="site/key")["versions"]) == 1


def do(mount, steps):
    """Each step is a commit and a moment of its own."""
    for step in steps.split("; "):
        subprocess.run(["sh", "-c", step], cwd=mount.path, check=True)
        mount.sync()


@pytest.mark.parametrize("then", ["true", "mkdir s/new", "mv s/f s/g", "mv s t", "rm -r s"])
def test_the_old_path_of_a_folder_without_later_versions_is_purged(mount, then):
    do(mount, "mkdir r; touch r/f; echo secret > r/key")
    ask(mount, "snapshot", path="", name="kept")
    do(mount, f"rm r/key; mv r s; {then}")
    assert try_program("cv", "purge", mount / "r", "--yes", "--from-snapshots").returncode == 0
    assert not (mount / ".snapshots/kept/r/key").exists()
    assert (mount / ".snapshots/kept/r").is_dir()
    assert in_trash(mount) == []


@pytest.mark.parametrize(
    "steps",
    [
        "mkdir s; touch s/f; rm s/f; mv s r; mv r s",
        "mkdir r; mv r s; touch s/f; rm s/f; mv s r; mv r s",
        "mkdir -p r o/sub; touch o/sub/f; rm o/sub/f; mv r s; mv o s",
        "mkdir r o; touch o/f; rm o/f; mv o r; mv r s",
    ],
)
def test_a_purge_of_an_old_path_spares_what_was_deleted_under_another_one(mount, steps):
    do(mount, steps)
    (item,) = in_trash(mount)
    assert "never had this path" in try_program("cv", "purge", mount / "r", "--yes").stderr
    assert in_trash(mount) == [item]


def test_a_purge_of_an_old_path_spares_the_versions_of_a_hard_link_elsewhere(mount):
    do(mount, "mkdir r; echo first > h")
    ask(mount, "snapshot", path="", name="kept")
    do(mount, "echo second > h; mv r s; ln h s/h")
    assert "never had this path" in try_program("cv", "purge", mount / "r", "--yes").stderr
    assert (mount / ".snapshots/kept/h").read_text() == "first\n"


def test_a_purge_of_its_old_path_leaves_a_folder_in_earlier_snapshots(mount):
    do(mount, "mkdir -p s/sub")
    ask(mount, "snapshot", path="", name="kept")
    do(mount, "mv s r")
    ask(mount, "snapshot", path="", name="renamed")
    do(mount, "mv r s; mv s r; mv r s")
    ask(mount, "purge", path="r", from_snapshots=True)
    assert (mount / ".snapshots/renamed/r/sub").is_dir()
    assert (mount / ".snapshots/kept/s/sub").is_dir()


def test_a_purge_of_its_old_path_leaves_a_folder_in_later_snapshots(mount):
    do(mount, "mkdir -p r/sub; echo kept > r/sub/f; mv r s")
    ask(mount, "snapshot", path="", name="kept")
    do(mount, "mkdir s/new s/sub/new; mv s t")
    ask(mount, "purge", path="r")
    assert (mount / ".snapshots/kept/s/sub/f").read_text() == "kept\n"


def test_a_purge_warns_of_a_moved_folder_only_if_that_has_versions_of_the_path(mount):
    do(mount, "mkdir r; touch r/old; rm r/old; mv r s; mkdir r; touch r/old r/new")
    assert ask(mount, "purge", path="r/old")["moved"]
    assert not ask(mount, "purge", path="r/new")["moved"]


def test_a_restore_takes_the_file_that_was_deleted_last_and_not_the_one_written_last(deleted):
    for folder in "ba":
        (deleted / folder).mkdir()
        (deleted / folder / "file").write_text(folder)
        deleted.sync()
    remove(deleted, "a")
    (deleted / "b").rename(deleted / "a")
    remove(deleted, "a")
    ask(deleted, "restore", path="a/file")
    assert (deleted / "a/file").read_text() == "b"


def test_a_renamed_folder_that_only_a_snapshot_keeps_is_purged_under_its_old_path(cluster, mount):
    (mount / "r").mkdir()
    (mount / "r/key").write_text("secret")
    ask(mount, "snapshot", path="", name="kept")
    (mount / "r").rename(mount / "s")
    (mount / "s/key").write_text("later")
    remove(mount, "s")
    assert "purge the new path" in try_program("cv", "purge", mount / "r/key", "--yes").stderr
    for table in ("inodes", "dentries"):  # the trash expires
        cluster.sql(f"update meta.past_{table} set deleted = false where space = $1", space_of(mount))
    ask(mount, "purge", path="r/key", from_snapshots=True)
    assert not (mount / ".snapshots/kept/r/key").exists()


def test_among_rotated_folders_a_restore_takes_the_last_contents_of_the_path(mount):
    for name in "12":
        (mount / "r").mkdir()
        (mount / "r/file").write_text(name)
        mount.sync()
        (mount / "r").rename(mount / name)
    for name in "21":
        remove(mount, name)
    ask(mount, "restore", path="r/file")
    assert (mount / "r/file").read_text() == "2"


def test_a_purge_of_the_old_path_of_a_restored_folder_removes_only_what_once_had_that_path(deleted):
    ask(deleted, "restore", path="r/sub")
    (deleted / "r").rename(deleted / "s")
    (deleted / "s/later").write_text("later")
    deleted.sync()
    (deleted / "s/later").unlink()
    assert in_trash(deleted) == ["/s/later", "/s/left"]
    assert try_program("cv", "purge", deleted / "r", "--yes").stdout.startswith("only some")
    assert in_trash(deleted) == ["/s/later"]
