"""A copy can lack the blocks that no server has. They stay errors, and come back when a server has them."""

import errno
import os

import pytest

from cloudverge_chunkserver.disk import Part
from cloudverge_chunkserver.gateway.uploading import make_object
from cloudverge_offsite.chunkfiles import Replica
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.digests import differ
from cloudverge_protocol.errors import Code
from cloudverge_protocol.ids import BLOCK_BYTES, PAGE_BYTES
from cloudverge_protocol.messages import FrameType, ReplicaClean, ReplicaDigest, ReplicaFetch, ReplicaStat
from cloudverge_protocol.sidecar import LOST_CRC
from tests.buckets.stores import ACCESS
from tests.chunkserver.test_damage import DATA, error_of, flip, sealed_on

pytestmark = pytest.mark.anyio

BLOCKS = range(21)


async def ask(cluster, number, kind, make, *arguments):
    return await (await cluster.client(number)).call(kind, make(cluster.ticket("control", 5), *arguments))


async def fetch(cluster, number, *sources, lost=(), cleaned=False):
    if number not in cluster.servers:
        await cluster.start(number)
    places, ticket = tuple(map(cluster.place, sources)), cluster.ticket("read", 5)
    wanted = 5, cluster.space, 2, len(DATA), places, ticket, cleaned, lost
    return await ask(cluster, number, FrameType.REPLICA_FETCH, ReplicaFetch, *wanted)


async def clean(cluster, number, *unused):
    await ask(cluster, number, FrameType.REPLICA_CLEAN, ReplicaClean, 5, unused)


async def state_on(cluster, number):
    return (await ask(cluster, number, FrameType.REPLICA_STAT, ReplicaStat, (5,))).states[0]


async def assert_lacks_only(cluster, number, *lost):
    client = await cluster.client(number)
    for block in BLOCKS:
        at = block * BLOCK_BYTES
        if block in lost:
            assert (await error_of(client.read(5, at, 1))).code == Code.DAMAGED
        else:
            assert (await client.read(5, at, BLOCK_BYTES))[1] == DATA[at : at + BLOCK_BYTES]


def test_zeroes_never_pass_for_a_lost_block():
    crc = 0
    for _ in range(BLOCK_BYTES):
        crc = crc32c(b"\0", crc)
        assert crc != LOST_CRC


async def test_a_partial_copy_has_all_other_blocks_and_is_damaged_after_a_restart_too(cluster):
    await sealed_on(cluster, 1)
    flip(cluster, 1, 4, 20)
    await fetch(cluster, 2, 1, lost=(4, 20))
    await cluster.stop(2)
    server = await cluster.start(2)
    state = await state_on(cluster, 2)
    assert (state.state, state.held_length, state.bad) == ("DAMAGED", len(DATA), (4, 20))
    await assert_lacks_only(cluster, 2, 4, 20)
    assert await server.replicas.verify(5) == (len(DATA), [4, 20])
    assert server.report().damaged == [], "its own disk is not to blame"


@pytest.mark.parametrize("stops_early", [True, False])
async def test_a_sector_that_the_disk_cannot_read_costs_only_its_block(cluster, monkeypatch, stops_early):
    """Linux fails such a read, or returns the bytes before the sector."""
    await sealed_on(cluster, 1)
    server, sector = cluster.servers[1], 4 * BLOCK_BYTES + PAGE_BYTES
    read = server.store.disk.read

    def read_around(chunk, part, offset, size):
        if part is not Part.DATA or not offset <= sector < offset + size:
            return read(chunk, part, offset, size)
        if stops_early:
            return read(chunk, part, offset, sector - offset)
        raise OSError(errno.EIO, "a bad sector")

    monkeypatch.setattr(server.store.disk, "read", read_around)
    monkeypatch.setattr(server.store.disk, "read_at_once", lambda *_: None)
    assert await server.replicas.verify(5) == (len(DATA), [4])
    await fetch(cluster, 2, 1, lost=(4,))
    assert (await state_on(cluster, 1)).bad == (4,)
    await assert_lacks_only(cluster, 2, 4)


