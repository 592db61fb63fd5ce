"""The limit of the spill, its reserve for small files, and freeing bytes without the servers."""

import os
import random
import shutil
from contextlib import nullcontext, suppress
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from cloudverge_client.filedata.limits import MIB, Budgets, Limits
from cloudverge_client.filedata.upload.spill import SPARE_BYTES, Spill
from cloudverge_client.filedata.upload.spillroom import OVERDRAFT_BYTES, Claim, allowed
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_protocol.errors import CloudVergeError, Code, NoRoom, Unavailable
from tests.client.filedata.conftest import INO, slow_down
from tests.fixtures.fakespace import contents_of
from tests.fixtures.openfiles import content_of, opened

GIB = 1024 * MIB
LOST = Unavailable(Code.UNREACHABLE, "no route to host")


def test_the_spill_leaves_two_gib_of_the_disk_and_its_end_to_small_files():
    limit = Budgets().spill_bytes
    assert allowed(Claim.SMALL, limit, 1000 * GIB) == 256 * GIB
    assert allowed(Claim.SMALL, limit, 50 * GIB) == 48 * GIB
    assert allowed(Claim.LARGE, limit, 50 * GIB) == 48 * GIB - 256 * MIB
    assert 0 < allowed(Claim.LARGE, limit, GIB) < allowed(Claim.SMALL, limit, GIB) < GIB


@pytest.mark.trio
async def test_offline_a_write_fails_before_its_close_would_and_a_small_file_still_fits(open_mount):
    async with open_mount(Budgets(spill_bytes=32 * MIB, disk_cache_bytes=0)) as mount:
        mount.rights.contact.lapsed(LOST)
        await mount.cluster.metaserver.stop()
        for ino, start in ((INO, 100 * MIB), (INO + 1, 0)):
            with pytest.raises(NoRoom, match="until the servers are back"):
                for at in range(start, start + 40 * MIB, MIB):
                    await mount.names.write(ino, at, bytes(MIB))
            mount.content.save_locally(ino)
            assert mount.content.is_spilled(ino)
        assert [mount.content.dirty_size(ino)[0] for ino in (INO, INO + 1)] == [24 * MIB, 8 * MIB]


async def close(mount, ino):
    """As ``Files.flush`` does."""
    mount.content.save_locally(ino)
    if not mount.content.is_spilled(ino):
        await mount.content.secure(ino)


@pytest.mark.trio
@pytest.mark.parametrize(("start", "limit"), [(0, 16 * MIB), (100 * MIB, 12 * MIB)], ids=["small", "large"])
async def test_closed_files_overdraw_the_spill_by_at_most_the_memory_while_uploads_fail(
    open_mount, start, limit
):
    async with open_mount(Budgets(dirty_bytes=8 * MIB, spill_bytes=16 * MIB, disk_cache_bytes=0)) as mount:
        mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
        with pytest.raises(CloudVergeError, match="no room anywhere"):
            for ino in range(INO, INO + 100):
                await mount.names.write(ino, start, bytes(MIB))
                await close(mount, ino)
                assert mount.content.is_spilled(ino)
        assert limit + 6 * MIB <= mount.content.pending_bytes <= limit + 8 * MIB


@pytest.mark.trio
async def test_a_file_that_is_overwritten_again_and_again_gets_no_more_than_the_overdraft(open_mount):
    async with open_mount(Budgets(spill_bytes=16 * MIB, disk_cache_bytes=0)) as mount:
        mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
        with pytest.raises(NoRoom, match="limit of unsent bytes"):
            for _ in range(40):
                await mount.names.write(INO, 0, bytes(8 * MIB))
                await close(mount, INO)
        assert sum(path.stat().st_size for path in mount.content.spill_files()) == 16 * MIB + OVERDRAFT_BYTES


