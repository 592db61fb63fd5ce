"""The spill file: bytes of closed files survive a kill of the mount, and committed bytes are removed."""

import os
import shutil
from types import SimpleNamespace

import pytest
import trio

from cloudverge_client.filedata.interface import Spilled
from cloudverge_client.filedata.limits import Budgets
from cloudverge_client.filedata.upload.spill import Spill
from cloudverge_protocol.errors import ChunkFault, Code, NoRoom
from tests.fixtures.waiting import until

pytestmark = pytest.mark.trio

INO = 2000


def spilled(mount):
    return [line for line in mount.names.journal if isinstance(line, Spilled)]


async def test_bytes_of_closed_files_survive_a_kill_and_are_uploaded_later(open_mount, tmp_path):
    data = os.urandom(2_500_000)
    async with open_mount() as mount:
        mount.cluster.metaserver.refuse_allocate = Code.UNAVAILABLE
        await mount.names.write(INO, 0, data)
        mount.content.save_locally(INO)
        journal = spilled(mount)
    async with open_mount(journal=journal) as mount:
        assert mount.lost == {}
        mount.names.size[INO] = len(data)
        assert await mount.names.read(INO) == data
        await mount.content.upload(INO)
        assert mount.names.durable_bytes(INO) == data


async def test_damaged_spill_bytes_are_reported_and_other_files_are_uploaded(open_mount, tmp_path):
    async with open_mount() as mount:
        mount.cluster.metaserver.refuse_allocate = Code.UNAVAILABLE
        await mount.names.write(INO, 0, b"a" * 1000)
        await mount.names.write(INO + 1, 0, b"b" * 1000)
        mount.content.save_locally(INO)
        mount.content.save_locally(INO + 1)
        journal = spilled(mount)
    path = next((tmp_path / "cache" / "spill").iterdir())
    content = bytearray(path.read_bytes())
    content[500] ^= 1
    path.write_bytes(content)
    async with open_mount(journal=journal) as mount:
        assert set(mount.lost) == {INO}
        mount.names.size = {INO: 1000, INO + 1: 1000}
        await mount.content.upload(INO + 1)
        assert mount.names.durable_bytes(INO + 1) == b"b" * 1000
        with pytest.raises(ChunkFault):
            await mount.content.upload(INO)
        with pytest.raises(ChunkFault):
            await mount.names.read(INO)
        mount.content.drop(INO)
        assert not mount.content.is_dirty(INO)


async def test_a_kill_does_not_undo_a_truncation_after_a_close(open_mount):
    async with open_mount() as mount:
        mount.cluster.metaserver.refuse_allocate = Code.UNAVAILABLE
        await mount.names.write(INO, 0, b"a" * 1000)
        mount.content.save_locally(INO)
        mount.names.truncate(INO, 100)
        journal = spilled(mount)
        assert journal[-1].forgets
    async with open_mount(journal=journal) as mount:
        mount.names.size[INO] = 1000
        assert await mount.names.read(INO) == b"a" * 100 + bytes(900)


async def test_a_truncation_that_the_journal_cannot_store_leaves_no_empty_dirty_file(open_mount, monkeypatch):
    def full(_):
        raise NoRoom(Code.NO_SPACE, "the disk of the journal is full")

    async with open_mount() as mount:
        mount.cluster.metaserver.refuse_allocate = Code.UNAVAILABLE
        await mount.names.write(INO, 0, b"a" * 1000)
        mount.content.save_locally(INO)
        monkeypatch.setattr(mount.content._keeper, "_log_spill", full)
        with pytest.raises(NoRoom):
            mount.content.cut(INO, 0)
        assert mount.content.pending_files == 0


async def test_a_kill_does_not_undo_a_hole_after_a_close(open_mount):
    async with open_mount() as mount:
        mount.cluster.metaserver.refuse_allocate = Code.UNAVAILABLE
        await mount.names.write(INO, 0, b"a" * 1000)
        mount.content.save_locally(INO)
        mount.names.punch(INO, 100, 900)
        journal = spilled(mount)
        assert (journal[-1].forgets, journal[-1].offset, journal[-1].end) == (True, 100, 900)
    async with open_mount(journal=journal) as mount:
        mount.names.size[INO] = 1000
        assert await mount.names.read(INO) == b"a" * 100 + bytes(800) + b"a" * 100


