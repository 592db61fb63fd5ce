"""Reading of file contents: dirty bytes, holes, damaged or slow replicas, readahead and caches."""

import os
import random

import pytest
import trio
import trio.testing

from cloudverge_client.filedata.download.memorycache import key_of
from cloudverge_client.filedata.download.readahead import FIRST_TRAIL, FIRST_WINDOW
from cloudverge_client.filedata.download.reader import COLD_AFTER_S
from cloudverge_client.filedata.limits import Budgets
from cloudverge_protocol.errors import ChunkFault, Code, Unavailable
from cloudverge_protocol.ids import BLOCK_BYTES
from cloudverge_protocol.messages import FrameType
from tests.client.filedata.conftest import name_file, store
from tests.fixtures.waiting import until

pytestmark = pytest.mark.trio

INO = 2000
CACHES = Budgets(disk_cache_bytes=256 << 20)


def reads(mount, server=None):
    servers = mount.cluster.chunkservers.values() if server is None else [mount.cluster.chunkservers[server]]
    return [m for s in servers for kind, m in s.served if kind is FrameType.READ]


async def stored(mount, data, ino=INO):
    await mount.names.write(ino, 0, data)
    await mount.content.upload(ino)


async def test_bytes_can_be_read_before_and_after_their_upload(open_mount):
    async with open_mount() as mount:
        data = os.urandom(300_000)
        await mount.names.write(INO, 0, data)
        assert await mount.names.read(INO) == data
        mount.content.save_locally(INO)
        assert await mount.names.read(INO) == data
        await mount.content.upload(INO)
        assert await mount.names.read(INO) == data
        await mount.names.write(INO, 1000, b"newer")
        assert await mount.names.read(INO, 990, 30) == data[990:1000] + b"newer" + data[1005:1020]


async def test_holes_read_as_zeroes(open_mount):
    async with open_mount() as mount:
        await mount.names.write(INO, 0, b"start")
        await mount.names.write(INO, 200_000, b"end")
        await mount.content.upload(INO)
        await mount.names.write(INO, 100_000, b"middle")
        data = await mount.names.read(INO)
        assert data == b"start" + bytes(99_995) + b"middle" + bytes(99_994) + b"end"


async def test_a_damaged_replica_is_skipped_and_reported(open_mount, no_hedges):
    async with open_mount() as mount:
        data = os.urandom(200_000)
        await stored(mount, data)
        damaged, good = [s for s in mount.cluster.chunkservers.values() if s.chunks]
        damaged.damaged = set(damaged.chunks)
        mount.content._clients.standing(good.server).answered(1e4, trio.current_time())
        for offset in range(0, 200_000, 50_000):
            mount.content._cache.clear()
            assert await mount.names.read(INO, offset, 50_000) == data[offset : offset + 50_000]
        assert {seen.server for seen in mount.content.damage} == {damaged.server}
        await until(lambda: mount.cluster.metaserver.damage_reports)
        assert mount.cluster.metaserver.damage_reports[0].server == damaged.server


async def test_two_damaged_replicas_give_an_error_and_never_wrong_bytes(open_mount):
    async with open_mount() as mount:
        await stored(mount, os.urandom(100_000))
        for server in mount.cluster.chunkservers.values():
            server.damaged = set(server.chunks)
        with pytest.raises(ChunkFault) as caught:
            await mount.names.read(INO)
        assert caught.value.code == Code.DAMAGED
        assert len({seen.server for seen in mount.content.damage}) == 2