async def accepted_writes(mount, seed, *, overdraws):
    """Which of some random saves and changes of the limit are accepted while no upload succeeds."""
    chance, accepted = random.Random(seed), []
    mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
    for ino in range(INO, INO + 12):
        if chance.random() < 0.2:
            mount.content.set_limits(Limits(unsent=chance.choice((1, 8)) * MIB))
        start = chance.choice((0, 100 * MIB))
        with suppress(CloudVergeError):
            for count in range(chance.randrange(1, 24)):
                await mount.names.write(ino, start + count * MIB // 4, bytes(MIB // 4))
        accepted.append(mount.content.dirty_size(ino)[0])
        mount.content.save_locally(ino)
        assert mount.content.is_spilled(ino) or not overdraws
    return accepted


@pytest.mark.trio
@pytest.mark.parametrize("seed", range(6))
async def test_an_overdraft_changes_nothing_for_later_writers(open_mount, tmp_path, monkeypatch, seed):
    budgets, found = Budgets(dirty_bytes=4 * MIB, spill_bytes=8 * MIB, disk_cache_bytes=0), []
    for name, seconds in (("SLOW_S", 0), ("STALL_S", 0.02), ("PATIENCE_S", 0.02)):
        monkeypatch.setattr(f"cloudverge_client.filedata.upload.backpressure.{name}", seconds)
    for size in (OVERDRAFT_BYTES, 0):
        monkeypatch.setattr("cloudverge_client.filedata.upload.spill.OVERDRAFT_BYTES", size)
        async with open_mount(budgets, tmp_path / str(size)) as mount:
            found.append(await accepted_writes(mount, seed, overdraws=bool(size)))
    assert found[0] == found[1]


@pytest.mark.trio
async def test_after_a_restart_an_overdraft_still_leaves_exactly_the_reserve_for_documents(open_mount):
    budgets = Budgets(dirty_bytes=8 * MIB, spill_bytes=16 * MIB, disk_cache_bytes=0)
    async with open_mount(budgets) as mount:
        mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
        for ino in range(INO, INO + 3):
            await mount.names.write(ino, 100 * MIB, bytes(6 * MIB))
            await close(mount, ino)
    journal, saved = mount.names.journal, []
    for ino in range(INO + 3, INO + 9):
        async with open_mount(budgets, journal=journal) as mount:
            mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
            mount.rights.contact.lapsed(LOST)
            with suppress(NoRoom):
                await mount.names.write(ino, 0, bytes(MIB))
                await close(mount, ino)
            saved.append(mount.content.is_dirty(ino))
        journal += mount.names.journal
    assert saved == [True] * 4 + [False] * 2


@pytest.mark.trio
@pytest.mark.parametrize("how", ["closed", "synced", "left open"])
async def test_a_large_file_that_was_written_online_leaves_the_reserve_for_documents_offline(open_mount, how):
    async with open_mount(Budgets(spill_bytes=16 * MIB, disk_cache_bytes=0)) as mount:
        mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
        for at in range(100 * MIB, 130 * MIB, MIB):
            await mount.names.write(INO, at, bytes(MIB))
        mount.rights.contact.lapsed(LOST)
        if how == "closed":
            await close(mount, INO)
        elif how == "synced":
            mount.content.keep(INO)
        for ino in range(INO + 1, INO + 5):
            await mount.names.write(ino, 0, bytes(MIB))
            await close(mount, ino)
        with pytest.raises(NoRoom, match="until the servers are back"):
            await mount.names.write(INO + 5, 0, bytes(MIB))
        assert all(map(mount.content.is_spilled, range(INO, INO + 5)))


@pytest.mark.parametrize("restarts", [False, True])
def test_uploaded_bytes_do_not_count_against_the_limit_although_their_segment_stays(tmp_path, restarts):
    spill, pieces = Spill(tmp_path, 16 * MIB, 0), [os.urandom(MIB - 1) for _ in range(16)]
    records = [spill.append(INO, 0, [piece]) for piece in pieces]
    if restarts:
        spill.close()
        spill = Spill(tmp_path, 16 * MIB, 0)
    spill.adopt(records[0])
    spill.adopt(records[1])
    spill.free(records[0])
    for record in records[2:]:
        if restarts:  # the replay has not read all records yet
            with pytest.raises(NoRoom):
                spill.check_room(MIB, Claim.SMALL)
        spill.adopt(record)
    for record in records[2::2]:
        spill.free(record)
    if restarts:
        spill.sweep()
    spill.check_room(7 * MIB, Claim.SMALL)
    with pytest.raises(NoRoom, match="limit of unsent bytes"):
        spill.check_room(9 * MIB, Claim.SMALL)
    assert spill.files()[0].stat().st_blocks * 512 < 9 * MIB
    is_whole = [spill.read(record) for record in records[1::2]] == pieces[1::2]
    assert is_whole


@pytest.mark.trio
async def test_committed_bytes_leave_the_spill_only_after_a_later_sync_of_the_journal(
    open_mount, monkeypatch
):
    monkeypatch.setattr("cloudverge_client.filedata.upload.spill.SEGMENT_BYTES", 4 * MIB)
    synced = trio.Semaphore(0)
    async with open_mount() as mount:
        mount.names.on_sync = synced.acquire
        mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
        for at in range(0, 12 * MIB, 4 * MIB):
            await mount.names.write(INO, at, bytes(4 * MIB))
        await close(mount, INO)
        counts = []
        for record in mount.names.journal[:2]:  # the second one is committed while the first sync runs
            mount.content.free(record)
            await trio.testing.wait_all_tasks_blocked()
        for _ in range(3):
            counts.append(len(mount.content.spill_files()))
            synced.release()
            await trio.testing.wait_all_tasks_blocked()
    assert counts == [3, 2, 1]


def test_a_restart_allows_no_new_overdraft_and_its_files_go_with_its_bytes(tmp_path, monkeypatch):
    monkeypatch.setattr("cloudverge_client.filedata.upload.spill.OVERDRAFT_BYTES", 2 * MIB)
    spill = Spill(tmp_path, 0, 0)
    record = spill.append(INO, 0, [bytes(2 * MIB)], is_overdraft=True)
    spill.close()
    again = Spill(tmp_path, 0, 0)
    again.adopt(record)
    again.sweep()
    with pytest.raises(NoRoom, match="limit of unsent bytes"):
        again.check_overdraft(1)
    again.free(record)
    again.check_overdraft(2 * MIB)
    assert not list(tmp_path.iterdir())


@pytest.mark.trio
async def test_an_overdraft_leaves_the_memory_when_the_limit_is_raised(open_mount, monkeypatch):
    monkeypatch.setattr("cloudverge_client.filedata.upload.backpressure.LOOK_AGAIN_S", 0)
    async with open_mount(Budgets(dirty_bytes=8 * MIB, spill_bytes=MIB, disk_cache_bytes=0)) as mount:
        mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
        await mount.names.write(INO, 0, bytes(8 * MIB))
        await close(mount, INO)
        with pytest.raises(CloudVergeError, match="no room anywhere"):
            await mount.names.write(INO + 1, 0, bytes(4 * MIB))
        mount.content.set_limits(Limits(unsent=64 * MIB))
        await mount.names.write(INO + 1, 0, bytes(4 * MIB))


def test_on_a_small_disk_an_overdraft_leaves_the_reserve_for_documents_but_no_more_than_the_disk(
    tmp_path, monkeypatch
):
    spill, size = Spill(tmp_path, GIB, 0), 16 * MIB + SPARE_BYTES
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=size - spill.size_bytes))
    monkeypatch.setattr("cloudverge_client.filedata.upload.spill.FREE_KNOWN_S", -1)
    spill.adopt(spill.append(INO, 0, [bytes(6 * MIB)]))
    spill.append(INO, 6 * MIB, [bytes(7 * MIB)], is_overdraft=True)
    spill.check_room(2 * MIB, Claim.SMALL)
    size -= MIB  # no margin is left for the journal, so only the close of an accepted write fits
    with pytest.raises(NoRoom, match="the disk is full"):
        spill.check_room(2 * MIB, Claim.SMALL)
    spill.append(INO, 13 * MIB, [bytes(2 * MIB)], is_overdraft=True)


