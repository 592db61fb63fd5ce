"""LOCK and LOCKS: file locks of mounts that share a space."""

import asyncio
import itertools
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from cloudverge_metaserver.leasing import spacelocks
from cloudverge_metaserver.leasing.filelocks import FileLocking
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.lockrules import END_MAX
from cloudverge_protocol.messages import WHOLE_SPACE, Lock, LockedRange, LockOwner, Locks, OwnedLocks
from cloudverge_protocol.operations import Unlink
from tests.metaserver.leasing.conftest import DOCS, NOW_S, SOON_S, Device, let_expire, refused

pytestmark = pytest.mark.anyio
FILE, PID, ME = 1001, 7, 40


class Locker:
    """The programs of one mount."""

    def __init__(self, device) -> None:
        self.device, self.numbers = device, itertools.count(1)
        self.locking = FileLocking(device.world.leasing)

    async def lock(
        self, start=0, end=END_MAX, *, ino=FILE, owner=ME, exclusive=True, wait_s=0.0, number=None, **more
    ):
        device = self.device
        message = Lock(
            *device.mount.mine, device.term, number or next(self.numbers), LockOwner(ino, False, owner),
            LockedRange(start, end, exclusive, PID), wait_s, **more,
        )  # fmt: skip
        return await self.locking.lock(device.who, message)

    async def has(self, *locks, owner=ME, number=None, ended=0, start=0, end=END_MAX):
        """Report that the owner has these locks and no others."""
        device = self.device
        owned = OwnedLocks(LockOwner(FILE, False, owner), start, end, locks, ended)
        message = Locks(*device.mount.mine, device.term, number or next(self.numbers), (owned,))
        return await self.locking.report(device.who, message)


@pytest.fixture
def lockers(sharing):
    return [Locker(device) for device in sharing]


async def test_one_mount_at_a_time_gets_a_lock(lockers):
    ann, bob = lockers
    assert (await ann.lock()).is_granted
    refused = await bob.lock()
    assert not refused.is_granted
    assert refused.in_the_way == LockedRange(0, END_MAX, True, PID)
    await ann.has()
    assert (await bob.lock()).is_granted


async def test_a_waiting_request_is_answered_when_the_lock_is_free(lockers):
    ann, bob = lockers
    await ann.lock()
    waiting = asyncio.ensure_future(bob.lock(wait_s=SOON_S))
    await asyncio.sleep(0.05)
    assert not waiting.done()
    await ann.has()
    assert (await asyncio.wait_for(waiting, 1)).is_granted


async def test_a_repeated_request_keeps_its_place(lockers):
    ann, bob = lockers
    await ann.lock()
    assert (await bob.lock(wait_s=0.01, number=1)).is_waiting
    later = asyncio.ensure_future(bob.lock(owner=ME + 1, wait_s=SOON_S, number=2))
    await asyncio.sleep(0.05)
    await ann.has()
    assert (await bob.lock(wait_s=0.01, number=1)).is_granted
    assert not later.done()
    later.cancel()


async def test_a_request_that_has_ended_gets_no_lock(lockers):
    ann, bob = lockers
    await ann.lock()
    await bob.lock(wait_s=0.01, number=1)
    await bob.has(ended=1, number=2)
    await ann.has()
    assert (await ann.lock()).is_granted
    late = await bob.lock(wait_s=0.01, number=1)
    assert (late.is_granted, late.is_waiting) == (False, False), "a late copy does not wait again"


async def test_a_request_that_has_ended_during_its_wait_gets_no_lock(lockers):
    ann, bob = lockers
    await ann.lock()
    waiting = asyncio.ensure_future(bob.lock(wait_s=SOON_S, number=1))
    await asyncio.sleep(0.05)
    await bob.has(ended=1, number=2)
    await ann.has()
    assert not (await asyncio.wait_for(waiting, 2)).is_granted
    assert (await ann.lock()).is_granted


