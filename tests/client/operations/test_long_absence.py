"""A mount that has missed very many changes forgets rows in parts, and only those that it must."""

import os
import sqlite3

import pytest

from cloudverge_client.journal import recovery
from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.metadata import stalerows
from cloudverge_client.metadata.database import Replica
from cloudverge_client.otherdevices import foreignchanges, remotechanges
from cloudverge_client.otherdevices.changedopenfiles import ChangedOpenFiles
from cloudverge_client.otherdevices.foreignevents import Kind
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.messages import Feed
from cloudverge_protocol.operations import Entry, Rename, Truncate, Unlink
from cloudverge_protocol.touched import nothing_touched
from tests.fixtures.fakespace import assert_same
from tests.fixtures.openfiles import ROOT, refused

pytestmark = pytest.mark.trio
NOW_NS = 10**18
FILES, PAGE = 60, 4


class Kernel(Subscriber):
    def __init__(self):
        self.inodes, self.names, self.most_at_once = set(), set(), 0

    def outdated(self, inodes, names, done):
        self.inodes.update(inodes)
        self.names.update(names)
        self.most_at_once = max(self.most_at_once, len(inodes), len(names))
        done()


class Absence:
    """The mount knows two folders. Another device renames all files of one."""

    def __init__(self, mounts):
        self._mounts, self.kernel = mounts, Kernel()

    async def prepare(self):
        mounts = self._mounts
        vfs = await mounts.start()
        self.busy, self.calm = [(await vfs.mkdir(1, name, 0o755, ROOT)).ino for name in (b"busy", b"calm")]
        self.renamed = [(await mounts.file(self.busy, b"%d" % each, b"old")).ino for each in range(FILES)]
        self.untouched = [(await mounts.file(self.calm, b"%d" % each, b"old")).ino for each in range(FILES)]
        await mounts.settle()
        await vfs.writer.write()
        vfs.subscribe(self.kernel)
        return vfs

    def by_another(self, op):
        return self._mounts.server.commit(Entry(99, 1, op), session=99)

    def rename_all(self):
        for number, ino in enumerate(self.renamed):
            old, new, dentry = b"%d" % number, b"new %d" % number, self._mounts.server.take_ids(1)
            seq = self.by_another(Rename(self.busy, old, self.busy, new, ino, 0, 0, False, dentry, 0, NOW_NS))
        return seq

    async def check(self):
        await self._mounts.settle()
        assert not self._mounts.server.refused
        await assert_same(self._mounts.vfs, self._mounts.server, self._mounts.disk)


@pytest.fixture
def absence(mounts, monkeypatch):
    monkeypatch.setattr(recovery, "FOREIGN_MAX", PAGE)
    monkeypatch.setattr(stalerows, "PART_ROWS", PAGE)
    monkeypatch.setattr(remotechanges, "GAP_ROWS_MAX", PAGE)
    feed = mounts.server.feed
    monkeypatch.setattr(mounts.server, "feed", lambda asked: feed(Feed(asked.space, asked.since, PAGE)))
    return Absence(mounts)


@pytest.mark.parametrize("is_killed", [False, True])
async def test_rows_that_nobody_has_changed_stay(mounts, absence, is_killed) -> None:
    vfs = await absence.prepare()
    seq = absence.rename_all()
    if is_killed:
        mounts.kill()
        vfs = await mounts.start()
    await vfs.changes.until(seq)
    calls = mounts.server.calls
    assert len(await vfs.listdir(absence.calm, 0, 1000)) == FILES + 2
    assert mounts.server.calls == calls
    await absence.check()


@pytest.mark.parametrize("cause", ["many changes", "too many to remember", "expired oplog"])
async def test_the_kernel_drops_every_changed_row_in_small_parts(mounts, absence, monkeypatch, cause) -> None:
    vfs = await absence.prepare()
    await vfs.writer.forget(set(), set())  # the rows are only in the database, like most of a large space
    seq = absence.rename_all()
    if cause == "too many to remember":
        monkeypatch.setattr(stalerows, "PACKED_BYTES_MAX", 100)
    elif cause == "expired oplog":
        mounts.server.feed_from = seq
    await vfs.changes.until(seq)
    assert absence.kernel.inodes >= {absence.busy, *absence.renamed}
    assert absence.kernel.names >= {(absence.busy, b"%d" % each) for each in range(FILES)}
    assert absence.kernel.most_at_once <= 4 * PAGE
    await absence.check()


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("has_expired", [False, True])
async def test_unsent_bytes_become_a_copy_if_one_of_many_changes_meets_them(
    mounts, absence, is_killed, has_expired
) -> None:
    vfs = await absence.prepare()
    for ino in absence.untouched[:2]:
        fh = (await vfs.open(ino, os.O_RDWR, ROOT)).fh
        await vfs.write(fh, 0, b"mine")
        await vfs.flush(fh)
        await vfs.release(fh)
    absence.by_another(Truncate(absence.untouched[0], 1, NOW_NS))
    seq = absence.rename_all()
    mounts.server.feed_from = seq if has_expired else 0
    if is_killed:
        mounts.kill()
        vfs = await mounts.start()
    else:
        mounts.rights.reopen()
    await mounts.settle()
    await absence.check()
    (copy,) = (name for name in await mounts.names(absence.calm) if b"(" in name)
    rows = [await vfs.lookup(absence.calm, name) for name in (b"0", copy, b"1")]
    assert [await vfs.content.read(row.ino, 0, row.size) for row in rows] == [b"o", b"mine", b"mine"]


