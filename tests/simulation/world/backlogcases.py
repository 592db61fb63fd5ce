"""The laptop has closed hundreds of files, and needs a minute for their upload."""

import errno
import os
from contextlib import suppress
from unittest.mock import patch

import pytest
import trio

from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_protocol.messages import WHOLE_SPACE
from tests.simulation.world.cases import VIDEO
from tests.simulation.world.clock import now
from tests.simulation.world.device import CALLER
from tests.simulation.world.programs import COUNTER, LOCK, THESIS

PHOTOS, PHOTO_BYTES = 240, 50_000
LAST = f"videos/a/{PHOTOS - 1}"
CASES = {}


def case(function):
    CASES[function.__name__] = function
    return function


def _photo(number):
    return VIDEO[number : number + PHOTO_BYTES]


async def _copy_photos(laptop):
    await laptop.mkdir("videos/a")
    await laptop.sync()
    laptop.link.bytes_per_s = 200e3
    for number in range(PHOTOS):
        await laptop.write(f"videos/a/{number}", _photo(number))


async def _listed_during_the_upload(world, guests=()):
    laptop, desktop, tablet = await world.start(guests=guests)
    await _copy_photos(laptop)
    assert len(await desktop.listdir("videos/a")) == PHOTOS
    return laptop, desktop, tablet


async def _duration_s(call):
    began = now()
    await call
    return now() - began


@case
async def an_fsync_does_not_wait_for_the_small_files_of_a_recalled_folder(world, guests=()):
    laptop, *_ = await _listed_during_the_upload(world, guests)
    assert (took_s := await _duration_s(laptop.write("documents/note", b"note", syncs=True))) < 12, took_s


@case
async def an_fsync_does_not_wait_for_the_small_files_that_a_guest_has_recalled(world):
    await an_fsync_does_not_wait_for_the_small_files_of_a_recalled_folder(world, guests=("desktop",))


@case
async def the_recall_of_a_folder_does_not_try_to_commit_the_kept_files_of_another(world):
    laptop, desktop, _ = await _listed_during_the_upload(world)
    await laptop.mkdir("documents/new")
    assert (took_s := await _duration_s(desktop.listdir("documents"))) < 1.8, took_s


async def _list_with_sizes(device):
    for name in await device.listdir("videos/a"):
        assert (await device.stat(f"videos/a/{name}")).size == PHOTO_BYTES


@case
async def a_listing_with_sizes_does_not_wait_for_the_upload(world):
    _, desktop, _ = await _listed_during_the_upload(world)
    assert (took_s := await _duration_s(_list_with_sizes(desktop))) < 3, took_s


@case
async def the_lookups_of_a_guest_do_not_wait_for_files_that_were_too_late_for_an_earlier_one(world):
    laptop, guest, _ = await _listed_during_the_upload(world, guests=("desktop",))
    laptop.link.bytes_per_s = 20e6
    await laptop.space.on_device.handlers["limit"]({"limits": {"upload": 100 << 10}})
    await trio.sleep(3)
    assert (took_s := await _duration_s(guest.stat(LAST))) < 2, took_s


@case
async def the_file_that_a_member_waits_for_overtakes_the_other_small_files_of_its_folder(world):
    laptop, desktop, _ = await _listed_during_the_upload(world)
    assert await desktop.read(LAST) == _photo(PHOTOS - 1)
    assert len(laptop.space.vfs.ledger.pendings) > PHOTOS / 2


@case
async def the_kept_files_of_two_folders_leave_room_for_a_new_folder(world):
    laptop, desktop, _ = await world.start()
    folders = ("videos/a", "videos/b")
    for folder in folders:
        await laptop.mkdir(folder)
    await laptop.sync()
    laptop.link.bytes_per_s = 100e3
    with (
        patch.multiple("cloudverge_client.otherdevices.recalls", UNITS_MAX=100, KEPT_MAX=80, HELD_MAX=40),
        patch.multiple("cloudverge_client.servers.leases", UNITS_MAX=100, CROWDED=90),
    ):
        for folder in folders:
            for number in range(47):
                await laptop.write(f"{folder}/{number}", VIDEO[number:800_000])
        for folder in folders:
            await desktop.listdir(folder)
        assert (took_s := await _duration_s(laptop.mkdir("documents/new"))) < 5, took_s


