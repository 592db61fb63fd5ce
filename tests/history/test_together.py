"""Restore, purge and snapshots together with databases, other devices and deleted folders."""

import contextlib
import os
import shutil
import sqlite3
import subprocess
import sys

import pytest

from cloudverge_protocol.moments import present
from tests.fixtures.cluster import program, try_program, wait_until
from tests.fixtures.slowuploads import is_whole
from tests.history.conftest import ask, space_of
from tests.history.test_undo import rename_device

CRASH = "import os, sqlite3, sys; d = sqlite3.connect(sys.argv[1]); d.executescript(sys.argv[2]); os._exit(0)"


def crash_after(database, statements):
    subprocess.run([sys.executable, "-c", CRASH, database, statements], check=True)
    assert os.path.getsize(f"{database}-wal")


def rows(database):
    with contextlib.closing(sqlite3.connect(database)) as connection:
        return [row for (row,) in connection.execute("select x from t")]


@pytest.mark.parametrize("restored", ["app/data.db", "app"])
@pytest.mark.parametrize("had_a_log", [False, True])
def test_a_database_comes_back_with_the_log_that_it_had(mount, restored, had_a_log):
    database = mount / "app" / "data.db"
    database.parent.mkdir()
    crash_after(database, "pragma journal_mode=wal; create table t(x); insert into t values (1)")
    assert rows(database) == [1]
    if had_a_log:
        crash_after(database, "insert into t values (2)")
    program("cv", "snapshot", mount.path, "good")
    crash_after(database, "delete from t")
    program("cv", "restore", mount / restored, "--at", "good")
    assert rows(database) == ([1, 2] if had_a_log else [1])


def test_a_database_that_is_open_with_its_log_is_not_restored(mount):
    database = mount / "data.db"
    crash_after(database, "pragma journal_mode=wal; create table t(x); insert into t values (1)")
    program("cv", "snapshot", mount.path, "good")
    with contextlib.closing(sqlite3.connect(database, isolation_level=None)) as connection:
        connection.execute("insert into t values (2)")
        done = try_program("cv", "restore", database, "--at", "good")
    assert (done.returncode, "has the database data.db open" in done.stderr) == (1, True), done.stderr
    assert rows(database) == [1, 2]


def test_mounts_that_have_read_a_purged_version_forget_it(cluster, mount):
    other = cluster.mount(user=mount.user)
    (mount / "secret").write_text("password")
    (mount / "plain").write_text("stays")
    program("cv", "snapshot", mount.path, "before")
    (mount / "secret").write_text("nothing")
    here, there = (each / ".snapshots/before" for each in (mount, other))
    for folder in (here, there):
        assert [(folder / name).read_text() for name in sorted(os.listdir(folder))] == ["stays", "password"]
    program("cv", "purge", mount / "secret", "--yes", "--from-snapshots")
    for folder in (here, there):
        wait_until(
            lambda folder=folder: not (folder / "secret").exists(), 30, f"the version is gone in {folder}"
        )
        assert [path.read_text() for path in folder.iterdir()] == ["stays"]
    assert "did not exist" in try_program("cv", "restore", mount / "secret", "--at", "before").stderr


def cached_state_with_a_deleted_file(cluster, mount):
    """Another mount, and a state that it has read. One of its two files is in the trash now."""
    other = cluster.mount(user=mount.user)
    for name in ("deleted", "plain"):
        (mount / name).write_text(name)
    mount.sync()
    (mount / "deleted").unlink()
    mount.sync()
    states = (path for path in (other / ".snapshots").iterdir() if len(os.listdir(path)) == 2)
    state = max(
        path for path in states if is_whole(path) and all(each.read_text() for each in path.iterdir())
    )
    return other, state


def test_mounts_that_have_read_a_state_forget_what_was_deleted_from_the_trash(cluster, mount):
    _, state = cached_state_with_a_deleted_file(cluster, mount)
    ask(mount, "purge", path="", items=[each["item"] for each in ask(mount, "trash", path="")["deleted"]])
    wait_until(lambda: os.listdir(state) == ["plain"], 30, "the other mount has forgotten the file")


def test_a_restore_copies_no_cached_file_that_the_servers_have_removed(cluster, mount):
    other, state = cached_state_with_a_deleted_file(cluster, mount)
    ino = present(ask(mount, "trash", path="")["deleted"][0]["item"])
    for table in ("dentries", "inodes"):  # as a released server does, which tells no mount
        cluster.sql(f"delete from meta.past_{table} where space = $1 and ino = $2", space_of(mount), ino)
    ask(other, "restore", path="", name=state.name, to="copy")
    assert os.listdir(other / "copy") == ["plain"]


def test_a_deleted_folder_comes_back_with_its_snapshots(mount):
    folder = mount / "work" / "thesis"
    folder.mkdir(parents=True)
    (folder / "text").write_text("draft")
    program("cv", "snapshot", folder, "draft-1")
    shutil.rmtree(mount / "work")
    assert [each["path"] for each in ask(mount, "snapshot", path="")["snapshots"]] == ["/work/thesis"]
    program("cv", "restore", mount / "work")
    (folder / "text").write_text("final")
    assert (folder / ".snapshots/draft-1/text").read_text() == "draft"
    program("cv", "restore", folder / "text", "--at", "draft-1")
    assert (folder / "text").read_text() == "draft"
    program("cv", "snapshot", folder, "draft-1", "--delete")
    assert "draft-1" not in os.listdir(folder / ".snapshots")


def test_a_folder_that_a_file_has_replaced_is_in_the_trash_and_needs_another_name(mount):
    (mount / "plans").mkdir()
    (mount / "plans" / "house").write_text("large")
    mount.sync()
    shutil.rmtree(mount / "plans")
    (mount / "plans").write_text("a file")
    assert "/plans/" in program("cv", "trash", mount.path)
    done = try_program("cv", "restore", mount / "plans")
    assert (done.returncode, "--to" in done.stderr) == (1, True), done.stderr
    program("cv", "restore", mount / "plans", "--to", mount / "old")
    assert (mount / "old" / "house").read_text() == "large"


def test_undo_names_a_folder_that_stays_for_the_files_of_others(cluster, mount):
    desktop = cluster.mount(user=mount.user)
    rename_device(cluster, mount, "laptop")
    program("cv", "snapshot", mount.path, "before")
    (mount / "new").mkdir()
    (desktop / "new" / "mine").write_text("mine")
    said = program("cv", "undo", mount.path, "--since", "before", "--device", "laptop", "--yes")
    assert "stays   /new\n" in said
