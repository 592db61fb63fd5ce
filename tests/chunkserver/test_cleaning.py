"""Cleaned chunks: the disk space of unused ranges is free, and every other byte stays readable, also after a crash."""

import asyncio
import os
from contextlib import closing

import pytest

from cloudverge_chunkserver.cleaning import Cleaner
from cloudverge_chunkserver.disk import Part
from cloudverge_chunkserver.groupcommit import Commits, Workers
from cloudverge_chunkserver.memdisk import MemDisk
from cloudverge_chunkserver.posixdisk import PosixDisk
from cloudverge_chunkserver.replicas import Replicas
from cloudverge_offsite.chunkfiles import write_replicas
from cloudverge_protocol.errors import CloudVergeError, Code
from cloudverge_protocol.ids import BLOCK_BYTES, PAGE_BYTES
from cloudverge_protocol.messages import FrameType, ReplicaClean, ReplicaFetch, ReplicaVerify
from cloudverge_protocol.ranges import without
from cloudverge_protocol.sidecar import merged_ranges
from tests.fixtures.powerloss import loses_power

pytestmark = pytest.mark.anyio

DATA = os.urandom(20 * BLOCK_BYTES + 1000)
# a part of a block, whole blocks with a part of the next one, and the end of the chunk
UNUSED = (
    (PAGE_BYTES, 3 * PAGE_BYTES),
    (4 * BLOCK_BYTES, 9 * BLOCK_BYTES + PAGE_BYTES),
    (20 * BLOCK_BYTES, len(DATA)),
)


def blanked(data: bytes, ranges=UNUSED) -> bytes:
    result = bytearray(data)
    for start, end in ranges:
        result[start:end] = bytes(end - start)
    return bytes(result)


async def sealed_on(cluster, *numbers: int) -> None:
    """Store DATA as the sealed chunk 5 on these servers."""
    for number in numbers:
        await cluster.start(number)
        client = await cluster.client(number)
        await client.append(5, 0, DATA, sync=True)
        await client.seal(5, len(DATA))


async def clean(cluster, number: int, unused=UNUSED) -> None:
    client = await cluster.client(number)
    await client.call(FrameType.REPLICA_CLEAN, ReplicaClean(cluster.ticket("control", 5), 5, unused))


async def fetch(cluster, number: int, source: int, *, cleaned: bool) -> None:
    message = ReplicaFetch(
        cluster.ticket("control", 5), 5, 7, 2, len(DATA), (cluster.place(source),), cluster.ticket("read", 5), cleaned
    )  # fmt: skip
    assert (await (await cluster.client(number)).call(FrameType.REPLICA_FETCH, message)).state == "SEALED"


async def test_cleaning_frees_disk_space_and_keeps_all_other_bytes(cluster):
    await sealed_on(cluster, 1)
    disk = cluster.servers[1].store.disk
    before = disk.used(5, Part.DATA)
    for _ in range(2):  # a repeated request changes nothing
        await clean(cluster, 1)
        assert before - disk.used(5, Part.DATA) >= 5 * BLOCK_BYTES
        assert (await (await cluster.client(1)).read(5, 0, 4 << 20))[1] == blanked(DATA)
    await clean(cluster, 1, ((3 * PAGE_BYTES, BLOCK_BYTES),))
    await cluster.stop(1)
    server = await cluster.start(1)
    assert server.store.capacity.stored_bytes == disk.used(5, Part.DATA)
    assert (await (await cluster.client(1)).read(5, 0, 4 << 20))[1] == blanked(
        DATA, (*UNUSED, (3 * PAGE_BYTES, BLOCK_BYTES))
    )


async def test_cleaning_a_restored_chunk_keeps_the_files_that_share_a_page_with_unused_bytes(cluster):
    await sealed_on(cluster, 1)
    header, gaps = cluster.servers[1].store.find(5).header, ((100, 5000), (BLOCK_BYTES + 7, BLOCK_BYTES + 9))
    kept = [(start, DATA[start:end]) for start, end in without([(0, len(DATA))], gaps)]
    await cluster.stop(1)
    with closing(PosixDisk(cluster.folder / "chunkserver-1")) as disk:
        write_replicas([disk], header, len(DATA), iter(kept))
    await cluster.start(1)
    await clean(cluster, 1, UNUSED[1:])
    assert (await (await cluster.client(1)).read(5, 0, 4 << 20))[1] == blanked(DATA, (*gaps, *UNUSED[1:]))


async def test_parts_of_pages_leave_the_disk_and_their_neighbours_stay(cluster):
    await sealed_on(cluster, 1)
    await clean(cluster, 1, unused := ((100, 140), (PAGE_BYTES, 3 * PAGE_BYTES + 5)))
    assert (await (await cluster.client(1)).read(5, 0, 4 << 20))[1] == blanked(DATA, unused)
    assert cluster.servers[1].store.disk.read(5, Part.DATA, 0, len(DATA)) == blanked(DATA, unused)


async def test_each_reply_names_the_unused_ranges_in_it(cluster):
    await sealed_on(cluster, 1)
    await clean(cluster, 1)
    client = await cluster.client(1)
    assert (await client.read(5, 0, 1))[0].unused == UNUSED[:1]
    assert (await client.read(5, BLOCK_BYTES, 1))[0].unused == ()
    assert (await client.read(5, 8 * BLOCK_BYTES, 9))[0].unused == ((8 * BLOCK_BYTES, 9 * BLOCK_BYTES),)
    assert (await client.read(5, 0, 4 << 20))[0].unused == UNUSED


