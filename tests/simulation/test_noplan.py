"""The rules refuse the plan for offline work, so the laptop sets all of it aside. See also ``test_results``."""

import errno
import os
import shutil
import stat
from unittest.mock import Mock

import pytest
import trio

from cloudverge_client.api.files import Files
from cloudverge_client.journal import recoveryfolder
from cloudverge_client.journal.records import ASIDE
from cloudverge_client.journal.refused import WasSetAside
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_client.space import refusedfiles
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, NoRoom, Unavailable
from tests.fixtures.fakebytes import FakeBytes
from tests.fixtures.fakespace import assert_same
from tests.simulation.test_conflicts import ROOT, Killed, World
from tests.simulation.test_results import Desktop, Laptop, copies_in, refuse_each_plan

pytestmark = pytest.mark.trio


@pytest.fixture
async def world(tmp_path, monkeypatch):
    """The laptop has left with a few files, and the desktop has added one since."""
    world = World(tmp_path)
    desktop = Desktop(world)
    for name in (b"a", b"b", b"c", b"d"):
        await desktop.write(1, name, b"the old bytes of " + name)
    await world.start()
    await Laptop(world).tree()
    await world.vfs.writer.write()
    await desktop.write(1, b"theirs", b"of the desktop")
    world.theirs = await desktop.tree()
    refuse_each_plan(monkeypatch)
    yield world
    world.vfs.abandon()


async def saved(world):
    """The only list in the recovery folder, once both devices show the desktop's tree."""
    assert await Desktop(world).tree() == world.theirs
    await assert_same(world.vfs, world.server, world.disk)
    assert not world.server.refused
    (path,) = world.folder.glob("recovery/*.jsonl")
    return path


async def copies(world):
    return copies_in((await saved(world)).with_suffix(""))


async def test_each_kind_of_change_gets_a_copy_or_is_listed_in_words(world):
    laptop, at = Laptop(world), Desktop(world).at
    await laptop.make(1, b"folder", 0o40750)
    await laptop.make(1, b"empty", 0o100600)
    await laptop.make(1, b"pipe", stat.S_IFIFO | 0o600)
    await laptop.make(1, b"symlink", 0o120777, b"../elsewhere")
    await laptop.link(at(1, b"a"), 1, b"second")
    await laptop.rename(1, b"b", 1, b"moved", 0)
    await laptop.unlink(1, b"c")
    await world.vfs.setattr(at(1, b"d"), SetattrRequest(mode=0o600), ROOT)
    await world.vfs.setxattr(at(1, b"d"), b"user.tag", b"red", 0)
    await world.come_back(is_killed=False)

    assert await copies(world) == {
        (b"folder",): None,
        (b"empty",): b"",
        (b"symlink",): b"../elsewhere",
        (b"a",): b"the old bytes of a",
        (b"second",): b"the old bytes of a",
        (b"moved",): b"the old bytes of b",
    }
    words = (await saved(world)).with_suffix(".txt")
    assert words.read_text().splitlines() == [
        "linked 'second' to 'a'",
        "renamed 'b' to 'moved'",
        "deleted 'c'",
        "set the mode 600 of 'd'",
        "set the attribute 'user.tag' of 'd'",
        "created the folder 'folder' with mode 750",
        "created the file 'empty' with mode 600",
        "created the pipe 'pipe' with mode 600",
        "created the symlink 'symlink' to '../elsewhere'",
    ]
    for _ in range(2):
        (reason,) = world.vfs.status()["degraded"]
        assert f"copy them back from {words.with_suffix('')}. {words} lists the changes in words" in reason
        await world.come_back(is_killed=True)


async def test_bytes_without_an_operation_are_saved_and_their_program_gets_errors(world):
    vfs = world.vfs
    fh = (await vfs.open(Desktop(world).at(1, b"a"), os.O_RDWR, ROOT)).fh
    await vfs.write(fh, 4, b"new")
    await world.come_back(is_killed=False)

    for call in (lambda: vfs.write(fh, 0, b"more"), lambda: vfs.fsync(fh, False)):
        with pytest.raises(CloudVergeError):
            await call()
    await vfs.release(fh)
    await world.store()
    assert await copies(world) == {(b"a",): b"the new bytes of a"}


