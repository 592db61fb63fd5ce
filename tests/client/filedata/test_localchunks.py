"""A mount on the disk of its chunkservers reads their files, and keeps no third copy of large files."""

import os
from array import array
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from cloudverge_client.filedata.download import uncommitted, writequeue
from cloudverge_client.filedata.limits import Budgets, Limits
from cloudverge_host.serverfolder import chunk_file
from cloudverge_protocol.checksum import piece_crcs
from cloudverge_protocol.errors import ChunkFault
from cloudverge_protocol.ids import BLOCK_BYTES, CHUNK_BYTES
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.sidecar import Header, Table, encode_table
from tests.client.filedata.conftest import CHUNK, INO, asked, name_file, store
from tests.fixtures.waiting import until

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("no_hedges")]

MIB = 1 << 20
DATA = os.urandom(3 * MIB + 1000)
OTHER = os.urandom(len(DATA))
AT = MIB + 5000
CACHES = Budgets(disk_cache_bytes=512 * MIB)


def part(folder, suffix):
    return Path(chunk_file(folder, CHUNK, suffix))


def open_files_in(folder):
    return [fd for fd in Path("/proc/self/fd").iterdir() if fd.resolve().is_relative_to(folder)]


def seal(folder, data, chunk=CHUNK, space=1, unused=()):
    part(folder, "data").parent.mkdir(parents=True, exist_ok=True)
    part(folder, "data").write_bytes(data)
    header, crcs = Header(chunk, space, 1, CHUNK_BYTES), array("I", piece_crcs(data, 0))
    part(folder, "crc").write_bytes(encode_table(Table(header, len(data), crcs, array("I", unused))))


@pytest.fixture
def folder(tmp_path):
    seal(tmp_path / "server", DATA)
    return tmp_path / "server"


@pytest.fixture
def beside(open_mount, folder):
    @asynccontextmanager
    async def opened(server=1, **options):
        async with open_mount(CACHES, data_folders=lambda: {server: folder}, **options) as mount:
            store(mount, DATA)
            name_file(mount, (0, len(DATA), 0))
            yield mount

    return opened


async def test_reads_need_no_chunkserver_and_leave_nothing_in_the_disk_cache_or_open(beside, folder):
    async with beside() as mount:
        for at, length in ((AT, 4096), (2 * MIB - 10, 20), (len(DATA) - 7, 7), (0, len(DATA))):
            assert await mount.names.read(INO, at, length) == DATA[at : at + length]
        assert asked(mount) == []
    assert mount.content.disk_cache.held_bytes == 0
    assert open_files_in(folder) == []


async def test_a_short_random_read_of_a_known_chunk_leaves_nothing_in_memory(beside):
    async with beside() as mount:
        await mount.names.read(INO, 3 * MIB, 100)
        before = mount.content._cache.held_bytes
        assert await mount.names.read(INO, 5000, 4096) == DATA[5000 : 5000 + 4096]
        assert mount.content._cache.held_bytes == before


def flip_a_byte(folder):
    part(folder, "data").write_bytes(DATA[:AT] + bytes([DATA[AT] ^ 1]) + DATA[AT + 1 :])


def link_elsewhere(folder):
    seal(folder, OTHER)
    part(folder, "data").symlink_to(part(folder, "data").rename(folder / "elsewhere"))


def give_away(folder):
    if os.geteuid() != 0:
        pytest.skip("only root can change the owner")
    seal(folder, OTHER)
    os.chown(part(folder, "data"), 12345, -1)


DOUBTS = {
    "a damaged block": flip_a_byte,
    "a short file": lambda folder: os.truncate(part(folder, "data"), MIB),
    "a short replica": lambda folder: seal(folder, DATA[: AT + 10]),
    "an open chunk": lambda folder: part(folder, "crc").unlink(),
    "a damaged sidecar": lambda folder: os.truncate(part(folder, "crc"), 100),
    "a deleted replica": lambda folder: part(folder, "data").unlink(),
    "another chunk": lambda folder: seal(folder, OTHER, chunk=CHUNK + 1),
    "another space": lambda folder: seal(folder, OTHER, space=2),
    "a cleaned range": lambda folder: seal(folder, bytes(len(DATA)), unused=(0, len(DATA))),
    "a pipe": lambda folder: part(folder, "crc").unlink() or os.mkfifo(part(folder, "crc")),
    "a link": link_elsewhere,
    "a file of another owner": give_away,
}


