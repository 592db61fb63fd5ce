"""The laptop asks for a file that another device has changed under the lease of its folder, or of the whole space."""

import os
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from unittest.mock import patch

import trio

from cloudverge_client.journal.subscribers import Subscriber
from cloudverge_client.otherdevices.recalls import HELD_MAX, RECENT
from tests.simulation.world.cases import VIDEO
from tests.simulation.world.clock import now

LOG, LARGE = "videos/a/log", VIDEO[:1_000_000]
CASES = {}


def case(function):
    CASES[function.__name__] = function
    return function


@asynccontextmanager
async def _shared_log(world):
    """The laptop has the log open, and takes it for a unit of its own. For the guest, it is a part of its folder."""
    laptop, desktop, _ = await world.start()
    for folder in ("videos/a", "videos/b"):
        await laptop.mkdir(folder)
    await laptop.sync()
    guest = await world.add_device("guest", "videos")
    async with AsyncExitStack() as files:
        async with guest.open(LOG, os.O_WRONLY | os.O_CREAT) as file:
            await file.write(b"1111")
            ours = await files.enter_async_context(laptop.open(LOG, os.O_RDWR))
        await guest.sync()
        await desktop.read(LOG)
        yield laptop, desktop, guest, ours


async def _listing(device, path):
    """A call that needs no lookup before it."""
    return partial(device.call, "listdir", (await device.stat(path)).ino, 0, 100)


async def _start_in_turn(nursery, *calls):
    for call in calls:
        nursery.start_soon(call)
        await trio.sleep(0.001)


async def _write_small_records(world, is_claim_first):
    async with _shared_log(world) as (laptop, desktop, guest, ours):
        ino = (await desktop.stat(LOG)).ino
        list_a, list_b = [await _listing(laptop, f"videos/{name}") for name in "ab"]
        async with guest.open(LOG, os.O_RDWR) as theirs, AsyncExitStack() as files:
            await guest.write("videos/b/x", b"x")
            other = await files.enter_async_context(guest.open("videos/b/y", os.O_WRONLY | os.O_CREAT))
            await other.write(b"y")
            await theirs.write(b"2222", 4)
            await laptop.listdir("documents")
            await theirs.write(b"3333", 8)
            await other.write(b"y", 1)
            guest.link.delay_s = 0.02
            calls = [list_a, partial(ours.write, b"LL")]
            async with trio.open_nursery() as nursery:
                await _start_in_turn(nursery, list_b, *calls[:: -1 if is_claim_first else 1])
            await ours.write(b"AAAA", 12)
            assert [each.space.vfs.leases.may_change(ino) for each in (laptop, guest)] == [True, False]
            assert await ours.read() == b"LL1122223333AAAA"
            await theirs.write(b"G", 2)
    for device in (guest, laptop):
        await device.sync()
    assert await desktop.read(LOG) == b"LLG122223333AAAA"


@case
async def a_guest_does_not_keep_a_file_with_its_folder_after_another_device_has_claimed_it(world):
    await _write_small_records(world, is_claim_first=True)


@case
async def a_file_is_committed_for_a_device_that_claims_it_just_after_the_recall_of_its_folder(world):
    await _write_small_records(world, is_claim_first=False)


@asynccontextmanager
async def _claimed_during_its_upload(world, bytes_per_s, new_name=""):
    """The block runs five seconds after the claim."""

    async def claim():
        with suppress(OSError):  # EBUSY, if the upload takes too long
            await ours.write(b"11")

    async with _shared_log(world) as (laptop, desktop, guest, ours), trio.open_nursery() as nursery:
        list_a, guest.link.bytes_per_s = await _listing(laptop, "videos/a"), bytes_per_s
        async with guest.open(LOG, os.O_RDWR) as theirs:
            await theirs.write(LARGE, 4)
        await laptop.listdir("documents")
        if new_name:
            await guest.rename(LOG, new_name)
        await _start_in_turn(nursery, claim, list_a)
        await trio.sleep(5)
        yield desktop, guest


@case
async def the_claim_of_a_file_that_is_being_uploaded_delays_no_other_folder(world):
    async with _claimed_during_its_upload(world, 30e3) as (desktop, _):
        began = now()
        await desktop.write("videos/b/small", b"small", syncs=True)
        assert now() - began < 10


@case
async def a_pending_rename_completes_although_its_file_is_claimed(world):
    async with _claimed_during_its_upload(world, 100e3, f"{LOG}.1") as (desktop, guest):
        await guest.sync()
    assert await desktop.listdir("videos/a") == ["log.1"]
    assert await desktop.read(f"{LOG}.1") == b"1111" + LARGE


@case
async def a_claimed_file_stays_with_its_uploader_through_a_restart_of_the_metaserver(world):
    async with _claimed_during_its_upload(world, 30e3) as (desktop, guest):
        await world.restart_metaserver()
        await guest.sync()
    assert await desktop.listdir("videos/a") == ["log"]
    assert await desktop.read(LOG) == b"1111" + LARGE


