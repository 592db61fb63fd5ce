"""What the disk cache leaves out or gives up, and what shuffled files fetch."""

import os
import random
from types import SimpleNamespace

import pytest
import trio

from cloudverge_client.filedata.download import idlecache, linespeed, longreads, readahead
from cloudverge_client.filedata.download.diskcache import DiskCache
from cloudverge_client.filedata.download.memorycache import Run
from cloudverge_client.filedata.limits import Budgets
from cloudverge_client.waiting import RetryPolicy
from cloudverge_protocol.messages import FrameType
from tests.client.filedata.conftest import INO, asked, name_file, store
from tests.fixtures.waiting import until

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("no_hedges")]

MIB = 1 << 20
SAMPLE_BYTES = 110_000


def bypassed(reads, size_mib, bytes_per_s, began_at=1000.0, first_chunk=0):
    """The numbers of the MiB of a stream that skip the cache."""
    found = []
    for number in range(size_mib):
        start = number % 64 * MIB
        fetched = SimpleNamespace(chunk=first_chunk + number // 64, start=start, end=start + MIB)
        if reads.bypasses(fetched, number * MIB, began_at + number * MIB / bytes_per_s):
            found.append(number)
    return found


async def test_a_fast_stream_is_cached_beyond_its_beginning_only_when_it_is_fetched_again():
    reads = longreads.LongReads()
    assert bypassed(reads, 300, 400e6) == list(range(64, 300))
    assert bypassed(reads, 300, 400e6, began_at=2000.0) == []


async def test_a_stream_over_gigabit_ethernet_is_cached_also_after_a_faster_one():
    reads = longreads.LongReads()
    assert bypassed(reads, 300, 400e6)
    assert bypassed(reads, 300, 118e6, began_at=1001.0, first_chunk=10) == []


async def test_a_file_that_has_bypassed_the_cache_is_whole_there_after_the_next_read(open_mount, monkeypatch):
    for name, value in dict(CACHED_BYTES=2 * MIB, SAMPLE_BYTES=1, FAST_BYTES_PER_S=1e-9).items():
        monkeypatch.setattr(longreads, name, value)
    async with open_mount(Budgets()) as mount:
        store(mount, data := os.urandom(12 * MIB))
        name_file(mount, (0, len(data), 0))

        async def cached_after_reading():
            mount.content._cache.clear()
            for at in range(0, len(data), MIB):
                assert await mount.names.read(INO, at, MIB) == data[at : at + MIB]
            await until(lambda: not mount.content._disk.queue)
            return mount.content.cached_bytes(mount.names.extents[INO])

        assert 2 * MIB <= await cached_after_reading() < len(data) // 2
        assert await cached_after_reading() == len(data)


async def test_reads_that_reach_a_chunk_together_ask_once_where_it_is(open_mount, monkeypatch):
    monkeypatch.setattr("cloudverge_client.servers.chunkservers.SHARED_ASK_S", 3600)
    async with open_mount() as mount:
        store(mount, bytes(4 * MIB))
        name_file(mount, (0, 4 * MIB, 0))
        await mount.names.read(INO, 0, MIB)
        assert [kind for kind, _ in mount.cluster.metaserver.served].count(FrameType.CHUNK_LOCATE) == 1


async def test_shuffled_files_take_few_requests_on_a_fast_network(open_mount, monkeypatch):
    monkeypatch.setattr(linespeed, "FAST_BYTES_PER_S", 1)
    monkeypatch.setattr(linespeed, "UNTRIED_BYTES", 2 * MIB)
    async with open_mount(Budgets()) as mount:
        count = 150
        store(mount, data := os.urandom(count * SAMPLE_BYTES))
        for number in random.Random(1).sample(range(count), count):
            at = number * SAMPLE_BYTES
            name_file(mount, (0, SAMPLE_BYTES, at), ino=INO + number)
            assert await mount.names.read(INO + number) == data[at : at + SAMPLE_BYTES]
        assert len(asked(mount)) < count / 3
        assert mount.content.received_bytes < 1.1 * len(data)


async def test_reading_only_the_headers_of_larger_files_fetches_no_areas(open_mount, monkeypatch):
    monkeypatch.setattr(linespeed, "FAST_BYTES_PER_S", 1)
    async with open_mount(Budgets()) as mount:
        store(mount, bytes(16 * MIB))
        for number in reversed(range(16)):
            name_file(mount, (0, MIB, number * MIB), ino=INO + number)
            await mount.names.read(INO + number, 0, 100)
        assert mount.content.received_bytes < 5 * MIB


async def test_a_cache_that_a_program_keeps_reading_is_not_idle(tmp_path, nursery, monkeypatch):
    cache, reads = DiskCache(tmp_path, 1024 * MIB), []

    async def read_meanwhile(_):
        reads.append(await cache.range(1, 0, 2 * MIB))
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(idlecache, "KEPT_BYTES", MIB)
    monkeypatch.setattr(idlecache, "LOOKS", SimpleNamespace(pause=read_meanwhile, pause_s=lambda _: 2))
    nursery.start_soon(cache.run)
    nursery.start_soon(idlecache.shrink_when_idle, cache, lambda: True, lambda: True)
    cache.appended(1, 0, [bytes(2 * MIB)], depth=0)
    await until(lambda: len(reads) > 2)
    assert all(reads)


async def test_shuffled_files_of_a_set_far_larger_than_the_cache_seldom_fetch_their_area():
    trails, choose = readahead.Trails(), random.Random(1).randrange
    areas = [trails.missed(choose(1600), choose(64 * MIB), 512 * MIB) for _ in range(10_000)]
    assert sum(area is not None for area in areas) < 100


async def test_an_idle_cache_gives_up_large_files_once_the_servers_have_all(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(idlecache, "KEPT_BYTES", 2 * MIB)
    monkeypatch.setattr(idlecache, "LOOKS", RetryPolicy(0.01))
    cache, questions, is_committed = DiskCache(tmp_path, 1024 * MIB), [], trio.Event()

    def is_redundant():
        questions.append(True)
        return is_committed.is_set()

    nursery.start_soon(cache.run)
    nursery.start_soon(idlecache.shrink_when_idle, cache, lambda: True, is_redundant)
    cache.appended(1, 0, [bytes(MIB)])
    cache.appended(2, 0, [bytes(3 * MIB)], depth=0)
    await until(lambda: len(questions) > 2)
    assert cache.has(2, 0)
    is_committed.set()
    await until(lambda: not cache.has(2, 0))
    assert cache.has(1, 0)
    assert not list(tmp_path.glob("*.large"))
    cache.offer(Run(3, 0, memoryview(b"later")), depth=0)
    await until(lambda: cache.has(3, 0))
    cache.close()
