"""Saving while the servers are away: what fsync means then, what a kill leaves, and what still fails."""

import contextlib
import os
import sqlite3

import pytest
import trio

from cloudverge_client.journal.records import UNDONE
from cloudverge_client.journal.segments import Journal
from cloudverge_client.metadata.database import EXTENTS
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_protocol.errors import ChunkFault, Code, NoRoom, Unavailable
from cloudverge_protocol.messages import BatchReply
from tests.fixtures.fakespace import assert_same, contents_of
from tests.fixtures.openfiles import ROOT, content_of, opened, refused

pytestmark = pytest.mark.trio
LOST = Unavailable(Code.UNREACHABLE, "no route to host")


def leave(mounts) -> None:
    """The network is gone, and the mount knows it."""
    mounts.meta.dead = mounts.vfs.content.fail_upload = True
    mounts.rights.contact.lapsed(LOST)


@pytest.mark.parametrize("has_noticed", [True, False])
async def test_offline_only_the_quota_counts_and_not_the_promise(mounts, monkeypatch, has_noticed) -> None:
    async def ask_promise():
        leave(mounts)
        raise LOST

    vfs = await mounts.start()
    await mounts.names(1)
    await mounts.rights.ensure_ids(4)
    mounts.rights.quota_bytes, mounts.rights.promised_bytes = 100, 1
    monkeypatch.setattr(mounts.rights, "ask_promise", ask_promise)
    if has_noticed:
        leave(mounts)
    saved = await mounts.file(1, b"fits", b"x" * 60)
    assert (await vfs.getattr(saved.ino)).size == 60
    with pytest.raises(NoRoom, match="quota"):
        await mounts.file(1, b"too much", b"x" * 60)


async def test_a_program_does_not_notice_that_the_database_restarts(mounts, clock, monkeypatch) -> None:
    vfs = await mounts.start()
    folder = (await vfs.mkdir(1, b"docs", 0o755, ROOT)).ino
    await mounts.settle()
    vfs = await mounts.again()
    ask, began = mounts.meta._call, trio.current_time()

    async def answer(work, request):
        if trio.current_time() < began + 5:
            raise Unavailable(Code.UNAVAILABLE, "the database does not answer")
        return await ask(work, request)

    monkeypatch.setattr(mounts.meta, "_call", answer)
    assert (await vfs.lookup(1, b"docs")).ino == folder


async def test_a_program_that_waits_for_a_lease_goes_on_if_the_servers_go_away(mounts, monkeypatch) -> None:
    vfs = await mounts.start()
    _, fh = await opened(mounts)

    async def acquire(change, read=()):
        mounts.rights.contact.lapsed(LOST)
        raise LOST

    monkeypatch.setattr(vfs.leases, "is_free", lambda: mounts.rights.contact.is_away)
    monkeypatch.setattr(vfs.leases, "may_change", lambda unit: False)
    monkeypatch.setattr(vfs.leases, "acquire", acquire)
    assert await vfs.write(fh, 0, b"written on a train") == 18


async def test_an_fsync_without_servers_keeps_open_files_for_the_next_mount(mounts, steady_clock) -> None:
    vfs = await mounts.start()
    ino, fh = await opened(mounts)
    leave(mounts)
    await vfs.write(fh, 0, b"saved on a train")
    with trio.fail_after(2):
        await vfs.fsync(fh, datasync=False)
    vfs = await mounts.again()
    assert (await vfs.getattr(ino)).size == 16
    await mounts.settle()
    assert contents_of(mounts.server, mounts.disk, ino) == b"saved on a train"
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_an_fsync_that_waits_for_the_servers_ends_when_they_go(mounts, clock) -> None:
    vfs = await mounts.start()
    _, fh = await opened(mounts)
    await vfs.write(fh, 0, b"bytes")
    mounts.meta.delay_s = 1000.0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(vfs.fsync, fh, False)
        await trio.sleep(3)
        mounts.rights.contact.lapsed(LOST)
    assert trio.current_time() < 10


