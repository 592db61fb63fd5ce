"""Changes made offline meet those of other devices: both versions of a file are kept, and nothing is deleted."""

import os
import re

import pytest
from msgspec.structs import replace

from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_protocol.errors import ChunkFault, Code, ProtocolFault, Unavailable
from cloudverge_protocol.messages import FeedReply
from cloudverge_protocol.operations import Create, Entry, Rename, Rmdir, Setattr, Truncate, Unlink
from tests.fixtures.fakespace import assert_same

pytestmark = pytest.mark.trio

COPY = re.compile(rb" \([^()]+, \d{4}-\d\d-\d\d\)")
NOW = 10**18


def by_another(mounts, op) -> None:
    """Another device does this."""
    mounts.server.commit(Entry(77, 1, op), session=99)


def create(parent: int, name: bytes, ino: int, mode: int = 0o100600) -> Create:
    return Create(parent, name, ino, ino + 1, mode, 1, 1, NOW)


async def write(mounts, ino: int, data: bytes, offset: int = 0, root=None) -> None:
    fh = (await mounts.vfs.open(ino, os.O_RDWR, root)).fh
    await mounts.vfs.write(fh, offset, data)
    await mounts.vfs.flush(fh)
    await mounts.vfs.release(fh)


async def come_back(mounts, is_killed: bool) -> None:
    """The mount returns, and stores everything."""
    if is_killed:
        mounts.kill()
        await mounts.start()
    else:
        mounts.rights.reopen()
    await mounts.settle()
    await mounts.settle()
    assert not mounts.vfs.ledger.cover.is_doubtful
    assert not mounts.server.refused
    assert not mounts.vfs.status()["set_aside"]
    await assert_same(mounts.vfs, mounts.server, mounts.disk)


async def contents(mounts, folder: int = 1) -> dict[bytes, bytes]:
    """The files of a folder. Device and date of conflict copies are shown as '*'."""
    found = {}
    for name in (await mounts.names(folder))[2:]:
        row = await mounts.vfs.lookup(folder, name)
        data = b"/" if row.is_dir else await mounts.vfs.content.read(row.ino, 0, row.size)
        found[COPY.sub(b"*", name)] = data
    return found


killed = pytest.mark.parametrize("killed", [False, True], ids=["running", "killed"])


@killed
async def test_the_end_of_a_log_is_kept_with_what_was_before_it(mounts, root, killed) -> None:
    await mounts.start()
    log = await mounts.file(1, b"log", b"lines ")
    text = await mounts.file(1, b"text", b"old")
    await mounts.settle()
    await mounts.vfs.writer.write()
    await write(mounts, log.ino, b"by me", 6, root)
    await mounts.file(1, b"text.new", b"mine")
    await mounts.vfs.rename(1, b"text.new", 1, b"text", 0)
    by_another(mounts, Truncate(log.ino, 2, NOW))
    by_another(mounts, Truncate(text.ino, 1, NOW))
    await come_back(mounts, killed)
    assert await contents(mounts) == {
        b"log": b"li",
        b"log*": b"lines by me",
        b"text": b"o",
        b"text*": b"mine",
    }


async def test_a_conflict_copy_has_what_a_program_writes_while_it_is_made(mounts, root, monkeypatch) -> None:
    await mounts.start()
    log = await mounts.file(1, b"log", b"lines ")
    await mounts.settle()
    await write(mounts, log.ino, b"by me", 6, root)
    by_another(mounts, Truncate(log.ino, 2, NOW))
    read = mounts.vfs.content.views

    async def views(*place):
        monkeypatch.undo()
        data = await read(*place)
        await write(mounts, log.ino, b" and me", 11, root)
        return data

    monkeypatch.setattr(mounts.vfs.content, "views", views)
    mounts.rights.reopen()
    with pytest.raises(Unavailable, match="has written to a file"):
        await mounts.settle()
    await mounts.settle()
    await mounts.settle()
    assert await contents(mounts) == {b"log": b"li", b"log*": b"lines by me and me"}


async def test_a_write_without_a_lease_is_kept_while_the_changes_of_another_device_arrive(
    mounts, root, monkeypatch
) -> None:
    vfs = await mounts.start()
    log = await mounts.file(1, b"log", b"lines ")
    await mounts.settle()
    seq = mounts.server.commit(Entry(77, 1, Truncate(log.ino, 2, NOW)), session=99)
    load = mounts.meta.load

    async def the_servers_go_away(request):
        monkeypatch.undo()
        reply = await load(request)
        vfs.guard.contact_changed(is_away=True)
        await write(mounts, log.ino, b"by me", 6, root)
        return reply

    monkeypatch.setattr(mounts.meta, "load", the_servers_go_away)
    with pytest.raises(Unavailable, match="has written to a file"):
        await vfs.changes.until(seq)
    await mounts.settle()
    await mounts.settle()
    assert await contents(mounts) == {b"log": b"li", b"log*": b"lines by me"}


