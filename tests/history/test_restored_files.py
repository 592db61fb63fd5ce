"""A file from the trash is a new inode, but the trash must treat it like the file that was deleted."""

import pytest

from tests.history.conftest import ask
from tests.history.test_restored_folders import delete_for_good, do, in_trash, remove
from tests.history.test_trash import TRASH


@pytest.fixture
def folder(mount):
    (mount / "r").mkdir()
    (mount / "r/a").write_text("first")
    mount.sync()
    return mount / "r"


@pytest.mark.parametrize("with_its_folder", [False, True])
def test_a_restored_file_stays_out_of_the_trash_when_it_is_renamed(mount, folder, with_its_folder):
    for _ in range(2):
        (folder / "a").unlink()
        if with_its_folder:
            folder.rmdir()
        ask(mount, "restore", path="r")
    (folder / "a").rename(folder / "b")
    assert in_trash(mount) == []
    (folder / "b").unlink()
    assert in_trash(mount) == ["/r/b"]
    delete_for_good(mount, "r/b")
    assert in_trash(mount) == []


@pytest.mark.parametrize("left", [[], ["/r"]], ids=["all restored", "one file restored"])
def test_a_restored_folder_that_is_deleted_for_good_returns_only_with_files_that_were_not_restored(
    mount, folder, left
):
    do(mount, "mkdir r/sub; echo second > r/sub/b; rm -r r")
    ask(mount, "restore", path="r/a" if left else "r")
    remove(mount, "r")
    delete_for_good(mount, "r")
    assert in_trash(mount) == left
    if left:
        ask(mount, "restore", path="r")
        assert [each.name for each in folder.rglob("*")] == ["sub", "b"]


def test_the_original_of_a_renamed_file_stays_a_version_and_does_not_return_with_its_folder(mount, folder):
    (folder / "a").unlink()
    ask(mount, "restore", path="r/a")
    (folder / "a").rename(folder / "b")
    (folder / "b").write_text("second")
    remove(mount, "r")
    ask(mount, "restore", path="r")
    assert [each.name for each in folder.iterdir()] == ["b"]
    assert in_trash(mount) == []
    ask(mount, "restore", path="r/a")
    assert (folder / "a").read_text() == "first"


def test_a_deleted_folder_keeps_a_file_whose_restored_copy_has_moved(mount, folder):
    remove(mount, "r")
    (item,) = ask(mount, "trash")["deleted"]
    ask(mount, "restore", path="r")
    (folder / "a").rename(mount / "b")
    ask(mount, "restore", path="r", item=item["item"], to="copy")
    assert (mount / "copy/a").read_text() == "first"


def test_a_file_stays_in_the_trash_if_only_a_copy_or_a_later_file_of_its_name_was_restored(mount, folder):
    (folder / "a").rename(mount / TRASH / "files/a")  # after rm, the next file would be a save of this one
    ask(mount, "restore", path="r/a", to="r/copy")
    (item,) = ask(mount, "trash")["deleted"]
    (folder / "a").write_text("another file")
    mount.sync()
    (folder / "a").unlink()
    ask(mount, "restore", path="r/a")
    (folder / "a").rename(folder / "b")
    assert [each["item"] for each in ask(mount, "trash")["deleted"]] == [item["item"]]
    ask(mount, "restore", path="r/a")
    assert (folder / "a").read_text() == "first"


@pytest.mark.parametrize("is_deleted", [False, True])
def test_the_purge_of_a_restored_and_renamed_file_removes_its_originals(mount, folder, is_deleted):
    do(mount, "ln r/a link; rm link")
    ask(mount, "snapshot", path="", name="kept")
    for _ in range(2):
        (folder / "a").unlink()
        ask(mount, "restore", path="r/a")
    (folder / "a").rename(mount / "b")
    mount.sync()
    if is_deleted:
        (mount / "b").unlink()
    assert ask(mount, "purge", path="b")["snapshots"] == [{"path": "/", "name": "kept"}]
    assert in_trash(mount) == []
    ask(mount, "purge", path="b", from_snapshots=True)
    assert list((mount / ".snapshots/kept/r").iterdir()) == []


@pytest.mark.parametrize(
    ("before", "after", "kept"),
    [("ln r/a h; rm r/a h", "mv r/a b", "h"), ("rm r/a", "mkdir b; mv r/a b; mv b/a r; rm r/a", "r/a")],
)
def test_a_purge_spares_an_original_that_the_user_has_not_named(mount, folder, before, after, kept):
    do(mount, before)
    ask(mount, "restore", path="r/a")
    do(mount, after)
    ask(mount, "purge", path="b")
    ask(mount, "restore", path=kept)
    assert (mount / kept).read_text() == "first"