async def test_fsync_of_a_strict_mount_fails_without_servers(mounts) -> None:
    vfs = await mounts.start(is_strict=True)
    ino, fh = await opened(mounts)
    await vfs.write(fh, 0, b"bytes")
    leave(mounts)
    for _ in range(2):
        with pytest.raises(Unavailable, match="no route to host"):
            await vfs.fsync(fh, datasync=False)
    mounts.meta.dead = vfs.content.fail_upload = False
    mounts.rights.contact.answered()
    await vfs.fsync(fh, datasync=False)
    assert contents_of(mounts.server, mounts.disk, ino) == b"bytes"


async def test_a_sync_of_the_mount_fails_without_servers_though_an_fsync_does_not(mounts, clock) -> None:
    vfs = await mounts.start()
    await vfs.mkdir(1, b"folder", 0o755, ROOT)
    leave(mounts)
    await vfs.fsyncdir(await vfs.opendir(1))
    with pytest.raises(Unavailable):
        await vfs.sync()


async def test_an_fsync_without_servers_fails_when_the_local_disk_is_full(mounts, monkeypatch) -> None:
    def full(*_):
        raise NoRoom(Code.NO_SPACE, "the disk is full")

    vfs = await mounts.start()
    _, fh = await opened(mounts)
    await vfs.write(fh, 0, b"bytes")
    leave(mounts)
    with monkeypatch.context() as patch:
        patch.setattr(vfs.ledger.journal, "append", full)
        with refused(Code.NO_SPACE):
            await vfs.fsync(fh, datasync=False)
    await vfs.fsync(fh, datasync=False)


async def test_a_file_renamed_without_servers_can_be_saved_again_and_again(mounts, root) -> None:
    vfs = await mounts.start()
    ino, fh = await opened(mounts)
    leave(mounts)
    await vfs.write(fh, 0, b"a first draft")
    await vfs.rename(1, b"f", 1, b"letter", 0)
    for text in (b"a second draft", b"short"):
        await vfs.setattr(ino, SetattrRequest(size=0), root)
        await vfs.write(fh, 0, text)
        await vfs.fsync(fh, datasync=False)
    vfs = await mounts.again()
    await mounts.settle()
    assert mounts.server.rows.dentry(1, b"letter").ino == ino
    assert contents_of(mounts.server, mounts.disk, ino) == b"short"


async def test_a_copy_by_reference_of_unsent_bytes_is_left_to_the_kernel_without_servers(mounts) -> None:
    vfs = await mounts.start()
    _, source = await opened(mounts, b"bytes")
    leave(mounts)
    with refused(Code.NOT_SUPPORTED):
        await vfs.copy_file_range(source, 0, source, 100, 5)


@pytest.mark.parametrize("limit", ["holding", "journal", "ids"])
async def test_without_servers_changes_beyond_the_local_limits_fail_at_once_and_reads_work(
    mounts, monkeypatch, limit, steady_clock
) -> None:
    vfs = await mounts.start()
    mounts.rights.id_batch = 20
    ino, fh = await opened(mounts, b"bytes")
    leave(mounts)
    if limit == "holding":
        monkeypatch.setattr("cloudverge_client.journal.accept.HELD_MAX", 3)
        monkeypatch.setattr("cloudverge_client.operations.runner.HELD_MAX", 3)
    elif limit == "journal":
        monkeypatch.setattr("cloudverge_client.journal.segments.SEGMENT_BYTES", 100)
        monkeypatch.setattr("cloudverge_client.journal.segments.SEGMENTS_MAX", 10)
    with trio.fail_after(2):
        with refused(Code.NO_SPACE):
            for number in range(100):
                await vfs.link(ino, 1, b"link%d" % number)
        assert mounts.rights.contact.shortage
        assert await vfs.read(fh, 0, 5) == b"bytes"
        assert (await vfs.open(ino, os.O_RDONLY, ROOT)).fh


async def test_a_writer_s_close_fails_if_its_bytes_can_be_neither_spilled_nor_uploaded(mounts, monkeypatch):
    vfs = await mounts.start()
    ino, fh = await opened(mounts)
    await vfs.write(fh, 0, b"bytes")
    reader = (await vfs.open(ino, os.O_RDONLY, ROOT)).fh
    vfs.content.fail_upload = True
    monkeypatch.setattr(vfs.content, "save_locally", lambda _: None)
    await vfs.flush(reader)
    with refused(Code.UNREACHABLE):
        await vfs.flush(fh)