@pytest.mark.parametrize("doubt", DOUBTS)
async def test_in_any_doubt_the_bytes_come_from_a_chunkserver(beside, folder, doubt):
    DOUBTS[doubt](folder)
    async with beside() as mount:
        assert await mount.names.read(INO, AT, 4096) == DATA[AT : AT + 4096]
        assert asked(mount)


@pytest.mark.parametrize("doubt", DOUBTS)
async def test_a_doubt_after_an_earlier_read_of_the_chunk_gives_no_wrong_byte(beside, folder, doubt):
    async with beside() as mount:
        assert await mount.names.read(INO, 3 * MIB, 100) == DATA[3 * MIB : 3 * MIB + 100]
        DOUBTS[doubt](folder)
        assert await mount.names.read(INO, AT, 4096) == DATA[AT : AT + 4096]


async def test_bytes_that_are_cleaned_between_two_reads_never_read_as_zeroes(beside, folder):
    async with beside() as mount:
        await mount.names.read(INO, 3 * MIB, 100)
        seal(
            folder,
            DATA[:MIB] + bytes(BLOCK_BYTES) + DATA[MIB + BLOCK_BYTES :],
            unused=(MIB, MIB + BLOCK_BYTES),
        )
        for server in mount.cluster.chunkservers.values():
            server.unused[CHUNK] = [(MIB, MIB + BLOCK_BYTES)]
        with pytest.raises(ChunkFault):
            await mount.names.read(INO, AT, 4096)


@pytest.mark.parametrize(
    "options",
    [{"server": 3}, {"confined": True}, {"limits": Limits(cache=512 * MIB)}],
    ids=["a replica that the metaserver does not list", "a guest", "a chosen limit of the cache"],
)
async def test_the_files_are_not_read_without_the_conditions_for_it(beside, folder, options):
    seal(folder, OTHER)
    async with beside(**options) as mount:
        assert await mount.names.read(INO) == DATA


async def uploaded(mount, size):
    data = os.urandom(size)
    for at in range(0, size, MIB):
        await mount.names.write(INO + 1, at, data[at : at + MIB])
    await mount.content.upload(INO + 1)
    return data, mount.names.extents[INO + 1]


def salvaged(mount, extents):
    found = (mount.content.cached_pieces(e.chunk, e.chunk_offset, e.chunk_offset + e.length) for e in extents)
    return b"".join(data for pieces in found for _, data in pieces)


async def test_a_large_file_stays_on_the_device_until_its_commit_and_is_then_dropped(beside, monkeypatch):
    monkeypatch.setattr(uncommitted, "HELD_S", 3600.0)
    async with beside() as mount:
        data, (extent,) = await uploaded(mount, 8 * MIB)
        mount.content.committed([Extent(0, 100, extent.chunk, extent.chunk_offset)])
        assert salvaged(mount, [extent]) == data
        mount.content.committed([extent])
    assert mount.content.disk_cache.held_bytes == 0


async def test_bytes_whose_commit_is_late_go_to_the_disk_cache_also_all_at_once(beside, monkeypatch):
    monkeypatch.setattr(writequeue, "CALM_S", 3600.0)  # as after a revocation, nothing is fetched again
    monkeypatch.setattr(uncommitted, "HELD_S", 3600.0)
    async with beside() as mount:
        data, extents = await uploaded(mount, 30 * MIB)
        held = mount.content.disk_cache.uncommitted._held
        held.extend([held.popleft()._replace(due_at=0.0) for _ in range(len(held))])
        mount.content.disk_cache.resize(512 * MIB)  # wakes it
        await until(lambda: mount.content.cached_bytes(extents) == len(data))


async def test_uncommitted_bytes_are_bounded_in_memory_and_outlast_an_unmount(beside, monkeypatch):
    monkeypatch.setattr(uncommitted, "HELD_S", 3600.0)
    async with beside() as mount:
        data, extents = await uploaded(mount, 40 * MIB)
        assert sum(each.length for each in mount.content.disk_cache.uncommitted) <= uncommitted.HELD_BYTES
    async with beside() as again:
        await again.content.disk_cache.scanned()
        assert salvaged(again, extents) == data