async def _read_the_last_ones(device):
    """The order of their uploads is not known, so one of them is far back."""
    async with trio.open_nursery() as nursery:
        for number in range(PHOTOS - 1, 0, -40):
            nursery.start_soon(_check_photo, device, number)


async def _check_photo(device, number):
    assert await device.read(f"videos/a/{number}") == _photo(number)


@case
async def the_files_that_a_guest_waits_for_overtake_the_other_small_files_of_their_folder(world):
    laptop, guest, _ = await _listed_during_the_upload(world, guests=("desktop",))
    await _read_the_last_ones(guest)
    assert len(laptop.space.vfs.ledger.pendings) > PHOTOS / 3


@case
async def the_file_that_a_guest_waits_for_overtakes_large_ones_outside_its_folder(world):
    laptop, *_ = await world.start()
    guest = await world.add_device("guest", "documents")
    await _copy_photos(laptop)
    for number in range(20):
        await laptop.write(f"videos/a/video{number}", VIDEO[number:1_100_000])
    await laptop.write("documents/scan", VIDEO[:1_200_000])
    with trio.fail_after(55):
        assert await guest.read("documents/scan") == VIDEO[:1_200_000]
    assert len(laptop.space.vfs.ledger.pendings) > 15


@case
async def a_mount_for_reading_waits_for_a_file_while_the_files_before_it_arrive(world):
    laptop, *_ = await world.start()
    await _copy_photos(laptop)
    await trio.sleep(5)
    await _read_the_last_ones(await world.add_device("reader", is_read_only=True))


@case
async def the_file_that_a_member_waits_for_takes_turns_with_a_series_of_fsyncs(world):
    laptop, desktop, _ = await world.start()
    laptop.link.bytes_per_s = 200e3

    async def save(number):
        while True:
            await laptop.write(f"documents/{number}", VIDEO[number:300_000], syncs=True)

    async with trio.open_nursery() as nursery:
        for number in range(3):
            nursery.start_soon(save, number)
        await trio.sleep(3)
        await laptop.write("videos/photo", _photo(0))
        with trio.fail_after(15):
            assert await desktop.read("videos/photo") == _photo(0)
        nursery.cancel_scope.cancel()


async def _gives_up_beside(work, reader):
    """``work`` gets a number, and is repeated."""

    async def repeat():
        for number in range(100):
            await work(number)
            await trio.sleep(2)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(repeat)
        with trio.fail_after(45), pytest.raises(OSError, match="has not uploaded"):
            await reader.read("documents/scan")
        nursery.cancel_scope.cancel()


async def _uploading_a_scan(world):
    laptop, desktop, tablet = await world.start()
    guest = await world.add_device("guest", "documents")
    laptop.link.bytes_per_s = 100e3
    await laptop.write("documents/scan", VIDEO)
    await desktop.listdir("documents")
    return laptop, desktop, tablet, guest


@case
async def the_uploads_of_a_third_device_do_not_prolong_the_wait_for_a_sleeping_one(world):
    laptop, desktop, tablet, guest = await _uploading_a_scan(world)
    laptop.link.is_cut, tablet.link.bytes_per_s = True, 200e3
    for reader in (desktop, guest):
        await _gives_up_beside(lambda number: tablet.write(f"videos/{number}", VIDEO[:1_200_000]), reader)