async def test_a_taken_lock_is_refused_although_the_mount_ends_other_locks_meanwhile(lockers, monkeypatch):
    """Otherwise a busy mount would ask again and again."""
    ann, bob = lockers
    await ann.lock()
    leasing = bob.device.world.leasing
    fence_gone = leasing.fence_gone

    async def meanwhile(*arguments):
        await bob.has(owner=ME + 1, number=2)
        return await fence_gone(*arguments)

    monkeypatch.setattr(leasing, "fence_gone", meanwhile)
    assert (await bob.lock(number=1)).in_the_way is not None


async def test_a_lock_is_shown_although_a_newer_report_has_overtaken_the_question(lockers):
    ann, bob = lockers
    await ann.lock()
    await bob.has(number=2)
    assert (await bob.lock(number=1, tests=True)).in_the_way is not None


async def test_a_waiting_request_keeps_its_place_while_another_mount_holds_the_space(lockers):
    ann, bob = lockers
    await ann.lock()
    assert (await bob.lock(wait_s=0.01, number=1)).is_waiting
    waiting = asyncio.ensure_future(ann.device.acquire(change=(WHOLE_SPACE,)))
    await bob.device.release(await bob.device.recalled())
    await waiting
    reply = await bob.lock(wait_s=0.01, number=1)
    assert (reply.is_elsewhere, reply.is_waiting) == (True, True)


async def test_a_late_report_does_not_end_a_newer_lock(lockers):
    ann, bob = lockers
    await ann.lock(number=1)
    await ann.has(number=2)
    await ann.lock(number=3)
    await ann.has(number=2)
    assert not (await bob.lock()).is_granted


async def test_a_report_changes_only_its_range(lockers):
    ann, bob = lockers
    await ann.lock()
    await ann.has(LockedRange(10, 19, False, PID), start=10, end=29)
    assert (await bob.lock(20, 29)).is_granted
    assert (await bob.lock(10, 19, exclusive=False)).is_granted
    assert not (await bob.lock(10, 19)).is_granted
    assert not (await bob.lock(0, 9)).is_granted
    assert not (await bob.lock(30)).is_granted


async def test_mounts_that_wait_for_each_other_are_told(lockers):
    ann, bob = lockers
    await ann.lock(0, 0)
    await bob.lock(1, 1)
    waiting = asyncio.ensure_future(ann.lock(1, 1, wait_s=SOON_S))
    await asyncio.sleep(0.05)
    with pytest.raises(Refused, check=lambda error: error.code == Code.DEADLOCK):
        await bob.lock(0, 0, wait_s=SOON_S)
    waiting.cancel()


async def test_a_fenced_mount_loses_its_locks(lockers, world):
    ann, bob = lockers
    await ann.lock()
    await let_expire(world, ann.device.mount)
    assert (await bob.lock()).is_granted


async def test_a_mount_that_holds_the_space_decides_alone_after_its_last_lock(device):
    ann, bob = await device(), await device()
    await ann.acquire(change=DOCS)
    first, other = Locker(ann), Locker(bob)
    assert (await first.lock()).is_granted
    assert not (await first.has(LockedRange(0, 0, True, PID))).is_alone
    assert (await first.has()).is_alone
    assert (await other.lock()).is_elsewhere


async def test_locks_that_another_mount_has_taken_are_lost(lockers):
    ann, bob = lockers
    await ann.lock()
    reply = await bob.has(LockedRange(0, 0, True, PID))
    assert reply.lost == (LockOwner(FILE, False, ME),)


async def test_the_owners_of_one_mount_are_limited(lockers, monkeypatch):
    monkeypatch.setattr(spacelocks, "OWNERS_MAX", 2)
    ann, _ = lockers
    await ann.lock(0, 0, owner=1)
    await ann.lock(1, 1, owner=2)
    with pytest.raises(Refused, check=lambda error: error.code == Code.NO_LOCKS):
        await ann.lock(2, 2, owner=3)


async def test_one_mount_at_a_time_uses_a_database_in_wal_mode(lockers):
    ann, bob = lockers
    byte = spacelocks.WAL_BYTE
    assert (await ann.lock(byte, byte, exclusive=False)).is_granted
    assert (await ann.lock(byte, byte, exclusive=False, owner=ME + 1)).is_granted
    with pytest.raises(Refused, check=lambda error: error.code == Code.LOCKED):
        await bob.lock(byte, byte, exclusive=False)
    await ann.has()
    await ann.has(owner=ME + 1)
    assert (await bob.lock(byte, byte, exclusive=False)).is_granted


