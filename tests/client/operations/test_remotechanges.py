"""What a mount forgets and loads again after another device has changed the space."""

import os
import shutil

import pytest

from cloudverge_client.otherdevices import remotechanges
from cloudverge_protocol.errors import Code, ProtocolFault, Refused, Unavailable
from cloudverge_protocol.ids import REGION_BYTES
from cloudverge_protocol.operations import Entry, Rename, Setattr, Truncate
from tests.fixtures.openfiles import ROOT, opened, refused

pytestmark = pytest.mark.trio
NOW_NS = 10**18


async def known_file(mounts) -> tuple[int, Entry]:
    """A file that the mount knows. Returns its folder, and the entry by which another device renames it."""
    folder = (await mounts.vfs.mkdir(1, b"docs", 0o755, ROOT)).ino
    file = await mounts.file(folder, b"a")
    await mounts.settle()
    await mounts.vfs.writer.write()
    await mounts.vfs.lookup(folder, b"a")
    rename = Rename(folder, b"a", folder, b"b", file.ino, 0, 0, False, mounts.server.take_ids(1), 0, NOW_NS)
    return folder, Entry(99, 1, rename)


async def test_an_old_name_is_forgotten_although_the_row_of_its_folder_is_unknown(mounts) -> None:
    vfs = await mounts.start()
    folder, renaming = await known_file(mounts)
    await vfs.writer.drop({folder}, set())
    await vfs.changes.until(mounts.server.commit(renaming, session=99))
    with refused(Code.NOT_FOUND):
        await vfs.lookup(folder, b"a")


async def test_a_change_that_could_not_be_loaded_is_taken_in_later(mounts, monkeypatch) -> None:
    vfs = await mounts.start()
    folder, renaming = await known_file(mounts)
    seq = mounts.server.commit(renaming, session=99)
    with monkeypatch.context() as broken:

        async def fail(request):
            raise Unavailable(Code.UNAVAILABLE, "the database does not answer")

        broken.setattr(mounts.meta, "load", fail)
        with refused(Code.UNAVAILABLE):
            await vfs.changes.until(seq)
    await vfs.changes.until(seq)
    with refused(Code.NOT_FOUND):
        await vfs.lookup(folder, b"a")


@pytest.mark.parametrize("is_started_again", [False, True])
async def test_many_files_changed_by_others_are_listed_with_few_requests(
    mounts, monkeypatch, is_started_again
) -> None:
    monkeypatch.setattr(remotechanges, "ROWS_MAX", 100)
    vfs = await mounts.start()
    files = [await mounts.file(1, b"%d" % number) for number in range(1100)]
    await mounts.settle()
    await mounts.names(1)
    await vfs.writer.write()
    if is_started_again:
        mounts.kill()
    for file in files:
        seq = mounts.server.commit(Entry(99, 1, Setattr(file.ino, NOW_NS, 0o600)), session=99)
    if is_started_again:
        vfs = await mounts.start()
    await vfs.changes.until(seq)
    before = mounts.server.calls
    listed = await vfs.listdir(1, 0, 2000)
    assert [row.mode & 0o777 for _, row, _ in listed[2:]] == [0o600] * len(files)
    assert mounts.server.calls < before + 10


async def test_unsent_changes_stay_while_everything_by_others_is_read_again(mounts, monkeypatch) -> None:
    vfs = await mounts.start()
    _, renaming = await known_file(mounts)
    await mounts.file(1, b"new", b"bytes")
    written = await mounts.file(1, b"written", b"old")
    await mounts.settle()
    await mounts.file(1, b"newer", b"bytes")
    fh = (await vfs.open(written.ino, os.O_RDWR, ROOT)).fh
    await vfs.write(fh, 0, b"longer")
    seq = mounts.server.commit(renaming, session=99)

    async def forgotten(request):
        raise Refused(Code.RESYNC, "the oplog does not reach back so far")

    monkeypatch.setattr(mounts.meta, "feed", forgotten)
    await vfs.changes.until(seq)
    for name, size in ((b"new", 5), (b"newer", 5), (b"written", 6)):
        assert (await vfs.lookup(1, name)).size == size
    await mounts.settle()
    assert set(await mounts.names(1)) >= {b"docs", b"new", b"newer", b"written"}