@case
async def commits_without_bytes_do_not_prolong_the_wait_for_an_upload(world):
    laptop, desktop, *_ = await _uploading_a_scan(world)
    for name in world.cluster.chunkservers:
        world.cluster.restart(name, 400)
    await _gives_up_beside(lambda number: laptop.mkdir(f"videos/{number}"), desktop)


async def _read_beside_a_few_large_files(laptop, reader, lister=None):
    """A recall of so few files moves all of them to the front."""

    async def list_again_and_again():
        while lister:
            await lister.listdir("documents")
            await trio.sleep(0.5)

    laptop.link.bytes_per_s = 100e3
    for number in range(7):
        await laptop.write(f"videos/{number}", VIDEO[number:2_500_000])
        if number == 3:
            await laptop.write("documents/scan", VIDEO[:1_200_000])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(list_again_and_again)
        with trio.fail_after(70):
            assert await reader.read("documents/scan") == VIDEO[:1_200_000]
        nursery.cancel_scope.cancel()


@case
async def the_file_that_a_guest_waits_for_overtakes_a_few_large_ones(world):
    laptop, *_ = await world.start()
    await _read_beside_a_few_large_files(laptop, await world.add_device("guest", "documents"))


@case
async def the_other_calls_of_a_guest_do_not_delay_the_file_that_it_waits_for(world):
    laptop, *_ = await world.start()
    guest = await world.add_device("guest", "documents")
    await _read_beside_a_few_large_files(laptop, guest, guest)


@case
async def the_calls_of_another_guest_do_not_delay_the_file_that_a_guest_waits_for(world):
    laptop, *_ = await world.start()
    guests = [await world.add_device(name, "documents") for name in ("one", "two")]
    await _read_beside_a_few_large_files(laptop, *guests)


async def _beside_a_guest_who_lists(world):
    """The guest's folder contains the upload and the folder in which the tablet works."""
    laptop, guest, tablet = await _listed_during_the_upload(world, guests=("desktop",))
    await guest.stat(LAST)
    return laptop, guest, tablet


@case
async def the_listing_with_sizes_of_a_guest_does_not_wait_for_the_upload(world):
    _, guest, _ = await _beside_a_guest_who_lists(world)
    assert (took_s := await _duration_s(_list_with_sizes(guest))) < 5, took_s


@case
async def a_guest_who_reads_beside_an_upload_recalls_no_other_folder(world):
    _, guest, tablet = await _beside_a_guest_who_lists(world)
    await tablet.write("documents/note", b"note")
    held = dict(tablet.space.vfs.leases.known.held)
    await _list_with_sizes(guest)
    await _check_photo(guest, PHOTOS - 1)
    assert held
    assert tablet.space.vfs.leases.known.held == held


@case
async def a_guest_sees_each_save_of_a_third_device_beside_an_upload(world):
    _, guest, tablet = await _beside_a_guest_who_lists(world)
    await guest.write("documents/note", b"of the guest")
    for text in (b"one", b"second", b"the third"):
        await guest.read("documents/note")
        await tablet.write("documents/note", text)
        assert await guest.read("documents/note") == text
        await tablet.write("documents/new", text * 2)
        assert "new" in await guest.listdir("documents")
        await tablet.rename("documents/new", "documents/note")
        assert await guest.read("documents/note") == text * 2


@case
async def a_guest_reads_a_file_of_a_device_that_keeps_whole_folders(world):
    laptop, *_ = await world.start()
    guest = await world.add_device("guest", "documents")
    with patch("cloudverge_client.otherdevices.recalls.KEPT_MAX", 20):
        await _copy_photos(laptop)
        for number in range(10):
            await laptop.write(f"videos/a/video{number}", VIDEO[number:1_100_000])
        await laptop.write("documents/scan", VIDEO[:1_200_000])
        with trio.fail_after(55):
            assert await guest.read("documents/scan") == VIDEO[:1_200_000]


