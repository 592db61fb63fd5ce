"""How a backup reads from storage servers that fail, without a cluster."""

import asyncio
from types import SimpleNamespace

import pytest

from cloudverge_offsite import clusterreader
from cloudverge_offsite.clusterreader import READ_WITHIN_S, ClusterReader
from cloudverge_protocol.checksum import piece_crcs
from cloudverge_protocol.errors import ChunkFault, Code, Unavailable
from cloudverge_protocol.ids import BLOCK_BYTES
from cloudverge_protocol.messages import Digest, Place, ReadReply

DATA = b"the only copy"
NEED = SimpleNamespace(space=1, chunk=2, identity=SimpleNamespace(digest=Digest(1, len(DATA), ())))


class StallingServer:
    """Its first reads take all their time, and fail."""

    def __init__(self, stalls):
        self.stalls, self.now_s, self.asked = stalls, 0.0, 0

    async def read(self, place, request, within_s):
        self.asked += 1
        if self.asked <= self.stalls:
            self.now_s += READ_WITHIN_S
            raise Unavailable(Code.TIMEOUT, "no answer in time")
        return ReadReply(0, tuple(piece_crcs(memoryview(DATA), 0))), memoryview(DATA)


@pytest.mark.parametrize(("stalls", "found"), [(1, DATA), (100, b"")], ids=["once", "for good"])
def test_a_server_that_does_not_answer_in_time_is_asked_once_more(monkeypatch, stalls, found):
    server = StallingServer(stalls)
    monkeypatch.setattr(clusterreader, "time", SimpleNamespace(monotonic=lambda: server.now_s, time=float))
    monkeypatch.setattr(clusterreader, "AGAIN_S", 0)

    async def locate(space, chunk):
        return [Place(1, "127.0.0.1", 1)]

    reader = ClusterReader(server, SimpleNamespace(read_one=lambda *_: ""), locate)
    _, data = asyncio.run(reader.read(NEED, [(0, len(DATA))]))
    assert (data, server.asked) == (found, 2)


def read_from(monkeypatch, answer, servers):
    """What a backup gets from these servers. ``answer(server, count)``: unused ranges, or None for a timeout."""
    clock, asked = SimpleNamespace(now_s=0.0), []
    monkeypatch.setattr(clusterreader, "time", SimpleNamespace(monotonic=lambda: clock.now_s, time=float))
    monkeypatch.setattr(clusterreader, "AGAIN_S", 0)

    async def read(place, request, within_s):
        asked.append(place.server)
        unused = answer(place.server, asked.count(place.server))
        if unused is None:
            clock.now_s += READ_WITHIN_S
            raise Unavailable(Code.TIMEOUT, "no answer in time")
        body = memoryview(
            bytes(0 if any(a <= at < b for a, b in unused) else each for at, each in enumerate(DATA))
        )
        return ReadReply(0, tuple(piece_crcs(body, 0)), unused), body

    async def locate(space, chunk):
        return [Place(server, "127.0.0.1", server) for server in servers]

    reader = ClusterReader(SimpleNamespace(read=read), SimpleNamespace(read_one=lambda *_: ""), locate)
    return asyncio.run(reader.read(NEED, [(0, len(DATA))]))


def test_the_wait_for_a_frozen_server_does_not_use_up_the_second_try_of_another(monkeypatch):
    assert (
        read_from(monkeypatch, lambda server, count: () if server == 1 and count > 1 else None, [1, 2])[1]
        == DATA
    )


def test_each_replica_gives_the_bytes_that_it_has(monkeypatch):
    found = read_from(monkeypatch, lambda server, _: {1: ((0, 4),), 2: ((3, 8),)}[server], [1, 2])
    assert found == ([(0, 3), (4, len(DATA))], b"theonly copy")


def test_a_block_that_one_replica_lacks_comes_from_another_with_damage_elsewhere():
    data = memoryview(bytes(2 * BLOCK_BYTES))

    async def read(place, request, within_s):
        if place.server == 1 and request.offset + request.length > BLOCK_BYTES:
            raise ChunkFault(Code.DAMAGED, "the second block is bad")
        body, unused = (
            data[request.offset :][: request.length],
            ((0, BLOCK_BYTES),) if place.server == 2 else (),
        )
        return ReadReply(request.offset, tuple(piece_crcs(body, request.offset)), unused), body

    async def locate(space, chunk):
        return [Place(server, "127.0.0.1", server) for server in (1, 2)]

    reader = ClusterReader(SimpleNamespace(read=read), SimpleNamespace(read_one=lambda *_: ""), locate)
    assert asyncio.run(reader.read(NEED, [(0, len(data))])) == ([(0, len(data))], data)
