"""What the mount sends from its journal, and when it closes old incarnations and trims the journal."""

from functools import partial

import pytest
import trio

from cloudverge_client.journal import sender as shipper
from cloudverge_client.journal.refused import REASONS_MAX
from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_client.servers.reconnect import Link
from cloudverge_protocol.errors import CloudVergeError, Code, NoRoom, Unavailable, make_error
from cloudverge_protocol.ids import ChunkId
from tests.fixtures.fakespace import assert_same

pytestmark = pytest.mark.trio


async def test_an_old_incarnation_is_closed_after_its_entries_were_committed(mounts, root) -> None:
    vfs = await mounts.start()
    await vfs.mkdir(1, b"d", 0o755, root)
    vfs = await mounts.again()
    assert [item.incarnation for item in vfs.ledger.outbox] == [1]
    mounts.meta.faults = ["before"]
    with pytest.raises(CloudVergeError):
        await vfs.shipper.ship_once()
    assert mounts.server.closed == []
    await vfs.shipper.ship_once()
    assert mounts.server.applied == [(1, 1)]
    assert mounts.server.closed == [1]


@pytest.mark.parametrize(
    "code", [Code.VERSION, Code.WRONG_CLUSTER, Code.WRONG_HISTORY, Code.NO_SPACE, Code.INVALID]
)
async def test_an_error_in_connecting_sets_no_entry_aside(mounts, root, nursery, monkeypatch, code) -> None:
    async def hello():
        raise make_error(code, "no connection")

    async def hold(stream):
        await trio.sleep_forever()

    listeners = await nursery.start(partial(trio.serve_tcp, hold, 0, host="127.0.0.1"))
    meta = MetaClient(Link(listeners[0].socket.getsockname, hello, nursery))
    vfs = await mounts.start()
    await vfs.mkdir(1, b"a", 0o755, root)
    await vfs.mkdir(1, b"b", 0o755, root)
    with monkeypatch.context() as patch:
        patch.setattr(mounts.meta, "batch", meta.batch)
        with pytest.raises(Unavailable, match="no connection"):
            await vfs.shipper.ship_once()
    await mounts.ship()
    assert mounts.server.applied == [(1, 1), (1, 2)]


async def test_an_incarnation_with_unsent_entries_is_not_closed_together_with_an_older_one(
    mounts, root, monkeypatch
) -> None:
    monkeypatch.setattr(shipper, "BATCH_ENTRIES", 1)
    vfs = await mounts.start()
    await vfs.mkdir(1, b"a", 0o755, root)
    await vfs.mkdir(1, b"b", 0o755, root)
    mounts.rights.reopen()
    await vfs.shipper.ship_once()
    await vfs.mkdir(1, b"c", 0o755, root)
    mounts.rights.reopen()
    await mounts.ship()
    assert mounts.server.applied == [(1, 1), (1, 2), (2, 1)]
    assert mounts.server.closed == [1, 2]


async def test_an_incarnation_with_held_writes_is_not_closed(mounts, root) -> None:
    vfs = await mounts.start()
    await mounts.file(1, b"a", b"first")
    await vfs.rename(1, b"a", 1, b"b", 0)
    row = await mounts.file(1, b"a", b"second")
    vfs.content.store(row.ino)
    assert vfs.ledger.outbox.pushed == 1
    vfs = await mounts.again()
    await vfs.shipper.ship_once()
    assert mounts.server.closed == []
    await mounts.settle()
    await vfs.shipper.ship_once()
    assert mounts.server.closed == [1]
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_chunk_done_of_a_closed_incarnation_does_not_block_later_operations(mounts, root) -> None:
    vfs = await mounts.start()
    vfs.ledger.entries.chunk_done(ChunkId(5))
    mounts.server.close_incarnation(1)
    vfs = await mounts.again()
    await vfs.mkdir(1, b"later", 0o755, root)
    await mounts.ship()
    assert mounts.server.applied == [(2, 1)]
    assert vfs.status()["degraded"] == []


async def test_an_unsent_change_of_a_closed_incarnation_is_set_aside(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    await mounts.settle()
    await vfs.mkdir(1, b"left", 0o755, root)
    mounts.server.close_incarnation(1)
    vfs = await mounts.again()
    await vfs.mkdir(folder.ino, b"later", 0o755, root)
    await mounts.ship()
    assert mounts.server.applied == [(1, 1), (2, 1)]
    assert any("left" in reason for reason in vfs.status()["degraded"])
    assert await mounts.names(folder.ino) == [b".", b"..", b"later"]


async def test_the_status_tells_of_changes_that_were_set_aside_until_all_their_files_are_deleted(
    mounts,
) -> None:
    recovery = mounts.folder / "recovery"
    recovery.mkdir(parents=True)
    oldest, *newer = (recovery / f"{number:03}.jsonl" for number in range(REASONS_MAX + 1))
    for path in (oldest, *newer):
        path.touch()
    vfs = await mounts.start()
    for path in newer:
        path.unlink()
    [reason] = vfs.status()["degraded"]
    assert str(recovery) in reason
    oldest.unlink()
    assert vfs.status()["degraded"] == []


async def test_operations_added_by_background_work_at_the_end_are_sent_too(mounts, root) -> None:
    vfs = await mounts.start()
    await vfs.mkdir(1, b"d", 0o755, root)
    await mounts.settle()
    vfs.ledger.entries.chunk_done(ChunkId(5))
    assert await vfs.ship_rest()
    assert mounts.server.done_chunks == {5}


async def test_a_journal_with_operations_that_wait_for_bytes_is_not_empty(mounts, root) -> None:
    vfs = await mounts.start()
    await mounts.file(1, b"a", b"dirty")
    await vfs.rename(1, b"a", 1, b"b", 0)
    assert not await vfs.ship_rest()


async def test_an_incarnation_is_closed_only_after_the_journal_has_recorded_its_commits(
    mounts, root, monkeypatch
) -> None:
    vfs = await mounts.start()
    await vfs.mkdir(1, b"d", 0o755, root)
    vfs = await mounts.again()
    journal = vfs.ledger.journal

    def full_disk(kind, payload):
        raise NoRoom(Code.NO_SPACE, "the disk is full")

    with monkeypatch.context() as disk:
        disk.setattr(journal, "append", full_disk)
        assert not await vfs.ship_rest()
        await vfs.shipper.ship_once()
    assert (mounts.server.applied, mounts.server.closed) == ([(1, 1)], [])
    assert await vfs.ship_rest()
    await vfs.shipper.ship_once()
    assert mounts.server.closed == [1]


async def test_the_journal_is_trimmed_when_its_entries_are_committed_and_saved_locally(
    mounts, monkeypatch
) -> None:
    monkeypatch.setattr("cloudverge_client.journal.segments.SEGMENT_BYTES", 2000)
    vfs = await mounts.start()
    for number in range(60):
        await mounts.file(1, b"f%d" % number, b"bytes")
    journal = vfs.ledger.journal
    await vfs.writer.write()
    assert journal.first_segment == 1
    await mounts.settle()
    assert journal.first_segment == 1
    await vfs.writer.write()
    assert journal.segment > 3
    assert journal.first_segment == journal.segment
    await mounts.again()
    assert len(await mounts.names(1)) == 62
    assert (mounts.meta.trees, mounts.meta.loads) == (0, 0)
    await assert_same(mounts.vfs, mounts.server, mounts.disk)