async def _beside_many_reads(world, work, guests=("desktop",)):
    laptop, reader, tablet = await _listed_during_the_upload(world, guests)
    await laptop.write("documents/note", b"old", syncs=True)
    async with trio.open_nursery() as nursery:
        for number in range(PHOTOS - 32, PHOTOS):
            nursery.start_soon(_check_photo, reader, number)
        await trio.sleep(3)
        await work(laptop, tablet)
        nursery.cancel_scope.cancel()


async def _reads_the_new_note(laptop, tablet):
    await laptop.write("documents/note", b"new")
    began = now()
    assert (found := await tablet.read("documents/note")) == b"new", (found, now() - began)
    assert now() - began < 12, now() - began


async def _saves_a_note(laptop, tablet):
    await laptop.write("documents/note", b"new")
    assert (took_s := await _duration_s(tablet.write("documents/note", b"other"))) < 12, took_s


@case
async def many_reads_of_a_guest_do_not_delay_the_read_of_a_third_device(world):
    await _beside_many_reads(world, _reads_the_new_note)


@case
async def many_reads_of_a_guest_do_not_delay_the_save_of_a_third_device(world):
    await _beside_many_reads(world, _saves_a_note)


@case
async def many_reads_of_a_member_do_not_delay_the_save_of_a_third_device(world):
    await _beside_many_reads(world, _saves_a_note, guests=())


@case
async def a_guest_reads_the_whole_space_again_after_an_upload(world):
    laptop, guest, _ = await world.start(guests=("desktop",))
    laptop.link.bytes_per_s = 200e3
    await laptop.write("videos/film", VIDEO[:2_500_000])
    await guest.listdir("documents")
    await laptop.sync()
    for path in (LOCK, COUNTER, THESIS):
        await trio.sleep(6)
        await guest.stat(path)
    assert guest.space.vfs.leases.known.may_read(WHOLE_SPACE)


async def _rsync(laptop, numbers):
    for number in numbers:
        await laptop.write(f"videos/.{number}", _photo(number))
        await laptop.rename(f"videos/.{number}", f"videos/{number}")


async def _set_times(device, path):
    await device.call("setattr", (await device.stat(path)).ino, SetattrRequest(mtime_ns=10**18), CALLER)


async def _beside_rsync(world):
    laptop, desktop, _ = await world.start()
    laptop.link.bytes_per_s = 200e3
    await _rsync(laptop, range(PHOTOS))
    await _set_times(laptop, "videos")
    await desktop.write("videos/note", b"first")
    return laptop, desktop


async def _check_quick_saves(device, before):
    for number in range(5):
        await trio.sleep(2)
        await before(number)
        assert (took_s := await _duration_s(device.write(f"videos/note{number}", b"note"))) < 1.8, took_s


@case
async def a_folder_with_late_files_changes_hands_at_once(world):
    laptop, desktop = await _beside_rsync(world)
    await _check_quick_saves(desktop, lambda number: laptop.mkdir(f"videos/folder{number}"))


@case
async def a_folder_changes_hands_at_once_while_a_slow_copy_goes_on(world):
    laptop, desktop = await _beside_rsync(world)
    await _check_quick_saves(
        desktop, lambda number: _rsync(laptop, range(300 + number * 30, 330 + number * 30))
    )


@case
async def a_folder_whose_times_two_devices_have_set_is_not_kept_for_its_pending_renames(world):
    laptop, desktop = await _beside_rsync(world)
    await _set_times(desktop, "videos")
    await _check_quick_saves(desktop, lambda number: laptop.listdir("videos"))
    assert len(laptop.space.vfs.ledger.holding) > PHOTOS / 2


@case
async def a_folder_whose_times_two_devices_have_set_is_not_kept_after_a_kill(world):
    laptop, desktop = await _beside_rsync(world)
    await _set_times(desktop, "videos")
    await laptop.listdir("videos")
    await laptop.kill()
    await world.mount(laptop)
    await trio.sleep(5)
    await desktop.write("videos/note", b"the new mount finds out which files are late")
    await _check_quick_saves(desktop, lambda number: laptop.listdir("videos"))