@case
async def a_member_with_the_whole_space_commits_a_file_that_another_one_asks_for(world):
    laptop, desktop, tablet = await world.start()
    await laptop.mkdir("videos/a")
    await laptop.write(LOG, b"1111", syncs=True)
    guest = await world.add_device("guest", "videos")
    async with laptop.open(LOG, os.O_RDWR) as ours, desktop.open(LOG, os.O_RDWR) as theirs:
        await theirs.write(b"2222", 4)
        await laptop.listdir("videos/a")  # the desktop keeps the log
        await ours.write(b"L", 0)
        await theirs.write(b"D", 1)  # from now on, the laptop takes the log for a unit
        await desktop.sync()
        await guest.write("videos/x", b"x", syncs=True)  # all others stop reading
        await guest.space.vfs.recalls.rest()
        await desktop.listdir("documents")
        assert desktop.space.vfs.leases.has_all
        await theirs.write(b"3333", 8)
        await ours.write(b"AAAA", 12)
        assert await ours.read() == b"LD1122223333AAAA"
        await ours.write(b"BB", 8)
    for device in (laptop, desktop):
        await device.sync()
    assert await tablet.read(LOG) == b"LD112222BB33AAAA"


@case
async def a_mount_with_many_folders_does_not_return_one_in_which_it_is_uploading(world):
    laptop, desktop, tablet = await world.start()
    for folder in ("videos/a", "videos/tree"):
        await laptop.mkdir(folder)
    await laptop.write(LOG, b"1111", syncs=True)
    async with desktop.open(LOG, os.O_RDWR) as theirs:
        await desktop.listdir("videos/a")
        for number in range(HELD_MAX - 10):
            await laptop.mkdir(f"videos/tree/{number}")
        await laptop.sync()
        laptop.link.bytes_per_s = 100e3
        async with laptop.open(LOG, os.O_RDWR) as ours:
            await ours.write(LARGE)
        for number in range(RECENT):
            await laptop.write(f"videos/tree/0/{number}", LARGE[:3000])
        for number in range(20):
            await laptop.mkdir(f"videos/tree/1/{number}")
        await trio.sleep(6)
        await theirs.write(b"DDDD", len(LARGE) - 4)
        await theirs.fsync()
    for device in (desktop, laptop):
        await device.sync()
    data = await tablet.read(LOG)
    assert (len(data), data[-4:], data[:-4] == LARGE[:-4]) == (len(LARGE), b"DDDD", True), data[-4:]


@case
async def a_mount_with_many_unsent_files_keeps_one_that_it_is_moving_to_another_folder(world):
    laptop, desktop, tablet = await world.start()
    for folder in ("videos/a", "videos/b"):
        await laptop.mkdir(folder)
    await laptop.write(LOG, b"1111", syncs=True)
    with patch("cloudverge_client.otherdevices.recalls.KEPT_MAX", 2):
        async with desktop.open(LOG, os.O_RDWR) as theirs:
            await desktop.listdir("videos/a")
            laptop.link.bytes_per_s = 100e3
            async with laptop.open(LOG, os.O_RDWR) as ours:
                await ours.write(LARGE)
            await laptop.rename(LOG, "videos/b/log")
            for number in range(4):
                await laptop.write(f"videos/b/{number}", LARGE[number:200_000])
            await desktop.write("videos/a/note", b"note", syncs=True)
            await theirs.write(b"DDDD", len(LARGE) - 4)
            await theirs.fsync()
        for device in (desktop, laptop):
            await device.sync()
    assert await tablet.listdir("videos/b") == ["0", "1", "2", "3", "log"]
    data = await tablet.read("videos/b/log")
    assert (len(data), data[-4:], data[:-4] == LARGE[:-4]) == (len(LARGE), b"DDDD", True), data[-4:]


class _SlowKernel(Subscriber):
    """Needs longer to drop its pages than a recall needs to arrive."""

    def __init__(self, nursery, drop_s=0.1):
        self._nursery, self._drop_s = nursery, drop_s

    def outdated(self, inodes, names, done):
        self._nursery.start_soon(self._drop, done)

    async def _drop(self, done):
        await trio.sleep(self._drop_s)
        done()


async def _look_beside_a_busy_device(world, top):
    async def keep_saving():
        while True:
            await busy.write("videos/note", b"saved")
            await trio.sleep(0.01)

    world.chance.choice = lambda choices: choices[0]  # the fastest network
    (laptop,) = await world.start(names=("laptop",))
    busy = await world.add_device("busy", top)
    async with trio.open_nursery() as drops:
        laptop.space.vfs.ledger.subscribers.add(kernel := _SlowKernel(drops))
        async with trio.open_nursery() as programs:
            programs.start_soon(keep_saving)
            for _ in range(5):
                await trio.sleep(0.5)
                with trio.fail_after(2):
                    assert (await laptop.stat("videos/note")).ino
            programs.cancel_scope.cancel()
        laptop.space.vfs.ledger.subscribers.remove(kernel)


@case
async def a_lookup_ends_while_a_guest_keeps_changing_the_folder(world):
    await _look_beside_a_busy_device(world, "videos")


@case
async def a_lookup_ends_while_a_member_keeps_changing_the_folder(world):
    await _look_beside_a_busy_device(world, "")


@case
async def a_lookup_that_waits_long_for_the_kernel_delays_no_later_recall(world):
    world.chance.choice = lambda choices: choices[0]  # the fastest network
    laptop, desktop = await world.start(names=("laptop", "desktop"))
    await laptop.mkdir("other")
    await laptop.write("videos/note", b"first")
    await laptop.sync()
    async with trio.open_nursery() as nursery:
        laptop.space.vfs.ledger.subscribers.add(kernel := _SlowKernel(nursery, drop_s=5))
        await desktop.write("videos/note", b"second")
        nursery.start_soon(laptop.stat, "videos/note")
        await trio.sleep(1)
        laptop.space.vfs.ledger.subscribers.remove(kernel)
        with trio.fail_after(0.4):
            await desktop.mkdir("other/new")