async def test_bytes_written_through_a_memory_map_after_the_close_survive_a_kill(mounts) -> None:
    vfs = await mounts.start()
    ino, fh = await opened(mounts)
    leave(mounts)
    await vfs.write(fh, 0, b"old bytes")
    await vfs.flush(fh)
    await vfs.write(fh, 0, b"new")
    await vfs.release(fh)
    vfs = await mounts.again()
    assert await content_of(vfs, ino) == b"new bytes"


@pytest.mark.parametrize("again", ["saved", "renamed"])
async def test_a_power_cut_loses_only_writes_since_the_last_fsync(mounts, again) -> None:
    vfs = await mounts.start()
    ino, fh = await opened(mounts)
    leave(mounts)
    await vfs.write(fh, 0, b"synced")
    await vfs.fsync(fh, datasync=False)
    safe = set(mounts.disk.spill)
    await vfs.write(fh, 2, b"torn, and longer")
    await vfs.flush(fh)
    if again == "renamed":
        await vfs.rename(1, b"f", 1, b"g", 0)
    mounts.disk.spill = {key: data for key, data in mounts.disk.spill.items() if key in safe}
    vfs = await mounts.again()
    assert await content_of(vfs, ino) == b"synced"
    assert (await vfs.lookup(1, b"f")).ino == ino
    assert any("before its last save" in reason for reason in vfs.status()["degraded"])
    await mounts.settle()
    assert contents_of(mounts.server, mounts.disk, ino) == b"synced"
    await assert_same(vfs, mounts.server, mounts.disk)


@pytest.mark.parametrize("uploaded", [1, 2, 3])
async def test_a_replay_needs_no_spilled_bytes_of_a_write_even_if_its_commit_is_unknown(
    mounts, uploaded
) -> None:
    vfs = await mounts.start()
    ino, fh = await opened(mounts)
    leave(mounts)
    for index, piece in enumerate((b"one ", b"two ", b"six ")):
        await vfs.write(fh, 4 * index, piece)
        await vfs.fsync(fh, datasync=False)
    vfs.content.store(ino, 4 * uploaded)
    mounts.disk.spill = dict(list(mounts.disk.spill.items())[uploaded:])
    vfs = await mounts.again()
    assert await content_of(vfs, ino) == b"one two six "
    assert not vfs.status()["degraded"]
    await mounts.settle()
    assert contents_of(mounts.server, mounts.disk, ino) == b"one two six "


async def test_a_torn_save_is_reported_and_not_renamed_although_its_first_part_was_uploaded(mounts) -> None:
    vfs = await mounts.start()
    ino, fh = await opened(mounts)
    await vfs.write(fh, 0, b"the old text")
    await vfs.fsync(fh, datasync=False)
    await mounts.settle()
    leave(mounts)
    for offset in (0, 8):  # the gap makes two spill records
        await vfs.write(fh, offset, b"part")
    await vfs.flush(fh)
    await vfs.rename(1, b"f", 1, b"g", 0)
    vfs.content.store(ino, 4)
    mounts.disk.spill.popitem()
    vfs = await mounts.again()
    assert any("lacks some of its bytes" in reason for reason in vfs.status()["degraded"])
    assert (await vfs.lookup(1, b"f")).ino == ino


