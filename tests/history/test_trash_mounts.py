"""In every kind of mount, a move to the trash reaches the owner's trash, or fails and changes nothing."""

import errno
import os
import shutil
import subprocess

import pytest

from cloudverge_client.history.trashpolicy import NOTE
from tests.devices.test_offline import come_back, go_offline
from tests.fixtures.cluster import Mount, detach, program
from tests.fixtures.sharing import Sharer
from tests.fixtures.waiting import wait_until
from tests.history.conftest import ask, record_always, space_of
from tests.history.test_exact import in_trash
from tests.history.test_trash import TRASH, fill, gio_trash, move

NOBODY = 65534


def is_trashed(path, **options):
    return not subprocess.run(["gio", "trash", path], check=False, timeout=60, **options).returncode


@pytest.fixture
def ann(cluster):
    return Sharer(cluster, "ann")


@pytest.fixture
def owner(ann):
    mount = ann.mount()
    fill(mount / "given", 2)
    mount.sync()
    return mount


def guest_of(ann, owner, *, rw=True):
    bob = Sharer(ann.cluster, "bob")
    return bob.mount("--grant", ann.give(owner, "given", bob, rw=rw))


def test_a_guest_moves_a_file_to_the_owners_trash_and_back_but_cannot_delete_it_for_good(ann, owner):
    guest = guest_of(ann, owner)
    gio_trash(guest / "0.txt", guest / TRASH)
    assert (os.listdir(owner / "given"), in_trash(owner)) == (["1.txt"], ["/given/0.txt"])
    assert "Path=0.txt\n" in (guest / TRASH / "info/0.txt.trashinfo").read_text()
    move(guest / TRASH / "files/0.txt", guest / "0.txt")
    assert (owner / "given/0.txt").read_text() == "given 0"
    gio_trash(guest / "1.txt", guest / TRASH)
    (guest / TRASH / "files/1.txt").unlink()
    assert (os.listdir(guest / TRASH / "files"), in_trash(owner)) == ([], ["/given/1.txt"])


def test_a_machine_moves_a_file_to_the_owners_trash_and_sees_nothing_there(cluster, ann, owner, tmp_path):
    root, token = (owner / "given").stat().st_ino, tmp_path / "token"
    made = ann.ask("POST", "/v1/grants", space=ann.space, root=root, path="given", rw=True, label="camera")
    token.touch(0o600)
    token.write_text(made["token"])
    path, cache = cluster.new_path("m"), cluster.new_path("cache")
    program(
        "cvmount", "--cache-dir", cache, "--server", cluster.report["auth_url"], "--token-file", token, path
    )
    machine = cluster.adopt(Mount(path, cache, "camera"))
    assert is_trashed(machine / "0.txt")
    assert (os.listdir(owner / "given"), in_trash(owner)) == (["1.txt"], ["/given/0.txt"])
    assert os.listdir(machine / TRASH / "files") == []


def test_a_mount_without_snapshots_has_the_trash(cluster):
    mount = cluster.mount("-o", "nosnapshots")
    fill(mount / "one", 1)
    assert is_trashed(mount / "one")
    assert (os.listdir(mount.path), in_trash(mount)) == ([], ["/one"])


