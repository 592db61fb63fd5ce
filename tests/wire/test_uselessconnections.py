"""Connections that only occupy memory are closed."""

import pytest

from cloudverge_protocol.codec import encode_request
from cloudverge_protocol.messages import Append, AppendReply, Empty, FrameType

pytestmark = pytest.mark.anyio
APPEND = encode_request(FrameType.APPEND, 2, Append("", 1, 1, 0, (), False), 100)


@pytest.fixture
def often(monkeypatch):
    """The server looks five times a second."""
    monkeypatch.setattr("cloudverge_wire.frameserver.LOOK_EVERY_S", 0.2)


async def greeted(frames, server):
    caller = await frames.raw(server)
    await caller.greet()
    return caller


async def test_a_caller_that_does_not_finish_its_frame_is_disconnected(frames):
    server = await frames.serve(lambda *_: (AppendReply(1), ()))
    stalled, slow, idle = [await greeted(frames, server) for _ in range(3)]
    other = await frames.client(server)
    await stalled.send(APPEND, bytes(50))
    await slow.send(APPEND)
    for _ in range(20):
        await other.call(FrameType.PING, Empty())  # the server has read all that was sent before
        server._looks.cancel()
        server.look()
        await slow.send(bytes(5))
    assert (await slow.frame()).type == FrameType.APPEND
    assert await stalled.frame(20) is None
    await idle.send(encode_request(FrameType.PING, 3, Empty()))
    assert (await idle.frame()).type == FrameType.PING


async def test_a_caller_without_a_valid_token_is_disconnected_after_a_while(frames, often, monkeypatch):
    monkeypatch.setattr("cloudverge_wire.frameserver.AFTER_TOKEN_S", 0.5)
    server = await frames.serve(lambda *_: (AppendReply(1), ()))
    renewing = await greeted(frames, server)
    frames.lives_s = 0.1
    ended = await greeted(frames, server)
    assert await ended.frame(20) is None
    await renewing.send(encode_request(FrameType.PING, 3, Empty()))
    assert (await renewing.frame()).type == FrameType.PING