@pytest.mark.parametrize("is_full", [False, True], ids=["free space", "a full disk at the start"])
@pytest.mark.parametrize("uploaded", [0, 2, 4])
async def test_an_undone_save_stays_undone_and_later_saves_outlast_the_next_start(
    mounts, monkeypatch, uploaded, is_full
) -> None:
    def append_unless_undone(journal, kind, payload):
        if kind == UNDONE:
            raise NoRoom(Code.NO_SPACE, "the disk is full")
        return append(journal, kind, payload)

    append, vfs = Journal.append, await mounts.start()
    ino, fh = await opened(mounts)
    await vfs.write(fh, 0, b"." * 12)
    await vfs.fsync(fh, datasync=False)
    await mounts.settle()
    leave(mounts)
    await vfs.write(fh, 10, b"11")  # this unsent save keeps the torn one in the journal
    await vfs.fsync(fh, datasync=False)
    for offset in (0, 4):
        await vfs.write(fh, offset, b"22")
    await vfs.flush(fh)
    mounts.disk.spill.popitem()
    with monkeypatch.context() as patch:
        if is_full:
            patch.setattr(Journal, "append", append_unless_undone)
        vfs = await mounts.again()
    fh = (await vfs.open(ino, os.O_RDWR, ROOT)).fh
    with contextlib.suppress(ChunkFault):  # the first fsync reports the undone save
        await vfs.fsync(fh, datasync=False)
    leave(mounts)
    for offset in (3, 7):
        await vfs.write(fh, offset, b"33")
        await vfs.fsync(fh, datasync=False)
    if uploaded:
        vfs.content.store(ino, uploaded)
    vfs = await mounts.again()
    assert await content_of(vfs, ino) == b"...33..33.11"
    assert not vfs.status()["degraded"]
    await mounts.settle()
    assert contents_of(mounts.server, mounts.disk, ino) == b"...33..33.11"


async def test_contents_wait_for_a_storage_server_that_is_away_for_minutes(
    mounts, clock, monkeypatch
) -> None:
    await mounts.start()
    ino, fh = await opened(mounts)
    await mounts.settle()
    await mounts.vfs.write(fh, 0, b"on one of two servers")
    await mounts.vfs.content.upload_all()
    (item,), commit, tries = list(mounts.vfs.ledger.outbox), mounts.meta.batch, []

    async def batch(request):
        tries.append(request)
        if len(tries) > 100:
            return await commit(request)
        refusal = Code.UNAVAILABLE, "chunk 7 is being sealed or repaired"
        return BatchReply((), mounts.server.seq, item.incarnation, item.number, *refusal)

    monkeypatch.setattr(mounts.meta, "batch", batch)
    while len(mounts.vfs.ledger.outbox):
        with contextlib.suppress(Unavailable):
            await mounts.vfs.shipper.ship_once()
    assert len(tries) == 101
    assert mounts.vfs.status()["set_aside"] == 0
    assert contents_of(mounts.server, mounts.disk, ino) == b"on one of two servers"


async def test_a_full_disk_does_not_end_the_work_when_rows_must_be_forgotten(mounts, monkeypatch) -> None:
    vfs = await mounts.start()

    def full(*_):
        raise sqlite3.OperationalError("database or disk is full")

    monkeypatch.setattr(vfs.ledger.rows.replica, "forget", full)
    with pytest.raises(Unavailable):
        await vfs.writer.drop({5}, set())


async def test_each_program_with_an_open_file_learns_once_that_its_bytes_were_refused(mounts, root) -> None:
    vfs = await mounts.start()
    ino, first = await opened(mounts)
    await mounts.settle()
    second = (await vfs.open(ino, os.O_RDWR, root)).fh
    await vfs.write(first, 0, b"by one program")
    await vfs.write(second, 20, b"by another one")
    mounts.server.refuse = lambda entry: (Code.QUOTA, "full") if getattr(entry.op, "ino", 0) == ino else None
    for fh in (first, second):
        with refused(Code.INTERNAL):
            await vfs.fsync(fh, datasync=False)
    third = (await vfs.open(ino, os.O_RDWR, root)).fh
    for fh in (first, second, third):
        await vfs.fsync(fh, datasync=False)


async def test_a_file_that_was_opened_for_writing_can_be_written_when_the_network_has_gone(mounts) -> None:
    await mounts.start()
    ino = (await mounts.file(1, b"log", b"first")).ino
    await mounts.settle()
    vfs = await mounts.again()
    await vfs.lookup(1, b"log")
    vfs.ledger.rows.node(ino).known &= ~EXTENTS  # as after a crash, or a change by another device
    fh = (await vfs.open(ino, os.O_WRONLY, ROOT)).fh
    leave(mounts)
    assert await vfs.write(fh, 5, b" second") == 7