def test_mounts_that_only_read_move_nothing_to_the_trash(ann, owner):
    assert not is_trashed(guest_of(ann, owner, rw=False) / "0.txt")
    assert not is_trashed(ann.mount("-o", "ro") / "given/0.txt")
    assert sorted(os.listdir(owner / "given")) == ["0.txt", "1.txt"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
def test_another_user_of_a_mount_cannot_make_a_real_trash(cluster):
    mount = cluster.mount("-o", "allow_other,preserve_owner")
    mount.path.chmod(0o777)
    for name in ("plain", f".Trash-{NOBODY}"):
        subprocess.run(["mkdir", name], cwd=mount.path, user=NOBODY, check=False)
    assert not is_trashed("plain", cwd=mount.path, user=NOBODY)
    assert os.listdir(mount.path) == ["plain"]


def test_a_sticky_trash_for_all_users_gets_no_files(owner):
    (owner / ".Trash").mkdir()
    (owner / ".Trash").chmod(0o1777)
    assert is_trashed(owner / "given/0.txt")
    assert (os.listdir(owner / ".Trash"), in_trash(owner)) == ([], ["/given/0.txt"])


def test_a_real_trash_keeps_its_files_and_gets_no_new_ones(ann, owner):
    real = owner / "given" / TRASH
    (real / "info").mkdir(parents=True)
    (real / "files").mkdir()
    (real / "files/old").write_text("old")
    owner.sync()
    guest = guest_of(ann, owner)
    assert is_trashed(guest / "0.txt")
    guest.sync()
    assert sorted(path.name for path in real.rglob("*")) == ["files", "info", "old"]
    assert "/given/0.txt" in in_trash(owner)
    assert (guest / TRASH / "files/old").read_text() == "old"


@pytest.mark.faults
def test_a_folder_that_cannot_be_deleted_offline_shows_its_files_again(cluster):
    mount = cluster.mount()
    (mount / "top").mkdir()
    fill(mount / "top/one", 2)
    gio_trash(mount / "top", mount / TRASH)
    item = mount / TRASH / "files/top"
    shutil.rmtree(item / "one")
    go_offline(cluster, mount)
    assert subprocess.run(["rmdir", item], check=False, timeout=120).returncode
    come_back(cluster, mount)
    wait_until(lambda: len(list(item.rglob("*.txt"))) == 2, what="the files are listed")


@pytest.mark.faults
@pytest.mark.parametrize("starts_offline", [False, True])
def test_offline_only_what_the_servers_have_goes_to_the_trash(cluster, starts_offline):
    mount = cluster.mount()
    for name in ("sent", "changed"):
        fill(mount / name, 3)
    mount.sync()
    go_offline(cluster, mount)
    (mount / "changed/1.txt").write_text("the only copy")
    if starts_offline:
        mount.kill()
        detach(mount.path)
        mount = cluster.mount_again(mount)
    assert is_trashed(mount / "sent")
    assert not is_trashed(mount / "changed")
    with pytest.raises(OSError, match=os.strerror(errno.EBUSY)):
        (mount / "changed/1.txt").rename(mount / TRASH / "files/1.txt")
    assert (os.listdir(mount.path), len(os.listdir(mount / "changed"))) == (["changed"], 3)
    come_back(cluster, mount)
    gio_trash(mount / "changed", mount / TRASH)
    assert (mount / TRASH / "files/sent/2.txt").read_text() == "sent 2"
    assert (mount / TRASH / "files/changed/1.txt").read_text() == "the only copy"


def test_a_space_that_keeps_no_trash_refuses_the_move(ann, owner):
    ask(owner, "retention", path="", policy="none")
    assert not is_trashed(guest_of(ann, owner) / "0.txt")
    assert not is_trashed(owner / "given/0.txt")
    ask(owner, "retention", path="", policy="default")
    assert is_trashed(owner / "given/0.txt")


@pytest.mark.faults
def test_a_start_without_servers_knows_that_the_space_keeps_no_trash(cluster, owner):
    ask(owner, "retention", path="", policy="none")
    owner.umount()
    mount = cluster.mount_again(owner)
    wait_until(lambda: any(mount.cache.rglob(NOTE)), what="the mount has asked")
    mount.umount()
    go_offline(cluster)
    mount = cluster.mount_again(mount)
    with pytest.raises(OSError, match=os.strerror(errno.EOPNOTSUPP)):
        (mount / "given/0.txt").rename(mount / TRASH / "files/0.txt")
    come_back(cluster, mount)


def test_a_guest_sees_the_missing_files_of_a_deleted_folder_but_none_from_before_or_outside(
    cluster, ann, owner
):
    record_always(cluster, owner)
    fill(owner / "given/top", 4)
    owner.sync()
    lost = [(owner / f"given/top/{number}.txt").stat().st_ino for number in range(3)]
    (owner / "given/top/0.txt").unlink()
    owner.sync()
    guest = guest_of(ann, owner)
    for command in ("mv given/top top", "rm top/1.txt", "mv top given/top", "rm -r given/top"):
        subprocess.run(command.split(), cwd=owner.path, check=True)
        owner.sync()
    # Earlier releases took files out of the trash on a full disk, and left their names.
    cluster.sql(
        "update meta.past_inodes set deleted = false where space = $1 and ino = any($2)",
        space_of(owner),
        lost,
    )
    assert sorted(os.listdir(guest / TRASH / "files/top")) == ["2.txt", "3.txt"]
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        (guest / TRASH / "files/top/2.txt").read_text()