async def test_a_file_with_new_bytes_is_copied_whole_and_others_within_a_limit(world, monkeypatch):
    monkeypatch.setattr(refusedfiles, "COMMITTED_BYTES_MAX", 5)
    await Laptop(world).write(1, b"a", b"!", appends=True)
    await world.vfs.rename(1, b"b", 1, b"moved", 0)
    await world.come_back(is_killed=False)
    assert await copies(world) == {
        (b"a",): b"the old bytes of a!",
        (b"moved.partial",): bytes(18),
        (b"moved.missing",): b"0 18\n",
    }


async def test_uploaded_bytes_that_a_guest_may_not_read_come_from_the_spill_and_are_marked(world):
    await Laptop(world).write(1, b"new", b"uploaded")
    await world.vfs.content.upload_all()
    world.vfs.content.read_extent = Mock(side_effect=Denied(Code.FORBIDDEN, "not committed"))
    await world.come_back(is_killed=False)
    assert await copies(world) == {(b"new.partial",): b"uploaded", (b"new.missing",): b"0 8\n"}


async def test_a_conflict_copy_that_lacks_bytes_is_marked(world):
    await Laptop(world).write(1, b"a", b"!", appends=True)
    await Desktop(world).write(1, b"a", b"other bytes")
    world.theirs = await Desktop(world).tree()
    world.vfs.content.views = Mock(side_effect=Denied(Code.FORBIDDEN, "replaced"))
    await world.come_back(is_killed=False)
    assert set(await copies(world)) == {(b"a.partial",), (b"a.missing",)}
    assert "bytes of 'a' could not be read" in (await saved(world)).with_suffix(".txt").read_text()


FULL = Mock(side_effect=OSError(errno.ENOSPC, "No space left on device"))
OBSTACLES = {
    "a silent chunkserver": (FakeBytes, "read_extent", Mock(side_effect=Unavailable(Code.TIMEOUT, "silent"))),
    "a full disk": (shutil, "disk_usage", Mock(return_value=Mock(free=0))),
    "no room for the copies": (refusedfiles, "sync_tree", FULL),
    "no room for the list": (recoveryfolder, "write_changes", FULL),
}


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("obstacle", OBSTACLES)
async def test_the_work_stays_in_the_mount_until_its_copies_are_durable(world, obstacle, is_killed):
    await Laptop(world).write(1, b"a", b"uploaded")
    await world.vfs.content.upload_all()
    await Laptop(world).write(1, b"new", b"dirty")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(*OBSTACLES[obstacle])
        with pytest.raises(NoRoom, match="It waits in the mount"):
            await world.come_back(is_killed=False)
        with pytest.raises(Unavailable, match="It waits in the mount"):
            await world.vfs.shipper.ship_once()
    assert not list(world.folder.glob("recovery/*"))
    await world.come_back(is_killed)
    assert await copies(world) == {(b"a",): b"uploaded", (b"new",): b"dirty"}


@pytest.mark.parametrize("is_recorded", [False, True])
async def test_a_kill_at_the_record_sends_either_the_whole_save_or_nothing_of_it(
    world, monkeypatch, is_recorded
):
    await Laptop(world).write(1, b"a", b"short")
    journal = world.vfs.ledger.journal
    append = journal.append

    def dying(kind, payload):
        segment = append(kind, payload) if kind != ASIDE or is_recorded else 0
        if kind == ASIDE:
            raise Killed
        return segment

    journal.append = dying
    with pytest.raises(Killed):
        await world.come_back(is_killed=False)
    monkeypatch.undo()
    await world.come_back(is_killed=True)
    on_servers = (await Desktop(world).tree())[(b"a",)].data
    assert on_servers == (b"the old bytes of a" if is_recorded else b"short")
    (path,) = world.folder.glob("recovery/*.jsonl")
    assert copies_in(path.with_suffix("")) == {(b"a",): b"short"}


