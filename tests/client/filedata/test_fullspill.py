"""The limit of the spill, its reserve for small files, and freeing bytes without the servers."""

import os
import shutil
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from cloudverge_client.filedata.limits import MIB, Budgets
from cloudverge_client.filedata.upload.spill import Spill
from cloudverge_client.filedata.upload.spillroom import Claim, allowed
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


async def close_at_the_limit(mount, megabytes):
    """Write a part of a large file, for which a limit of 8 MiB leaves 6 MiB, and close it as ``Files.flush`` does."""
    await mount.names.write(INO, 100 * MIB, os.urandom(megabytes * MIB))
    mount.content.save_locally(INO)
    assert not mount.content.is_spilled(INO)
    await mount.content.secure(INO)


@pytest.mark.trio
async def test_a_close_waits_for_the_upload_of_bytes_that_the_spill_refuses(open_mount):
    async with open_mount(Budgets(spill_bytes=8 * MIB, disk_cache_bytes=0)) as mount:
        await close_at_the_limit(mount, 7)
        assert not mount.content.is_dirty(INO)


@pytest.mark.trio
async def test_a_close_uses_the_reserve_of_the_spill_if_uploads_fail(open_mount):
    async with open_mount(Budgets(spill_bytes=8 * MIB, disk_cache_bytes=0)) as mount:
        mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
        await close_at_the_limit(mount, 7)
        assert mount.content.is_spilled(INO)
        assert mount.content.is_dirty(INO)


@pytest.mark.trio
async def test_a_close_fails_if_nothing_takes_its_bytes_and_they_are_uploaded_later(open_mount):
    async with open_mount(Budgets(spill_bytes=8 * MIB, disk_cache_bytes=0)) as mount:
        mount.cluster.metaserver.refuse_allocate = Code.FORBIDDEN
        with pytest.raises(CloudVergeError, match="no room anywhere"):
            await close_at_the_limit(mount, 9)
        mount.cluster.metaserver.refuse_allocate = None
        await mount.content.upload(INO)
        assert mount.names.journaled_size(INO) == 109 * MIB


@pytest.mark.trio
@pytest.mark.parametrize(("megabytes", "fits"), [(7, True), (9, False)])
async def test_a_waiting_close_ends_when_the_servers_go_away(open_mount, megabytes, fits):
    async def leave():
        await trio.testing.wait_all_tasks_blocked()
        mount.rights.contact.lapsed(LOST)

    budgets = Budgets(spill_bytes=8 * MIB, disk_cache_bytes=0)
    async with open_mount(budgets) as mount, trio.open_nursery() as nursery:
        slow_down(mount, 3600)
        nursery.start_soon(leave)
        with nullcontext() if fits else pytest.raises(NoRoom, match="until the servers are back"):
            await close_at_the_limit(mount, megabytes)
        assert mount.content.is_spilled(INO) == fits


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
