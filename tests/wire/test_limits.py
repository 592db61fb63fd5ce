"""Limits for each caller."""

import asyncio

import pytest

from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.messages import Empty, Events, EventsReply, FrameType, SessionRef
from cloudverge_wire.limits import Callers, Shares


def test_callers_without_a_key_share_no_limit():
    shares = Shares(lambda identity: identity or None, 1000)
    assert shares.of("ann") is shares.of("ann")
    assert shares.of("") is not shares.of("")


def test_a_connection_that_changes_its_identity_is_counted_once():
    callers = Callers(lambda identity: identity, 1)
    first = callers.enter("ann", None)
    assert callers.enter("ann", first) == "ann"
    with pytest.raises(Unavailable):
        callers.enter("ann", None)
    assert callers.enter("bob", first) == "bob"
    assert callers.enter("ann", None) == "ann"
    callers.leave("ann")
    callers.leave("bob")
    callers.leave(None)
    assert not callers._connections


@pytest.mark.anyio
async def test_requests_that_wait_for_events_do_not_hold_up_others(frames):
    """A user has a hundred mounts on a compute cluster, and programs in them wait for file locks."""
    release = asyncio.Event()

    def handle(peer, kind, message, body):
        async def work():
            if kind is FrameType.EVENTS:
                await release.wait()
                return EventsReply(1), ()
            return Empty(), ()

        return work()

    server = await frames.serve(handle, shares=Shares(lambda identity: identity.token, 1 << 20))
    mounts = [await frames.client(server) for _ in range(3)]
    waiting = [each.begin(FrameType.EVENTS, Events(1, 1, 1)) for each in mounts for _ in range(100)]
    await asyncio.sleep(0.2)
    assert await mounts[0].call(FrameType.SESSION_CLOSE, SessionRef(1, 1, 1), timeout_s=20) == (Empty(), b"")
    release.set()
    assert len(await asyncio.gather(*waiting)) == 300