async def test_a_conflict_copy_has_the_own_bytes_if_the_old_ones_beside_them_are_gone(
    mounts, root, monkeypatch
) -> None:
    await mounts.start()
    text = await mounts.file(1, b"text", b"old words")
    await mounts.settle()
    content = mounts.vfs.content
    read, old = content.views, content.chunk
    content.new_chunk()
    await write(mounts, text.ino, b"NEW", 4, root)
    by_another(mounts, Truncate(text.ino, 1, NOW))

    async def views(ino, offset, length):
        extents = await content.sink.file_extents(ino, offset, length)
        if ino == text.ino and old in {extent.chunk for extent in extents}:
            raise ChunkFault(Code.MOVED, "these bytes were removed")
        return await read(ino, offset, length)

    monkeypatch.setattr(content, "views", views)
    mounts.rights.reopen()
    await mounts.settle()
    await mounts.settle()
    monkeypatch.undo()
    assert await contents(mounts) == {b"text": b"o", b"text*": bytes(4) + b"NEW" + bytes(2)}


@killed
async def test_a_file_that_another_device_has_deleted_exists_again_with_what_was_written(
    mounts, root, killed
) -> None:
    await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    saved = await mounts.file(1, b"saved", b"old")
    await mounts.settle()
    await write(mounts, text.ino, b"new", 0, root)
    await mounts.file(1, b"saved.new", b"mine")
    await mounts.vfs.rename(1, b"saved.new", 1, b"saved", 0)
    by_another(mounts, Unlink(1, b"text", text.ino, False, NOW))
    by_another(mounts, Unlink(1, b"saved", saved.ino, False, NOW))
    await come_back(mounts, killed)
    assert await contents(mounts) == {b"text": b"new", b"saved": b"mine"}


@killed
async def test_new_files_get_a_conflict_name_if_another_device_has_taken_theirs(mounts, root, killed) -> None:
    await mounts.start()
    link = await mounts.file(1, b"file")
    await mounts.settle()
    for name in (b"a.txt", b"scratch"):
        await mounts.file(1, name, b"mine")
    await mounts.vfs.rename(1, b"scratch", 1, b"b.txt", 0)
    await mounts.vfs.link(link.ino, 1, b"c.txt")
    await mounts.vfs.unlink(1, b"a.txt")
    await mounts.file(1, b"a.txt", b"second")
    for at, name in enumerate((b"a.txt", b"b.txt", b"c.txt")):
        by_another(mounts, create(1, name, 5000 + 2 * at))
    await come_back(mounts, killed)
    assert await contents(mounts) == {
        b"file": b"", b"a.txt": b"", b"b.txt": b"", b"c.txt": b"",
        b"a*.txt": b"second", b"b*.txt": b"mine", b"c*.txt": b"",
    }  # fmt: skip


@killed
async def test_two_new_folders_with_one_name_become_one(mounts, root, killed) -> None:
    await mounts.start()
    photos = await mounts.vfs.mkdir(1, b"photos", 0o755, root)
    await mounts.file(photos.ino, b"mine", b"mine")
    await mounts.file(photos.ino, b"both", b"mine")
    by_another(mounts, create(1, b"photos", 5000, 0o40700))
    by_another(mounts, create(5000, b"both", 5002))
    await come_back(mounts, killed)
    assert await contents(mounts) == {b"photos": b"/"}
    assert await contents(mounts, 5000) == {b"mine": b"mine", b"both": b"", b"both*": b"mine"}


@killed
async def test_what_another_device_has_changed_is_not_deleted(mounts, root, killed) -> None:
    await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    folder = await mounts.vfs.mkdir(1, b"folder", 0o755, root)
    await mounts.settle()
    await mounts.vfs.unlink(1, b"text")
    await mounts.vfs.rmdir(1, b"folder")
    by_another(mounts, Truncate(text.ino, 2, NOW))
    by_another(mounts, create(folder.ino, b"new", 5000))
    await come_back(mounts, killed)
    assert await contents(mounts) == {b"text": b"ol", b"folder": b"/"}
    why = "is still there, because another device has changed it"
    assert sorted(mounts.vfs.status()["conflicts"]) == [f"/folder {why}", f"/text {why}"]


@killed
async def test_files_in_a_folder_that_another_device_has_deleted_keep_their_paths(
    mounts, root, killed
) -> None:
    await mounts.start()
    folder = await mounts.vfs.mkdir(1, b"folder", 0o755, root)
    old = await mounts.file(folder.ino, b"old", b"old")
    await mounts.settle()
    await write(mounts, old.ino, b"new", 0, root)
    await mounts.file(folder.ino, b"mine", b"mine")
    by_another(mounts, Unlink(folder.ino, b"old", old.ino, False, NOW))
    by_another(mounts, Rmdir(1, b"folder", folder.ino, False, NOW))
    await come_back(mounts, killed)
    assert await contents(mounts) == {b"folder": b"/"}
    again = await mounts.vfs.lookup(1, b"folder")
    assert await contents(mounts, again.ino) == {b"old": b"new", b"mine": b"mine"}


