"""Slow lines and the user's rates. The clock jumps whenever all tasks wait, so its seconds are those of the line."""

import itertools
import os
import shutil
from contextlib import asynccontextmanager, suppress
from functools import partialmethod
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from cloudverge_client.filedata.download.linespeed import AHEAD_S
from cloudverge_client.filedata.limits import MIB, Budgets, Limits
from cloudverge_protocol import codec
from cloudverge_protocol.messages import FrameType
from tests.client.filedata.conftest import INO, asked, name_file, store
from tests.client.filedata.fakecluster import FakeChunkserver

pytestmark = pytest.mark.trio
KIB = 1024
PACKET_BYTES = 64 * KIB
RATE = 500 * KIB
both = pytest.mark.parametrize("confined", [False, True], ids=["a space", "a granted folder"])


@pytest.fixture
def clock():
    return trio.testing.MockClock(autojump_threshold=0.001)  # real sockets need a moment


class Line:
    """All connections of one direction share it."""

    def __init__(self, bytes_per_s):
        self._bytes_per_s, self._busy = bytes_per_s, trio.Lock()

    async def carry(self, count):
        async with self._busy:
            await trio.sleep(count / self._bytes_per_s)


def slow_uploads(monkeypatch, bytes_per_s):
    line, receive = Line(bytes_per_s), trio.SocketStream.receive_some

    async def receive_slowly(stream, _most=None):
        packet = await receive(stream, PACKET_BYTES)
        await line.carry(len(packet))
        return packet

    monkeypatch.setattr(trio.SocketStream, "receive_some", receive_slowly)


def slow_downloads(monkeypatch, bytes_per_s):
    async def answer(_server, line, stream, lock, frame, reply):
        data = codec.encode_reply(frame.type, frame.request_id, reply[0], len(reply[1])) + bytes(reply[1])
        async with lock:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                for at in range(0, len(data), PACKET_BYTES):
                    await line.carry(len(data[at : at + PACKET_BYTES]))
                    await stream.send_all(data[at : at + PACKET_BYTES])

    monkeypatch.setattr(FakeChunkserver, "_answer", partialmethod(answer, Line(bytes_per_s)))


async def copy(mount, data, ino=INO):
    for at in range(0, len(data), MIB):
        await mount.names.write(ino, at, data[at : at + MIB])


@pytest.mark.parametrize("bits_per_s", [2_000_000, 500_000])
async def test_fsync_of_a_large_file_succeeds_on_a_slow_line_and_sends_each_byte_once(
    clock, open_mount, monkeypatch, bits_per_s
):
    slow_uploads(monkeypatch, bits_per_s / 8)
    async with open_mount() as mount:
        data = os.urandom(12 * MIB)
        await copy(mount, data)
        await mount.content.upload(INO)
        assert mount.names.durable_bytes(INO) == data
        stored = [chunk for each in mount.cluster.chunkservers.values() for chunk in each.chunks.values()]
        assert sum(map(len, stored)) == 2 * len(data)


async def test_on_a_slow_line_a_copy_goes_to_the_spill_and_a_save_does_not_wait_for_it(
    clock, open_mount, monkeypatch
):
    slow_uploads(monkeypatch, 2.5e6)
    async with open_mount(Budgets(dirty_bytes=8 * MIB, disk_cache_bytes=0)) as mount:
        await copy(mount, bytes(24 * MIB))
        sent = mount.content.progress
        assert sent < 4 * MIB
        await mount.names.write(INO + 1, 0, b"a document")
        assert mount.content.progress == sent


async def test_with_a_full_spill_a_copy_waits_for_the_line_without_an_error(clock, open_mount, monkeypatch):
    slow_uploads(monkeypatch, 250e3)
    async with open_mount(Budgets(dirty_bytes=4 * MIB, spill_bytes=8 * MIB, disk_cache_bytes=0)) as mount:
        data = os.urandom(16 * MIB)
        await copy(mount, data)
        await mount.content.upload(INO)
        assert mount.names.durable_bytes(INO) == data


async def save(mount, ino, size, piece_bytes, start=0):
    for at in range(start, start + size, piece_bytes):
        await mount.names.write(ino, at, os.urandom(piece_bytes))
    mount.content.save_locally(ino)