async def test_very_many_locks_leave_time_for_others(lockers, monkeypatch):
    ann, _ = lockers
    device, none = ann.device, ()
    many = tuple(
        OwnedLocks(
            LockOwner(FILE, False, ME), part * 2000, part * 2000 + 1999,
            tuple(LockedRange(start, start, True, PID) for start in range(part * 2000, part * 2000 + 2000, 2)),
        )
        for part in range(15)
    )  # fmt: skip
    monkeypatch.setattr("cloudverge_metaserver.leasing.filelocks.LONG_S", 0)
    monkeypatch.setattr(
        "cloudverge_metaserver.leasing.filelocks.asyncio", clock := SimpleNamespace(sleep=AsyncMock())
    )
    report = await ann.locking.report(device.who, Locks(*device.mount.mine, device.term, 1, many))
    assert report.lost == none
    assert clock.sleep.await_count == len(many)


async def test_a_mount_that_starts_again_after_a_crash_has_no_locks(lockers, world):
    ann, bob = lockers
    await ann.lock(number=500)
    await ann.has(LockedRange(0, 0, True, PID), number=501)
    mount = ann.device.mount
    again = Locker(Device(world, await world.open(mount.who, mount.cache_id)))
    await again.device.events(NOW_S)
    assert (await bob.lock(0, 0)).is_granted
    assert (await again.lock(1, 1)).is_granted, "its numbers begin again"


async def test_a_waiting_request_ends_when_its_mount_starts_again(lockers, world):
    ann, bob = lockers
    await bob.lock()
    waiting = asyncio.ensure_future(ann.lock(wait_s=SOON_S))
    await asyncio.sleep(0.05)
    mount = ann.device.mount
    await Device(world, await world.open(mount.who, mount.cache_id)).events(NOW_S)
    assert (await refused(waiting)).code == Code.FENCED
    await bob.has()
    assert (await bob.lock()).is_granted


async def test_refused_requests_do_not_count_as_locks(lockers, monkeypatch):
    monkeypatch.setattr(spacelocks, "OWNERS_MAX", 2)
    ann, bob = lockers
    await ann.lock(0, 0)
    for owner in range(3):
        assert not (await bob.lock(owner=owner)).is_granted
    assert (await bob.lock(1, 1)).is_granted


async def test_a_mount_with_too_many_owners_of_locks_can_end_them(lockers, monkeypatch):
    monkeypatch.setattr(spacelocks, "OWNERS_MAX", 1)
    ann, bob = lockers
    await ann.lock(owner=1)
    with pytest.raises(Refused):
        await ann.lock(owner=2, number=5)
    await ann.has(owner=2, ended=5, number=6)
    await ann.has(owner=1, number=7)
    assert (await bob.lock()).is_granted


async def test_a_lock_ends_with_its_mount_though_another_thread_has_stopped_waiting(lockers, world):
    ann, bob = lockers
    await ann.lock()
    await bob.lock(0, 0, wait_s=0.01, number=1)
    await bob.lock(1, 1, wait_s=0.01, number=2)
    await bob.has(number=3, ended=2, start=1, end=1)
    await ann.has()
    assert (await bob.lock(0, 0, wait_s=0.01, number=1)).is_granted
    await let_expire(world, bob.device.mount)
    assert (await ann.lock()).is_granted


async def test_a_guest_can_lock_a_file_that_was_deleted_while_it_is_open(device, make_identity):
    ann = await device()
    shared, file = ann.mount.create(1, b"shared", 0o40755), ann.mount.create(1, b"file")
    await ann.mount.do(shared, file)
    guest = Locker(await device(who=make_identity(user=2, device=2, role="editor", grant=7, root=shared.ino)))
    inner = guest.device.mount.create(1, b"inner")
    await guest.device.mount.do(inner, Unlink(1, b"inner", inner.ino, True, 1))
    assert (await guest.lock(ino=inner.ino)).is_granted
    assert (await refused(guest.lock(ino=file.ino))).code == Code.NOT_FOUND
