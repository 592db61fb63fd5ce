"""Recovery at the start of a mount, after a kill, changes by another device, or damage to the cache folder."""

import errno
import os
import sqlite3
from contextlib import closing

import pytest

from cloudverge_client.journal.records import ASIDE
from cloudverge_client.journal.recovery import open_replica
from cloudverge_client.journal.segments import records_in
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_protocol.errors import CloudVergeError, Code
from cloudverge_protocol.operations import Create, Entry, Rename, Setattr, Unlink, Write
from tests.fixtures.fakespace import assert_same, contents_of

pytestmark = pytest.mark.trio


def by_another(mounts, op) -> None:
    """Another device makes this change while our mount is not running."""
    mounts.server.commit(Entry(77, 1, op), session=99)


async def test_a_start_with_a_local_database_requests_only_the_oplog(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    row = await mounts.file(folder.ino, b"f", b"bytes")
    await mounts.settle()
    await vfs.writer.write()
    await mounts.again()
    assert (mounts.meta.trees, mounts.meta.loads) == (0, 0)
    assert (await mounts.vfs.lookup(folder.ino, b"f")).ino == row.ino
    assert await mounts.names(folder.ino) == [b".", b"..", b"f"]
    assert (mounts.meta.trees, mounts.meta.loads) == (0, 0)


async def test_changes_of_another_device_are_visible_after_a_start(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    kept = await mounts.file(folder.ino, b"kept")
    gone = await mounts.file(folder.ino, b"gone")
    await mounts.settle()
    await vfs.writer.write()
    mounts.kill()
    by_another(mounts, Create(folder.ino, b"new", 5000, 5001, 0o100600, 1, 1, 5))
    by_another(mounts, Unlink(folder.ino, b"gone", gone.ino, False, 6))
    by_another(mounts, Setattr(kept.ino, 7, mode=0o640))
    vfs = await mounts.start()
    assert await mounts.names(folder.ino) == [b".", b"..", b"kept", b"new"]
    assert (await vfs.lookup(folder.ino, b"kept")).mode & 0o777 == 0o640
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_new_attributes_of_a_file_that_was_deleted_elsewhere_are_dropped(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    other = await vfs.mkdir(1, b"e", 0o755, root)
    row = await mounts.file(folder.ino, b"f")
    await mounts.settle()
    await vfs.writer.write()
    await vfs.setattr(row.ino, SetattrRequest(mode=0o600), root)
    await mounts.file(other.ino, b"mine", b"bytes")
    mounts.kill()
    by_another(mounts, Unlink(folder.ino, b"f", row.ino, False, 6))
    vfs = await mounts.start()
    await mounts.settle()
    assert mounts.server.rows.dentry(other.ino, b"mine") is not None
    assert not vfs.status()["degraded"]
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_renamed_file_with_new_bytes_survives_its_deletion_elsewhere(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    row = await mounts.file(folder.ino, b"f", b"bytes")
    await mounts.settle()
    fh = (await vfs.open(row.ino, os.O_RDWR, root)).fh
    await vfs.write(fh, 0, b"BYTES")
    await vfs.flush(fh)
    await vfs.rename(folder.ino, b"f", folder.ino, b"g", 0)
    await vfs.writer.write()
    mounts.kill()
    by_another(mounts, Unlink(folder.ino, b"f", row.ino, False, 6))
    vfs = await mounts.start()
    await mounts.settle()
    await mounts.settle()
    assert not len(vfs.ledger.holding)
    assert await mounts.names(folder.ino) == [b".", b"..", b"g"]
    assert not mounts.server.refused
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_waiting_operations_keep_their_order_when_one_gets_another_name(mounts, root) -> None:
    vfs = await mounts.start()
    ino = (await mounts.file(1, b"f")).ino
    await mounts.settle()
    fh = (await vfs.open(ino, os.O_RDWR, root)).fh
    await vfs.write(fh, 0, b"bytes")
    await vfs.rename(1, b"f", 1, b"g", 0)
    await vfs.rename(1, b"g", 1, b"h", 0)
    mounts.kill()
    by_another(mounts, Create(1, b"h", 5000, 5001, 0o100600, 1, 1, 5))
    vfs = await mounts.start()
    assert len(await mounts.names(1)) == 4
    await vfs.setattr(ino, SetattrRequest(mode=0o600), root)
    assert len(vfs.ledger.holding) == 3
    committed = []
    mounts.server.on_commit = lambda entry: committed.append(entry.op)
    await mounts.settle()
    assert [type(op) for op in committed if op.ino == ino][:4] == [Write, Rename, Rename, Setattr]
    await assert_same(vfs, mounts.server, mounts.disk)


@pytest.mark.parametrize("how", ["garbage", "other history", "too old", "older than the journal"])
async def test_an_unusable_local_database_is_replaced_and_the_journal_is_kept(mounts, root, how) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    await mounts.settle()
    await vfs.writer.write()
    await mounts.file(folder.ino, b"unshipped", b"bytes")
    if how == "older than the journal":
        await vfs.writer.write()
    mounts.kill()
    path = mounts.folder / "replica.sqlite3"
    if how == "garbage":
        path.write_bytes(b"garbage" * 1000)
    elif how == "other history":
        mounts.server.history = "h2"
    elif how == "too old":
        del mounts.server.oplog[0]
        feed = mounts.server.feed

        def resync(request):
            raise CloudVergeError(Code.RESYNC, "the oplog begins later") if request.since < 100 else None
            return feed(request)

        mounts.server.feed = resync
    elif how == "older than the journal":
        for log in (mounts.folder / "journal").glob("*.log"):
            log.write_bytes(log.read_bytes()[:-4])
    vfs = await mounts.start()
    assert await mounts.names(folder.ino) == [b".", b"..", b"unshipped"]
    await mounts.settle()
    await assert_same(vfs, mounts.server, mounts.disk)
    ino = (await vfs.lookup(folder.ino, b"unshipped")).ino
    if how != "older than the journal":
        assert contents_of(mounts.server, mounts.disk, ino) == b"bytes"


async def test_a_new_local_database_ignores_bytes_of_files_that_were_unlinked_while_open(
    mounts, root
) -> None:
    vfs = await mounts.start()
    row = await mounts.file(1, b"f", b"bytes")
    await vfs.open(row.ino, os.O_RDWR, root)
    await vfs.unlink(1, b"f")
    await mounts.ship()
    mounts.kill()
    (mounts.folder / "replica.sqlite3").unlink()
    vfs = await mounts.start()
    assert not vfs.content.is_dirty(row.ino)
    await vfs.shipper.ship_once()
    await mounts.settle()
    assert mounts.server.closed == [1]
    assert (mounts.server.refused, vfs.status()["degraded"]) == ([], [])
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_rename_of_a_file_with_lost_bytes_is_set_aside_and_the_rest_is_sent(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    lost = await mounts.file(folder.ino, b"f", b"bytes")
    await vfs.rename(folder.ino, b"f", folder.ino, b"g", 0)
    await mounts.file(1, b"other", b"bytes")
    mounts.kill()
    mounts.disk.spill = {key: data for key, data in mounts.disk.spill.items() if key[1] != 1}
    vfs = await mounts.start()
    assert await mounts.names(folder.ino) == [b".", b"..", b"f"]
    fh = (await vfs.open(lost.ino, os.O_RDWR, root)).fh
    with pytest.raises(CloudVergeError):
        await vfs.fsync(fh, False)
    await mounts.settle()
    assert contents_of(mounts.server, mounts.disk, (await vfs.lookup(1, b"other")).ino) == b"bytes"
    assert any("lost" in reason for reason in vfs.status()["degraded"])
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_journal_that_a_power_cut_has_shortened_sends_no_committed_change_again(mounts, root) -> None:
    vfs = await mounts.start()
    await vfs.setattr(1, SetattrRequest(mode=0o700), root)
    await vfs.disk.sync()
    folder, old = mounts.folder / "journal", vfs.ledger.rights.incarnation
    synced = {path: path.read_bytes() for path in folder.iterdir()}
    await vfs.mkdir(1, b"sent", 0o755, root)
    await mounts.settle()
    mounts.kill()
    for path, data in synced.items():
        path.write_bytes(data)
    await mounts.start()
    await mounts.settle()
    mounts.server.close_incarnation(old)  # as the sender does next
    vfs = await mounts.again()
    await mounts.settle()
    assert (mounts.server.refused, vfs.status()["degraded"]) == ([], [])
    assert await mounts.names(1) == [b".", b"..", b"sent"]


@pytest.fixture
def cut_power(mounts, monkeypatch):
    """A function that kills the mount, and takes all from its journal that was not synced."""
    synced, fsync = {}, os.fsync

    def noting(fd):
        fsync(fd)
        synced[os.readlink(f"/proc/self/fd/{fd}")] = os.fstat(fd).st_size

    def cut():
        mounts.kill()
        for path in (mounts.folder / "journal").iterdir():
            os.truncate(path, synced.get(str(path), 0))
        for path in mounts.folder.glob("recovery/*.jsonl"):
            os.truncate(path, synced.get(str(path), 0))

    monkeypatch.setattr(os, "fsync", noting)
    return cut


async def test_a_refused_change_is_still_saved_after_a_power_cut(mounts, root, cut_power) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    await mounts.settle()
    await vfs.mkdir(folder.ino, b"refused", 0o755, root)
    await vfs.mkdir(1, b"sent", 0o755, root)
    await vfs.disk.sync()
    await vfs.writer.write()
    mounts.server.refuse = lambda entry: (Code.QUOTA, "full") if entry.op.name == b"refused" else None
    await mounts.settle()
    cut_power()
    vfs = await mounts.start()
    [saved] = mounts.folder.glob("recovery/*.jsonl")
    assert '"name": "refused"' in saved.read_text()
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_change_keeps_its_conflict_name_after_a_power_cut(mounts, root, cut_power) -> None:
    vfs = await mounts.start()
    await mounts.file(1, b"f", b"mine")
    await vfs.disk.sync()
    mounts.kill()
    by_another(mounts, Create(1, b"f", 5000, 5001, 0o100600, 1, 1, 5))
    await mounts.start()
    await mounts.settle()
    decided = [bytes(each.payload) for each in records_in(mounts.folder / "journal") if each.kind == ASIDE]
    cut_power()
    kept = [bytes(each.payload) for each in records_in(mounts.folder / "journal") if each.kind == ASIDE]
    assert kept == decided != []


async def test_changes_of_a_closed_incarnation_are_not_sent_again_after_a_power_cut(
    mounts, root, cut_power
) -> None:
    vfs = await mounts.start()
    await vfs.setattr(1, SetattrRequest(mode=0o700), root)
    await vfs.disk.sync()
    await mounts.again()
    await mounts.settle()
    assert mounts.server.closed == [1]
    cut_power()
    vfs = await mounts.start()
    await mounts.settle()
    assert (mounts.server.refused, vfs.status()["degraded"]) == ([], [])


async def test_after_a_failed_sync_of_the_journal_changes_are_sent_and_the_disk_is_not_trusted(
    mounts, root, monkeypatch
) -> None:
    def fail(fd):
        raise OSError(errno.EIO, "Input/output error")

    vfs = await mounts.start()
    await vfs.mkdir(1, b"d", 0o755, root)
    with monkeypatch.context() as disk:
        disk.setattr(os, "fsync", fail)
        await vfs.ship_rest()
    assert mounts.server.applied == [(1, 1)]
    with pytest.raises(CloudVergeError, match="cannot be synced"):
        await vfs.disk.sync()


async def test_a_database_whose_damage_shows_after_its_opening_is_closed_and_replaced(tmp_path) -> None:
    """The fixture ``sqlite_connections_closed`` checks the closing."""
    open_replica(path := tmp_path / "replica.sqlite3").close()
    with closing(sqlite3.connect(path)) as database:
        database.execute("drop table xattr")
    with closing(open_replica(path)) as replica:
        assert replica.inode(1) is None