@case
async def a_dozen_tiny_saves_beside_late_videos_are_committed_for_a_listing(world):
    laptop, desktop, _ = await world.start()
    await laptop.space.on_device.handlers["limit"]({"limits": {"upload": 300 << 10}})
    for number in range(6):
        await laptop.write(f"videos/film{number}", VIDEO[number:])
    await desktop.listdir("videos")
    await trio.sleep(2)
    for number in range(12):
        await laptop.write(f"videos/.{number}", b"new")
        await laptop.rename(f"videos/.{number}", f"videos/{number}.srt")
    assert sum(name.endswith(".srt") for name in await desktop.listdir("videos")) == 12


@case
async def a_writer_gets_a_late_log_while_a_guest_reads(world):
    laptop, guest, tablet = await _listed_during_the_upload(world, guests=("desktop",))

    async def append(log):
        for number in range(10_000):
            await log.write(b"line\n", number * 5)
            await trio.sleep(0.05)

    async with laptop.open("documents/log", os.O_WRONLY | os.O_CREAT) as log, trio.open_nursery() as nursery:
        nursery.start_soon(append, log)
        for number in range(PHOTOS - 32, PHOTOS):
            nursery.start_soon(_check_photo, guest, number)
        await trio.sleep(3)
        # The open takes four answers. If the laptop gets the log back before the write, that takes another one.
        assert (took_s := await _duration_s(tablet.write("documents/log", b"new"))) < 16, took_s
        nursery.cancel_scope.cancel()


@case
async def a_guest_gets_the_whole_space_although_it_has_answered_a_recall_since_its_claim(world):
    writer, reader, sleeper = await world.start(guests=("laptop", "desktop"))
    writer.link.bytes_per_s = 50e3
    await writer.write("videos/film", VIDEO)
    await reader.listdir("videos")
    writer.link.bytes_per_s = 20e6
    await writer.sync()
    await trio.sleep(6)
    await sleeper.listdir("documents")
    sleeper.link.is_cut = True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writer.write, "documents/note", b"note")
        await trio.sleep(1)
        await reader.listdir("documents")
    assert await reader.read("documents/note") == b"note"


@case
async def tiny_saves_beside_late_videos_and_a_new_one_are_committed_for_a_listing(world):
    laptop, desktop, _ = await world.start()
    await laptop.space.on_device.handlers["limit"]({"limits": {"upload": 300 << 10}})
    for number in range(6):
        await laptop.write(f"videos/film{number}", VIDEO[number:])
    await desktop.listdir("videos")
    await trio.sleep(2)
    await laptop.write("videos/film6", VIDEO[6:])
    for number in range(8):
        await laptop.write(f"videos/.{number}", b"new")
        await laptop.rename(f"videos/.{number}", f"videos/{number}.srt")
    assert (found := sum(name.endswith(".srt") for name in await desktop.listdir("videos"))) == 8, found


async def _list_beside_waiting_writers(world, writers, bytes_per_s):
    laptop, desktop, tablet = await world.start()
    await laptop.write("documents/note", b"old", syncs=True)
    laptop.link.bytes_per_s = bytes_per_s
    for number in range(8):
        await laptop.write(f"videos/{number}", VIDEO[number:900_000])
    await desktop.listdir("videos")

    async def overwrite(name):
        with suppress(OSError):
            await desktop.write(f"videos/{name}", b"other")

    seen = []
    async with trio.open_nursery() as nursery:
        for number in range(writers):
            nursery.start_soon(overwrite, 7 - number)
        await trio.sleep(2)
        for number in range(4):
            made_s = await _duration_s(laptop.mkdir(f"documents/{number}"))
            began = now()
            is_seen = str(number) in await tablet.listdir("documents")
            seen.append((is_seen, round(now() - began, 1), round(made_s, 1)))
            await trio.sleep(1)
        nursery.cancel_scope.cancel()
    assert all(is_seen and max(times) < 3 for is_seen, *times in seen), seen


