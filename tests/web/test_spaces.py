"""Tests for the spaces that the web server has open."""

import errno
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from cloudverge_client.account.clusteraddress import Endpoints
from cloudverge_client.filedata.limits import MIB, Budgets
from cloudverge_client.space import cachefolder
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_web.devices import Place
from cloudverge_web.spaces import OPEN_EACH, OPEN_MAX, Slot, Spaces, divided_memory


def test_idle_spaces_take_no_memory_from_a_busy_one():
    busy, *idle = divided_memory([True] + [False] * 100)
    assert busy[0] == Budgets().dirty_bytes
    assert busy[1] == Budgets().cache_bytes
    assert sum(dirty for dirty, _ in idle) <= 200 * MIB


def test_busy_spaces_together_stay_within_the_memory_of_the_process():
    for number in (1, 10, 90):
        shares = divided_memory([True] * number)
        assert sum(dirty + cached for dirty, cached in shares) <= 256 * MIB
        assert max(shares)[0] <= Budgets().dirty_bytes


@pytest.mark.trio
async def test_one_user_cannot_occupy_all_spaces(tmp_path):
    spaces = Spaces(tmp_path, "cluster", lambda ticket: None, lambda user: ())
    slots = [Slot("ann", used=1) for _ in range(OPEN_EACH)]
    spaces.slots.update({("ann", Place(number)): slot for number, slot in enumerate(slots)})
    with pytest.raises(Unavailable):
        spaces.make_room("ann")
    spaces.make_room("bob")
    slots[3].used = 0
    spaces.make_room("ann")
    assert [slot.end.is_set() for slot in slots].index(True) == 3


@pytest.mark.trio
async def test_users_with_many_shared_folders_do_not_lock_others_out(tmp_path):
    spaces = Spaces(tmp_path, "cluster", lambda ticket: None, lambda user: ())
    each = 30
    slots = [Slot(f"user {number // each}") for number in range(OPEN_MAX)]
    spaces.slots.update({(slot.payer, Place(number)): slot for number, slot in enumerate(slots)})
    spaces.make_room("ann")
    assert sum(slot.end.is_set() for slot in slots) == 1


@pytest.mark.trio
async def test_a_space_can_be_opened_after_the_disk_was_full(tmp_path, monkeypatch):
    def locate(_: object) -> Endpoints:
        raise Unavailable(Code.UNAVAILABLE, "there are no servers in this test")

    def write(*_: object) -> None:
        raise OSError(errno.ENOSPC, "no space left on device")

    spaces = Spaces(tmp_path, "cluster", locate, lambda user: ())
    identity = SimpleNamespace(ticket=AsyncMock(return_value=SimpleNamespace(space=1, grant=0)))
    async with trio.open_nursery() as nursery:
        await nursery.start(spaces.run)
        with monkeypatch.context() as full, pytest.raises(Unavailable, match="the server's log"):
            full.setattr(cachefolder, "write_atomically", write)
            async with spaces.use("ann", Place(1), identity):
                pass
        with pytest.raises(Unavailable, match="no servers"):
            async with spaces.use("ann", Place(1), identity):
                pass
        nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_a_space_whose_right_has_ended_is_closed_before_the_next_request(tmp_path, autojump_clock):
    spaces, place = Spaces(tmp_path, "cluster", lambda ticket: None, lambda user: ()), Place(1)
    slot = spaces.slots["ann", place] = Slot("ann", files=SimpleNamespace(has_lost_right=True))
    slot.ready.set()
    with trio.move_on_after(60) as patience:
        async with spaces.use("ann", place):
            pass
    assert patience.cancelled_caught


@pytest.mark.trio
async def test_a_space_that_has_dropped_its_changes_is_closed_before_the_next_request():
    assert Slot("ann", files=SimpleNamespace(has_lost_right=False, is_broken=True)).is_ending
