"""A mount declares all that it has when a term begins, and uses nothing of the former term that it has not declared."""

import math
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from cloudverge_client.servers.contact import Contact
from cloudverge_client.servers.leases import GIVE_UP, Leases
from cloudverge_protocol.messages import AcquireReply, Recall, SessionRef

pytestmark = pytest.mark.trio
FOLDER = 7


def leases_with(source, holder):
    ref = SessionRef(1, 1, 1)
    session = Mock(contact=Contact(), confined=False, valid_until=math.inf, ref=lambda: ref)
    leases = Leases(session, source)
    leases.begin(holder)
    leases.begin_term(1)
    return leases


async def test_a_lease_that_was_granted_just_before_a_new_term_is_asked_for_again(autojump_clock):
    asked = []

    async def acquire(request):
        asked.append(request.term)
        if request.term == 2:
            await trio.sleep_forever()  # another mount has it
        return AcquireReply(1, change=((FOLDER, 5),))

    async def take_in(seq, changes):
        leases.begin_term(2)

    leases = leases_with(SimpleNamespace(acquire=acquire), SimpleNamespace(take_in=take_in))
    with trio.move_on_after(5):
        await leases.acquire((FOLDER,))
    assert not leases.may_change(FOLDER)
    assert asked == [1, 2]


async def test_locks_are_reported_again_if_the_term_changes_during_their_report(autojump_clock):
    reported = []

    async def restore_locks():
        reported.append(leases.term)
        if leases.term == 1:
            leases.begin_term(2)

    async def events(request):
        await trio.sleep_forever()

    source = SimpleNamespace(events=AsyncMock(side_effect=events))
    leases = leases_with(source, SimpleNamespace(restore_locks=restore_locks, opened=tuple))
    with trio.move_on_after(5):
        await leases.run()
    assert reported == [1, 2]
    assert source.events.call_args.args[0].term == 2


async def test_a_session_that_was_opened_again_takes_the_leases_of_a_lower_term(autojump_clock):
    """A wrong date has raised the term, and then a backup from before it is restored on a new machine."""
    versions = iter((9 << 32, *range(1 << 32, (1 << 32) + 100)))

    async def acquire(request):
        await trio.sleep(1)
        version = next(versions)
        return AcquireReply(request.term, version=version, change=((FOLDER, version),))

    leases = leases_with(SimpleNamespace(acquire=acquire), Mock(take_in=AsyncMock()))
    leases.report = AsyncMock()
    leases.begin_term(9)
    await leases.acquire((FOLDER,))
    leases.reset()
    leases.begin_term(1)
    await leases.acquire((FOLDER,))
    await leases.release((FOLDER,))
    await leases.acquire((FOLDER,))
    assert leases.may_change(FOLDER)


async def test_a_running_session_obeys_the_recalls_of_a_lower_term():
    leases = leases_with(SimpleNamespace(), Mock())
    leases.begin_term(9)
    leases.known.told(9 << 32, ())
    leases.known.granted_to_change(FOLDER, (9 << 32) + 1)
    leases.begin_term(1)
    assert leases.may_change(FOLDER)
    leases.give_back(Recall((1 << 32) + 1, GIVE_UP, (FOLDER,)), (), ())
    assert not leases.may_read(FOLDER)