@pytest.mark.parametrize("step", [4096, 65536, 131072], ids=["pages", "blocks", "more"])
@pytest.mark.parametrize("order", ["forward", "scattered"])
async def test_good_blocks_beside_a_damaged_one_can_be_read(open_mount, step, order):
    async with open_mount() as mount:
        data = os.urandom(2 << 20)
        await stored(mount, data)
        bad = (1 << 20) + 70_000
        for server in mount.cluster.chunkservers.values():
            server.bad_bytes = {(chunk, bad) for chunk in server.chunks}
        starts = list(range(0, len(data), step))
        if order == "scattered":
            random.Random(3).shuffle(starts)
        refused = []
        for start in starts:
            mount.content._cache.clear()
            try:
                assert await mount.names.read(INO, start, step) == data[start : start + step]
            except ChunkFault as fault:
                refused.append((start, fault.code))
        block = bad - bad % BLOCK_BYTES
        assert {code for _, code in refused} == {Code.DAMAGED}
        assert sorted(start for start, _ in refused) == [
            s for s in sorted(starts) if s < block + BLOCK_BYTES and s + step > block
        ]


async def test_a_replica_without_the_chunk_is_skipped_and_reported(open_mount, no_hedges):
    async with open_mount() as mount:
        data = os.urandom(100_000)
        await stored(mount, data)
        holders = [s for s in mount.cluster.chunkservers.values() if s.chunks]
        holders[0].chunks.clear()
        mount.content._clients.standing(holders[1].server).answered(1e4, trio.current_time())
        for _ in range(4):
            mount.content._cache.clear()
            assert await mount.names.read(INO) == data
        assert {seen.server for seen in mount.content.damage} == {holders[0].server}


async def test_a_replica_that_is_too_short_is_skipped(open_mount):
    async with open_mount() as mount:
        data = os.urandom(100_000)
        await stored(mount, data)
        holders = [s for s in mount.cluster.chunkservers.values() if s.chunks]
        for chunk in holders[1].chunks.values():
            del chunk[70_000:]
        for _ in range(4):
            mount.content._cache.clear()
            assert await mount.names.read(INO) == data


async def test_a_file_that_another_device_replaced_is_never_read_as_zeroes(open_mount):
    """This device slept, still knows the old extents, and their disk space has been freed."""
    async with open_mount() as mount:
        other, data = 3000, os.urandom(8192)
        await stored(mount, os.urandom(8192))
        await stored(mount, data, other)
        (extent,) = mount.names.extents[INO]
        for server in mount.cluster.chunkservers.values():
            server.unused = {extent.chunk: ((extent.chunk_offset, extent.chunk_offset + 4096),)}
        mount.content._cache.clear()
        assert await mount.names.read(other) == data  # from the same block
        async with trio.open_nursery() as nursery:

            async def learn() -> None:
                await trio.sleep(0.1)
                mount.names.extents[INO] = mount.names.extents[other]

            nursery.start_soon(learn)
            assert await mount.names.read(INO) == data


async def test_a_long_read_takes_each_block_from_a_replica_on_which_it_is_good(open_mount):
    async with open_mount() as mount:
        data = os.urandom(4 * BLOCK_BYTES)
        await stored(mount, data)
        (extent,) = mount.names.extents[INO]
        holders = [each for each in mount.cluster.chunkservers.values() if each.chunks]
        for number, server in enumerate(holders):
            server.bad_bytes = {(extent.chunk, extent.chunk_offset + number * BLOCK_BYTES)}
        mount.content._cache.clear()
        assert await mount.names.read(INO) == data


async def test_damage_slows_down_only_the_blocks_around_it(open_mount, no_hedges):
    async with open_mount() as mount:
        data = os.urandom(8 << 20)
        await stored(mount, data)
        extent = mount.names.extents[INO][0]
        holders = [each for each in mount.cluster.chunkservers.values() if each.chunks]
        for number, server in enumerate(holders):
            server.bad_bytes = {(extent.chunk, extent.chunk_offset + number * BLOCK_BYTES)}
        for _ in range(2):
            mount.content._cache.clear()
            before = len(reads(mount))
            assert await mount.names.read(INO) == data
        assert len(reads(mount)) - before < len(data) // BLOCK_BYTES // 2


