"""The folders of mounts: their move out of the user's cache, copies of them, and what they have not sent."""

import errno
import itertools
import os
import shutil
from contextlib import suppress
from types import SimpleNamespace

import pytest

from cloudverge_client.space import copiedfolder
from cloudverge_client.space.cachefolder import CacheFolder, Home
from cloudverge_client.space.stalls import Stalls
from cloudverge_client.space.unsent import has_unsent
from cloudverge_mount.process import migration
from cloudverge_mount.process.statefolders import cache_root, choose, state_root, unmounted, unsafe_place
from cloudverge_mount.process.takefolder import take_folder_of
from cloudverge_protocol.errors import Refused

pytestmark = pytest.mark.trio

ANNS = Home("abc", 7, "ann.part")
NAME = "abc-7-ann.part"


class Killed(BaseException):
    """No handler of the product catches it."""


@pytest.fixture(autouse=True)
def own_home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "home/cache"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "home/state"))
    monkeypatch.setattr(os, "fsync", lambda fd: None)  # a kill loses no page


@pytest.fixture(params=["one file system", "two file systems"])
def disks(request, monkeypatch):
    rename = os.rename

    def within_one(old, new):
        if old.is_relative_to(cache_root()) != new.is_relative_to(cache_root()):
            raise OSError(errno.EXDEV, "cross-device link")
        rename(old, new)

    if request.param.startswith("two"):
        monkeypatch.setattr(os, "rename", within_one)


async def released_folder(mounts, path, name=b"thesis", home=ANNS):
    """The layout of 0ffb782 and b9b78ce, with one unsent file."""
    (path / "blocks").mkdir(parents=True, exist_ok=True)
    (path / "blocks/1.blocks").write_text("cached")
    (path / "home").write_text(f"{home}\n")
    CacheFolder(path).cache_id()
    await mounts.start(folder=path)
    await mounts.file(1, name, b"chapter")
    mounts.kill()
    return path


def state_in(folder):
    paths = [folder / "cache-id", folder / "replica.sqlite3", *folder.glob("journal/*")]
    return {path.name: path.read_bytes() for path in paths}


def migrate_until(step):
    """Returns whether the migration had fewer steps."""
    steps = itertools.count()

    def dying(call):
        def counted(*arguments, **named):
            if next(steps) >= step:
                raise Killed
            return call(*arguments, **named)

        return counted

    with pytest.MonkeyPatch.context() as patch, suppress(Killed):
        for name in ("rename", "replace", "mkdir", "unlink", "rmdir", "fsync", "sendfile"):
            patch.setattr(os, name, dying(getattr(os, name)))
        migration.migrate_all()
        return True
    return False


async def take(given=None):
    folder = await take_folder_of(ANNS, given, owned=True)
    folder.unlock()
    return folder


@pytest.mark.parametrize(("name", "home"), [(NAME, ANNS), ("abc-7", "abc 7")])
async def test_a_move_that_is_killed_at_any_step_leaves_each_change_once(mounts, disks, tmp_path, name, home):
    source, old = await released_folder(mounts, tmp_path / "source", home=home), cache_root() / name
    for step in itertools.count():
        shutil.rmtree(tmp_path / "home", ignore_errors=True)
        shutil.copytree(source, old)
        is_whole = migrate_until(step)
        assert not ((old / "cache-id").exists() and (state_root() / name / "cache-id").exists())
        assert unmounted()
        expected = state_in(source)
        if (old / "cache-id").exists():  # a released version goes on with it
            expected["later"] = b"work"
            (old / "journal/later").write_bytes(b"work")
        folder = await take()
        assert list(tmp_path.glob("home/**/cache-id")) == [state_root() / name / "cache-id"]
        assert state_in(folder.path) == expected
        assert (folder.blocks / "1.blocks").read_text() == "cached"
        assert (await take(old)).path == folder.path
        if is_whole:
            break
    assert step > 10
    shutil.rmtree(cache_root())
    await mounts.start(folder=(await take()).path)
    await mounts.settle()
    assert not unmounted()
    await mounts.again()
    assert b"thesis" in await mounts.names(1)


@pytest.mark.parametrize("disks", ["two file systems"], indirect=True)
async def test_without_room_the_folder_stays_with_a_warning(mounts, disks, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "full")

    old = await released_folder(mounts, cache_root() / NAME)
    before = state_in(old)
    monkeypatch.setattr(migration, "sync_tree", full)
    assert (await take()).path == old
    assert state_in(old) == before
    assert os.listdir(state_root()) == ["lock"]
    assert "cleaners may delete" in unsafe_place(old)


async def test_folders_in_use_and_those_of_cache_dir_stay(mounts):
    used = CacheFolder(await released_folder(mounts, cache_root() / NAME))
    named = await released_folder(mounts, cache_root() / "work")
    assert used.lock()
    migration.migrate_all()
    assert choose(ANNS, [], owned=True) == used.path
    used.unlock()
    assert (await take(named)).blocks == named / "blocks"
    assert has_unsent(named)
    assert (await take(used.path)).path == state_root() / NAME


async def test_work_of_a_released_version_after_the_move_is_found(mounts, disks):
    first = await take()
    first.cache_id()
    shutil.rmtree(cache_root())
    later = state_in(await released_folder(mounts, cache_root() / NAME))
    assert state_in((await take()).path) == later
    assert (first.path / "cache-id").exists()


async def test_a_cache_from_a_backup_does_not_share_the_id_of_the_moved_folder(mounts, disks, tmp_path):
    source = await released_folder(mounts, tmp_path / "source")
    for _ in range(2):
        shutil.copytree(source, cache_root() / NAME, dirs_exist_ok=True)
        assert (await take()).path == state_root() / NAME
    with pytest.raises(Refused, match="is a copy"):
        await take(state_root() / f"{NAME}.copy2")


async def test_mounts_with_different_caches_run_at_the_same_time():
    first = await take()
    running = [SimpleNamespace(cache_dir=str(first.path), cache_root="/another")]
    assert choose(ANNS, running, owned=True) == state_root() / f"{NAME}.2"


async def test_a_copy_with_unsent_changes_is_refused_unless_the_original_is_gone(
    mounts, tmp_path, monkeypatch
):
    original = await released_folder(mounts, tmp_path / "original")
    await take(original)
    copy, before = shutil.copytree(original, tmp_path / "copy"), state_in(original)
    with pytest.raises(Refused, match="is a copy"):
        await take(copy)
    shutil.rmtree(original)
    await take(copy)
    (tmp_path / "machine-id").write_text("another")
    monkeypatch.setattr(copiedfolder, "MACHINE_ID", tmp_path / "machine-id")
    with pytest.raises(Refused, match="delete only"):
        await take(copy)
    (copy / "place").unlink()
    assert state_in((await take(copy)).path) == before


async def test_closed_bytes_count_as_unsent_until_they_are_committed(mounts):
    await mounts.start()
    assert not has_unsent(mounts.folder)
    await mounts.file(1, b"f", b"bytes")
    await mounts.ship()
    assert has_unsent(mounts.folder)
    await mounts.settle()
    assert not has_unsent(mounts.folder)


async def test_changes_that_wait_for_a_minute_without_progress_are_a_problem():
    stalls, told = Stalls(), []
    for now, progress, is_waiting in [
        (0, 0, False),
        (500, 0, False),
        (510, 0, True),
        (570, 0, True),
        (571, 1, True),
    ]:
        stalls.look(now, progress, is_waiting=is_waiting)
        told.append(bool(stalls.reason))
    assert told == [False, False, False, True, False]