@case
async def a_waiting_writer_does_not_delay_other_folders(world):
    await _list_beside_waiting_writers(world, 1, 100e3)


@case
async def waiting_writers_do_not_delay_other_folders(world):
    await _list_beside_waiting_writers(world, 4, 100e3)


@case
async def a_walk_through_a_tree_that_is_being_uploaded_does_not_wait_in_each_folder(world):
    laptop, desktop, _ = await world.start()
    laptop.link.bytes_per_s = 100e3
    folders = [f"videos/{number}" for number in range(15)]
    for folder in folders:
        await laptop.mkdir(folder)
        for number in range(6):
            await laptop.write(f"{folder}/{number}", VIDEO[number:100_000])
    with trio.fail_after(8):
        for folder in folders:
            assert len(await desktop.listdir(folder)) == 6


@case
async def a_few_small_saves_by_rename_are_seen_beside_a_late_film_in_another_folder(world):
    laptop, desktop, _ = await world.start()
    for number in range(4):
        await laptop.write(f"documents/{number}", b"old", syncs=True)
    await laptop.space.on_device.handlers["limit"]({"limits": {"upload": 500 << 10}})
    for number in range(6):
        await laptop.write(f"videos/film{number}", VIDEO[number:])
    await desktop.listdir("videos")
    seen = {}
    for count in (3, 4):
        await trio.sleep(2)
        text = VIDEO[count:][:40_000]
        for number in range(count):
            await laptop.write(f"documents/.{number}", text)
            await laptop.rename(f"documents/.{number}", f"documents/{number}")
        seen[count] = [await desktop.read(f"documents/{number}") == text for number in range(count)]
    assert all(map(all, seen.values())), seen


@case
async def writers_who_wait_for_tiny_closed_files_do_not_hide_the_changes_of_other_folders(world, resaved=()):
    laptop, desktop, tablet = await world.start()
    laptop.link.bytes_per_s = 100e3
    for number in range(120):
        await laptop.write(f"videos/{number}", VIDEO[number:][:30_000])
    for number in range(3):
        await laptop.write(f"videos/film{number}", VIDEO[number:1_500_000])
    await desktop.listdir("videos")
    for number in resaved:
        async with laptop.open(f"videos/{number}", os.O_WRONLY) as file:
            await file.write(b"end", 30_000)

    async def overwrite(first):
        for number in range(first, 40, 8):
            with suppress(OSError):  # EBUSY, if the upload takes too long
                await desktop.write(f"videos/{119 - number}", b"other")

    async with trio.open_nursery() as nursery:
        for first in range(8):
            nursery.start_soon(overwrite, first)
        await trio.sleep(2)
        for number in range(6):
            assert (took_s := await _duration_s(laptop.mkdir(f"documents/{number}"))) < 3, took_s
            assert str(number) in await tablet.listdir("documents")
            await trio.sleep(1)
        nursery.cancel_scope.cancel()
    laptop.link.bytes_per_s = 20e6


@case
async def a_late_file_that_was_saved_once_more_does_not_count_as_a_log(world):
    await writers_who_wait_for_tiny_closed_files_do_not_hide_the_changes_of_other_folders(
        world, resaved=range(80, 120)
    )


async def _check_save_by_rename(laptop, reader, text, before_reading):
    await laptop.write("documents/.note", text)
    await laptop.rename("documents/.note", "documents/note")
    await before_reading()
    with trio.fail_after(6):
        while await reader.read("documents/note") != text:  # noqa: ASYNC110 - as a user would
            await trio.sleep(0.5)