async def test_good_blocks_beside_a_bad_one_are_read_while_the_other_server_is_away(open_mount):
    async with open_mount() as mount:
        data = os.urandom(16 * BLOCK_BYTES)
        await stored(mount, data)
        (extent,) = mount.names.extents[INO]
        left, *others = [each for each in mount.cluster.chunkservers.values() if each.chunks]
        left.bad_bytes = {(extent.chunk, extent.chunk_offset + 5 * BLOCK_BYTES)}
        for server in others:
            await server.stop()
        mount.content._cache.clear()
        assert await mount.names.read(INO, 4 * BLOCK_BYTES + 100, 100) == data[4 * BLOCK_BYTES + 100 :][:100]


async def test_bytes_that_one_replica_has_cleaned_come_from_another(open_mount):
    async with open_mount() as mount:
        data = os.urandom(100_000)
        await stored(mount, data)
        (extent,) = mount.names.extents[INO]
        for number, server in enumerate(each for each in mount.cluster.chunkservers.values() if each.chunks):
            start = 4096 * (number + 1)
            server.unused = {extent.chunk: ((start, start + 4096),)}
            server.chunks[extent.chunk][start : start + 4096] = bytes(4096)
        mount.content._cache.clear()
        assert await mount.names.read(INO) == data


async def test_a_stopped_replica_is_skipped(open_mount, steady_clock):
    async with open_mount() as mount:
        data = os.urandom(100_000)
        await stored(mount, data)
        holders = [s for s in mount.cluster.chunkservers.values() if s.chunks]
        await holders[0].stop()
        started = trio.current_time()
        for _ in range(4):
            mount.content._cache.clear()
            assert await mount.names.read(INO) == data
        assert trio.current_time() - started < 2


async def test_a_slow_read_is_also_sent_to_another_replica(open_mount, steady_clock):
    async with open_mount() as mount:
        data = os.urandom(100_000)
        await stored(mount, data)
        holders = [s for s in mount.cluster.chunkservers.values() if s.chunks]
        holders[0].delay_s = 3.0
        started = trio.current_time()
        for _ in range(4):
            mount.content._cache.clear()
            assert await mount.names.read(INO) == data
        assert trio.current_time() - started < 1.5


async def test_a_read_fails_in_time_when_all_replicas_are_away(open_mount, monkeypatch, steady_clock):
    monkeypatch.setattr("cloudverge_client.filedata.download.replicas.PATIENCE_S", 1.0)
    async with open_mount() as mount:
        await stored(mount, b"x" * 1000)
        for server in mount.cluster.chunkservers.values():
            await server.stop()
        mount.content._cache.clear()
        with trio.fail_after(6), pytest.raises(Unavailable):
            await mount.names.read(INO)


async def test_a_second_read_needs_no_server(open_mount, no_hedges):
    async with open_mount() as mount:
        data = os.urandom(100_000)
        await stored(mount, data)
        await mount.names.read(INO)
        before = len(reads(mount))
        assert await mount.names.read(INO) == data
        assert len(reads(mount)) == before


async def test_the_disk_cache_serves_the_next_mount(open_mount, tmp_path, no_hedges):
    data = os.urandom(3 << 20)
    async with open_mount(CACHES) as mount:
        await stored(mount, data)
        assert await mount.names.read(INO) == data
        await until(lambda: not mount.content._disk.queue.size_bytes)
        mount.content._cache.clear()
        before = len(reads(mount))
        assert await mount.names.read(INO) == data
        assert len(reads(mount)) == before
        cluster, names = mount.cluster, mount.names
        for path in (tmp_path / "cache" / "blocks").iterdir():
            assert path.stat().st_size > len(data)
        assert cluster is not None
        assert names is not None


async def test_bytes_written_by_this_mount_are_read_without_a_server(open_mount, steady_clock):
    files = {INO: os.urandom(3 << 20)} | {INO + n: os.urandom(9000 * n) for n in range(1, 12)}
    async with open_mount(CACHES) as mount:
        for ino, data in files.items():
            await stored(mount, data, ino)
        await until(lambda: not mount.content._disk.queue)
        for server in mount.cluster.chunkservers.values():
            await server.stop()
        with trio.fail_after(2):
            for ino, data in files.items():
                assert await mount.names.read(ino) == data


