"""The pace of periodic tasks, in virtual time."""

import itertools
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from cloudverge_client.servers.connection import Connection
from cloudverge_client.waiting import Rounds
from cloudverge_protocol.errors import Unavailable
from cloudverge_protocol.messages import Events, FrameType, SessionRef

pytestmark = pytest.mark.trio


async def test_rounds_slow_down_without_work_and_speed_up_with_it(autojump_clock):
    times = []
    with trio.move_on_after(50):
        async for _ in Rounds(1, has_work=lambda: trio.current_time() > 40):
            times.append(trio.current_time())
    gaps = [later - earlier for earlier, later in itertools.pairwise(times)]
    assert [gap for gap, _ in itertools.groupby(gaps)] == [1, 3, 1]


async def test_a_short_call_beside_a_long_poll_fails_at_its_deadline(autojump_clock, nursery):
    silent = SimpleNamespace(send=AsyncMock(), sent_at=0.0)
    connection = Connection(silent, "server", nursery)
    nursery.start_soon(connection.call, FrameType.EVENTS, Events(1, 1, 1, 1, 0, 0))
    await trio.sleep(6.25)
    with pytest.raises(Unavailable):
        await connection.call(FrameType.SESSION_RENEW, SessionRef(1, 1, 1), timeout_s=0.5)
    assert trio.current_time() == 6.75