@case
async def a_small_save_by_rename_overtakes_the_files_of_a_recalled_folder(world, guests=()):
    laptop, desktop, tablet = await world.start(guests=guests)
    await laptop.write("documents/note", b"old", syncs=True)
    laptop.link.bytes_per_s = 200e3
    await _rsync(laptop, range(PHOTOS))
    async with trio.open_nursery() as nursery:
        for number in range(4):
            await _check_save_by_rename(laptop, desktop, b"%d" % number, lambda: tablet.listdir("videos"))
            await laptop.mkdir(f"videos/folder{number}")
            for photo in range(8):
                nursery.start_soon(_read_if_present, tablet, f"videos/.{PHOTOS - 1 - number * 8 - photo}")
        nursery.cancel_scope.cancel()


async def _read_if_present(device, path):
    with suppress(FileNotFoundError):
        await device.read(path)


@case
async def a_small_save_by_rename_for_a_guest_overtakes_the_files_of_a_recalled_folder(world):
    await a_small_save_by_rename_overtakes_the_files_of_a_recalled_folder(world, guests=("desktop",))


async def _append_lines(device, every_s):
    for number in range(10_000):
        async with device.open("documents/log", os.O_WRONLY | os.O_CREAT) as log:
            await log.write(b"line\n", number * 5)
        await trio.sleep(every_s)


@case
async def a_writer_gets_a_late_log_that_is_opened_for_each_line(world):
    laptop, _, tablet = await _listed_during_the_upload(world)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_append_lines, laptop, 0.5)
        for _ in range(2):
            await trio.sleep(3)
            assert (took_s := await _duration_s(tablet.write("documents/log", b"new"))) < 12, took_s
        nursery.cancel_scope.cancel()


@case
async def a_walk_through_small_folders_does_not_overtake_a_file_that_a_program_waits_for(world, existing=()):
    laptop, desktop, tablet = await world.start()
    folders = [f"videos/{number}" for number in range(30)]
    for folder in folders:
        await laptop.mkdir(folder)
        for number in existing:
            await laptop.write(f"{folder}/{number}", b"old")
    await laptop.sync()
    laptop.link.bytes_per_s = 100e3
    for folder in folders:
        for number in range(4):
            await laptop.write(f"{folder}/.{number}", VIDEO[number:60_000])
            await laptop.rename(f"{folder}/.{number}", f"{folder}/{number}")
    await laptop.write("documents/note", VIDEO[:400_000])

    async def walk():
        for folder in reversed(folders):
            await tablet.listdir(folder)
            await trio.sleep(0.5)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(walk)
        with trio.fail_after(18):
            assert await desktop.read("documents/note") == VIDEO[:400_000]
        nursery.cancel_scope.cancel()
    laptop.link.bytes_per_s = 20e6


@case
async def a_walk_through_replaced_files_does_not_overtake_a_file_that_a_program_waits_for(world):
    await a_walk_through_small_folders_does_not_overtake_a_file_that_a_program_waits_for(
        world, existing=range(4)
    )


@case
async def the_files_that_readers_wait_for_do_not_starve_a_save_that_a_guest_reads(world):
    laptop, desktop, tablet = await world.start(guests=("tablet",))
    await laptop.write("documents/note", b"old", syncs=True)
    laptop.link.bytes_per_s = 100e3
    for number in range(24):
        await laptop.write(f"videos/{number}", VIDEO[number:800_000])
    await desktop.listdir("videos")

    async def view(last):
        for number in range(last, -1, -4):
            await desktop.read(f"videos/{number}")

    async with trio.open_nursery() as nursery:
        for last in range(20, 24):
            nursery.start_soon(view, last)
        await trio.sleep(3)
        for text in (b"one", b"two"):
            await _check_save_by_rename(laptop, tablet, text, trio.lowlevel.checkpoint)
        nursery.cancel_scope.cancel()
    laptop.link.bytes_per_s = 20e6


