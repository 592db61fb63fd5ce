"""Damaged, missing and truncated bytes are never sent, always reported, and repaired from good copies."""

import errno
import os

import pytest

from cloudverge_chunkserver.disk import Part
from cloudverge_protocol.errors import CloudVergeError, Code, Denied
from cloudverge_protocol.ids import BLOCK_BYTES
from cloudverge_protocol.messages import FrameType, ReplicaFetch

pytestmark = pytest.mark.anyio

DATA = os.urandom(20 * BLOCK_BYTES + 1000)


async def sealed_on(cluster, *numbers: int) -> None:
    """Store DATA as the sealed chunk 5 on these servers."""
    for number in numbers:
        if number not in cluster.servers:
            await cluster.start(number)
        client = await cluster.client(number)
        await client.append(5, 0, DATA, sync=True)
        await client.seal(5, len(DATA))


def flip(cluster, number: int, *blocks: int) -> None:
    disk = cluster.servers[number].store.disk
    for block in blocks:
        at = block * BLOCK_BYTES + 99
        disk.write(5, Part.DATA, at, bytes([DATA[at] ^ 0x40]))


async def error_of(call) -> CloudVergeError:
    with pytest.raises(CloudVergeError) as caught:
        await call
    return caught.value


async def fetch(cluster, number: int, *sources: int, epoch: int = 2, length: int = len(DATA)):
    client = await cluster.client(number)
    message = ReplicaFetch(
        cluster.ticket("control", 5), 5, 7, epoch, length,
        tuple(cluster.place(source) for source in sources), cluster.ticket("read", 5),
    )  # fmt: skip
    return await client.call(FrameType.REPLICA_FETCH, message)


@pytest.mark.parametrize("sealed", [True, False])
@pytest.mark.parametrize("in_memory", [True, False])
async def test_a_flipped_byte_makes_only_its_block_unreadable(cluster, sealed, in_memory):
    server = await cluster.start(1)
    server.store.disk.in_memory = in_memory
    client = await cluster.client(1)
    await client.append(5, 0, DATA, sync=True)
    if sealed:
        await client.seal(5, len(DATA))
    flip(cluster, 1, 3)
    error = await error_of(client.read(5, 3 * BLOCK_BYTES + 7, 1))
    assert error.code == Code.DAMAGED
    assert "block 3" in error.message
    assert (await client.read(5, 0, 3 * BLOCK_BYTES))[1] == DATA[: 3 * BLOCK_BYTES]
    assert (await client.read(5, 4 * BLOCK_BYTES, 4 << 20))[1] == DATA[4 * BLOCK_BYTES :]
    assert server.report().damaged == [5]


async def test_known_damage_is_remembered_after_a_restart(cluster):
    await sealed_on(cluster, 1)
    flip(cluster, 1, 3)
    await error_of((await cluster.client(1)).read(5, 3 * BLOCK_BYTES, 1))
    await cluster.stop(1)
    server = await cluster.start(1)
    assert server.report().damaged == [5]


@pytest.mark.parametrize("size", [0, 1, 7 * BLOCK_BYTES, 7 * BLOCK_BYTES + 5])
async def test_the_rest_of_a_truncated_file_can_be_read(cluster, size):
    await sealed_on(cluster, 1)
    cluster.servers[1].store.disk.truncate(5, Part.DATA, size)
    client = await cluster.client(1)
    whole = size // BLOCK_BYTES
    if whole:
        assert (await client.read(5, 0, whole * BLOCK_BYTES))[1] == DATA[: whole * BLOCK_BYTES]
    assert (await error_of(client.read(5, whole * BLOCK_BYTES, 4 << 20))).code == Code.DAMAGED


@pytest.mark.parametrize("part", [Part.DATA, Part.TABLE])
async def test_a_deleted_file_is_an_error_and_is_repaired_from_another_server(cluster, part):
    await sealed_on(cluster, 1, 2)
    await cluster.stop(1)
    for path in (cluster.folder / "chunkserver-1").rglob(f"*.{part}"):
        path.unlink()
    await cluster.start(1)
    client = await cluster.client(1)
    assert (await error_of(client.read(5, 0, 10))).code in (Code.DAMAGED, Code.NO_CHUNK)
    assert (await fetch(cluster, 1, 2)).state == "SEALED"
    assert (await client.read(5, 0, 4 << 20))[1] == DATA


async def test_a_chunk_with_a_damaged_sidecar_is_unreadable_and_can_be_repaired(cluster):
    await sealed_on(cluster, 1, 2)
    await cluster.stop(1)
    (path,) = (cluster.folder / "chunkserver-1").rglob("*.crc")
    table = bytearray(path.read_bytes())
    table[70] ^= 1
    path.write_bytes(table)
    server = await cluster.start(1)
    client = await cluster.client(1)
    assert (await error_of(client.read(5, 0, 10))).code == Code.NO_CHUNK
    assert server.report().damaged == [5]
    assert (await fetch(cluster, 1, 2)).state == "SEALED"
    assert (await client.read(5, 0, 4 << 20))[1] == DATA
    assert server.report().damaged == []


async def test_a_repair_copies_each_block_from_a_server_with_a_good_copy(cluster):
    await sealed_on(cluster, 1, 2, 3)
    flip(cluster, 1, 0, 1, 2)
    flip(cluster, 2, 2, 3)
    flip(cluster, 3, 0, 19)
    server = cluster.servers[1]
    state = await fetch(cluster, 1, 2, 3)
    assert (state.state, state.length) == ("SEALED", len(DATA))
    assert (await (await cluster.client(1)).read(5, 0, 4 << 20))[1] == DATA
    assert server.report().damaged == []


