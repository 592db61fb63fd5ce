"""``open_mount`` and ``open_confined``: the file contents of a mount, with fake servers and fake metadata."""

from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from cloudverge_client.filedata.content import Content
from cloudverge_client.filedata.limits import Budgets
from cloudverge_client.servers.contact import Contact
from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_client.servers.reconnect import Link
from cloudverge_protocol import messages as m
from cloudverge_protocol import receipts
from cloudverge_protocol.extents import clip, cut, meeting, splice
from cloudverge_protocol.ids import PROTOCOL_VERSION
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.messages import FrameType
from tests.client.filedata.fakecluster import KEY, Cluster

INO = 2000
CHUNK = 70


class FakeRights:
    space = 1
    session = 1
    incarnation = 1
    lease_epoch = 1
    confined = False

    def __init__(self):
        self.contact = Contact()


class Names:
    """A fake of the metadata side with sizes, extents and a journal. It checks the calls that ``Content`` makes."""

    def __init__(self, cluster, replicas=2):
        self.cluster = cluster
        self.replicas = replicas
        self.content = None
        self.size = {}  # local
        self.journaled = {}
        self.extents = {}
        self.journal = []
        self.settled = []
        self.done = []
        self.fail = None
        self.on_sync = trio.lowlevel.checkpoint

    async def file_extents(self, ino, offset, length):
        return meeting(self.extents.get(ino, ()), offset, offset + length)

    def log_spill(self, record):
        self.journal.append(record)

    async def sync_journal(self):
        await self.on_sync()

    def enter_write(self, ino, extents, receipts_, durable_below, spilled_through):
        if self.fail is not None:
            raise self.fail
        for extent in extents:
            assert extent.chunk not in self.done
            proofs = {r.server: r for r in receipts_ if r.chunk == extent.chunk}
            assert set(proofs) == set(self.cluster.grants[extent.chunk])
            assert len(proofs) == self.replicas
            for server, proof in proofs.items():
                assert receipts.receipt_is_genuine(KEY, proof)
                assert proof.length >= extent.chunk_offset + extent.length
                held = self.cluster.chunkservers[server].durable[extent.chunk]
                assert held >= extent.chunk_offset + extent.length
            assert extent.end <= max(self.journaled_size(ino), durable_below)
        local = self.size.get(ino, 0)
        self.journaled[ino] = max(self.journaled_size(ino), min(local, durable_below))
        self.extents[ino] = splice(self.extents.get(ino, ()), extents)
        self.journal.append((ino, extents, spilled_through))

    def content_settled(self, ino):
        self.settled.append(ino)

    def chunk_done(self, chunk):
        self.done.append(chunk)

    def blockers(self, ino):
        return []

    def journaled_size(self, ino):
        return self.journaled.get(ino, 0)

    # system calls of programs

    async def write(self, ino, offset, data):
        await self.content.write(ino, offset, data)
        self.size[ino] = max(self.size.get(ino, 0), offset + len(data))

    def truncate(self, ino, size):
        self.content.cut(ino, size)
        if size < self.journaled_size(ino):
            self.journaled[ino] = size
            self.extents[ino] = clip(self.extents.get(ino, ()), 0, size)
            self.journal.append(("cut", ino, size))
        self.size[ino] = size

    def punch(self, ino, start, end):
        self.extents[ino] = cut(self.extents.get(ino, ()), start, end)
        self.content.cut(ino, start, end)

    async def read(self, ino, offset=0, length=None):
        size = self.size.get(ino, 0)
        end = size if length is None else min(size, offset + length)
        return await self.content.read(ino, offset, end - offset)

    def durable_bytes(self, ino):
        """The file as another mount reads it: only committed extents. All replicas must have these bytes."""
        data = bytearray(self.journaled_size(ino))
        for extent in self.extents.get(ino, ()):
            for server in self.cluster.grants[extent.chunk]:
                chunk = self.cluster.chunkservers[server].chunks[extent.chunk]
                piece = chunk[extent.chunk_offset : extent.chunk_offset + extent.length]
                assert len(piece) == extent.length
                data[extent.offset : extent.end] = piece
        return bytes(data)


class Mount:
    """``Content`` connected to the fake cluster."""

    def __init__(self, cluster, names, content, rights):
        self.cluster = cluster
        self.names = names
        self.content = content
        self.rights = rights


@pytest.fixture
def open_mount(tmp_path):
    """``async with open_mount() as mount`` starts a ``Content`` and its fake cluster."""

    @asynccontextmanager
    async def opened(
        budgets=None,
        cache_dir: Path | None = None,
        journal=(),
        cluster=None,
        names=None,
        confined=False,
        limits=None,
        data_folders=dict,
    ):
        async with trio.open_nursery() as nursery:
            if cluster is None:
                cluster = Cluster()
                await cluster.start(nursery)

            async def hello():
                return m.Hello(PROTOCOL_VERSION, "identity")

            link = Link(lambda: ("127.0.0.1", cluster.metaserver.port), hello, nursery)
            names = names or Names(cluster)
            rights = FakeRights()
            rights.confined = confined
            small = Budgets(disk_cache_bytes=0)
            content = Content(
                MetaClient(link), rights, "c", cache_dir or tmp_path / "cache", names, budgets or small,
                data_folders=data_folders,
            )  # fmt: skip
            names.content = content
            if limits is not None:
                content.set_limits(limits)
            for record in journal:
                content.restore(record)
            lost = content.finish_restore()
            await nursery.start(content.run)
            mount = Mount(cluster, names, content, rights)
            mount.lost = lost
            yield mount
            nursery.cancel_scope.cancel()
        await content.aclose()

    return opened


@pytest.fixture
def open_confined(open_mount):
    """As ``open_mount``, for a mount of one folder. A READ outside the range of its ticket fails the test."""

    def opened(**options):
        return open_mount(confined=True, **options)

    return opened


@pytest.fixture
def no_hedges(monkeypatch):
    """For tests that count reads. On a busy machine, a late one would also go to a second replica."""
    monkeypatch.setattr("cloudverge_client.filedata.download.replicas.HEDGE_AT_LEAST_S", 3600.0)


def store(mount, data, chunk=CHUNK, servers=(1, 2)):
    """Store ``data`` as a chunk on two servers. ``name_file`` defines the ranges that may be read."""
    mount.cluster.grants[chunk] = servers
    for server in servers:
        mount.cluster.chunkservers[server].chunks[chunk] = bytearray(data)


def name_file(mount, *extents, ino=INO, committed=True):
    """Make a file of these extents (offset, length, chunk offset). The mount may read it only if it is committed."""
    made = tuple(Extent(offset, length, CHUNK, at) for offset, length, at in extents)
    mount.names.extents[ino] = made
    mount.names.size[ino] = max(each.end for each in made)
    if committed:
        mount.cluster.committed[ino] = made


def asked(mount):
    """(start, end) of every READ, in order of the chunk."""
    served = [each for server in mount.cluster.chunkservers.values() for each in server.served]
    return sorted((m.offset, m.offset + m.length) for kind, m in served if kind is FrameType.READ)


def ticket_requests(mount):
    served = mount.cluster.metaserver.served
    return [m for kind, m in served if kind is FrameType.TICKETS and m.spans]


def slow_down(mount, delay_s):
    for server in mount.cluster.chunkservers.values():
        server.delay_s = delay_s
