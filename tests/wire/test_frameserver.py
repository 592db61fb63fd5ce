"""Requests on a frame connection: order of replies, errors, damaged frames, and the end of the server."""

import asyncio
import random
import struct

import pytest

from cloudverge_protocol import codec
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.errors import ChunkFault, Code, Denied, ProtocolFault, Unavailable
from cloudverge_protocol.frames import encode_frame
from cloudverge_protocol.messages import Append, AppendReply, Empty, FrameType, ReadReply
from tests.fixtures.waiting import until
from tests.wire.conftest import MIB, read, read_frame

pytestmark = pytest.mark.anyio


async def test_ping_is_answered_without_the_handler(frames):
    client = await frames.client(await frames.serve(lambda *_: 1 / 0))
    assert await client.call(FrameType.PING, Empty()) == (Empty(), b"")


async def test_a_large_body_is_received_and_returned_completely(frames):
    def handle(peer, kind, message, body):
        return AppendReply(len(body)), (body[:MIB], body[MIB:])

    client = await frames.client(await frames.serve(handle))
    data = bytes(range(256)) * (4 * MIB // 256) + b"tail"
    reply, back = await client.call(
        FrameType.APPEND, Append("", 1, 1, 0, (), False), (data[:100], data[100:])
    )
    assert reply == AppendReply(len(data))
    assert back == data


async def test_a_fast_reply_is_sent_before_an_earlier_slow_one(frames):
    release = asyncio.Event()

    async def slow():
        await release.wait()
        return ReadReply(0, (0,)), ()

    def handle(peer, kind, message, body):
        return slow() if message.offset == 0 else (ReadReply(1, ()), ())

    client = await frames.client(await frames.serve(handle))
    first = client.begin(FrameType.READ, read(0))
    second, _ = await client.call(FrameType.READ, read(1))
    assert second == ReadReply(1, ())
    assert not first.done()
    release.set()
    assert (await first)[0] == ReadReply(0, (0,))


async def test_the_handler_is_called_in_arrival_order(frames):
    seen = []

    def handle(peer, kind, message, body):
        seen.append(message.offset)

        async def later():
            await asyncio.sleep(0.001 * (message.offset % 3))
            return ReadReply(0, ()), ()

        return later() if message.offset % 2 else (ReadReply(0, ()), ())

    client = await frames.client(await frames.serve(handle))
    await asyncio.gather(
        *(client.begin(FrameType.READ, read(n)) for n in range(300)),
        *(client.begin(FrameType.PING, Empty()) for _ in range(10)),
    )
    assert seen == list(range(300))


async def test_a_handler_may_return_a_future_or_reply_by_itself(frames):
    future = asyncio.get_running_loop().create_future()

    def handle(peer, kind, message, body):
        if message.offset:
            return future
        peer.reply(kind, 2, ReadReply(5, ()))
        future.set_result((ReadReply(6, ()), ()))
        return None

    client = await frames.client(await frames.serve(handle))
    pair = await asyncio.gather(client.begin(FrameType.READ, read(0)), client.begin(FrameType.READ, read(1)))
    assert [reply.start for reply, _ in pair] == [5, 6]


async def test_a_cloudverge_error_reaches_the_caller_with_its_hint(frames):
    def handle(peer, kind, message, body):
        async def later():
            raise ChunkFault(Code.NO_CHUNK, "no such chunk here")

        if message.offset:
            return later()
        error = Denied(Code.FORBIDDEN, "not yours")
        error.retry_after_s = 2.5
        raise error

    client = await frames.client(await frames.serve(handle))
    with pytest.raises(Denied, match="not yours") as caught:
        await client.call(FrameType.READ, read(0))
    assert caught.value.retry_after_s == 2.5
    with pytest.raises(ChunkFault, match="no such chunk here"):
        await client.call(FrameType.READ, read(1))


@pytest.mark.parametrize("when", ["at once", "later"])
async def test_other_exceptions_are_internal_errors_without_details(frames, when, capsys):
    def handle(peer, kind, message, body):
        async def later():
            raise RuntimeError("password of the database")

        if when == "at once":
            raise RuntimeError("password of the database")
        return later()

    client = await frames.client(await frames.serve(handle))
    with pytest.raises(Unavailable) as caught:
        await client.call(FrameType.READ, read())
    assert caught.value.code == Code.INTERNAL
    assert "password" not in caught.value.message
    assert await client.call(FrameType.PING, Empty()) == (Empty(), b"")


async def test_a_reply_too_large_for_a_frame_is_an_internal_error_of_its_request_only(frames, capsys):
    client = await frames.client(await frames.serve(lambda *_: (ReadReply(0, ()), (bytes(9 * MIB),))))
    with pytest.raises(ProtocolFault):
        await client.call(FrameType.READ, read())
    assert await client.call(FrameType.PING, Empty()) == (Empty(), b"")


async def test_malformed_and_unknown_requests_are_refused_one_by_one(frames):
    caller = await frames.raw(await frames.serve(lambda *_: (Empty(), ())))
    await caller.greet()
    await caller.send(encode_frame(FrameType.READ, 2, b"\xc1"), encode_frame(999, 3, codec.encode(Empty())))
    for request_id in (2, 3):
        frame = await caller.frame()
        assert frame.request_id == request_id
        assert codec.decode_reply(FrameType.READ, frame).code == Code.BAD_REQUEST
    await caller.send(codec.encode_request(FrameType.PING, 4, Empty()))
    assert (await caller.frame()).request_id == 4


@pytest.mark.parametrize("garbage", [b"\0" * 24, b"\xff" * 24], ids=["zeroes", "ones"])
async def test_invalid_framing_gets_one_error_and_ends_the_connection(frames, garbage):
    caller = await frames.raw(await frames.serve(lambda *_: (Empty(), ())))
    await caller.greet()
    await caller.send(garbage * 100)
    assert (await caller.error()).code == Code.BAD_FRAME
    assert await caller.frame() is None


async def test_a_frame_over_the_limit_is_refused_before_its_bytes_arrive(frames):
    caller = await frames.raw(await frames.serve(lambda *_: (Empty(), ())))
    await caller.greet()
    fixed = struct.pack("<HHIIII", FrameType.APPEND, 0, 5, 10, 2**31, 0)
    await caller.send(fixed, struct.pack("<I", crc32c(fixed)))
    assert (await caller.error()).code == Code.BAD_FRAME


async def test_a_running_request_is_completed_after_its_connection_is_lost(frames):
    started, finished = asyncio.Event(), asyncio.Event()

    def handle(peer, kind, message, body):
        async def work():
            started.set()
            await asyncio.sleep(0.1)
            finished.set()
            return Empty(), ()

        return work()

    client = await frames.client(await frames.serve(handle))
    client.begin(FrameType.READ, read()).add_done_callback(lambda done: done.exception())
    await started.wait()
    client.close()
    async with asyncio.timeout(5):
        await finished.wait()


async def test_a_stopping_server_answers_running_requests(frames):
    running, stopping = [], asyncio.Event()

    def handle(peer, kind, message, body):
        async def work():
            running.append(message.offset)
            await stopping.wait()
            await asyncio.sleep(message.offset / 1000)
            return ReadReply(message.offset, ()), ()

        return work()

    server = await frames.serve(handle)
    client = await frames.client(server)
    quick, slow = client.begin(FrameType.READ, read(50)), client.begin(FrameType.READ, read(60_000))
    await until(lambda: len(running) == 2)
    stopping.set()
    await server.close(grace_s=0.3)
    assert (await quick)[0] == ReadReply(50, ())
    with pytest.raises(Unavailable, match="stopping"):
        await slow
    assert client.closed
    with pytest.raises(Unavailable):
        await frames.client(server, timeout_s=1)


@pytest.mark.parametrize("seed", range(5))
async def test_damaged_frames_get_errors_and_never_stop_the_server(frames, seed):
    chance = random.Random(seed)

    def handle(peer, kind, message, body):
        return ReadReply(0, ()), (body,)

    server = await frames.serve(handle)
    for _ in range(40):
        caller = await frames.raw(server)
        await caller.greet()
        stream = bytearray(b"".join(read_frame(n, n, 100) for n in range(2, 8)))
        for _ in range(chance.randrange(1, 4)):
            stream[chance.randrange(len(stream))] ^= 1 << chance.randrange(8)
        await caller.send(bytes(stream[: chance.randrange(len(stream))]))
        caller.writer.write_eof()
        while await caller.frame() is not None:
            pass
    assert await (await frames.client(server)).call(FrameType.PING, Empty()) == (Empty(), b"")
