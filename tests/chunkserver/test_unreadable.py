"""Sectors that the disk cannot read or write count as damage of their chunk, and affect no other one."""

import errno

import pytest

from cloudverge_chunkserver.capacity import Capacity
from cloudverge_chunkserver.damage import DamageList
from cloudverge_chunkserver.disk import Part
from cloudverge_chunkserver.groupcommit import Commits, Workers
from cloudverge_chunkserver.memdisk import MemDisk
from cloudverge_chunkserver.replicas import Replicas
from cloudverge_chunkserver.scrub import Scrub
from cloudverge_chunkserver.store import ChunkStore
from cloudverge_protocol.checksum import piece_crcs
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.sidecar import Header

pytestmark = pytest.mark.anyio
BODY = bytes(100_000)


class Server:
    """A store that can be started again."""

    def __init__(self) -> None:
        self.disk, self.workers = MemDisk(), Workers(1)

    def start(self) -> Replicas:
        store = ChunkStore(self.disk, Capacity(0), DamageList())
        store.load()
        return Replicas(store, Commits(self.disk, self.workers), self.workers)

    def append(self, replicas: Replicas, chunk: int) -> None:
        right, store = Header(chunk, 9, 1, 1 << 20), replicas.store
        store.commit(store.prepare(right, 0, BODY, tuple(piece_crcs(BODY, 0))))

    def fail(self, call: str, chunk: int, part: Part, code: int = errno.EIO) -> None:
        def check(*made):
            if made == (call, chunk, part):
                raise OSError(code, "bad sector")

        self.disk.fail = check


@pytest.fixture
async def server():
    """Chunks 1 and 2 are sealed, 3 is open."""
    made = Server()
    replicas = made.start()
    for chunk in (1, 2, 3):
        made.append(replicas, chunk)
    for chunk in (1, 2):
        await replicas.seal(chunk, 2, len(BODY))
    yield made
    made.workers.close()


@pytest.mark.parametrize("code", [errno.EIO, errno.EUCLEAN, errno.EBADMSG])
@pytest.mark.parametrize("part", [Part.TABLE, Part.DATA])
async def test_an_unreadable_sealed_chunk_is_reported_and_others_are_scrubbed(server, part, code):
    server.fail("read", 1, part, code)
    replicas = server.start()
    assert (await replicas.verify(1))[1]
    await Scrub(replicas, server.workers, 1 << 40).round()
    assert replicas.store.damage.chunks() == [1]
    assert replicas.status(2).length == len(BODY)


@pytest.mark.parametrize("part", [Part.LOG, Part.DATA])
async def test_a_server_starts_although_an_open_chunk_is_unreadable(server, part):
    server.fail("read", 3, part, errno.EIO)
    replicas = server.start()
    assert replicas.status(3).length == 0
    assert replicas.status(2).length == len(BODY)


async def test_a_lack_of_descriptors_is_no_damage(server):
    server.fail("read", 1, Part.TABLE, errno.EMFILE)
    replicas = server.start()
    with pytest.raises(CloudVergeError):
        replicas.status(1)
    assert replicas.store.damage.chunks() == []


async def test_bytes_whose_sync_failed_are_not_durable_after_a_restart_either(server):
    """The kernel still shows them, and a second sync succeeds without writing them."""
    replicas = server.start()
    server.append(replicas, 4)
    server.fail("sync", 4, Part.DATA)
    assert (await replicas.seal(4, 2, -1)).length == 0
    server.disk.fail = lambda *call: None
    assert (await server.start().seal(4, 3, -1)).length == 0
