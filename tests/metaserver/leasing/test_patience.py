"""Guests with manipulated mounts, which renew their session but do not return the space."""

import asyncio
import contextlib
import time
from types import SimpleNamespace

import pytest

from cloudverge_metaserver.leasing import patience
from cloudverge_metaserver.leasing.patience import PATIENCE_S, REST, TURN_S, Patience
from cloudverge_protocol.errors import Code
from cloudverge_protocol.messages import WHOLE_SPACE, Release
from tests.fixtures.wiring import lone_leasing
from tests.metaserver.leasing.conftest import DOCS, NOW_S, Device, refused

pytestmark = pytest.mark.anyio
ALL = (WHOLE_SPACE,)
GUEST = (1, 2, 7)
LONG_S = 8.0  # but shorter than a session, whose end would fence the guest, too


class SteadyTime:
    """Real time without the stalls of a busy machine. A waiting request looks at it four times a second."""

    def __init__(self):
        self._now_s = self._read_s = time.monotonic()

    def monotonic(self):
        before_s, self._read_s = self._read_s, time.monotonic()
        self._now_s += min(self._read_s - before_s, 0.3)
        return self._now_s


@pytest.fixture
async def ann(device):
    """A member."""
    return await device()


@pytest.fixture
async def guest(ann, device, make_identity, monkeypatch):
    """A guest who holds the whole space."""
    monkeypatch.setattr(patience, "PATIENCE_S", 2.0)
    monkeypatch.setattr(patience, "TURN_S", 1.0)
    monkeypatch.setattr(patience, "time", SteadyTime())
    shared = ann.mount.create(1, b"shared", 0o40755)
    await ann.mount.do(shared)
    made = await device(who=make_identity(user=2, device=2, role="editor", grant=7, root=shared.ino))
    assert (await made.acquire(change=ALL)).change
    return made


async def answer_all(guest, **answer):
    """Answer each recall in the same way, without returning anything."""
    while True:
        recall = await guest.recalled()
        message = Release(*guest.mount.mine, guest.term, recall.number, 0, **answer)
        await guest.world.leasing.release(guest.who, message)


async def test_a_guest_who_never_answers_does_not_keep_a_member_from_changing_the_space(world, ann, guest):
    assert not (await ann.acquire(change=DOCS, wait_s=1.5)).change, "the guest may need time to commit"
    await world.sessions.renew(guest.who, guest.mount.ref)
    assert (await ann.acquire(change=DOCS, wait_s=LONG_S)).change
    assert (await refused(world.sessions.renew(guest.who, guest.mount.ref))).code == Code.FENCED


@pytest.mark.parametrize("answer", [{"units": (), "kept": ALL}, {"units": ALL, "kept": DOCS}])
async def test_a_guest_who_keeps_everything_does_not_keep_a_member_from_changing_the_space(
    ann, guest, answer
):
    answering = asyncio.ensure_future(answer_all(guest, **answer))
    assert not (await ann.acquire(change=DOCS, wait_s=1.0)).change
    assert (await ann.acquire(change=DOCS, wait_s=LONG_S)).change
    assert (await refused(answering)).code == Code.FENCED


async def test_a_guest_who_does_not_declare_his_leases_after_a_restart_is_fenced(world, ann, guest):
    world.leasing = lone_leasing(world.database, 10.0)
    await ann.events(NOW_S)
    assert (await ann.acquire(change=DOCS, wait_s=LONG_S)).change


async def test_a_fenced_guest_can_read_at_once_and_gets_a_lease_after_a_rest(world, ann, guest, monkeypatch):
    assert (await ann.acquire(change=DOCS, wait_s=LONG_S)).change
    again = Device(world, await world.open(guest.who, guest.mount.cache_id))
    await again.events(NOW_S)
    assert (await again.acquire(read=ALL, wait_s=NOW_S)).once == ALL
    assert not (await again.acquire(change=ALL, wait_s=0.5)).change
    assert not (await ann.events(NOW_S)).recalls
    monkeypatch.setattr(patience, "REST", 0.1)
    waiting = asyncio.ensure_future(again.acquire(change=ALL))
    await ann.release(await ann.recalled())
    assert (await waiting).change


async def test_a_member_who_needs_long_is_not_fenced(world, device, ann, guest):
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(answer_all(guest, units=ALL, kept=()), 0.1)
    await ann.acquire(change=DOCS, wait_s=LONG_S)
    bob = await device()
    await world.sessions.renew(ann.who, ann.mount.ref)
    assert not (await bob.acquire(change=DOCS, wait_s=4.0)).change
    await world.sessions.renew(ann.who, ann.mount.ref)


async def test_others_wait_for_a_guest_for_a_tenth_of_the_time_in_the_long_run(monkeypatch):
    clock = SimpleNamespace(now_s=1000.0)
    monkeypatch.setattr(patience, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    waits, waited_s = Patience(), 0.0
    for _ in range(100_000):
        if not waits.is_used_up(GUEST):
            while not waits.wait(GUEST):
                clock.now_s += 0.25
                waited_s += 0.25
        clock.now_s += 1.0
    passed_s = clock.now_s - 1000.0
    assert PATIENCE_S < waited_s < PATIENCE_S + TURN_S + passed_s / REST
