"""Restarts with so many unsent entries that the mount reads some of them from the journal file."""

import pytest

from cloudverge_client.journal import outbox as outboxes
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_protocol.errors import Code
from cloudverge_protocol.operations import Create, Entry
from tests.fixtures.fakespace import assert_same

pytestmark = pytest.mark.trio


@pytest.fixture(autouse=True)
def short_memory(monkeypatch) -> None:
    monkeypatch.setattr(outboxes, "ITEMS_MAX", 4)


async def test_the_last_change_is_sent_after_a_restart_although_earlier_ones_were_set_aside(
    mounts, root
) -> None:
    vfs = await mounts.start()
    refused, other = [(await vfs.mkdir(1, name, 0o755, root)).ino for name in (b"refused", b"other")]
    await mounts.settle()
    mounts.server.refuse = lambda entry: (
        (Code.STALE, "no") if getattr(entry.op, "ino", 0) == refused else None
    )
    await vfs.setattr(refused, SetattrRequest(mode=0o700), root)
    for number in range(8):
        await vfs.mkdir(other, b"a%d" % number, 0o755, root)
    await vfs.setattr(refused, SetattrRequest(mode=0o711), root)
    for number in range(8):
        await vfs.mkdir(other, b"b%d" % number, 0o755, root)
    await vfs.shipper.ship_once()
    vfs = await mounts.again()
    await mounts.settle()
    assert len(mounts.server.refused) == 1
    assert mounts.server.rows.dentry(other, b"b7") is not None
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_change_that_was_fitted_to_another_device_is_sent_in_this_form_after_a_restart(
    mounts, root
) -> None:
    vfs = await mounts.start()
    for number in range(12):
        await vfs.mkdir(1, b"d%d" % number, 0o755, root)
    mounts.kill()
    mounts.server.commit(Entry(77, 1, Create(1, b"d9", 5000, 5001, 0o100600, 1, 1, 5)), session=99)
    vfs = await mounts.start()
    await vfs.writer.write()
    vfs = await mounts.again()
    await mounts.settle()
    assert not mounts.server.refused
    assert len(await mounts.names(1)) == 15
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_the_quota_counts_a_long_backlog_once_when_it_is_committed(mounts) -> None:
    vfs = await mounts.start()
    for number in range(12):
        await mounts.file(1, b"f%d" % number, b"bytes")
    quota = vfs.ledger.quota
    assert (quota.used_bytes, quota.used_inodes) == (60, 13)
    await mounts.settle()
    assert (quota.used_bytes, quota.used_inodes) == (60, 13)


async def test_a_long_backlog_leaves_no_saved_bytes_of_deleted_files(mounts) -> None:
    vfs = await mounts.start()
    for number in range(12):
        await mounts.file(1, b"f%d" % number, b"bytes")
        await vfs.unlink(1, b"f%d" % number)
    await mounts.settle()
    assert not vfs.spilled()


async def test_a_long_backlog_is_sent_from_the_journal_file(mounts, monkeypatch) -> None:
    monkeypatch.setattr(outboxes, "ITEMS_MAX", 50)
    vfs = await mounts.start()
    for number in range(300):
        await mounts.file(1, b"f%d" % number)
    assert len(vfs.ledger.outbox) == 300
    assert len(vfs.ledger.outbox._items) == 50
    vfs = await mounts.again()
    assert len(vfs.ledger.outbox) == 300
    refused = (1, 200)
    mounts.server.refuse = lambda entry: (
        (Code.STALE, "no") if (entry.incarnation, entry.number) == refused else None
    )
    await mounts.settle()
    assert len(mounts.server.applied) == 199
    await assert_same(vfs, mounts.server, mounts.disk)
