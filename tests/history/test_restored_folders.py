"""A folder from the trash is a new inode. The past of the deleted one must follow it wherever it goes."""

import shutil

import pytest

from tests.history.conftest import ask


def in_trash(mount):
    return sorted(each["path"] for each in ask(mount, "trash")["deleted"])


@pytest.fixture
def deleted(mount):
    """The folder r is in the trash."""
    for folder in ("r/sub", "other"):
        (mount / folder).mkdir(parents=True)
    for name in ("left", "sub/back", "sub/left"):
        (mount / "r" / name).write_text(name)
    mount.sync()
    shutil.rmtree(mount / "r")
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
            (item,) = ask(deleted, "trash", path="r")["deleted"]
            ask(deleted, "purge", items=[item["item"]])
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


def test_another_folder_at_its_old_path_does_not_get_the_past_of_a_moved_folder(deleted):
    ask(deleted, "restore", path="r")
    (deleted / "r").rename(deleted / "s")
    ask(deleted, "restore", path="r/left")
    assert [len(ask(deleted, "history", path=f"{each}/left")["versions"]) for each in "rs"] == [1, 2]
