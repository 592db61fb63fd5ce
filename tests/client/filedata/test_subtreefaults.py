"""Reads of a mount of one folder when tickets are refused, readers give up, or servers fail."""

import os

import pytest
import trio

from cloudverge_client.filedata.download import access
from cloudverge_protocol.errors import ChunkFault, Code, Denied, Unavailable, make_error
from tests.client.filedata.conftest import CHUNK, INO, asked, name_file, slow_down, store, ticket_requests

pytestmark = pytest.mark.trio

MIB = 1 << 20


async def test_a_ticket_that_is_not_available_yet_is_requested_again(open_confined, nursery, steady_clock):
    async with open_confined() as mount:
        store(mount, b"mine" * 100)
        name_file(mount, (0, 400, 0), committed=False)
        nursery.start_soon(commit_later, mount, 0.5)
        assert await mount.names.read(INO) == b"mine" * 100
        assert len(ticket_requests(mount)) > 1


async def commit_later(mount, pause_s):
    await trio.sleep(pause_s)
    mount.cluster.committed[INO] = mount.names.extents[INO]


async def test_a_read_fails_if_no_ticket_becomes_available(open_confined, monkeypatch, steady_clock):
    monkeypatch.setattr(access, "GUEST_PATIENCE_S", 0.5)
    async with open_confined() as mount:
        store(mount, b"not mine" * 100)
        name_file(mount, (0, 400, 0), committed=False)
        with pytest.raises(ChunkFault) as caught:
            await mount.names.read(INO)
        assert caught.value.code is Code.MOVED
        assert asked(mount) == []


async def test_a_refused_range_ticket_is_replaced(open_confined):
    async with open_confined() as mount:
        data = os.urandom(3 * MIB)
        store(mount, data)
        name_file(mount, (0, 3 * MIB, 0))
        assert await mount.names.read(INO, 0, 10) == data[:10]
        mount.cluster.serial += 1  # all older range tickets are now invalid
        mount.content._cache.clear()
        assert await mount.names.read(INO, 0, 10) == data[:10]
        assert await mount.names.read(INO, 2 * MIB, 10) == data[2 * MIB : 2 * MIB + 10]
        assert len(ticket_requests(mount)) <= 3  # readahead may request its own


async def test_a_refused_ticket_of_a_connection_is_replaced(open_confined):
    async with open_confined() as mount:
        store(mount, b"mine" * 100)
        name_file(mount, (0, 400, 0))
        assert await mount.names.read(INO) == b"mine" * 100
        mount.cluster.serial += 1
        mount.cluster.read_ticket = "read-2"
        for server in mount.cluster.chunkservers.values():
            server.refused_tokens.add("read")
        mount.content._clients.close()
        mount.content._cache.clear()
        assert await mount.names.read(INO) == b"mine" * 100


async def test_a_read_fails_if_new_tickets_are_refused_too(open_confined, monkeypatch, steady_clock):
    monkeypatch.setattr(access, "GUEST_PATIENCE_S", 0.5)
    async with open_confined() as mount:
        store(mount, b"mine" * 100)
        name_file(mount, (0, 400, 0))
        for server in mount.cluster.chunkservers.values():
            server.fail_reads = [make_error(Code.UNAUTHORIZED, "this is no valid ticket")] * 100
        with pytest.raises(Denied):
            await mount.names.read(INO)


async def test_a_failed_fetch_fails_at_most_the_reader_that_started_it(open_confined):
    async with open_confined() as mount:
        data = os.urandom(1000)
        store(mount, data)
        name_file(mount, (0, 1000, 0))
        slow_down(mount, 0.1)
        for server in (1, 2):
            mount.cluster.chunkservers[server].fail_reads = [make_error(Code.DAMAGED, "bad bytes")]
        outcomes = []

        async def read():
            try:
                outcomes.append(await mount.names.read(INO) == data)
            except ChunkFault:
                outcomes.append(None)

        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(read)
        assert outcomes.count(True) >= 9
        assert False not in outcomes