async def test_a_repair_without_a_good_copy_of_a_block_fails_and_changes_nothing(cluster):
    await sealed_on(cluster, 1, 2)
    flip(cluster, 1, 4)
    flip(cluster, 2, 4)
    assert (await error_of(fetch(cluster, 1, 2))).code == Code.DAMAGED
    client = await cluster.client(1)
    assert (await client.read(5, 0, 4 * BLOCK_BYTES))[1] == DATA[: 4 * BLOCK_BYTES]
    assert (await client.read(5, 5 * BLOCK_BYTES, 4 << 20))[1] == DATA[5 * BLOCK_BYTES :]
    assert {file.part for file in cluster.servers[1].store.disk.stored()} == {Part.DATA, Part.TABLE}


async def test_a_new_replica_is_copied_from_another_source_if_the_first_is_away(cluster):
    await sealed_on(cluster, 1, 2)
    await cluster.start(3)
    places = cluster.place(1), cluster.place(2)
    await cluster.stop(1)
    client = await cluster.client(3)
    message = ReplicaFetch(
        cluster.ticket("control", 5), 5, 7, 2, len(DATA), places, cluster.ticket("read", 5)
    )
    assert (await client.call(FrameType.REPLICA_FETCH, message)).state == "SEALED"
    assert (await client.read(5, 0, 4 << 20))[1] == DATA
    assert cluster.servers[3].store.chunks == 1
    assert cluster.servers[3].store.capacity.stored_bytes == len(DATA)


async def test_a_copy_of_a_longer_source_ends_at_the_sealed_length(cluster):
    await sealed_on(cluster, 1)
    await cluster.start(2)
    length = 3 * BLOCK_BYTES + 11
    state = await fetch(cluster, 2, 1, length=length)
    assert (state.state, state.length) == ("SEALED", length)
    assert (await (await cluster.client(2)).read(5, 0, 4 << 20))[1] == DATA[:length]


async def test_a_short_open_replica_is_replaced_by_the_sealed_chunk(cluster):
    await sealed_on(cluster, 1)
    await cluster.start(2)
    client = await cluster.client(2)
    await client.append(5, 0, DATA[:1000], sync=True)
    assert (await fetch(cluster, 2, 1)).state == "SEALED"
    assert (await client.read(5, 0, 4 << 20))[1] == DATA
    await cluster.stop(2)
    server = await cluster.start(2)
    assert (server.store.chunks, server.store.open_chunks()) == (1, [])


async def test_a_repair_does_not_change_a_good_replica(cluster):
    await sealed_on(cluster, 1)
    state = await fetch(cluster, 1)
    assert (state.state, state.length) == ("SEALED", len(DATA))


async def test_sealing_a_chunk_with_a_bad_block_keeps_its_other_blocks_readable(cluster):
    await cluster.start(1)
    client = await cluster.client(1)
    await client.append(5, 0, DATA, sync=True)
    await cluster.stop(1)
    await cluster.start(1)
    flip(cluster, 1, 3)
    client = await cluster.client(1)
    state = await client.seal(5, len(DATA))
    assert (state.state, state.length) == ("DAMAGED", 3 * BLOCK_BYTES)
    assert (await client.read(5, 4 * BLOCK_BYTES, 4 << 20))[1] == DATA[4 * BLOCK_BYTES :]


async def test_a_slow_copy_goes_on_where_the_ticket_of_the_last_one_ended(cluster, monkeypatch):
    """Over a slow line, a whole chunk takes longer than a ticket is valid."""
    await sealed_on(cluster, 1)
    source, target = cluster.servers[1], await cluster.start(2)
    check, is_first_ticket = source.rights.read, True

    def check_slowly(message):
        """The first ticket lasts for the first read. The second one fails if the copy begins again."""
        if (message.offset == 0) != is_first_ticket:
            raise Denied(Code.UNAUTHORIZED, "expired")
        return check(message)

    monkeypatch.setattr(source.rights, "read", check_slowly)
    assert (await error_of(fetch(cluster, 2, 1))).code == Code.DAMAGED
    is_first_ticket = False
    assert (await fetch(cluster, 2, 1)).state == "SEALED"
    assert (await (await cluster.client(2)).read(5, 0, 4 << 20))[1] == DATA
    assert {file.part for file in target.store.disk.stored()} == {Part.DATA, Part.TABLE}


async def test_an_unfinished_copy_is_deleted_with_its_chunk(cluster):
    await sealed_on(cluster, 1)
    flip(cluster, 1, 18)
    target = await cluster.start(2)
    for _ in range(2):
        assert (await error_of(fetch(cluster, 2, 1))).code == Code.DAMAGED
        assert {file.part for file in target.store.disk.stored()} == {Part.FETCHED}
        await target.replicas.delete(5)
        assert not list(target.store.disk.stored())
    cluster.servers[1].store.disk.write(5, Part.DATA, 0, DATA)
    assert (await fetch(cluster, 2, 1)).state == "SEALED"
    assert (await (await cluster.client(2)).read(5, 0, 4 << 20))[1] == DATA


async def test_a_copy_begins_again_after_the_disk_has_failed(cluster, monkeypatch):
    """After a failed sync, the kernel may have dropped any bytes. The next sync succeeds without them."""
    await sealed_on(cluster, 1)
    disk = (await cluster.start(2)).store.disk

    def fail(chunk, part):
        disk.write(chunk, part, BLOCK_BYTES, bytes(BLOCK_BYTES))
        raise OSError(errno.EIO, "the disk failed")

    with monkeypatch.context() as broken:
        broken.setattr(disk, "sync", fail)
        await error_of(fetch(cluster, 2, 1))
    assert (await fetch(cluster, 2, 1)).state == "SEALED"
    assert (await (await cluster.client(2)).read(5, 0, 4 << 20))[1] == DATA
