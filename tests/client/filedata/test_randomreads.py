"""Short reads at random places, by members and by guests: what they fetch, and what the caches keep of it."""

import math
import os
import random

import pytest
import trio

from cloudverge_client.filedata.download import access, diskcache, linespeed
from cloudverge_client.filedata.limits import Budgets
from cloudverge_protocol.errors import ChunkFault
from cloudverge_protocol.ids import BLOCK_BYTES
from tests.client.filedata.conftest import CHUNK, INO, asked, name_file, slow_down, store
from tests.fixtures.waiting import until

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("no_hedges")]
both = pytest.mark.parametrize("confined", [False, True], ids=["member", "guest"])

PAGE, MIB = 4096, 1 << 20
BYTES_A_READ = 6000
CACHES = Budgets(disk_cache_bytes=256 * MIB)
SCATTERED = (7 * MIB + PAGE, MIB, 4 * MIB - 100, MIB // 2 - PAGE)  # in a block, first, across two, last


@pytest.fixture(autouse=True)
def nearby(monkeypatch):
    """On a busy machine, even loopback can seem distant."""
    monkeypatch.setattr(linespeed, "NEARBY_S", math.inf)


def large_file(mount, size=8 * MIB):
    data = (os.urandom(MIB + 1) * (size // MIB))[:size]
    store(mount, data)
    name_file(mount, (0, size, 0))
    return data


async def read_at(mount, data, offsets, length=PAGE):
    for at in offsets:
        assert await mount.names.read(INO, at, length) == data[at : at + length]


def lengths(mount):
    return [end - start for start, end in asked(mount)]


@both
async def test_random_reads_stay_within_their_budget_of_bytes(open_mount, confined):
    async with open_mount(CACHES, confined=confined) as mount:
        data = large_file(mount, 48 * MIB)
        await read_at(mount, data, random.Random(1).sample(range(0, len(data), PAGE), 100))
        assert PAGE <= mount.content.received_bytes / 100 <= BYTES_A_READ


@both
async def test_the_next_mount_has_what_was_read(open_mount, confined):
    async with open_mount(CACHES, confined=confined) as mount:
        data = large_file(mount)
        await read_at(mount, data, SCATTERED * 2)
        assert lengths(mount) == [PAGE] * 4
    async with open_mount(CACHES, confined=confined) as mount:  # its servers lack the chunk
        name_file(mount, (0, len(data), 0))
        await read_at(mount, data, SCATTERED)
        assert mount.content.cached_bytes(mount.names.extents[INO]) == 4 * PAGE
        await mount.content.evict(mount.names.extents[INO])
        assert mount.content.cache_bytes == 0


@both
async def test_a_cached_page_does_not_wait_for_the_fetch_of_its_block(open_mount, confined):
    async with open_mount(CACHES, confined=confined) as mount:
        data = large_file(mount)
        await read_at(mount, data, [MIB - PAGE, 7 * MIB, MIB, 7 * MIB])
        await until(lambda: not mount.content._disk.queue)
        mount.content._cache.clear()
        slow_down(mount, 3600)
        with trio.fail_after(3):
            await read_at(mount, data, [MIB - PAGE, MIB])


@both
async def test_a_stream_after_random_reads_fills_the_cache_with_few_requests(open_mount, confined):
    async with open_mount(CACHES, confined=confined) as mount:
        data = large_file(mount)
        await read_at(mount, data, [n * 2 * BLOCK_BYTES + far for n in range(24) for far in (5 * MIB, MIB)])
        before = len(asked(mount))
        await read_at(mount, data, range(0, len(data), MIB), MIB)
        assert len(asked(mount)) - before < 40
        await until(lambda: mount.content.cached_bytes(mount.names.extents[INO]) == len(data))


@both
async def test_a_page_that_arrives_damaged_is_never_returned(open_mount, confined):
    async with open_mount(confined=confined) as mount:
        data = large_file(mount)
        for number in (1, 2):
            mount.cluster.chunkservers[number].bad_bytes = {(CHUNK, SCATTERED[n] + 5) for n in (0, number)}
        await read_at(mount, data, SCATTERED[1:])
        with pytest.raises(ChunkFault):
            await mount.names.read(INO, SCATTERED[0], PAGE)


@both
async def test_any_reads_of_a_fragmented_file_give_its_bytes(open_mount, confined):
    async with open_mount(Budgets(cache_bytes=MIB, disk_cache_bytes=256 * MIB), confined=confined) as mount:
        chunk, chance, data, extents = large_file(mount), random.Random(1), bytearray(), []
        while len(data) < 16 * MIB:
            at, length = chance.randrange(7 * MIB), chance.choice([1, 5000, 70_000, MIB])
            data += bytes(chance.choice([0, 100]))
            extents.append((len(data), length, at))
            data += chunk[at : at + length]
        name_file(mount, *extents)
        async with trio.open_nursery() as nursery:
            for length in (1, PAGE, 4 * PAGE, 100_000):
                nursery.start_soon(read_at, mount, data, chance.sample(range(len(data)), 40), length)


async def test_areas_with_many_reads_are_fetched_in_blocks(open_mount):
    async with open_mount() as mount:
        data, pages = large_file(mount), random.Random(1).sample(range(0, MIB, PAGE), MIB // PAGE)
        await read_at(mount, data, [at + area for at in pages for area in (MIB, 6 * MIB)])
        assert len(asked(mount)) <= 2 * (access.EXACT_MISSES + 10)


async def test_areas_that_do_not_fit_the_cache_are_not_fetched_for_each_read(open_mount):
    async with open_mount(Budgets(cache_bytes=PAGE, disk_cache_bytes=0)) as mount:
        await read_at(mount, large_file(mount), [MIB, 6 * MIB] * 20)
        assert sum(lengths(mount)) <= 40 * 2 * BLOCK_BYTES


@pytest.mark.parametrize(
    "limit", [(linespeed, "NEARBY_S"), (diskcache, "WANTED_PARTS")], ids=["far", "parts"]
)
async def test_blocks_are_fetched_from_afar_or_for_a_cache_with_many_parts(open_mount, monkeypatch, limit):
    monkeypatch.setattr(*limit, 1e-9)
    async with open_mount(CACHES) as mount:
        data = large_file(mount)
        await read_at(mount, data, [MIB + PAGE])
        await until(lambda: not mount.content._disk.queue)
        await read_at(mount, data, [6 * MIB])
        assert lengths(mount) == [PAGE, 2 * BLOCK_BYTES]


@both
async def test_dense_random_reads_need_few_requests(open_mount, confined):
    async with open_mount(CACHES, confined=confined) as mount:
        data = large_file(mount)
        pages = random.Random(1).sample(range(0, MIB, PAGE), 100)
        await read_at(mount, data, [area + at for at in pages for area in (MIB, 6 * MIB)])
        assert len(asked(mount)) <= 40