@pytest.mark.parametrize("stops_early", [True, False])
async def test_a_recovery_from_a_storage_disk_reads_all_blocks_around_a_bad_sector(
    cluster, monkeypatch, stops_early
):
    await sealed_on(cluster, 1)
    await cluster.stop(1)
    pread, sector = os.pread, 4 * BLOCK_BYTES + PAGE_BYTES

    def read_around(descriptor, size, offset):
        if not offset <= sector < offset + size:
            return pread(descriptor, size, offset)
        if stops_early:
            return pread(descriptor, sector - offset, offset)
        raise OSError(errno.EIO, "a bad sector")

    replica = Replica(cluster.folder / "chunkserver-1", 5)
    monkeypatch.setattr(os, "pread", read_around)
    assert replica.lacks([(0, len(DATA))]) == [(4 * BLOCK_BYTES, 5 * BLOCK_BYTES)]
    assert all(data == DATA[start : start + len(data)] for start, data in replica.read([(0, len(DATA))]))


async def test_a_bucket_gets_no_object_from_a_partial_copy_unless_another_source_has_the_lost_block(cluster):
    await sealed_on(cluster, 1, 3)
    flip(cluster, 1, 4)
    await fetch(cluster, 2, 1, lost=(4,))

    def upload_from(*sources):
        places, ticket = tuple(map(cluster.place, sources)), cluster.ticket("read", 5)
        wanted = ReplicaFetch("", 5, cluster.space, 2, len(DATA), places, ticket)
        return make_object(cluster.servers[1].links, wanted, ACCESS)

    assert (await error_of(upload_from(2, 1))).code == Code.DAMAGED
    assert len(await upload_from(2, 3)) > len(DATA)


async def test_blocks_that_can_be_read_again_no_longer_count_as_damaged_beside_a_bad_one(cluster):
    await sealed_on(cluster, 1)
    flip(cluster, 1, 3, 4)
    server = cluster.servers[1]
    await server.replicas.verify(5)
    server.store.disk.write(5, Part.DATA, 0, DATA[: 4 * BLOCK_BYTES])
    await server.replicas.verify(5)
    assert (await state_on(cluster, 1)).bad == (4,)


async def test_a_partial_copy_does_not_replace_a_shorter_replica_that_ends_in_a_lost_block(cluster):
    await sealed_on(cluster, 1)
    flip(cluster, 1, 4)
    await cluster.start(2)
    client, start = await cluster.client(2), 4 * BLOCK_BYTES
    await client.append(5, 0, DATA[: start + 1000], sync=True)
    assert (await error_of(fetch(cluster, 2, 1, lost=(4,)))).code == Code.CONFLICT
    assert (await client.read(5, start, 1000))[1] == DATA[start : start + 1000]


async def test_a_block_that_is_not_named_as_lost_is_never_left_out(cluster):
    await sealed_on(cluster, 1)
    flip(cluster, 1, 4, 18)
    assert (await error_of(fetch(cluster, 2, 1, lost=(4,)))).code == Code.DAMAGED
    assert (await state_on(cluster, 2)).state == "ABSENT"
    cluster.servers[1].store.disk.write(5, Part.DATA, 0, DATA)
    assert (await fetch(cluster, 2, 1)).state == "SEALED"
    await assert_lacks_only(cluster, 2)


@pytest.mark.parametrize("is_sealed", [True, False])
async def test_a_partial_copy_keeps_the_good_blocks_of_the_replica_that_it_replaces(cluster, is_sealed):
    await sealed_on(cluster, 1)
    await cluster.start(2)
    client = await cluster.client(2)
    await client.append(5, 0, DATA if is_sealed else DATA + b"never committed", sync=True)
    if is_sealed:
        await client.seal(5, len(DATA))
    flip(cluster, 1, 4, 9, 20)
    flip(cluster, 2, 4, 7)
    await fetch(cluster, 2, 1, lost=(4, 9, 20))
    await assert_lacks_only(cluster, 2, 4)