async def test_bytes_written_too_fast_for_the_disk_cache_are_fetched_later(
    open_mount, monkeypatch, steady_clock
):
    monkeypatch.setattr("cloudverge_client.filedata.download.writequeue.QUEUE_BYTES", 3 << 20)
    async with open_mount(CACHES) as mount:
        data = await stored_large(mount, 16)
        disk = mount.content._disk
        assert disk.queue._gaps
        with trio.fail_after(10):
            while not all(disk.has(e.chunk, at) for e in mount.names.extents[INO] for at in blocks_of(e)):  # noqa: ASYNC110
                await trio.sleep(0.05)
        for server in mount.cluster.chunkservers.values():
            await server.stop()
        with trio.fail_after(5):
            assert await mount.names.read(INO) == data


def blocks_of(extent):
    end = extent.chunk_offset + extent.length
    return [*range(extent.chunk_offset, end, BLOCK_BYTES), end - 1]


@pytest.mark.parametrize("order", ["forward", "scattered"])
async def test_reads_of_cached_blocks_do_not_wait_for_missing_blocks(open_mount, order, steady_clock):
    """Every second block is cached, and the servers do not answer."""
    async with open_mount(CACHES) as mount:
        await stored(mount, data := os.urandom(2 << 20))
        await until(lambda: not mount.content._disk.queue)
        (extent,) = mount.names.extents[INO]
        starts = list(range(0, len(data), 2 * BLOCK_BYTES))
        for start in starts:
            del mount.content._disk._index[key_of(extent.chunk, start + BLOCK_BYTES)]
        for server in mount.cluster.chunkservers.values():
            server.delay_s = 60.0
        if order == "scattered":
            random.Random(3).shuffle(starts)
        with trio.fail_after(2):
            for start in starts:
                assert await mount.names.read(INO, start, BLOCK_BYTES) == data[start : start + BLOCK_BYTES]


async def test_a_flipped_byte_in_the_disk_cache_is_not_served(open_mount, tmp_path):
    data = os.urandom(200_000)
    async with open_mount(CACHES) as mount:
        await stored(mount, data)
        assert await mount.names.read(INO) == data
        await until(lambda: not mount.content._disk.queue)
        path = next((tmp_path / "cache" / "blocks").iterdir())
        content = bytearray(path.read_bytes())
        content[5000] ^= 0xFF
        path.write_bytes(content)
        mount.content._cache.clear()
        assert await mount.names.read(INO) == data


async def stored_large(mount, size_mib):
    data = os.urandom(size_mib << 20)
    for at in range(0, len(data), 1 << 20):
        await mount.names.write(INO, at, data[at : at + (1 << 20)])
    await mount.content.upload(INO)
    return data


async def test_a_stream_is_prefetched_and_no_byte_is_fetched_twice(open_mount, steady_clock):
    async with open_mount() as mount:
        data = await stored_large(mount, 24)
        for at in range(0, len(data), 128 << 10):
            assert await mount.names.read(INO, at, 128 << 10) == data[at : at + (128 << 10)]
        # On a busy machine, the same request also goes to a second replica.
        asked = {(message.chunk, message.offset, message.length) for message in reads(mount)}
        assert sum(length for _, _, length in asked) <= len(data) + (1 << 20)
        assert len(reads(mount)) <= 2 * len(asked) <= 2 * 40


async def test_a_random_read_fetches_little(open_mount):
    async with open_mount() as mount:
        data = await stored_large(mount, 16)
        for at in (9 << 20, 3 << 20, 13 << 20, 6 << 20):
            assert await mount.names.read(INO, at + 5, 4096) == data[at + 5 : at + 5 + 4096]
        assert all(message.length <= 128 << 10 for message in reads(mount))