@asynccontextmanager
async def beside_a_copy(open_mount, file_bytes, piece_bytes, start, programs=1, memory=8 * MIB):
    """A mount whose spill and memory are full, because an endless copy is faster than the uploads."""

    inos = itertools.count(INO + 100)

    async def copy_for_ever():
        for ino in inos:
            await save(mount, ino, file_bytes, piece_bytes, start)

    budgets, limits = Budgets(dirty_bytes=memory, disk_cache_bytes=0), Limits(unsent=8 * MIB, upload=RATE)
    async with open_mount(budgets, limits=limits) as mount, trio.open_nursery() as nursery:
        for _ in range(programs):
            nursery.start_soon(copy_for_ever)
        await trio.sleep(24 * MIB / RATE)
        yield mount
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("copied_bytes", "copy_start", "piece_bytes", "start"),
    [
        pytest.param(256 * KIB, 0, MIB, 0, id="large writes beside small files"),
        pytest.param(256 * KIB, 0, MIB, 100 * MIB, id="a large file beside small files"),
        pytest.param(256 * KIB, 0, 16 * KIB, 100 * MIB, id="small writes to a large file beside small files"),
        pytest.param(512 * KIB, 0, 16 * KIB, 0, id="small writes beside larger ones"),
        pytest.param(128 * KIB, 100 * MIB, MIB, 100 * MIB, id="a large file beside other large files"),
    ],
)
async def test_at_the_limit_a_save_gets_its_share_of_the_uploads_beside_an_endless_copy(
    clock, open_mount, copied_bytes, copy_start, piece_bytes, start
):
    async with beside_a_copy(open_mount, copied_bytes, copied_bytes, copy_start) as mount:
        with trio.move_on_after(16 * MIB / RATE) as waited:
            await save(mount, INO, 2 * MIB, piece_bytes, start)
        assert not waited.cancelled_caught


async def test_at_the_limit_a_write_of_more_than_the_memory_gets_its_turn_among_several_programs(
    clock, open_mount
):
    async with beside_a_copy(open_mount, 256 * KIB, 256 * KIB, 0, programs=3, memory=2 * MIB) as mount:
        with trio.move_on_after(32 * MIB / RATE) as waited:
            await save(mount, INO, 6 * MIB, 3 * MIB)
        assert not waited.cancelled_caught


async def test_at_the_limit_other_open_files_do_not_keep_the_memory_of_a_large_one(clock, open_mount):
    async with beside_a_copy(open_mount, 256 * KIB, 256 * KIB, 0) as mount:
        with trio.fail_after(32 * MIB / RATE):
            for ino in range(INO, INO + 4):
                await mount.names.write(ino, 100 * MIB, os.urandom(768 * KIB))
            await save(mount, INO + 4, 2 * MIB, MIB, 100 * MIB)
        assert not any(map(mount.content.is_dirty, range(INO, INO + 4)))


async def test_at_the_limit_small_writes_do_not_queue_behind_many_programs_and_memory_stays_bounded(
    clock, open_mount
):
    async with beside_a_copy(open_mount, 768 * KIB, 384 * KIB, 0, programs=32) as mount:
        for ino in range(INO, INO + 8):
            before = mount.content.progress
            await save(mount, ino, 40 * KIB, 4 * KIB)
            assert mount.content.progress - before < 2 * MIB
            assert mount.content._budget.held_bytes <= 10 * MIB
            await trio.sleep(3)


async def test_at_the_limit_an_fsync_does_not_wait_for_the_closed_files_of_a_copy(clock, open_mount):
    async with beside_a_copy(open_mount, 256 * KIB, 256 * KIB, 0) as mount:
        await mount.names.write(INO, 0, b"a document")
        before = mount.content.progress
        await mount.content.upload(INO)
        assert mount.content.progress - before < 2 * MIB


async def test_at_the_limit_documents_do_not_wait_behind_the_writes_of_a_large_copy(clock, open_mount):
    async with beside_a_copy(open_mount, 1024 * MIB, MIB, 100 * MIB) as mount:
        before = mount.content.progress
        await save(mount, INO, 2 * MIB, 64 * KIB)
        assert mount.content.progress == before


async def test_a_close_on_a_full_disk_ends_once_that_has_space_and_does_not_wait_for_the_whole_upload(
    clock, open_mount, monkeypatch
):
    async def free_the_disk():
        await trio.sleep(5)
        disk.free = 1 << 40

    disk = SimpleNamespace(free=0)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)
    monkeypatch.setattr("cloudverge_client.filedata.upload.spill.FREE_KNOWN_S", -1)
    slow_uploads(monkeypatch, 250e3)
    async with open_mount() as mount, trio.open_nursery() as nursery:
        await copy(mount, os.urandom(16 * MIB))
        mount.content.save_locally(INO)
        nursery.start_soon(free_the_disk)
        await mount.content.secure(INO)
        assert mount.content.is_spilled(INO)
        assert 0 < mount.content.progress < 8 * MIB


