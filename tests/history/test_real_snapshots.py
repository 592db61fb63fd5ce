"""A real file or folder can be called ``.snapshots``. The earlier states are then in ``.cv-snapshots``."""

import os
import shutil
import stat
import subprocess

import pytest

from tests.fixtures.cluster import program
from tests.history.conftest import ask, record_always

COPIES = {
    "git": 'cd "$1" && git init -q && git pull -q "$0"',
    "cp": 'cp -a "$0/." "$1"',
    "tar": 'tar -C "$0" -c . | tar -C "$1" -x',
    "rsync": 'rsync -a --delete --exclude kept "$0/" "$1"',
}


def with_a_snapshot(mount, name):
    folder = mount / name
    (folder / "pkg").mkdir(parents=True)
    (folder / "pkg/kept").write_text("earlier")
    ask(mount, "snapshot", path=f"{name}/pkg", name="first")
    assert (folder / "pkg/.snapshots/first/kept").read_text() == "earlier"
    return folder


@pytest.mark.parametrize("binding", ["direct", "pyfuse3"])
def test_programs_copy_a_folder_called_snapshots_into_one_that_has_earlier_states(cluster, tmp_path, binding):
    mount = cluster.mount("-o", f"fuse={binding},allow_other")  # the kernel then checks modes
    record_always(cluster, mount)
    (tmp_path / "pkg/.snapshots/inner").mkdir(parents=True)
    (tmp_path / "pkg/.snapshots/inner/TestOne").write_text("expected")
    commit = "git init -q && git add . && git -c user.name=ann -c user.email=ann@example.org commit -qm first"
    subprocess.run(commit, shell=True, cwd=tmp_path, check=True)
    for name, command in COPIES.items():
        folder = with_a_snapshot(mount, name)
        subprocess.run(["sh", "-c", command, tmp_path, folder], check=True)
        assert sorted(os.listdir(folder / "pkg")) == [".snapshots", "kept"], name
        assert os.listdir(folder / "pkg/.snapshots") == ["inner"], name
        assert (folder / "pkg/.cv-snapshots/first/kept").read_text() == "earlier", name
        assert "inner" not in os.listdir(folder / "pkg/.cv-snapshots"), name
        assert (folder / "pkg/.snapshots/inner/TestOne").read_text() == "expected", name
    mount.sync()
    other = cluster.mount(user=mount.user)
    assert [(other / name / "pkg/.snapshots/inner/TestOne").read_text() for name in COPIES] == [
        "expected"
    ] * 4


def test_each_call_that_creates_a_name_can_create_this_one(mount):
    folder = with_a_snapshot(mount, "project") / "pkg"
    name = folder / ".snapshots"

    def by_rename():
        (folder / "new").touch()
        (folder / "new").rename(name)

    for create in (
        name.mkdir,
        name.touch,
        by_rename,
        lambda: name.symlink_to("x"),
        lambda: os.link(folder / "kept", name),
    ):
        create()
        assert ".snapshots" in os.listdir(folder)
        assert (folder / ".cv-snapshots/first/kept").read_text() == "earlier"
        name.rmdir() if stat.S_ISDIR(name.lstat().st_mode) else name.unlink()
        assert (name / "first/kept").read_text() == "earlier"
        assert not (folder / ".cv-snapshots").exists()


def test_a_program_that_has_the_folder_open_goes_on_in_the_real_one(mount):
    folder = with_a_snapshot(mount, "project") / "pkg"
    assert (folder / ".snapshots").stat().st_mode & stat.S_IWUSR, (
        "or the kernel refuses users other than root"
    )
    assert os.listdir(folder) == ["kept"], "the kernel caches this list"
    subprocess.run(
        "mkdir a && touch b && test -e b && mv b a/", shell=True, cwd=folder / ".snapshots", check=True
    )
    assert sorted(os.listdir(folder)) == [".snapshots", "kept"]
    assert os.listdir(folder / ".snapshots/a") == ["b"]
    with pytest.raises(OSError, match="Read-only file system"):
        (folder / ".cv-snapshots/new").mkdir()
    assert os.listdir(folder / ".snapshots") == ["a"]


def test_a_file_manager_that_shows_the_earlier_states_does_not_hide_them(mount):
    folder = with_a_snapshot(mount, "project") / "pkg"
    with pytest.raises(OSError, match="Read-only file system"):
        (folder / ".snapshots/.DS_Store").touch()
    assert os.listdir(folder) == ["kept"]


def test_a_real_folder_has_a_history_like_any_other(mount):
    folder = with_a_snapshot(mount, "project") / "pkg"
    (folder / ".snapshots").mkdir()
    (folder / ".snapshots/TestOne").write_text("one")
    assert f"{folder}/.cv-snapshots/second" in program("cv", "snapshot", folder, "second")
    for path in (folder / ".snapshots/TestOne", folder / "kept"):
        path.write_text("changed")
    program("cv", "restore", folder / "kept", "--at", "first")
    program("cv", "restore", folder / ".snapshots/TestOne", "--at", "second")
    assert [(folder / name).read_text() for name in ("kept", ".snapshots/TestOne")] == ["earlier", "one"]
    assert len(ask(mount, "history", path="project/pkg/.snapshots/TestOne")["versions"]) > 1
    for restored in (".snapshots", ".snapshots/TestOne", ""):
        shutil.rmtree(folder / ".snapshots")
        program("cv", "restore", folder / restored, "--at", "second")
        assert os.listdir(folder / ".snapshots") == ["TestOne"], restored