async def test_a_partial_copy_does_not_replace_bytes_whose_checksums_are_damaged(cluster):
    await sealed_on(cluster, 1, 2)
    flip(cluster, 1, 4)
    await cluster.stop(2)
    next((cluster.folder / "chunkserver-2").rglob("*.crc")).write_bytes(b"rotten")
    assert (await error_of(fetch(cluster, 2, 1, lost=(4,)))).code == Code.CONFLICT
    assert next((cluster.folder / "chunkserver-2").rglob("*.data")).read_bytes() == DATA


async def test_a_partial_copy_has_the_digest_of_its_chunk_and_becomes_whole_from_a_whole_one(cluster):
    await sealed_on(cluster, 1, 3)
    flip(cluster, 1, 4)
    await fetch(cluster, 2, 1, lost=(4,))
    digests = [await ask(cluster, n, FrameType.REPLICA_DIGEST, ReplicaDigest, 5, len(DATA)) for n in (2, 3)]
    assert not differ(*digests)
    assert (await fetch(cluster, 2, 1, 3)).state == "SEALED"
    await assert_lacks_only(cluster, 2)


async def test_cleaning_ends_a_loss_only_when_no_byte_of_the_block_is_in_use(cluster):
    await sealed_on(cluster, 1)
    flip(cluster, 1, 4)
    await fetch(cluster, 2, 1, lost=(4,))
    await clean(cluster, 2, (4 * BLOCK_BYTES, 4 * BLOCK_BYTES + PAGE_BYTES))
    await assert_lacks_only(cluster, 2, 4)
    await clean(cluster, 2, (4 * BLOCK_BYTES + PAGE_BYTES, 5 * BLOCK_BYTES))
    assert (await state_on(cluster, 2)).state == "SEALED"
    reply, _ = await (await cluster.client(2)).read(5, 4 * BLOCK_BYTES, 1)
    assert not reply.has_all(4 * BLOCK_BYTES, 4 * BLOCK_BYTES + 1)


async def test_cleaned_copies_that_are_damaged_in_different_blocks_repair_each_other(cluster):
    await sealed_on(cluster, 1, 2)
    for number, block in ((1, 4), (2, 7)):
        await clean(
            cluster, number, *(((b + 1) * BLOCK_BYTES - PAGE_BYTES, (b + 1) * BLOCK_BYTES) for b in (4, 7))
        )
        flip(cluster, number, block)
    assert (await fetch(cluster, 1, 2, cleaned=True)).state == "SEALED"


@pytest.mark.parametrize("is_own", [True, False])
async def test_a_damaged_sidecar_is_replaced_by_the_digest_only_if_the_bytes_fit_it(cluster, is_own):
    await sealed_on(cluster, 1)
    digest = await ask(cluster, 1, FrameType.REPLICA_DIGEST, ReplicaDigest, 5, len(DATA))
    flip(cluster, 1, *((4,) if is_own else BLOCKS))
    await cluster.stop(1)
    next((cluster.folder / "chunkserver-1").rglob("*.crc")).write_bytes(b"rotten")
    await cluster.start(1)
    wanted = 5, cluster.space, 2, len(DATA), (), "", False, (), digest
    restoring = ask(cluster, 1, FrameType.REPLICA_FETCH, ReplicaFetch, *wanted)
    if is_own:
        assert (await restoring).held_length == len(DATA)
        await assert_lacks_only(cluster, 1, 4)
    else:
        assert (await error_of(restoring)).code == Code.CONFLICT
        assert next((cluster.folder / "chunkserver-1").rglob("*.crc")).read_bytes() == b"rotten"