async def test_a_connection_that_is_lost_between_two_pages_changes_nothing(mounts, absence, monkeypatch):
    vfs = await absence.prepare()
    before, seq, feed = vfs.ledger.seq, absence.rename_all(), mounts.meta.feed

    async def failing(request):
        if request.since > before + FILES // 2:
            raise Unavailable(Code.UNAVAILABLE, "the metaserver does not answer")
        return await feed(request)

    with monkeypatch.context() as broken, refused(Code.UNAVAILABLE):
        broken.setattr(mounts.meta, "feed", failing)
        await vfs.changes.until(seq)
    assert vfs.ledger.seq == before
    assert (await vfs.lookup(absence.busy, b"0")).ino == absence.renamed[0]
    await vfs.changes.until(seq)
    await absence.check()


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("has_expired", [False, True])
async def test_a_mount_that_is_interrupted_between_two_parts_forgets_the_rest_later(
    mounts, absence, monkeypatch, is_killed, has_expired
) -> None:
    vfs = await absence.prepare()
    await vfs.writer.forget(set(), set())
    await vfs.mkdir(absence.calm, b"unsent", 0o755, ROOT)
    before, seq, forget = vfs.ledger.seq, absence.rename_all(), Replica.forget
    mounts.server.feed_from = seq if has_expired else 0

    def failing(replica, inodes, names):
        if (absence.busy, b"40") in names:
            raise sqlite3.OperationalError("database or disk is full")
        forget(replica, inodes, names)

    with monkeypatch.context() as broken, refused(Code.INTERNAL):
        broken.setattr(Replica, "forget", failing)
        await vfs.changes.until(seq)
    await vfs.writer.write()
    assert vfs.ledger.rows.replica.state("seq") == before
    if is_killed:
        mounts.kill()
        vfs = await mounts.start()
    await vfs.changes.until(seq)
    await absence.check()
    assert b"unsent" in await mounts.names(absence.calm)


@pytest.mark.parametrize("has_expired", [False, True])
async def test_only_the_open_files_that_others_have_changed_count_as_changed(mounts, absence, has_expired):
    vfs = await absence.prepare()
    vfs.subscribe(ChangedOpenFiles(vfs.ledger, vfs.handles))
    deleted, same = absence.untouched[:2]
    handles = [(await vfs.open(ino, os.O_RDWR, ROOT)).fh for ino in (deleted, same)]
    absence.by_another(Unlink(absence.calm, b"0", deleted, True, NOW_NS))
    seq = absence.rename_all()
    mounts.server.feed_from = seq if has_expired else 0
    await vfs.changes.until(seq)
    assert vfs.handles.changed_elsewhere() == [deleted]
    assert vfs.ledger.rows.orphans == {deleted}
    assert await vfs.read(handles[0], 0, 10) == b"old"


async def test_the_names_in_a_folder_stay_known_while_unsent_work_is_applied_again(mounts) -> None:
    vfs, found = await mounts.start(), []
    async with vfs.shipper.paused():
        await vfs.mkdir(1, b"unsent", 0o755, ROOT)
        await vfs.changes.rebase.rebase(
            nothing_touched(), prepare=lambda: found.extend(name for part in vfs.names_in(1) for name in part)
        )
    assert b"unsent" in found


async def test_a_watcher_hears_of_its_folder_among_many_changes_elsewhere(mounts, absence, monkeypatch):
    monkeypatch.setattr(foreignchanges, "TOUCHED_MAX", 2 * PAGE)
    vfs = await absence.prepare()
    vfs.subscribe(watcher := vfs.foreign_changes())
    absence.by_another(Unlink(absence.calm, b"0", absence.untouched[0], False, NOW_NS))
    await vfs.changes.until(absence.rename_all())
    watcher.looking()
    events = await watcher.events({absence.calm}, is_all=True)
    assert [(each.kind, each.place) for each in events] == [(Kind.REMOVED, (absence.calm, b"0"))]