async def test_other_readers_continue_when_the_fetching_reader_is_cancelled(open_confined, steady_clock):
    async with open_confined() as mount:
        data = os.urandom(1000)
        store(mount, data)
        name_file(mount, (0, 1000, 0))
        slow_down(mount, 0.3)
        found = []

        async def read():
            found.append(await mount.names.read(INO))

        async with trio.open_nursery() as nursery:
            with trio.move_on_after(0.15) as gave_up:
                nursery.start_soon(wait_then, 0.05, read)
                await mount.names.read(INO)  # this reader fetches the bytes for both
            assert gave_up.cancelled_caught
        assert found == [data]
        assert not mount.content._reader._fetches


async def wait_then(pause_s, action):
    await trio.sleep(pause_s)
    await action()


async def test_damaged_replicas_are_skipped_and_a_read_fails_if_all_are_damaged(open_confined):
    async with open_confined() as mount:
        data = os.urandom(1000)
        store(mount, data)
        name_file(mount, (0, 1000, 0))
        mount.cluster.chunkservers[1].damaged = {CHUNK}
        for _ in range(4):
            mount.content._cache.clear()
            assert await mount.names.read(INO) == data
        mount.cluster.chunkservers[2].damaged = {CHUNK}
        mount.content._cache.clear()
        with pytest.raises(ChunkFault) as caught:
            await mount.names.read(INO)
        assert caught.value.code is Code.DAMAGED


async def test_each_block_comes_from_a_replica_on_which_it_is_good_and_neighbours_do_not_matter(
    open_confined,
):
    async with open_confined() as mount:
        data = os.urandom(MIB)
        store(mount, data)
        name_file(mount, (0, MIB, 0))
        for number in (1, 2):
            mount.cluster.chunkservers[number].bad_bytes = {(CHUNK, number * 70_000), (CHUNK, MIB - 1)}
        assert await mount.names.read(INO, 5, 300_000) == data[5:300_005]


async def test_a_small_file_is_read_although_a_restore_has_lacked_its_neighbour(open_confined):
    async with open_confined() as mount:
        data = os.urandom(20_000)
        store(mount, data)
        name_file(mount, (0, 1000, 0), (10_000, 19_000, 1000))
        for server in mount.cluster.chunkservers.values():
            server.unused = {CHUNK: ((4096, 8192),)}
        assert await mount.names.read(INO, 0, 1000) == data[:1000]


async def test_a_read_waits_for_servers_that_are_away_briefly(open_confined, nursery):
    async with open_confined() as mount:
        store(mount, b"mine" * 100)
        name_file(mount, (0, 400, 0))
        servers = [mount.cluster.chunkservers[number] for number in (1, 2)]
        for server in servers:
            await server.stop()

        async def come_back():
            await trio.sleep(0.7)
            for server in servers:
                await server.start(nursery)

        nursery.start_soon(come_back)
        assert await mount.names.read(INO) == b"mine" * 100


async def test_without_any_server_a_read_fails_in_time(open_confined, monkeypatch):
    monkeypatch.setattr(access, "GUEST_PATIENCE_S", 0.5)
    async with open_confined() as mount:
        store(mount, b"mine" * 100)
        name_file(mount, (0, 400, 0))
        for number in (1, 2):
            await mount.cluster.chunkservers[number].stop()
        with pytest.raises(Unavailable):
            await mount.names.read(INO)


async def test_a_moved_chunk_is_found_on_its_new_server(open_confined):
    async with open_confined() as mount:
        data = os.urandom(3 * MIB)
        store(mount, data)
        name_file(mount, (0, 3 * MIB, 0))
        assert await mount.names.read(INO, 0, 10) == data[:10]
        for number in (1, 2):
            del mount.cluster.chunkservers[number].chunks[CHUNK]
        store(mount, data, servers=(3,))
        assert await mount.names.read(INO, 2 * MIB, 10) == data[2 * MIB : 2 * MIB + 10]


async def test_a_read_fails_soon_while_the_servers_are_away(open_confined, steady_clock):
    async with open_confined() as mount:
        store(mount, b"mine" * 100)
        name_file(mount, (0, 400, 0))
        for server in mount.cluster.chunkservers.values():
            await server.stop()
        mount.rights.contact.lapsed(Unavailable(Code.UNREACHABLE, "no network"))
        with trio.fail_after(2), pytest.raises(Unavailable):
            await mount.names.read(INO)
