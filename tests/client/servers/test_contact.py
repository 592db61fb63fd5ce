"""Whether the servers are away: from which observations, since when, and what it ends."""

import pytest
import trio

from cloudverge_client.servers.contact import AWAY_AFTER_S, Contact, Silence
from cloudverge_protocol.errors import Code, Unavailable

pytestmark = pytest.mark.trio

LOST = Unavailable(Code.UNREACHABLE, "no route to host")


@pytest.fixture
def contact():
    return Contact()


async def fail_for(contact, seconds):
    """An attempt each second, none of which reaches anything."""
    for _ in range(seconds):
        contact.failed(trio.current_time(), LOST)
        await trio.sleep(1)
    contact.failed(trio.current_time(), LOST)


async def test_a_silence_is_as_long_as_its_failed_attempts_since_the_last_answer():
    silence = Silence()
    assert silence.failed(10.0, 12.0) == 2.0
    assert silence.failed(12.0, 15.0) == 5.0
    assert silence.failed(9.0, 15.0) == 6.0, "when a connection breaks, the newest request may fail first"
    silence.answered(16.0)
    assert silence.failed(9.0, 17.0) == 1.0, "a request that others overtook is older than the silence"


async def test_a_short_interruption_changes_nothing(autojump_clock, contact):
    await fail_for(contact, 3)
    assert not contact.is_away
    contact.answered()
    await trio.sleep(60)
    await fail_for(contact, 3)
    assert not contact.is_away


async def test_servers_are_away_after_some_seconds_of_silence_and_back_with_the_first_answer(
    autojump_clock, contact
):
    changes = []
    contact.on_change(changes.append)
    await fail_for(contact, int(AWAY_AFTER_S))
    assert contact.is_away
    assert "no route to host" in contact.error().message
    await fail_for(contact, 5)
    contact.answered()
    assert not contact.is_away
    assert changes == [True, False]


async def test_one_attempt_that_took_long_is_a_silence_too(autojump_clock, contact):
    asked_at = trio.current_time()
    await trio.sleep(AWAY_AFTER_S)
    contact.failed(asked_at, LOST)
    assert contact.is_away


async def test_a_lease_that_could_not_be_renewed_says_so_at_once(contact):
    contact.lapsed(Unavailable(Code.UNAVAILABLE, "the database is away"))
    assert contact.is_away
    assert "the database is away" in contact.reason


async def test_waits_end_when_the_servers_go_and_new_ones_do_not_begin(autojump_clock, contact):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fail_for, contact, int(AWAY_AFTER_S))
        with contact.limited(1.0) as limit:
            await trio.sleep(100)
        assert limit.cancelled_caught
        assert trio.current_time() == pytest.approx(AWAY_AFTER_S + 1)
    with contact.limited(0) as limit:
        await trio.sleep(100)
    assert limit.cancelled_caught


async def test_a_wait_goes_on_when_the_servers_come_back_in_time(autojump_clock, contact):
    contact.lapsed(LOST)
    with contact.limited(1.0) as limit:
        contact.answered()
        await trio.sleep(5)
    assert not limit.cancelled_caught