async def test_a_commit_whose_reply_was_lost_is_no_conflict_when_everything_is_read_again(
    mounts, monkeypatch
) -> None:
    vfs = await mounts.start()
    _, renaming = await known_file(mounts)
    await mounts.file(1, b"saved", b"old")
    await mounts.settle()
    new = await mounts.file(1, b"scratch", b"newer")
    await vfs.content.upload(new.ino)
    await vfs.rename(1, b"scratch", 1, b"saved", 0)
    mounts.meta.faults = ["after"]
    with refused(Code.TIMEOUT):
        await vfs.shipper.ship_once()
    seq = mounts.server.commit(renaming, session=99)

    async def forgotten(request):
        raise Refused(Code.RESYNC, "the oplog does not reach back so far")

    monkeypatch.setattr(mounts.meta, "feed", forgotten)
    await vfs.changes.until(seq)
    assert set(await mounts.names(1)) == {b".", b"..", b"docs", b"saved"}
    assert (await vfs.lookup(1, b"saved")).size == 5


@pytest.mark.parametrize(("rows_max", "is_doubtful"), [(10, False), (10, True), (2000, False)])
async def test_files_with_large_attributes_can_be_used_after_others_have_changed_them(
    mounts, monkeypatch, rows_max, is_doubtful
) -> None:
    monkeypatch.setattr(remotechanges, "ROWS_MAX", rows_max)
    vfs = await mounts.start()
    files = [await mounts.file(1, b"%d" % number) for number in range(30)]
    for file in files:
        await vfs.setxattr(file.ino, b"user.large", bytes(1000), 0)
    await mounts.settle()
    load = mounts.meta.load

    async def load_limited(request):
        reply = await load(request)
        if sum(len(value) for _, values in reply.xattrs for _, value in values) > 5000:
            raise ProtocolFault(Code.BAD_REQUEST, "these rows do not fit one reply: ask for fewer at once")
        return reply

    monkeypatch.setattr(mounts.meta, "load", load_limited)
    if is_doubtful:
        for file in files:
            await vfs.setxattr(file.ino, b"user.own", b"1", 0)
        vfs.guard.doubt()
    for file in files:
        seq = mounts.server.commit(Entry(99, 1, Setattr(file.ino, NOW_NS, 0o600)), session=99)
    await vfs.changes.until(seq)
    for file in files:
        assert (await vfs.getattr(file.ino)).mode & 0o777 == 0o600
        assert len(await vfs.getxattr(file.ino, b"user.large")) == 1000


async def test_a_file_can_be_read_although_its_extents_do_not_fit_one_reply(mounts, monkeypatch) -> None:
    """For example, the image of a virtual machine that another device has written to."""
    vfs = await mounts.start()
    ino, fh = await opened(mounts)
    for region in range(5):
        for at in range(16, -1, -4):
            await vfs.write(fh, region * REGION_BYTES + at, b"text")
            await vfs.content.upload(ino)
    await mounts.settle()

    async def load_limited(request):
        reply = await load(request)
        if sum(len(extents) for _, _, extents in reply.regions) > 12:
            raise ProtocolFault(Code.BAD_REQUEST, "these rows do not fit one reply: ask for fewer at once")
        return reply

    mounts.kill()
    shutil.rmtree(mounts.folder)
    mounts.folder.mkdir()
    vfs = await mounts.start()
    load = mounts.meta.load
    monkeypatch.setattr(mounts.meta, "load", load_limited)
    fh = (await vfs.open(ino, os.O_RDONLY, ROOT)).fh
    assert await vfs.read(fh, 4 * REGION_BYTES, 20) == b"text" * 5


@pytest.mark.parametrize("starts", [0, 1])
async def test_a_file_that_two_devices_change_in_turn_has_no_conflict_after_a_kill(mounts, starts) -> None:
    vfs = await mounts.start()
    file = await mounts.file(1, b"notes", b"old")
    await mounts.settle()
    await vfs.writer.write()
    seq = mounts.server.commit(Entry(99, 1, Truncate(file.ino, 1, 10**18)), session=99)
    await vfs.changes.until(seq)
    for _ in range(starts):
        vfs = await mounts.again()
    fh = (await vfs.open(file.ino, os.O_RDWR, ROOT)).fh
    await vfs.write(fh, 0, b"newer")
    await vfs.flush(fh)
    vfs = await mounts.again()
    await vfs.changes.until(mounts.server.seq)
    await mounts.settle()
    assert await mounts.names(1) == [b".", b"..", b"notes"]
    assert (await vfs.lookup(1, b"notes")).size == 5