async def test_a_write_that_ends_during_the_copying_is_in_the_next_copy(world):
    await Laptop(world).write(1, b"a", b"!", appends=True)
    content, ino = world.vfs.content, Desktop(world).at(1, b"a")
    pieces = content.unstored_pieces

    def then_write(*args):
        yield from pieces(*args)
        content.dirty[ino].data[18] = ord("?")
        world.vfs.ledger.pendings[ino].touch(1)

    content.unstored_pieces = then_write
    with pytest.raises(Unavailable, match="while it was copied"):
        await world.come_back(is_killed=False)
    content.unstored_pieces = pieces
    await world.store()
    assert await copies(world) == {(b"a",): b"the old bytes of a?"}


@pytest.mark.parametrize("is_killed", [False, True])
async def test_changes_whose_reply_was_lost_stay_on_the_servers(world, is_killed):
    await Laptop(world).write(1, b"sent", b"committed")
    await world.vfs.content.upload_all()
    world.faults.append("after")
    with pytest.raises(Unavailable):
        await world.vfs.shipper.ship_once()
    world.theirs = await Desktop(world).tree()
    await Laptop(world).write(1, b"sent", b" and more", appends=True)
    await world.come_back(is_killed)
    assert world.theirs[(b"sent",)].data == b"committed"
    assert await copies(world) == {(b"sent",): b"committed and more"}


async def test_copies_have_their_paths_after_a_loss_of_the_local_database(world):
    desktop = Desktop(world)
    await desktop.make(1, b"outer", 0o40755)
    await desktop.make(desktop.at(1, b"outer"), b"inner", 0o40755)
    await desktop.write(inner := desktop.at(desktop.at(1, b"outer"), b"inner"), b"old", b"old")
    await world.come_back(is_killed=True)
    await Laptop(world).tree()
    await Laptop(world).write(inner, b"old", b" and new", appends=True)
    await Laptop(world).write(inner, b"new", b"new")
    await desktop.write(1, b"later", b"of the desktop")
    world.theirs = await desktop.tree()
    world.vfs.abandon()
    for path in world.folder.glob("replica.sqlite3*"):
        path.unlink()
    await world.start()
    await world.store()
    files = {b"/".join(path): data for path, data in (await copies(world)).items() if data}
    assert files == {b"outer/inner/old": b"old and new", b"outer/inner/new": b"new"}


async def test_each_waiting_caller_of_the_api_gets_an_error_instead_of_a_copy(world):
    world.saves_refused = False
    world.vfs.abandon()
    await world.start()
    await Laptop(world).write(1, b"new", b"never stored")
    await world.vfs.unlink(1, b"a")
    await Desktop(world).write(1, b"later", b"of the desktop")
    world.theirs = await Desktop(world).tree()

    async def wait(store, *args):
        with pytest.raises(WasSetAside, match=r"changes were not stored, because .*: make them again"):
            await store(*args)

    async def sync():
        with pytest.raises(Unavailable, match="were set aside"):
            await world.vfs.barriers.store_all()

    world.rights.reopen()
    async with trio.open_nursery() as nursery:
        for ino in (1, 1, (await world.vfs.lookup(1, b"new")).ino):
            nursery.start_soon(wait, world.vfs.barriers.fsync, ino)
        nursery.start_soon(sync)
    await world.store()
    assert await copies(world) == {}


async def test_callers_of_the_api_that_ask_only_after_the_loss_get_its_error_too(world):
    world.saves_refused = False
    world.vfs.abandon()
    await world.start()
    eviction = Mock(unless_lost=lambda call: call())
    files = Files(Mock(vfs=world.vfs, eviction=eviction, sync=world.vfs.barriers.store_all, failures=[]), 1)
    for name in (b"a", b"b"):
        await world.vfs.unlink(1, name)
    await Desktop(world).write(1, b"later", b"of the desktop")
    await world.come_back(is_killed=False)

    folder = await files.find(())
    for store in (lambda: files.store(folder), lambda: files.store(folder), files.sync):
        with pytest.raises(WasSetAside, match="make them again"):
            await store()
    assert files.is_broken
