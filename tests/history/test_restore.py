"""``cv restore``, ``trash``, ``history``, ``snapshot`` and ``purge`` on a real cluster."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from cloudverge_metaserver.upkeep.history.thinning import TABLES
from tests.fixtures.cluster import Cluster, Mount, program, try_program
from tests.fixtures.trees import contents, furnish
from tests.history.conftest import ask, space_of, time_between

FILES = 10_000
STORED = "select sum(coalesce(sealed_length, durable_length))::bigint from meta.chunks where space = $1"


def cv(*arguments: object) -> str:
    return program("cv", *arguments, within_s=240)


def test_a_deleted_folder_comes_back_with_all_files_and_no_bytes_are_moved(
    cluster: Cluster, mount: Mount
) -> None:
    folder = mount / "folder"
    folder.mkdir()
    before = furnish(folder)
    os.setxattr(folder / "folder-0", "user.note", b"x")
    mount.sync()
    stored = cluster.sql(STORED, space_of(mount))
    shutil.rmtree(folder)
    assert not folder.exists()
    assert "/folder/" in cv("trash", mount.path)
    assert "66 restored" in cv("restore", folder)
    assert contents(folder) == before
    assert os.getxattr(folder / "folder-0", "user.note") == b"x"
    assert cluster.sql(STORED, space_of(mount)) == stored
    assert "nothing is in the trash" in cv("trash", mount.path)


def test_files_that_were_deleted_from_a_folder_come_back(mount: Mount) -> None:
    (mount / "folder").mkdir()
    for name in ("a", "b", "c"):
        (mount / "folder" / name).write_text(name)
    mount.sync()
    (mount / "folder" / "a").unlink()
    (mount / "folder" / "b").unlink()
    cv("restore", mount / "folder")
    assert sorted(os.listdir(mount / "folder")) == ["a", "b", "c"]


def test_a_folder_comes_back_with_a_sub_folder_that_was_restored_before(mount: Mount) -> None:
    inner = mount / "outer" / "folder" / "inner"
    inner.mkdir(parents=True)
    (inner / "file").write_text("text")
    (mount / "outer" / "folder" / "other").write_text("other")
    mount.sync()
    before = contents(mount / "outer")
    shutil.rmtree(inner)
    cv("restore", inner)
    shutil.rmtree(mount / "outer")
    cv("restore", mount / "outer")
    assert contents(mount / "outer") == before


def test_a_file_in_a_deleted_folder_comes_back_in_the_same_place(mount: Mount) -> None:
    (mount / "one" / "two").mkdir(parents=True)
    (mount / "one" / "two" / "file").write_text("text")
    (mount / "one" / "other").write_text("other")
    mount.sync()
    shutil.rmtree(mount / "one")
    cv("restore", mount / "one" / "two" / "file")
    assert (mount / "one" / "two" / "file").read_text() == "text"
    assert os.listdir(mount / "one") == ["two"]


def test_a_file_comes_back_although_the_trash_has_forgotten_its_folder(
    cluster: Cluster, mount: Mount
) -> None:
    for name in ("one", "two"):
        (mount / name / "folder").mkdir(parents=True)
        (mount / name / "folder" / "file").write_text(name)
    mount.sync()
    when = time_between()
    for name in ("one", "two"):
        (mount / name / "folder" / "file").unlink()
    mount.sync()  # so there is a state with empty folders
    for name in ("one", "two"):
        shutil.rmtree(mount / name)
    mount.sync()
    for table in TABLES:
        cluster.sql(f"update meta.past_{table} set deleted = false where space = $1", space_of(mount))
    cv("restore", mount / "one" / "folder" / "file")
    cv("restore", mount / "two" / "folder" / "file", "--at", when)
    assert contents(mount.path) == {"one/folder/file": b"one", "two/folder/file": b"two"}


def test_files_come_back_although_their_folder_was_made_again(mount: Mount) -> None:
    (mount / "folder").mkdir()
    for name in ("a", "b", "c"):
        (mount / "folder" / name).write_text(name)
    mount.sync()
    shutil.rmtree(mount / "folder")
    cv("restore", mount / "folder" / "a")
    cv("restore", mount / "folder" / "b")
    assert sorted(os.listdir(mount / "folder")) == ["a", "b"]
    cv("restore", mount / "folder")
    assert sorted(os.listdir(mount / "folder")) == ["a", "b", "c"]


def test_several_files_are_restored_to_a_new_folder(mount: Mount) -> None:
    (mount / "folder").mkdir()
    for name in ("a", "b"):
        (mount / "folder" / name).write_text(name)
    mount.sync()
    for name in ("a", "b"):
        (mount / "folder" / name).unlink()
    cv("restore", mount / "folder", "--to", mount / "old")
    assert sorted(os.listdir(mount / "old")) == ["a", "b"]
    assert os.listdir(mount / "folder") == []


def test_earlier_versions_of_a_file_are_listed_and_come_back(mount: Mount) -> None:
    file = mount / "file"
    for text in ("one", "second", "three"):
        new = mount / "new"  # as editors save
        new.write_text(text)
        new.rename(file)
        mount.sync()
    told = ask(mount, "history", path="file")["versions"]
    assert [version["size"] for version in told] == [5, 6, 3]
    cv("restore", file)
    assert file.read_text() == "second"
    when = told[2]["version"]
    cv("restore", file, "--at", when, "--to", mount / "oldest")
    assert (mount / "oldest").read_text() == "one"


def test_a_file_comes_back_although_the_last_restore_of_it_was_interrupted(mount: Mount) -> None:
    file = mount / "file"
    for text in ("one", "second"):
        (mount / text).write_text(text)
        (mount / text).rename(file)
        mount.sync()
    (mount / f".cv-restore-{file.stat().st_ino}").write_text("one")
    cv("restore", file)
    assert contents(mount.path) == {"file": b"one"}


def test_a_folder_of_ten_thousand_files_comes_back(mount: Mount) -> None:
    folder = mount / "folder"
    folder.mkdir()
    for number in range(FILES):
        (folder / str(number)).write_bytes(b"%d" % number * 20)
    mount.sync()
    shutil.rmtree(folder)
    mount.sync()
    cv("restore", folder)
    assert {path.name for path in folder.iterdir()} == set(map(str, range(FILES)))
    assert (folder / "777").read_bytes() == b"777" * 20


def test_a_snapshot_with_a_name_stays_until_it_is_deleted(mount: Mount) -> None:
    (mount / "file").write_text("one")
    cv("snapshot", mount.path, "release")
    (mount / "file").write_text("two")
    assert (mount / ".snapshots" / "release" / "file").read_text() == "one"
    assert "release" in cv("snapshots", mount.path)
    assert try_program("cv", "snapshot", mount.path, "release").returncode == 1
    cv("snapshot", mount.path, "release", "--delete")
    assert "release" not in cv("snapshots", mount.path)


def test_the_snapshot_of_a_deleted_folder_can_be_deleted(mount: Mount) -> None:
    (mount / "folder").mkdir()
    cv("snapshot", mount / "folder", "release")
    (mount / "folder").rmdir()
    mount.sync()
    assert "cv snapshots" in try_program("cv", "snapshot", mount / "other", "release", "--delete").stderr
    (told,) = ask(mount, "snapshot", path="")["snapshots"]
    cv("snapshot", f"{mount.path}{told['path']}", "release", "--delete")
    assert ask(mount, "snapshot", path="")["snapshots"] == []


def test_a_purged_file_has_no_past_but_stays_as_it_is(mount: Mount) -> None:
    file = mount / "secret"
    file.write_text("password")
    mount.sync()
    file.write_text("nothing")
    mount.sync()
    cv("purge", file, "--yes")
    assert len(ask(mount, "history", path="secret")["versions"]) == 1
    assert file.read_text() == "nothing"
    assert "purged secret from the trash and the history." in cv("log", file)
    assert "no earlier version" in try_program("cv", "restore", file).stderr


def test_old_contents_take_space_until_the_history_expires(cluster: Cluster, mount: Mount) -> None:
    (mount / "file").write_bytes(
        os.urandom(100_000)
    )  # one append; a part of the file would be a version, too
    mount.sync()
    (mount / "file").unlink()
    mount.sync()
    used = "select used_bytes from meta.spaces where space = $1"
    assert cluster.sql(used, space_of(mount))[0][0] == 0
    past = "select sum(past_bytes)::bigint from meta.chunks where space = $1"
    assert cluster.sql(past, space_of(mount))[0][0] == 100_000


@pytest.fixture(autouse=True)
def _away(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    "save", ["printf last >file", "sed -i s/fir/la/ file", "mv file file~; printf last >file"]
)
def test_a_file_that_is_deleted_right_after_a_save_comes_back_with_that_save(cluster, save):
    mount = cluster.mount()
    (mount / "file").write_text("first")
    space = space_of(mount)
    mount.umount()
    cluster.sql("update meta.inodes set btime_ns = btime_ns - 3600e9::bigint where space = $1", space)
    mount = cluster.mount_again(mount, cold=True)
    subprocess.run(f"{save}; rm file", shell=True, cwd=mount.path, check=True)
    cv("restore", mount / "file")
    assert (mount / "file").read_text() == "last"


def test_what_a_program_writes_after_a_restore_of_its_open_file_is_kept(mount):
    for text in ("one", "two"):
        (mount / "log").write_text(text)
        mount.sync()
    with (mount / "log").open("a") as log:
        cv("restore", mount / "log")
        log.write(" more")
    assert (mount / "log").read_text() == "one more"


def test_a_misspelt_path_is_named_on_stderr_and_changes_no_result(mount: Mount) -> None:
    (mount / "Recipes").mkdir()
    for verb, *more in (["trash"], ["history"], ["trash", "--json"]):
        done = try_program("cv", verb, mount / "Recipes/Recepes", *more)
        assert done.returncode == 0
        assert done.stdout.startswith(("nothing is in the trash", "no version of", "[]"))
        assert f"does not exist: check the spelling. cv trash {mount / 'Recipes'} lists" in done.stderr
    assert try_program("cv", "trash", mount / "Recipes").stderr == ""


def test_a_word_that_is_a_time_and_the_name_of_a_snapshot_means_the_snapshot(cluster):
    mount = cluster.mount()
    (mount / "file").write_text("kept")
    program("cv", "snapshot", mount.path, "monday")
    (mount / "file").write_text("later")
    done = try_program("cv", "restore", mount / "file", "--at", "monday")
    assert "unless a snapshot has this name" in done.stderr
    assert ("(monday, the state of" in done.stdout, (mount / "file").read_text()) == (True, "kept")