@pytest.fixture
def disk(monkeypatch):
    """The cache disk, which is full until the test sets ``free``."""
    usage = SimpleNamespace(free=0)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    monkeypatch.setattr("cloudverge_client.filedata.upload.spill.FREE_KNOWN_S", -1)
    return usage


@pytest.mark.trio
async def test_on_a_full_disk_a_close_fails_if_the_upload_does_and_the_bytes_are_sent_later(open_mount, disk):
    async with open_mount() as mount:
        mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
        await mount.names.write(INO, 0, b"a document")
        with pytest.raises(NoRoom, match="the disk is full"):
            await close(mount, INO)
        mount.cluster.metaserver.refuse_allocate = None
        await mount.content.upload(INO)
        assert mount.names.durable_bytes(INO) == b"a document"


@pytest.mark.trio
@pytest.mark.parametrize("free", [0, GIB])
async def test_a_close_that_waits_on_a_full_disk_ends_when_the_servers_go_away(open_mount, disk, free):
    async def leave():
        await trio.testing.wait_all_tasks_blocked()
        disk.free = free
        mount.rights.contact.lapsed(LOST)

    async with open_mount() as mount, trio.open_nursery() as nursery:
        slow_down(mount, 3600)
        await mount.names.write(INO, 0, b"a document")
        nursery.start_soon(leave)
        with nullcontext() if free else pytest.raises(NoRoom, match="until the servers are back"):
            await close(mount, INO)
        assert mount.content.is_spilled(INO) == bool(free)