@killed
async def test_an_editor_that_moves_the_old_file_away_gets_a_conflict_copy(mounts, root, killed) -> None:
    await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    await mounts.settle()
    await mounts.vfs.rename(1, b"text", 1, b"text~", 0)
    await mounts.file(1, b"text", b"mine")
    await mounts.vfs.unlink(1, b"text~")
    by_another(mounts, Truncate(text.ino, 2, NOW))
    await come_back(mounts, killed)
    assert await contents(mounts) == {b"text": b"ol", b"text*": b"mine"}


@killed
async def test_the_last_change_of_attributes_wins(mounts, root, killed) -> None:
    await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    await mounts.settle()
    await mounts.vfs.setattr(text.ino, SetattrRequest(mode=0o600), root)
    by_another(mounts, Setattr(text.ino, NOW, mode=0o640))
    await come_back(mounts, killed)
    assert (await mounts.vfs.lookup(1, b"text")).mode & 0o777 == 0o600


@killed
async def test_a_lost_reply_is_not_a_conflict(mounts, root, killed) -> None:
    await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    await mounts.settle()
    await write(mounts, text.ino, b"new", 0, root)
    await mounts.file(1, b"new", b"mine")
    await mounts.vfs.content.upload_all()
    mounts.meta.faults = ["after"]
    with pytest.raises(Unavailable):
        await mounts.vfs.shipper.ship_once()
    by_another(mounts, create(1, b"other", 5000))
    by_another(mounts, Truncate(text.ino, 2, NOW))
    await come_back(mounts, killed)
    assert await contents(mounts) == {b"text": b"ne", b"new": b"mine", b"other": b""}


@killed
async def test_several_saves_of_a_file_leave_one_conflict_copy(mounts, root, killed) -> None:
    await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    await mounts.settle()
    for number in range(3):
        await mounts.file(1, b"text.new", b"mine%d" % number)
        await mounts.vfs.rename(1, b"text.new", 1, b"text", 0)
    by_another(mounts, create(1, b"scratch", 5000))
    by_another(mounts, Rename(1, b"scratch", 1, b"text", 5000, text.ino, 0, False, 5002, 0, NOW))
    await come_back(mounts, killed)
    assert await contents(mounts) == {b"text": b"", b"text*": b"mine2"}


@killed
async def test_a_copy_that_was_made_offline_has_the_bytes_of_that_time(mounts, root, killed) -> None:
    await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    await mounts.settle()
    await mounts.vfs.writer.write()
    fh, _ = await mounts.vfs.create(1, b"copy", 0o644, os.O_RDWR, root)
    source = (await mounts.vfs.open(text.ino, os.O_RDONLY, root)).fh
    assert await mounts.vfs.copy_file_range(source, 0, fh, 0, 3) == 3
    by_another(mounts, Truncate(text.ino, 1, NOW))
    await come_back(mounts, killed)
    assert await contents(mounts) == {b"text": b"o", b"copy": b"old"}


@killed
async def test_a_name_to_which_another_device_has_moved_the_file_is_not_replaced(
    mounts, root, killed
) -> None:
    await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    await mounts.settle()
    await mounts.vfs.link(text.ino, 1, b"second")
    await mounts.file(1, b"second.new", b"mine")
    await mounts.vfs.rename(1, b"second.new", 1, b"second", 0)
    by_another(mounts, Rename(1, b"text", 1, b"second", text.ino, 0, 0, False, 5000, 0, NOW))
    await come_back(mounts, killed)
    assert await contents(mounts) == {b"second": b"old", b"second*": b"mine"}


@killed
async def test_contents_are_compared_by_version_if_the_oplog_is_too_short(mounts, root, killed) -> None:
    await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    same = await mounts.file(1, b"same", b"old")
    gone = await mounts.file(1, b"gone", b"old")
    await mounts.settle()
    await mounts.vfs.writer.write()
    for row in (text, same, gone):
        await write(mounts, row.ino, b"new", 0, root)
    by_another(mounts, Truncate(text.ino, 1, NOW))
    by_another(mounts, Unlink(1, b"gone", gone.ino, False, NOW))
    rows = mounts.server.rows
    rows.put_inode(replace(rows.inode(text.ino), version=mounts.server.seq))  # as the metaserver stamps it
    mounts.server.feed = lambda request: feed(mounts.server.seq, request.since)
    await come_back(mounts, killed)
    found = await contents(mounts)
    assert (found[b"text"], found[b"text*"], found[b"same"]) == (b"o", b"new", b"new")
    assert sorted(found.values()) == [b"new", b"new", b"new", b"o"]


def feed(seq: int, since: int) -> FeedReply:
    if since < seq:
        raise ProtocolFault(Code.RESYNC, "too old")
    return FeedReply(seq, ())