@both
async def test_a_seek_drops_the_read_ahead_of_the_old_position(clock, open_mount, monkeypatch, confined):
    slow_downloads(monkeypatch, 2.5e6)
    async with open_mount(confined=confined) as mount:
        data = os.urandom(24 * MIB)
        store(mount, data)
        name_file(mount, (0, len(data), 0))
        for at in [*range(0, 14 * MIB, 128 * KIB), *range(22 * MIB, 23 * MIB, 128 * KIB)]:
            assert await mount.names.read(INO, at, 128 * KIB) == data[at : at + 128 * KIB]
        assert max(end for start, end in asked(mount) if start < 22 * MIB) <= 16 * MIB


@both
@pytest.mark.parametrize("extent_bytes", [24 * MIB, 1536 * KIB], ids=["one extent", "many extents"])
async def test_a_stream_on_a_slow_network_does_not_wait_behind_its_own_read_ahead(
    clock, open_mount, monkeypatch, confined, extent_bytes
):
    slow_downloads(monkeypatch, 1e6)
    async with open_mount(confined=confined) as mount:
        data, waits_s = os.urandom(24 * MIB), []
        store(mount, data)
        name_file(mount, *[(at, extent_bytes, at) for at in range(0, len(data), extent_bytes)])
        for at in range(0, len(data), 128 * KIB):
            began = trio.current_time()
            assert await mount.names.read(INO, at, 128 * KIB) == data[at : at + 128 * KIB]
            waits_s.append(trio.current_time() - began)
        # The first requests are large and overtake each other, because the speed is not known yet.
        assert max(waits_s[len(waits_s) // 2 :]) < AHEAD_S / 2


@both
async def test_a_step_back_on_a_slow_network_does_not_wait_behind_the_read_ahead_of_later_bytes(
    clock, open_mount, monkeypatch, confined
):
    slow_downloads(monkeypatch, 1e6)
    async with open_mount(confined=confined) as mount:
        data = os.urandom(24 * MIB)
        store(mount, data)
        name_file(mount, (0, len(data), 0))
        for at in [*range(0, 6 * MIB, 128 * KIB), *range(16 * MIB, 17 * MIB + 512 * KIB, 128 * KIB)]:
            await mount.names.read(INO, at, 128 * KIB)
        at, began = 16 * MIB - 256 * KIB, trio.current_time()  # as a player looks for a key frame
        assert await mount.names.read(INO, at, 128 * KIB) == data[at : at + 128 * KIB]
        assert trio.current_time() - began < AHEAD_S / 2


@both
async def test_two_programs_that_read_one_file_at_two_places_both_get_their_bytes(
    clock, open_mount, monkeypatch, confined
):
    slow_downloads(monkeypatch, 1e6)

    async def read_from(start, size):
        for at in range(start, start + 3 * MIB, size):
            assert await mount.names.read(INO, at, size) == data[at : at + size]

    async with open_mount(confined=confined) as mount, trio.open_nursery() as nursery:
        data = os.urandom(12 * MIB)
        store(mount, data)
        name_file(mount, (0, len(data), 0))
        nursery.start_soon(read_from, 0, MIB)
        await trio.sleep(1.5)
        nursery.start_soon(read_from, 8 * MIB, 128 * KIB)


async def test_uploads_keep_to_the_lowest_rate_until_it_is_lifted(clock, open_mount):
    async with open_mount(limits=Limits(upload=16 * KIB)) as mount:
        data, began = os.urandom(MIB), trio.current_time()
        await copy(mount, data)
        await mount.content.upload(INO)
        assert trio.current_time() - began >= 63
        assert mount.names.durable_bytes(INO) == data
        offsets = sorted(each.offset for each in mount.cluster.appends())
        assert max(map(int.__sub__, offsets[1:], offsets, strict=False)) <= 16 * KIB
        mount.content.set_limits(Limits())
        before = len(offsets)
        await copy(mount, data, INO + 1)
        await mount.content.upload(INO + 1)
        assert len(mount.cluster.appends()) - before < 16


@both
async def test_reads_keep_to_the_lowest_rate_in_single_blocks(clock, open_mount, confined):
    async with open_mount(confined=confined, limits=Limits(download=16 * KIB)) as mount:
        data, began = os.urandom(MIB), trio.current_time()
        store(mount, data)
        name_file(mount, (0, len(data), 0))
        assert await mount.names.read(INO) == data
        assert trio.current_time() - began >= 59
        assert [end - start for start, end in asked(mount)] == [64 * KIB] * 16
        assert not [kind for kind, _ in mount.cluster.metaserver.served if kind is FrameType.DAMAGE]