@pytest.mark.trio
async def test_a_large_file_leaves_memory_for_small_ones(open_mount):
    async with open_mount(Budgets(dirty_bytes=8 * MIB, spill_bytes=0, disk_cache_bytes=0)) as mount:
        mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
        with pytest.raises(Exception, match="no room anywhere"):
            for at in range(100 * MIB, 120 * MIB, MIB):
                await mount.names.write(INO, at, bytes(MIB))
        await mount.names.write(INO + 1, 0, bytes(MIB))


@pytest.mark.trio
async def test_the_disk_cache_gives_way_to_the_spill(open_mount, tmp_path, monkeypatch):
    blocks = tmp_path / "cache" / "blocks"
    blocks.mkdir(parents=True)
    for number in range(1, 9):
        (blocks / f"{number:08d}.blocks").write_bytes(bytes(MIB))

    def usage(_):
        return SimpleNamespace(
            free=42 * MIB - sum(each.stat().st_size for each in tmp_path.glob("cache/*/*"))
        )

    async with open_mount(Budgets()) as mount:
        await mount.content.evict(())  # waits for the index
        monkeypatch.setattr(shutil, "disk_usage", usage)
        monkeypatch.setattr("cloudverge_client.filedata.upload.spill.FREE_KNOWN_S", -1)
        await mount.names.write(INO, 0, bytes(3 * MIB))
        mount.content.save_locally(INO)
        assert mount.content.is_spilled(INO)
        assert 0 < len(list(blocks.iterdir())) < 8


@pytest.mark.trio
async def test_discarded_bytes_leave_the_disk_and_the_next_start_does_not_miss_them(tmp_path):
    spill, data = Spill(tmp_path, GIB, 0), os.urandom(MIB)
    records = [spill.append(INO, 0, [data]) for _ in range(8)]
    for record in records:
        spill.adopt(record)
    await spill.discard(records[:7])
    spill.free(records[0])  # its entry is committed later
    assert spill.size_bytes == MIB
    spill.close()
    again = Spill(tmp_path, GIB, 0)
    for record in records:
        again.adopt(record)
    assert [again.was_discarded(record) for record in records] == [True] * 7 + [False]
    again.sweep()
    assert (again.size_bytes, again.read(records[7])) == (MIB, data)
    again.free(records[7])
    assert not again.files()


@pytest.mark.trio
@pytest.mark.parametrize("how", ["overwritten", "cut", "emptied"])
async def test_offline_old_bytes_are_freed_after_a_sync_and_a_restart_has_the_new_ones(mounts, root, how):
    vfs = await mounts.start()
    ino, fh = await opened(mounts)
    mounts.meta.dead = vfs.content.fail_upload = True
    mounts.rights.contact.lapsed(LOST)
    for offset, data in ((0, b"first "), (6, b"second")):
        await vfs.write(fh, offset, data)
        await vfs.flush(fh)
    if how != "overwritten":
        await vfs.setattr(ino, SetattrRequest(size=6 if how == "cut" else 0), root)
    await vfs.write(fh, 4 if how != "emptied" else 0, b"12345678" if how != "cut" else b"1")
    synced = []

    async def sync():
        synced.append(set(mounts.disk.spill.values()))

    assert not await vfs.ledger.writes.free_covered(sync, least=1), "the new bytes are not spilled yet"
    await vfs.flush(fh)
    assert await vfs.ledger.writes.free_covered(sync, least=1)
    assert [b"second" in each for each in synced] == [True]
    assert b"second" not in mounts.disk.spill.values()
    assert (b"first " in mounts.disk.spill.values()) == (how != "emptied")
    expected = {"overwritten": b"firs12345678", "cut": b"firs1 ", "emptied": b"12345678"}[how]
    vfs = await mounts.again()
    assert await content_of(vfs, ino) == expected
    assert not vfs.status()["degraded"]
    await mounts.settle()
    assert contents_of(mounts.server, mounts.disk, ino) == expected