@case
async def a_writer_gets_a_log_that_grows_less_often_than_it_asks(world):
    laptop, desktop, tablet = await _listed_during_the_upload(world)
    laptop.link.bytes_per_s = 100e3

    async def save(number):
        while True:
            await laptop.write(f"documents/{number}", VIDEO[number:100_000], syncs=True)

    async def view(last):
        for number in range(last, 100, -6):
            await desktop.read(f"videos/a/{number}")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(_append_lines, laptop, 2)
        for number in range(3):
            nursery.start_soon(save, number)
        for number in range(6):
            nursery.start_soon(view, PHOTOS - 1 - number)
        await trio.sleep(3)
        assert (took_s := await _duration_s(tablet.write("documents/log", b"new"))) < 15, took_s
        nursery.cancel_scope.cancel()
    laptop.link.bytes_per_s = 20e6


@case
async def the_hand_over_of_a_log_hides_no_save_in_another_folder(world):
    laptop, desktop, tablet = await world.start()
    await laptop.write("videos/note", b"old", syncs=True)
    await desktop.listdir("videos")

    async def replace_the_log():
        with suppress(OSError):
            await tablet.write("documents/log", b"new")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(_append_lines, laptop, 0.5)
        await trio.sleep(2)
        for name in world.cluster.chunkservers:
            world.cluster.processes[name].freeze()
        await trio.sleep(1)
        nursery.start_soon(replace_the_log)
        for number in range(8):
            await laptop.write(f"videos/{number}", b"small")
            assert str(number) in await desktop.listdir("videos")
        nursery.cancel_scope.cancel()


def _answer_recalls_slowly(device):
    """It tries each upload again for each recall, and keeps the folder of a pending rename."""
    recalls, unit_known = device.space.vfs.leases._holder, device.space.vfs.guard.unit_known
    recalls._backlog = recalls._slow_files = set
    recalls.lent.lend = lambda held: set().union(*map(unit_known, held.met))


@case
async def the_lookups_of_a_guest_in_a_kept_folder_do_not_pile_up_recalls(world):
    laptop, guest, tablet = await world.start(guests=("desktop",))
    for number in range(60):
        await laptop.write(f"videos/{number}", b"old")
    await laptop.sync()
    _answer_recalls_slowly(laptop)
    await laptop.space.on_device.handlers["limit"]({"limits": {"upload": 20 << 10}})
    await laptop.write("videos/.film", VIDEO)
    await laptop.rename("videos/.film", "videos/film")
    await guest.listdir("videos")

    async def look(first):
        for number in range(first, 60, 4):
            await guest.stat(f"videos/{number}")

    with trio.move_on_after(20):
        async with trio.open_nursery() as nursery:
            for first in range(4):
                nursery.start_soon(look, first)
    await laptop.mkdir("documents/new")
    assert (took_s := await _duration_s(tablet.write("documents/note", b"note"))) < 5, took_s


@case
async def a_listing_waits_for_a_holder_that_answers_one_recall_after_the_other(world):
    laptop, desktop, tablet = await _listed_during_the_upload(world)
    laptop.link.bytes_per_s = 100e3

    async def log(device, number, every_s):
        while True:
            try:
                async with device.open(f"videos/log{number}", os.O_WRONLY | os.O_CREAT | os.O_APPEND) as file:
                    await file.write(b"line\n")
            except OSError as error:
                if error.errno != errno.EBUSY:  # the network is too full to hand four logs over in time
                    raise
            await trio.sleep(every_s)

    async with trio.open_nursery() as nursery:
        for device, every_s in ((laptop, 0.3), (desktop, 2)):
            for number in range(4):
                nursery.start_soon(log, device, number, every_s)
            await trio.sleep(2)
        for name in "abcdefg":
            await laptop.mkdir(f"documents/{name}")
            began = now()
            assert name in await tablet.listdir("documents") or now() - began >= 5, name
            await trio.sleep(2)
        nursery.cancel_scope.cancel()
