"""What the trash lists is what comes back, and what has left the trash is gone."""

import json
import os
import shutil

import pytest

from tests.fixtures.cluster import program
from tests.fixtures.waiting import wait_until
from tests.history.conftest import ask, space_of

TRASH = f".Trash-{os.getuid()}/files"


def listed(mount):
    return [each["path"] for each in ask(mount, "trash")["deleted"]]


@pytest.mark.parametrize("is_third_there", [False, True])
@pytest.mark.parametrize("folder", ["", "inbox/"])
def test_a_restore_gives_the_listed_file_although_another_one_has_had_its_name(mount, folder, is_third_there):
    scan, invoice = mount / f"{folder}scan.pdf", mount / "invoice.pdf"
    scan.parent.mkdir(exist_ok=True)
    if is_third_there:
        invoice.write_text("an older invoice")
    scan.write_text("contract")
    scan.rename(mount / TRASH / "scan.pdf")
    wait_until(lambda: not scan.exists(), 10, "the kernel forgets the name")
    scan.write_text("invoice")
    mount.sync()
    scan.rename(invoice)
    assert listed(mount) == [f"/{folder}scan.pdf"]
    program("cv", "restore", scan)
    assert (scan.read_text(), invoice.read_text()) == ("contract", "invoice")


@pytest.fixture
def devices(cluster):
    """Two mounts of a space with the usual minute, and its file ``folder/doc``, which is an hour old."""
    first = cluster.mount()
    (first / "folder").mkdir()
    (first / "folder" / "doc").write_text("old")
    space = space_of(first)
    first.umount()
    cluster.sql("update meta.inodes set btime_ns = btime_ns - 3600 * 1e9::bigint where space = $1", space)
    cluster.sql("update meta.spaces set revision = revision + 1 where space = $1", space)
    mounts = cluster.mount(user=first.user), cluster.mount(user=first.user)
    (mounts[0] / "folder" / "first").write_text("a wait for the lease or the quota must not divide a save")
    return mounts


def by_rename(doc, text):
    doc.with_name("temporary").write_text(text)
    doc.with_name("temporary").rename(doc)


def deleting_first(doc, text):
    doc.unlink()
    doc.write_text(text)


@pytest.mark.parametrize("save", [by_rename, deleting_first])
@pytest.mark.parametrize("deleter", [0, 1], ids=["same device", "other device"])
def test_the_trash_has_the_last_save_however_it_was_made_and_whoever_deleted_it(devices, save, deleter):
    for text in ("first save", "last save"):
        save(devices[0] / "folder" / "doc", text)
    shutil.rmtree(devices[deleter] / "folder")
    devices[deleter].sync()
    program("cv", "restore", devices[0] / "folder")
    assert (devices[0] / "folder" / "doc").read_text() == "last save"


def test_deleting_young_files_does_not_commit_each_of_them(cluster, devices):
    """They are another device's, or the lock file of a loop that has begun with an old file."""
    ours, theirs = devices
    for number in range(200):
        (theirs / "folder" / f"young {number}").write_text("x")
    theirs.sync()
    first = cluster.sql("select seq from meta.spaces where space = $1", space_of(ours))[0][0]
    for number in range(200):
        (ours / "folder" / f"young {number}").unlink()
    for _ in range(200):
        deleting_first(ours / "folder" / "doc", "locked")
    ours.sync()
    query = "select count(distinct xmin::text) from meta.oplog where space = $1 and seq > $2"
    assert cluster.sql(query, space_of(ours), first)[0][0] < 150


def test_an_old_file_stays_in_the_trash_with_the_new_folders_into_which_it_was_moved(devices):
    mount = devices[0]
    (mount / "new" / "inner").mkdir(parents=True)
    (mount / "folder" / "doc").rename(mount / "new" / "inner" / "doc")
    mount.sync()
    shutil.rmtree(mount / "new")
    assert listed(mount) == ["/new"]
    program("cv", "restore", mount / "new")
    assert (mount / "new" / "inner" / "doc").read_text() == "old"


def test_the_mount_that_empties_the_trash_forgets_the_contents_too(mount):
    (mount / "diary").write_text("secret")
    program("cv", "history", mount / "diary")
    (mount / "diary").rename(mount / TRASH / "diary")

    def is_readable():
        return any(os.path.exists(state / "diary") for state in (mount / ".snapshots").iterdir())

    assert is_readable()
    (mount / TRASH / "diary").unlink()
    wait_until(lambda: not is_readable(), 20, "no state has the file")


@pytest.mark.parametrize("name", ["plan", "inner/plan"])
def test_a_file_that_is_restored_into_a_folder_that_was_made_anew_takes_its_versions_along(mount, name):
    file = mount / "docs" / name
    file.parent.mkdir(parents=True)
    for text in ("first", "second save"):
        file.write_text(text)
        program("cv", "history", file)
    (mount / "docs").rename(mount / TRASH / "docs")
    wait_until(lambda: not (mount / "docs").exists(), 10, "the kernel forgets the name")
    (mount / "docs").mkdir()
    program("cv", "restore", file)
    file.rename(mount / "moved")
    assert listed(mount) == []
    assert {5, 11} <= {
        each["size"] for each in json.loads(program("cv", "history", mount / "moved", "--json"))
    }


def test_each_listed_version_restores_although_the_saves_are_only_seconds_apart(cluster):
    mount, times = cluster.mount(), {}
    for text in ("one", "two", "six", "ten"):
        (mount / "notes").write_text(text)
        times[text] = ask(mount, "history", path="notes", keep=True)["versions"][0]["version"]
    for text, time in times.items():
        program("cv", "restore", mount / "notes", "--at", time, "--to", mount / text)
        assert (mount / text).read_text() == text
