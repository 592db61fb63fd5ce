"""A mount of one folder reads only the bytes of the files in it, with few requests."""

import os

import pytest
import trio

from cloudverge_client.filedata.download.reader import FETCH_BYTES
from cloudverge_client.filedata.limits import Budgets
from tests.client.filedata.conftest import INO, asked, name_file, slow_down, store, ticket_requests
from tests.fixtures.waiting import until

pytestmark = pytest.mark.trio

MIB = 1 << 20


async def test_exactly_the_bytes_of_an_extent_are_fetched_once(open_confined, no_hedges):
    async with open_confined() as mount:
        data = os.urandom(4 * MIB)
        store(mount, data)
        name_file(mount, (0, 2 * MIB, 300_000))
        assert await mount.names.read(INO) == data[300_000 : 300_000 + 2 * MIB]
        starts, ends = zip(*asked(mount), strict=True)
        assert (*starts, 300_000 + 2 * MIB) == (300_000, *ends)
        assert await mount.names.read(INO, MIB, 100) == data[300_000 + MIB : 300_100 + MIB]
        assert len(asked(mount)) == len(starts)


async def test_bytes_written_by_this_mount_are_read_without_a_server(open_confined, steady_clock):
    async with open_confined(budgets=Budgets(disk_cache_bytes=256 * MIB)) as mount:
        files = {INO + n: os.urandom(1000 + n * 300_000) for n in range(6)}
        for ino, data in files.items():
            await mount.names.write(ino, 0, data)
            await mount.content.upload(ino)
        await until(lambda: not mount.content._disk.queue)
        for server in mount.cluster.chunkservers.values():
            await server.stop()
        with trio.fail_after(2):
            for ino, data in files.items():
                assert await mount.names.read(ino) == data


async def test_extents_in_any_order_with_holes_read_as_one_file(open_confined):
    async with open_confined() as mount:
        data = os.urandom(MIB)
        store(mount, data)
        name_file(mount, (10, 1000, 900_000), (1010, 500, 5), (200_000, 70_000, 300_001))
        whole = bytes(10) + data[900_000:901_000] + data[5:505] + bytes(198_490) + data[300_001:370_001]
        assert await mount.names.read(INO) == whole
        for start, length in ((0, 5), (5, 10), (1005, 10), (1400, 200_000), (269_999, 1)):
            assert await mount.names.read(INO, start, length) == whole[start : start + length]


async def test_dirty_bytes_replace_stored_ones(open_confined):
    async with open_confined() as mount:
        store(mount, b"x" * 1000)
        name_file(mount, (0, 1000, 0))
        await mount.names.write(INO, 990, b"newer and longer")
        assert await mount.names.read(INO) == b"x" * 990 + b"newer and longer"


async def test_adjacent_small_files_are_fetched_together_without_files_of_others(open_confined, no_hedges):
    async with open_confined() as mount:
        data = os.urandom(200 * 100)
        store(mount, data)
        mine = [number for number in range(200) if number % 50 != 7]  # others are outside the folder
        for number in mine:
            name_file(mount, (0, 100, number * 100), ino=1024 + number)
        for number in mine:
            text = await mount.names.read(1024 + number)
            assert text == data[number * 100 : number * 100 + 100]
        others = [(number * 100, number * 100 + 100) for number in range(200) if number % 50 == 7]
        for start, end in asked(mount):
            assert not any(start < other_end and other_start < end for other_start, other_end in others)
        assert len(asked(mount)) <= 8, "the files were read one by one"
        assert len(ticket_requests(mount)) <= 3


async def test_the_cache_is_bounded(open_confined):
    limit = 4 * MIB
    async with open_confined(budgets=Budgets(cache_bytes=limit, disk_cache_bytes=0)) as mount:
        data = os.urandom(12 * MIB)
        store(mount, data)
        name_file(mount, (0, 12 * MIB, 0))
        for start in (0, 3 * MIB, 6 * MIB, 9 * MIB, 0):
            assert await mount.names.read(INO, start, 3 * MIB) == data[start : start + 3 * MIB]
            assert mount.content.cache_bytes <= limit
        mount.content._cache.clear()
        assert mount.content.cache_bytes == 0


async def test_many_readers_of_the_same_bytes_share_one_fetch(open_confined):
    async with open_confined() as mount:
        data = os.urandom(100_000)
        store(mount, data)
        name_file(mount, (0, 100_000, 0))
        slow_down(mount, 0.2)
        found = []

        async def read():
            found.append(await mount.names.read(INO) == data)

        async with trio.open_nursery() as nursery:
            for _ in range(30):
                nursery.start_soon(read)
        assert found == [True] * 30
        assert len(ticket_requests(mount)) == 1
        assert len(set(asked(mount))) == 1
        assert len(asked(mount)) <= 2  # the second one is a hedge


async def test_readahead_does_not_go_beyond_the_end_of_the_file(open_confined, steady_clock):
    async with open_confined() as mount:
        data = os.urandom(8 * MIB)
        store(mount, data)
        name_file(mount, (0, 5 * MIB, MIB))
        for start in range(0, 4 * MIB, 128 * 1024):
            await mount.names.read(INO, start, 128 * 1024)
        await until(lambda: max(end for _, end in asked(mount)) >= 6 * MIB)
        await trio.sleep(0.2)
        assert max(end for _, end in asked(mount)) == 6 * MIB
        assert all(end - start <= FETCH_BYTES for start, end in asked(mount))
        assert sum(end - start for start, end in set(asked(mount))) == 5 * MIB, "fetched twice"