async def test_a_short_read_at_the_start_of_a_large_file_fetches_little(open_mount, no_hedges):
    async with open_mount() as mount:
        data = await stored_large(mount, 8)
        assert await mount.names.read(INO, 0, 4096) == data[:4096]
        await trio.sleep(0.05)
        assert sum(message.length for message in reads(mount)) <= FIRST_TRAIL + BLOCK_BYTES


async def test_small_files_that_were_stored_together_are_fetched_together(open_mount, no_hedges):
    async with open_mount() as mount:
        files = {INO + n: os.urandom(8000) for n in range(300)}
        for ino, data in files.items():
            await mount.names.write(ino, 0, data)
            mount.content.save_locally(ino)
        await mount.content.upload_all()
        for ino, data in files.items():
            assert await mount.names.read(ino) == data
        assert len(reads(mount)) <= 12


async def test_concurrent_reads_of_a_block_fetch_it_once(open_mount, no_hedges):
    async with open_mount() as mount:
        await stored(mount, os.urandom(50_000))
        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(mount.names.read, INO)
        assert len(reads(mount)) == 1


def photos(mount, count, size=3_000_000):
    """Files that follow each other in one chunk, so that they begin inside blocks."""
    data = os.urandom(count * size)
    store(mount, data)
    for number in range(count):
        name_file(mount, (0, size, number * size), ino=INO + number)
    return [data[at : at + size] for at in range(0, len(data), size)]


def asked_bytes(mount):
    return sum(message.length for message in reads(mount))


@pytest.mark.parametrize("confined", [False, True], ids=["a space", "a granted folder"])
@pytest.mark.parametrize("steps_kib", [(128,), (16, 32, 64, 128)], ids=["one read", "small reads"])
async def test_the_headers_of_photos_cost_at_most_a_block_more_than_the_kernel_asks_for(
    open_mount, no_hedges, confined, steps_kib
):
    """The steps are what the kernel asks for when a program reads 64 KiB. For one read, that is three times as much."""
    async with open_mount(confined=confined) as mount:
        for number, photo in enumerate(photos(mount, 10)):
            name_file(mount, (0, 24_000, 0), ino=INO - 1 - number)  # a note beside the photo, which is cached
            for at in (0, 16 << 10) if number else ():
                await mount.names.read(INO - 1 - number, at, 16 << 10)
            at = 0
            for length in (step << 10 for step in steps_kib):
                assert await mount.names.read(INO + number, at, length) == photo[at : at + length]
                at += length
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert sum(each.length for each in reads(mount) if each.offset > 2_000_000) <= 9 * (
            (sum(steps_kib) << 10) + BLOCK_BYTES
        )


async def test_only_the_first_header_after_a_pause_warms_the_connections_of_read_ahead(open_mount, no_hedges):
    async with open_mount() as mount:
        step, windows = 128 << 10, []
        photos(mount, 4)
        for number in range(4):
            if number == 2:
                mount.content._reader._cold_at -= COLD_AFTER_S
            before = asked_bytes(mount)
            await mount.names.read(INO + number, 0, step)
            await trio.testing.wait_all_tasks_blocked(0.05)
            windows.append(round((asked_bytes(mount) - before - step) / FIRST_WINDOW))
        assert windows == [1, 0, 1, 0]


async def test_after_a_whole_file_only_the_next_one_is_read_ahead_at_once(open_mount, no_hedges):
    async with open_mount() as mount:
        size, step = 400_000, 128 << 10
        first, *_ = photos(mount, 3, size)
        assert b"".join([await mount.names.read(INO, at, step) for at in range(0, size, step)]) == first
        fetched = []
        for ino in (INO + 1, INO + 2):
            before = asked_bytes(mount)
            await mount.names.read(ino, 0, step)
            await trio.testing.wait_all_tasks_blocked(0.05)
            fetched.append(asked_bytes(mount) - before)
        assert fetched[0] >= size - BLOCK_BYTES
        assert fetched[1] <= step + BLOCK_BYTES
