"""A session ends when its right is revoked, and not when a server is away or the space is in use."""

import pytest
import trio

from cloudverge_client.servers.session import Session
from cloudverge_protocol.errors import Code, Denied, Refused, Unavailable
from cloudverge_protocol.ids import SpaceId
from cloudverge_protocol.messages import SessionOpen
from tests.client.servers.conftest import refusal

pytestmark = pytest.mark.trio


class Auth:
    """What auth says when it is asked whether we are still entitled."""

    def __init__(self):
        self.refusal = None
        self.asked = 0

    async def entitled(self):
        self.asked += 1
        if self.refusal is not None:
            raise self.refusal


@pytest.fixture
def auth():
    return Auth()


@pytest.fixture
def revocable(meta, auth):
    """A session that is told by auth, and what it says of its end."""
    session = Session(
        meta, SessionOpen(SpaceId(3), b"c" * 16, "laptop"), clock=trio.current_time, entitled=auth.entitled
    )
    session.told = []
    session.on_revoked(session.told.append)
    return session


@pytest.mark.parametrize("code", [Code.UNAUTHORIZED, Code.FORBIDDEN, Code.NOT_FOUND])
async def test_a_right_that_auth_says_is_gone_is_lost_for_good(
    autojump_clock, revocable, meta, auth, nursery, code
):
    await revocable.open()
    nursery.start_soon(revocable.run)
    auth.refusal = Denied(code, "you have no grant with this number")
    meta.renewal_error = Denied(Code.UNAUTHORIZED, "this is no valid ticket")
    meta.opening_errors = [Denied(Code.UNAUTHORIZED, "this is no valid ticket")] * 1000
    await trio.sleep(2.2)
    assert [error.message for error in revocable.told] == ["this is no valid ticket"]
    assert revocable.read_only
    opened = len(meta.openings)
    await trio.sleep(60)
    assert len(revocable.told) == 1
    assert len(meta.openings) == opened, "it goes on asking"


@pytest.mark.parametrize(
    "answer",
    [None, Unavailable(Code.UNREACHABLE, "auth is away"), Unavailable(Code.TIMEOUT, "auth is slow")],
    ids=["auth grants it", "auth is away", "auth is slow"],
)
async def test_what_only_the_metaserver_refuses_is_not_the_end(
    autojump_clock, revocable, meta, auth, nursery, answer
):
    await revocable.open()
    nursery.start_soon(revocable.run)
    auth.refusal = answer
    meta.renewal_error = Denied(Code.UNAUTHORIZED, "this is no valid ticket")
    meta.opening_errors = [Denied(Code.UNAUTHORIZED, "this is no valid ticket")] * 5
    await trio.sleep(8)
    assert not revocable.read_only, "programs go on saving, as they do without a network"
    assert revocable.contact.is_away
    assert "does not accept this device's ticket" in revocable.contact.reason
    meta.renewal_error = None
    await trio.sleep(30)
    assert auth.asked
    assert revocable.told == []
    assert not revocable.read_only


async def test_a_metaserver_that_is_away_says_nothing_of_the_right(
    autojump_clock, revocable, meta, auth, nursery
):
    await revocable.open()
    nursery.start_soon(revocable.run)
    auth.refusal = Denied(Code.FORBIDDEN, "would be refused, but is not asked")
    meta.renewal_error = Unavailable(Code.UNREACHABLE, "away")
    await trio.sleep(30)
    assert (auth.asked, revocable.told) == (0, [])


async def test_a_refusal_for_another_reason_is_not_a_right_that_is_lost(
    autojump_clock, revocable, meta, auth, nursery
):
    await revocable.open()
    nursery.start_soon(revocable.run)
    meta.renewal_error = Denied(Code.FENCED, "replaced")
    meta.opening_errors = [refusal()] * 5
    await trio.sleep(10)
    assert (auth.asked, revocable.told) == (0, [])


async def test_a_folder_that_was_given_and_is_gone_is_the_end(autojump_clock, revocable, meta, auth, nursery):
    await revocable.open()
    nursery.start_soon(revocable.run)
    meta.renewal_error = meta_gone = Refused(Code.NOT_FOUND, "there is no such file in what you were given")
    meta.opening_errors = [meta_gone] * 1000
    await trio.sleep(10)
    assert [error.code for error in revocable.told] == [Code.NOT_FOUND]


async def test_a_doubt_is_looked_into_at_once_and_not_over_and_over(autojump_clock, revocable, meta, nursery):
    meta.lease_s = 60.0
    await revocable.open()
    nursery.start_soon(revocable.run)
    await trio.sleep(0.5)
    before = len(meta.renewals)
    revocable.doubt()
    revocable.doubt()
    await trio.sleep(0.01)
    assert len(meta.renewals) == before + 1
    meta.renewal_error = Denied(Code.UNAUTHORIZED, "this is no valid ticket")
    meta.opening_errors = [Denied(Code.UNAUTHORIZED, "this is no valid ticket")] * 10_000
    for _ in range(1000):
        revocable.doubt()
        await trio.sleep(0.01)
    assert len(meta.openings) < 10