async def test_spilled_bytes_are_removed_only_when_their_write_is_committed(open_mount, tmp_path):
    async with open_mount() as mount:
        await mount.names.write(INO, 0, os.urandom(5 << 20))
        mount.content.save_locally(INO)
        await mount.content.upload(INO)
        _, _, through = [line for line in mount.names.journal if isinstance(line, tuple)][-1]
        assert through >= spilled(mount)[-1].number
        files = list((tmp_path / "cache" / "spill").iterdir())
        assert files
        for record in spilled(mount):
            mount.content.free(record)
        await until(lambda: not any(path.exists() for path in files))


async def test_closed_files_free_their_memory_when_it_is_needed(open_mount, steady_clock):
    budgets = Budgets(dirty_bytes=1 << 20, disk_cache_bytes=0)
    async with open_mount(budgets) as mount:
        mount.cluster.metaserver.refuse_allocate = Code.UNAVAILABLE
        files = {INO + n: os.urandom(100_000) for n in range(40)}
        with trio.fail_after(3):
            for ino, data in files.items():
                await mount.names.write(ino, 0, data)
                mount.content.save_locally(ino)
                assert mount.content._budget.held_bytes <= 1 << 20
        for ino, data in files.items():
            assert await mount.names.read(ino) == data
        mount.cluster.metaserver.refuse_allocate = None
        await mount.content.upload_all()
        for ino, data in files.items():
            assert mount.names.durable_bytes(ino) == data


async def test_on_a_full_cache_disk_a_close_uploads_the_bytes_instead(open_mount, monkeypatch):
    def full(*_, **_options):
        raise NoRoom(Code.NO_SPACE, "the cache disk is full")

    async with open_mount() as mount:
        monkeypatch.setattr(Spill, "append", full)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
        await mount.names.write(INO, 0, b"abc")
        mount.content.save_locally(INO)
        assert [note.endswith("disk is full") for note in mount.content.notes] == [True]
        await mount.content.secure(INO)
        assert mount.names.durable_bytes(INO) == b"abc"


async def test_closed_bytes_leave_room_on_the_disk_for_the_journal(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=(32 << 20) + 10))
    spill = Spill(tmp_path, 1 << 30, 1)
    spill.append(INO, 0, [bytes(10)])
    with pytest.raises(NoRoom):
        spill.append(INO, 10, [bytes(11)])


def kept(spill, ino, data):
    record = spill.append(ino, 0, [data])
    spill.adopt(record)
    return record


async def test_segments_without_needed_records_are_removed(tmp_path):
    spill = Spill(tmp_path, 1 << 40, 0)
    records = [kept(spill, number, os.urandom(1 << 20)) for number in range(100)]
    assert {record.segment for record in records} == {1, 2}
    for record in records[:64]:
        spill.free(record)
    assert [path.name for path in tmp_path.iterdir()] == ["00000002.spill"]
    assert spill.read(records[70])
    spill.close()


async def test_a_replay_keeps_segments_that_later_records_may_need(tmp_path):
    spill = Spill(tmp_path, 1 << 40, 0)
    first = kept(spill, INO, b"committed before the kill")
    second = kept(spill, INO + 1, b"closed, not committed")
    spill.close()
    again = Spill(tmp_path, 1 << 40, 0)
    again.adopt(first)
    again.free(first)
    again.adopt(second)
    again.sweep()
    assert again.read(second) == b"closed, not committed"
    again.free(second)
    assert not list(tmp_path.glob("*.spill")), "segments without needed records are removed after the replay"


async def test_a_new_start_never_reuses_a_segment_number(tmp_path):
    spill = Spill(tmp_path, 1 << 40, 0)
    first = kept(spill, 1, b"abc")
    spill.close()
    again = Spill(tmp_path, 1 << 40, 0)
    again.adopt(first)
    second = kept(again, 1, b"def")
    assert second.segment > first.segment
    assert second.number > first.number
    assert again.read(first) == b"abc"
    again.close()
