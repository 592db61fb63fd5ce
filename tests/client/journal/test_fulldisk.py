"""What a mount does while the servers refuse its changes because their disks are full."""

import pytest
import trio
from msgspec.structs import replace

from cloudverge_client.journal import sender
from cloudverge_protocol.errors import NoRoom, Unavailable
from cloudverge_protocol.fulldisk import batch_refusal, passing
from tests.fixtures.fakespace import assert_same

pytestmark = pytest.mark.trio


class Disk:
    """Makes the fake metaserver refuse like the real one."""

    def __init__(self, server, *, may_precede: bool = True) -> None:
        self.is_full, self._may_precede, self._commit = True, may_precede, server.batch
        server.batch = self._batch

    def _batch(self, batch):
        ops = [entry.op for entry in batch.entries]
        count = passing(ops, may_precede=self._may_precede, deletes_later=batch.deletes_later)
        if self.is_full and not count:
            raise batch_refusal()
        return self._commit(replace(batch, entries=batch.entries[:count]) if self.is_full else batch)


async def with_old_file(mounts):
    vfs = await mounts.start()
    old = await mounts.file(1, b"old", b"bytes")
    await mounts.settle()
    return vfs, old.ino


async def test_refused_changes_are_never_set_aside_and_are_sent_when_there_is_room(mounts, root, clock):
    vfs, _ = await with_old_file(mounts)
    disk = Disk(mounts.server)
    await vfs.mkdir(1, b"waiting", 0o755, root)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(vfs.shipper.run)
        await trio.sleep(2 * 3600)
        assert "stay on this device" in vfs.status()["degraded"][0]
        with pytest.raises(NoRoom):
            await vfs.sync()
        with pytest.raises(NoRoom):
            await vfs.mkdir(1, b"refused", 0o755, root)
        disk.is_full = False
        await vfs.sync()
        await vfs.mkdir(1, b"later", 0o755, root)
        await vfs.sync()
        nursery.cancel_scope.cancel()
    assert (vfs.status()["set_aside"], vfs.status()["degraded"]) == (0, [])
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_deletion_gets_through_behind_several_batches_also_after_a_start(mounts, root, monkeypatch):
    monkeypatch.setattr(sender, "BATCH_ENTRIES", 2)
    vfs, old = await with_old_file(mounts)
    Disk(mounts.server)
    for number in range(7):
        await vfs.mkdir(1, b"%d" % number, 0o755, root)
    await vfs.unlink(1, b"old")
    await vfs.mkdir(1, b"after it", 0o755, root)
    vfs = await mounts.again()
    with pytest.raises(Unavailable):
        await mounts.ship()
    assert mounts.server.rows.inode(old) is None
    assert len(vfs.ledger.outbox) == 1


async def test_the_deletion_of_a_temporary_file_does_not_use_the_reserve(mounts, monkeypatch):
    monkeypatch.setattr(sender, "BATCH_ENTRIES", 1)
    vfs, _ = await with_old_file(mounts)
    Disk(mounts.server)
    await mounts.file(1, b"temporary")
    await vfs.unlink(1, b"temporary")
    before = mounts.server.seq
    with pytest.raises(Unavailable):
        await mounts.ship()
    assert mounts.server.seq == before


async def test_a_deletion_that_cannot_get_through_is_reported_with_another_way(mounts, root):
    vfs, _ = await with_old_file(mounts)
    Disk(mounts.server, may_precede=False)
    await vfs.mkdir(1, b"waiting", 0o755, root)
    await vfs.unlink(1, b"old")
    with pytest.raises(NoRoom, match="on another device"):
        await vfs.sync()


@pytest.mark.parametrize(("free_bytes", "overtakes"), [(0, True), (1 << 40, False)])
async def test_a_deletion_overtakes_a_waiting_rename_only_on_full_servers(mounts, free_bytes, overtakes):
    vfs, old = await with_old_file(mounts)
    mounts.rights.free_bytes = free_bytes
    await mounts.file(1, b".new", b"waits for room")
    await vfs.rename(1, b".new", 1, b"new", 0)
    await vfs.unlink(1, b"old")
    await mounts.ship()
    assert (mounts.server.rows.inode(old) is None) == overtakes
    vfs = await mounts.again()
    await mounts.settle()
    assert await mounts.names(1) == [b".", b"..", b"new"]
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_deletion_never_overtakes_an_operation_on_its_own_file(mounts):
    vfs, old = await with_old_file(mounts)
    mounts.rights.free_bytes = 0
    await mounts.file(1, b".new", b"waits for room")
    await vfs.rename(1, b".new", 1, b"new", 0)
    await vfs.rename(1, b"old", 1, b".new", 0)
    await vfs.unlink(1, b".new")
    await mounts.ship()
    assert mounts.server.rows.inode(old) is not None
    await mounts.settle()
    await assert_same(vfs, mounts.server, mounts.disk)
