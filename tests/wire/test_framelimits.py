"""The limits of a frame server: requests, bytes and connections at once, the size of frames, and slow callers."""

import asyncio

import pytest

from cloudverge_protocol import codec
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.messages import Append, AppendReply, Empty, FrameType, ReadReply
from cloudverge_wire.limits import IN_FLIGHT, IN_FLIGHT_BYTES, WRITE_HIGH_BYTES, Callers, Shares
from tests.fixtures.waiting import until
from tests.wire.conftest import MIB, read, read_frame

pytestmark = pytest.mark.anyio


async def test_the_number_of_concurrent_requests_is_limited(frames):
    running, most, release = 0, 0, asyncio.Event()

    def handle(peer, kind, message, body):
        async def work():
            nonlocal running, most
            running += 1
            most = max(most, running)
            await release.wait()
            running -= 1
            return ReadReply(0, ()), ()

        return work()

    client = await frames.client(await frames.serve(handle))
    calls = [client.begin(FrameType.READ, read()) for _ in range(3 * IN_FLIGHT)]
    await until(lambda: most >= IN_FLIGHT)
    await asyncio.sleep(0.1)
    assert most == IN_FLIGHT
    release.set()
    assert len(await asyncio.gather(*calls)) == 3 * IN_FLIGHT
    assert most == IN_FLIGHT


async def test_replies_to_a_slow_reader_need_limited_memory(frames):
    produced = 0

    def handle(peer, kind, message, body):
        async def work():
            nonlocal produced
            produced += message.length
            return ReadReply(0, ()), (bytes(message.length),)

        return work()

    caller = await frames.raw(await frames.serve(handle))
    await caller.greet()
    count = 200
    sender = asyncio.ensure_future(caller.send(b"".join(read_frame(n, 0, MIB) for n in range(2, count + 2))))
    await asyncio.sleep(0.3)
    socket_buffers = 16 * MIB
    assert produced <= IN_FLIGHT_BYTES + WRITE_HIGH_BYTES + socket_buffers + MIB
    received = sorted([(await caller.frame()).request_id for _ in range(count)])
    await sender
    assert received == list(range(2, count + 2))
    assert produced == count * MIB


async def test_drained_waits_for_a_slow_reader(frames):
    waited = asyncio.Event()

    def handle(peer, kind, message, body):
        async def stream():
            for number in range(40):
                peer.reply(kind, number, ReadReply(number, ()), (bytes(MIB),))
                await peer.drained()
            waited.set()
            return Empty(), ()

        return stream()

    caller = await frames.raw(await frames.serve(handle))
    await caller.greet()
    await caller.send(read_frame(2))
    await asyncio.sleep(0.2)
    assert not waited.is_set()
    for _ in range(41):
        await caller.frame()
    assert waited.is_set()


async def test_a_caller_that_reads_no_replies_is_disconnected(frames, monkeypatch, capsys):
    monkeypatch.setattr("cloudverge_wire.backpressure.STALL_S", 0.1)
    server = await frames.serve(lambda *_: (ReadReply(0, ()), (bytes(4 * MIB),)))
    caller = await frames.raw(server)
    await caller.greet()
    await caller.send(b"".join(read_frame(n, 0, 4 * MIB) for n in range(2, 30)))
    await until(lambda: not server.peers, within_s=20)


async def test_a_server_with_too_many_connections_refuses_new_ones(frames, monkeypatch):
    monkeypatch.setattr("cloudverge_wire.frameserver.MAX_CONNECTIONS", 2)
    server = await frames.serve(lambda *_: (ReadReply(0, ()), ()))
    first, _ = await frames.client(server), await frames.client(server)
    with pytest.raises(Unavailable):
        await frames.client(server)
    assert await first.call(FrameType.PING, Empty()) == (Empty(), b"")


async def test_the_number_of_connections_of_one_caller_is_limited(frames):
    callers = Callers(lambda identity: None if identity.token == "good-server" else identity.token, 2)
    server = await frames.serve(lambda *_: (ReadReply(0, ()), ()), callers=callers)
    greedy = [await frames.client(server, "good-greedy") for _ in range(2)]
    for _ in range(3):
        caller = await frames.raw(server)
        refusal = await caller.greet("good-greedy")
        assert (refusal.code, "2 connections" in refusal.message) == (Code.UNAVAILABLE, True)
        assert await caller.frame() is None
    await frames.client(server, "good-modest")
    for _ in range(5):
        await frames.client(server, "good-server")
    greedy[0].close()
    async with asyncio.timeout(5):
        while callers._connections["good-greedy"] > 1:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    await frames.client(server, "good-greedy")


async def test_all_connections_of_one_caller_share_a_limit_of_bytes(frames):
    running, release = [], asyncio.Event()

    def handle(peer, kind, message, body):
        async def work():
            running.append(peer.identity.token)
            await release.wait()
            return AppendReply(len(body)), ()

        return work()

    server = await frames.serve(handle, shares=Shares(lambda identity: identity.token, 2 * MIB))
    greedy = [await frames.client(server, "good-greedy") for _ in range(4)]
    append = Append("", 1, 1, 0, (), False)
    calls = [each.begin(FrameType.APPEND, append, (bytes(MIB),)) for each in greedy for _ in range(3)]
    await until(lambda: len(running) >= 2)
    await asyncio.sleep(0.2)
    assert 2 <= len(running) <= 3
    modest = await frames.client(server, "good-modest")
    one = modest.begin(FrameType.APPEND, append, (bytes(MIB),))
    await until(lambda: "good-modest" in running)
    assert running.count("good-modest") == 1
    greedy[0].close()  # its running and unsent requests end
    release.set()
    assert len(await asyncio.gather(*calls[3:], one)) == 10
    await asyncio.gather(*calls[:3], return_exceptions=True)


async def test_a_server_can_have_a_lower_limit_for_frames(frames):
    server = await frames.serve(lambda *_: (AppendReply(1), ()), frame_bytes=MIB)
    caller = await frames.raw(server)
    await caller.greet()
    append = Append("", 1, 1, 0, (), False)
    short, long = MIB - 100, MIB + 1
    await caller.send(codec.encode_request(FrameType.APPEND, 1, append, short), bytes(short))
    assert (await caller.frame()).request_id == 1
    await caller.send(codec.encode_request(FrameType.APPEND, 2, append, long), bytes(MIB // 2))
    assert (await caller.error()).code == Code.BAD_FRAME
    assert await caller.frame() is None