async def test_an_exact_read_gets_whole_blocks_only_if_its_bytes_are_unused_or_missing(cluster):
    await sealed_on(cluster, 1)
    await clean(cluster, 1)
    client = await cluster.client(1)
    reply, body = await client.read(5, 10, 100, exact=True)
    assert (reply.start, reply.unused, body) == (10, (), DATA[10:110])
    for offset in (10, len(DATA) - 1, len(DATA) + 1):
        assert await client.read(5, offset, PAGE_BYTES, exact=True) == await client.read(
            5, offset, PAGE_BYTES
        )


async def test_a_range_ticket_for_bytes_that_were_removed_meanwhile_is_refused(cluster):
    await sealed_on(cluster, 1)
    await clean(cluster, 1)
    ticket = cluster.ticket("read", 5, ranges=((0, 4 * PAGE_BYTES),))
    client = await cluster.client(1)
    assert (await client.read(5, 0, PAGE_BYTES, ticket=ticket))[1] == DATA[:PAGE_BYTES]
    with pytest.raises(CloudVergeError) as caught:
        await client.read(5, 0, PAGE_BYTES + 1, ticket=ticket)
    assert caught.value.code == Code.MOVED


async def test_damage_in_a_block_that_files_use_is_reported_and_not_hidden(cluster):
    await sealed_on(cluster, 1)
    cluster.servers[1].store.disk.write(5, Part.DATA, PAGE_BYTES + 7, b"damage")
    with pytest.raises(CloudVergeError) as caught:
        await clean(cluster, 1)
    assert caught.value.code == Code.DAMAGED
    assert cluster.servers[1].report().damaged == [5]


@pytest.mark.parametrize(
    "unused",
    [
        ((PAGE_BYTES, PAGE_BYTES),),
        ((0, 21 * BLOCK_BYTES),),
        ((-PAGE_BYTES, 0),),
    ],
)
async def test_ranges_that_are_empty_or_outside_the_chunk_are_refused(cluster, unused):
    await sealed_on(cluster, 1)
    with pytest.raises(CloudVergeError) as caught:
        await clean(cluster, 1, unused)
    assert caught.value.code == Code.BAD_REQUEST
    assert (await (await cluster.client(1)).read(5, 0, 4 << 20))[1] == DATA


async def test_the_copy_of_a_cleaned_chunk_uses_no_more_disk_space(cluster):
    await sealed_on(cluster, 1)
    await cluster.start(2)
    await clean(cluster, 1)
    await fetch(cluster, 2, 1, cleaned=True)
    used = [cluster.servers[number].store.disk.used(5, Part.DATA) for number in (1, 2)]
    assert used[1] <= used[0]
    assert cluster.servers[2].store.capacity.stored_bytes == used[1]
    reply, data = await (await cluster.client(2)).read(5, 0, 4 << 20)
    assert (data, reply.unused) == (blanked(DATA), UNUSED)


async def test_a_copy_that_was_not_cleaned_is_repaired_from_one_that_was(cluster):
    await sealed_on(cluster, 1, 2)
    await clean(cluster, 1)
    cluster.servers[2].store.disk.write(5, Part.DATA, 7, b"damage")
    await fetch(cluster, 2, 1, cleaned=True)
    assert (await (await cluster.client(2)).read(5, 0, 100))[1][:PAGE_BYTES] == DATA[:PAGE_BYTES]


async def test_a_copy_gets_back_cleaned_bytes_that_a_restored_one_has_and_keeps_its_own(cluster):
    await sealed_on(cluster, 1, 2)
    both = (4 * PAGE_BYTES, 5 * PAGE_BYTES)
    await clean(cluster, 1, ((0, PAGE_BYTES), both))
    await clean(cluster, 2, ((2 * PAGE_BYTES, 3 * PAGE_BYTES), both))
    await fetch(cluster, 2, 1, cleaned=True)
    reply, data = await (await cluster.client(2)).read(5, 0, 4 << 20)
    assert (data, reply.unused) == (blanked(DATA, (both,)), (both,))


async def test_reads_and_checks_during_cleaning_find_no_damage(cluster):
    await sealed_on(cluster, 1)
    server = cluster.servers[1]
    server.store.disk.in_memory = False
    client = await cluster.client(1)
    verify = ReplicaVerify(cluster.ticket("control", 5), 5)
    for page in range(0, 16, 2):
        unused = ((page * PAGE_BYTES, (page + 1) * PAGE_BYTES),)
        *_, verified = await asyncio.gather(
            clean(cluster, 1, unused),
            *(client.read(5, 0, 4 << 20) for _ in range(5)),
            client.call(FrameType.REPLICA_VERIFY, verify),
        )
        assert verified.bad == ()
    assert server.report().damaged == []


async def test_a_crash_at_any_step_of_cleaning_loses_no_used_byte(open_store, writer_of):
    step, crashed = 0, True
    while crashed:
        disk, workers = MemDisk(), Workers(1)
        store = open_store(disk)
        writer_of(store).append(DATA, 0)
        replicas = Replicas(store, Commits(disk, workers), workers)
        await replicas.seal(1, 2, len(DATA))
        crashed = await loses_power(disk, step, Cleaner(replicas, workers).clean(1, UNUSED))
        disk.fail = lambda *_: None
        disk.crash(lambda _name, _durable, current: current)  # the disk may have written everything
        again = Replicas(open_store(disk), Commits(disk, workers), workers)
        assert await again.verify(1) == (len(DATA), [])
        await Cleaner(again, workers).clean(1, UNUSED)
        assert bytes(disk.read(1, Part.DATA, 0, len(DATA))) == blanked(DATA)
        workers.close()
        step += 1
    assert step > 3


def test_ranges_that_touch_become_one():
    assert list(merged_ranges([(8, 12), (0, 4), (4, 6), (9, 10)])) == [0, 6, 8, 12]
