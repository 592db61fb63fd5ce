"""Single cases about order and time. Each is a scenario, named as a sentence."""

import os
from contextlib import contextmanager
from unittest.mock import patch

import pytest
import trio

from cloudverge_client.api.overwrite import overwrite
from cloudverge_client.journal import sender
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_client.space.abandonment import watching_caller
from cloudverge_client.space.pastrequests import PastRequests
from cloudverge_client.words.pendingwork import pinned_in_words
from cloudverge_protocol.errors import CloudVergeError
from tests.fixtures.waiting import until
from tests.simulation.world.clock import now
from tests.simulation.world.device import CALLER
from tests.simulation.world.programs import LOCK, THESIS

VIDEO = bytes(range(251)) * 16_000
CASES = {}


def case(function):
    CASES[function.__name__] = function
    return function


@contextmanager
def _takes(least_s, most_s):
    began = now()
    yield
    assert least_s <= now() - began <= most_s, f"it took {now() - began:.1f} s"


async def _uploading(world, path="videos/video", guests=()):
    """The laptop needs 40 s for a file that it has closed."""
    laptop, desktop, _ = await world.start(guests=guests)
    await laptop.write("videos/old", b"the only whole version", syncs=True)
    laptop.link.bytes_per_s = 100e3
    await laptop.write(path, VIDEO)
    return laptop, desktop


async def pins_of(device):
    await trio.sleep(3)
    return {
        each["path"]: each["state"] for each in (await device.space.on_device.handlers["pins"]({}))["pins"]
    }


@case
async def a_reader_waits_for_a_closed_file_as_long_as_its_bytes_arrive(world):
    _, desktop = await _uploading(world)
    assert (await desktop.stat("videos/video")).size == len(VIDEO)
    with _takes(35, 50):
        assert await desktop.read("videos/video") == VIDEO


@case
async def a_reader_learns_which_sleeping_device_has_the_rest(world):
    laptop, desktop = await _uploading(world)
    await trio.sleep(10)
    laptop.link.is_cut = True
    with _takes(20, 28), pytest.raises(OSError, match="the device laptop"):
        await desktop.read("videos/video")
    with _takes(0, 2), pytest.raises(OSError, match="the device laptop"):
        await desktop.read("videos/video")
    laptop.link.is_cut, laptop.link.bytes_per_s = False, 20e6
    await trio.sleep(10)
    assert await desktop.read("videos/video") == VIDEO
    assert not desktop.space.vfs.incomplete.reasons()


@case
async def a_waiting_reader_blocks_nothing_and_hears_of_a_deletion(world):
    laptop, desktop = await _uploading(world)

    async def read():
        with _takes(5, 12), pytest.raises(FileNotFoundError):
            await desktop.read("videos/video")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read)
        await trio.sleep(5)
        await desktop.unlink("videos/old")
        assert await desktop.listdir("videos") == ["video"]
        await laptop.unlink("videos/video")


@case
async def a_device_that_has_lost_the_rest_of_a_file_releases_the_stored_part(world):
    laptop, desktop = await _uploading(world)
    await trio.sleep(10)
    folder = laptop.space.folder.path
    await laptop.kill()
    for path in (folder / "spill").iterdir():
        path.unlink()
    await world.mount(laptop)
    assert "were lost" in "".join(laptop.space.vfs.status()["degraded"])
    part = await desktop.read("videos/video")
    assert part
    assert VIDEO.startswith(part)


@case
async def a_pending_rename_delays_only_its_names_and_the_deletion_of_older_files(world):
    laptop, desktop = await _uploading(world, "videos/video.part")
    await laptop.rename("videos/video.part", "videos/video")
    await laptop.unlink("videos/old")
    with _takes(0, 10):
        await desktop.write("videos/theirs", b"small", syncs=True)
        await laptop.write("videos/scratch", b"small", syncs=True)
        await laptop.unlink("videos/scratch")
        await laptop.write("videos/ours", b"small", syncs=True)
        assert await desktop.listdir("videos") == ["old", "ours", "theirs", "video.part"]
        assert await laptop.listdir("videos") == ["ours", "theirs", "video"]
    with pytest.raises(OSError, match="still uploading"):
        await desktop.read("videos/video")
    with _takes(20, 40):
        await laptop.fsync_folder("videos")
    assert await desktop.listdir("videos") == ["ours", "theirs", "video"]
    assert (await world.finish())["videos/video"] == VIDEO


@case
async def a_lock_waits_while_any_server_answers_and_is_granted_if_none_does(world):
    laptop, *_ = await world.start()
    async with laptop.open(LOCK, os.O_RDWR) as file:
        world.cluster.restart("metaserver-1", 40)
        with _takes(40, 46):
            await file.flock()
    async with laptop.open(LOCK, os.O_RDWR) as file:
        laptop.link.is_cut = True
        with _takes(4, 8):
            await file.flock()


@case
async def the_lock_of_a_lost_device_ends_with_its_lease(world):
    laptop, desktop, _ = await world.start()
    await trio.sleep(10)
    async with laptop.open(LOCK, os.O_RDWR) as first, desktop.open(LOCK, os.O_RDWR) as second:
        await first.flock()
        laptop.link.is_cut = True
        with _takes(8, 11.5):
            await second.flock()


@case
async def a_mount_does_not_go_offline_after_the_metaserver_is_back(world):
    devices, changes = await world.start(), []
    for device in devices:
        device.space.session.contact.on_change(changes.append)
    world.cluster.restart("metaserver-1", 3.7)
    await trio.sleep(8)
    assert not changes


@case
async def a_read_waits_for_a_metaserver_that_restarts(world):
    _, desktop, _ = await world.start()
    async with desktop.open(LOCK) as file:
        world.cluster.restart("metaserver-1", 2)
        assert await file.read() == b"0"


@case
async def a_pin_follows_a_rename_and_outlasts_a_checkout(world):
    laptop, desktop, _ = await world.start()
    await desktop.mkdir("pinned/src")
    await desktop.write("pinned/src/a", b"one", syncs=True)
    await laptop.stat("pinned/src/a")
    await laptop.pin("pinned/src/a")
    await desktop.rename("pinned/src", "pinned/code")
    assert await pins_of(laptop) == {"/pinned/code/a": "pinned"}
    await desktop.unlink("pinned/code/a")
    await desktop.rmdir("pinned/code")
    assert await pins_of(laptop) == {"/pinned/code/a": "deleted"}
    await desktop.mkdir("pinned/code")
    await desktop.write("pinned/code/a", b"two")
    assert await pins_of(laptop) == {"/pinned/code/a": "pinned"}
    laptop.link.is_cut = True
    await trio.sleep(10)
    assert await laptop.read("pinned/code/a") == b"two"


@case
async def a_pin_does_not_move_to_another_link_of_a_deleted_name(world):
    laptop, *_ = await world.start()
    file, folder = await laptop.stat("pinned/thesis"), await laptop.stat("pinned")
    await laptop.call("link", file.ino, folder.ino, b"link")
    await laptop.pin("pinned/thesis")
    await laptop.unlink("pinned/thesis")
    assert await pins_of(laptop) == {"/pinned/thesis": "deleted"}


@case
async def a_closed_file_stays_incomplete_when_its_device_opens_it_again(world):
    laptop, desktop = await _uploading(world)
    async with laptop.open("videos/video", os.O_RDWR):
        assert await desktop.read("videos/video") == VIDEO


@case
async def the_part_of_a_sleeping_device_can_be_replaced_but_not_appended_to(world):
    laptop, desktop = await _uploading(world)
    await trio.sleep(3)
    laptop.link.is_cut = True
    with pytest.raises(OSError, match="the device laptop"):
        async with desktop.open("videos/video", os.O_WRONLY | os.O_APPEND):
            pass
    fs, old = desktop.space.vfs, await desktop.stat("videos/video")
    fh, new = await desktop.call("tmpfile", old.parent, 0o644, os.O_RDWR, CALLER)
    await desktop.call("write", fh, 0, VIDEO[:1_000_000])
    await desktop.call("fsync", fh, False)
    rows = fs.view.row(old.ino), fs.view.row(new.ino)
    await fs.runner.change(overwrite, fs.ledger, fs.guard, fs.preserver, *rows, 1)  # as a browser's upload
    assert await world.devices[2].read("videos/video") == VIDEO[:1_000_000]


@case
async def the_next_owner_of_a_lock_never_reads_a_file_that_the_last_one_has_replaced(world, guests=()):
    laptop, desktop = await _uploading(world, "videos/part", guests)
    await laptop.rename("videos/part", "videos/video")
    async with laptop.open(LOCK, os.O_RDWR) as lock:
        await lock.flock()
        await laptop.write("videos/new", b"the next version")
        await laptop.rename("videos/new", "videos/old")
    async with desktop.open(LOCK, os.O_RDWR) as lock:
        await lock.flock()
        with _takes(0, 10), pytest.raises(OSError, match=r"Errno 16.*still uploading"):
            await desktop.read("videos/old")


@case
async def a_guest_with_a_lock_never_reads_a_file_that_the_last_owner_has_replaced(world):
    await the_next_owner_of_a_lock_never_reads_a_file_that_the_last_one_has_replaced(world, ["desktop"])


@case
async def a_guest_with_a_lock_gets_a_pending_name_that_arrives_within_seconds(world):
    laptop, desktop = await _uploading(world, "videos/part", ["desktop"])
    await laptop.rename("videos/part", "videos/old")

    async def speed_up():
        await trio.sleep(3)
        laptop.link.bytes_per_s = 100e6

    async with desktop.open(LOCK, os.O_RDWR) as lock, trio.open_nursery() as nursery:
        await lock.flock()
        nursery.start_soon(speed_up)
        assert await desktop.read("videos/old") == VIDEO


@case
async def all_programs_of_a_guest_hear_together_that_a_name_is_pending(world):
    laptop, desktop = await _uploading(world, "videos/part", ["desktop"])
    await laptop.rename("videos/part", "videos/old")

    async def look_up():
        with _takes(0, 10), pytest.raises(OSError, match="still uploading"):
            await desktop.stat("videos/old")

    async with desktop.open(LOCK, os.O_RDWR) as lock, trio.open_nursery() as nursery:
        await lock.flock()
        for _ in range(15):
            nursery.start_soon(look_up)


@case
async def a_folder_goes_to_the_trash_with_its_last_saves_before_an_unrelated_upload_ends(world):
    laptop, desktop = await _uploading(world)
    saved = VIDEO[:100_000]
    await laptop.mkdir("documents/below")
    await laptop.write("documents/below/plain", saved)
    await laptop.write("documents/below/part", saved)
    await laptop.rename("documents/below/part", "documents/renamed")
    with _takes(0, 12):
        await laptop.rename("documents", ".Trash-0/files/documents")
    await ask_past(desktop, "restore", path="documents")
    assert await desktop.read("documents/below/plain") == await desktop.read("documents/renamed") == saved


@case
async def the_status_names_the_old_name_of_a_rename_only_while_that_is_pending(world):
    laptop, desktop = await _uploading(world, "videos/part")
    await laptop.rename("videos/part", "videos/video")
    async with desktop.open(LOCK, os.O_RDWR) as lock:
        await lock.flock()
        with pytest.raises(OSError, match="still uploading"):
            await desktop.stat("videos/part")
    missing = desktop.space.vfs.incomplete.missing_names
    assert [name for _, name in missing()] == [b"part"]
    laptop.link.bytes_per_s = 100e6
    await laptop.sync()
    await until(lambda: not missing(), within_s=5)


@case
async def a_restore_that_is_interrupted_during_the_upload_of_another_device_changes_nothing(world):
    laptop, desktop, _ = await world.start()
    await ask_past(laptop, "snapshot", path="", name="early")
    laptop.link.bytes_per_s = 250e3
    await laptop.write(THESIS, VIDEO)
    ends_at = now() + 10
    with watching_caller(lambda: now() > ends_at), pytest.raises(CloudVergeError, match="changed nothing"):
        await ask_past(desktop, "restore", path=THESIS, name="early")
    assert await desktop.read(THESIS) == VIDEO


@case
async def a_database_stays_locked_until_its_journal_is_deleted_on_the_servers(world):
    laptop, desktop = await _uploading(world, "videos/part")
    async with laptop.open("videos/old", os.O_RDWR) as database:
        await database.flock()
        await laptop.write("videos/old-journal", b"earlier pages", syncs=True)
        await laptop.rename("videos/part", "videos/video")
        await laptop.unlink("videos/old-journal")
    async with desktop.open("videos/old", os.O_RDWR) as database:
        await database.flock()
        assert await desktop.listdir("videos") == ["old", "video"]


@case
async def a_pin_keeps_the_last_version_while_another_device_writes_the_file_again(world):
    async def previous():
        copy = laptop.space.folder.path / f"copy-{now()}"
        await laptop.space.on_device.handlers["previous"]({"path": THESIS, "to": str(copy)})
        return copy.read_bytes()

    laptop, desktop, _ = await world.start()
    await laptop.pin(THESIS)
    await trio.sleep(3)
    async with desktop.open(THESIS, os.O_WRONLY | os.O_TRUNC) as file:
        for offset in range(2):
            await file.fsync()
            await trio.sleep(3)
            assert await previous() == b"0"
            await file.write(b"x", offset)
    await trio.sleep(200)
    assert await previous() == b"xx"


async def _work_beside_upload(slow, other):
    await slow.mkdir("videos/albums")
    slow.link.bytes_per_s = 50e3
    await slow.write("videos/video.part", VIDEO)
    await slow.rename("videos/video.part", "videos/video")
    with _takes(0, 12):
        await other.write("videos/note", b"small", syncs=True)
    with _takes(0, 20):
        await slow.write("videos/ours", b"small", syncs=True)
        await other.mkdir("videos/new")
        await other.rename("videos/note", "videos/new/note")
        await other.rename("videos/new", "videos/albums/new")
        assert await other.listdir("videos") == ["albums", "ours", "video.part"]
    with pytest.raises(OSError, match="still storing"):
        await other.write("videos/video", b"the name is taken")
    await slow.sync()
    assert await other.read("videos/video") == VIDEO
    assert await slow.read("videos/albums/new/note") == b"small"
    assert await other.listdir("videos") == ["albums", "ours", "video"]


@case
async def a_guest_works_beside_the_upload_of_a_member(world):
    laptop, *_ = await world.start()
    await _work_beside_upload(laptop, await world.add_device("guest", "videos"))


@case
async def a_member_works_beside_the_upload_of_a_guest(world):
    laptop, *_ = await world.start()
    await _work_beside_upload(await world.add_device("guest", "videos"), laptop)


@case
async def a_guest_works_beside_the_upload_of_another_guest(world):
    await world.start()
    await _work_beside_upload(
        await world.add_device("one", "videos"), await world.add_device("other", "videos")
    )


@case
async def a_guest_reads_everything_again_once_for_each_move_from_outside(world):
    laptop, *_ = await world.start()
    guest, names = await world.add_device("guest", "videos"), [f"moved-{number}" for number in range(4)]
    for name in names:
        await laptop.write(f"documents/{name}", name.encode(), syncs=True)
    subscribers = guest.space.vfs.ledger.subscribers
    with patch.object(subscribers, "missed", wraps=subscribers.missed) as missed:
        for name in names:
            await laptop.rename(f"documents/{name}", f"videos/{name}")
            await guest.write(f"videos/own-{name}", b"own")
            assert await guest.read(f"videos/{name}") == name.encode()
    assert 0 < missed.call_count <= len(names)
    await guest.sync()
    assert [await laptop.read(f"videos/own-{name}") for name in names] == [b"own"] * len(names)


@case
async def a_guest_asks_once_for_a_folder_and_a_new_name_beside_an_upload(world):
    _, guest = await _uploading(world, guests=("desktop",))
    await guest.mkdir("videos/first")
    leases = guest.space.vfs.leases
    with patch.object(leases, "acquire", wraps=leases.acquire) as acquire:
        await guest.mkdir("documents/second")
    assert [len(call.args[0]) for call in acquire.call_args_list if call.args[0]] == [2]


@case
async def two_guests_append_to_one_file_beside_an_upload_and_after_a_restart(world):
    laptop, desktop, _ = await world.start()
    await laptop.mkdir("documents/a")
    await laptop.sync()
    one, two = await world.add_device("one", "documents"), await world.add_device("two", "documents")
    path, flags = "documents/a/log", os.O_WRONLY | os.O_APPEND
    async with one.open(path, flags | os.O_CREAT) as first:
        await first.write(b"0")
        await first.fsync()
        async with two.open(path, flags) as second:
            await first.write(b"1")
            laptop.link.bytes_per_s = 50e3
            await laptop.write("videos/video", VIDEO)
            await world.restart_metaserver()
            await trio.sleep(3)
            with trio.move_on_after(6):
                await desktop.unlink("videos/video")  # so the metaserver learns that the upload is slow
            for _ in range(3):
                await first.write(b"a")
                await second.write(b"b")
    assert await desktop.read(path) == b"01ababab"


@case
async def a_guest_that_waits_for_one_file_delays_no_other_work(world):
    laptop, desktop = await _uploading(world)
    guest = await world.add_device("guest", "videos")
    await guest.write("videos/note", b"small", syncs=True)
    async with guest.open("videos/old", os.O_WRONLY) as file:
        await laptop.write("videos/old", VIDEO)
        with pytest.raises(OSError, match="still storing"):
            await file.write(b"late")
    with _takes(0, 5):
        await desktop.write("documents/letter", b"small", syncs=True)


async def ask_past(device, do, /, **request):
    return await PastRequests(device.space.vfs, device.space.meta).handlers[do](request)


async def _snapshots_are_whole_until_a_part_arrives(device, earlier):
    for name in map(str, range(20)):
        await trio.sleep(3)
        if "cannot be read" in str(await ask_past(device, "snapshot", path="", name=name)):
            return
        assert await device.read(f".snapshots/{name}/{THESIS}") == earlier
    pytest.fail("no snapshot has warned of the upload")


@case
async def a_snapshot_has_the_whole_version_of_a_file_whose_new_end_has_not_begun_to_arrive(world):
    laptop, desktop, _ = await world.start()
    laptop.link.bytes_per_s = 20e3
    async with laptop.open(THESIS, os.O_WRONLY) as file:
        await file.write(VIDEO, 1)
    await trio.sleep(0.5)
    await ask_past(desktop, "snapshot", path="", name="early")
    await ask_past(desktop, "restore", path=THESIS, name="early", to="copy")
    assert await desktop.read("copy") == b"0"


@case
async def a_snapshot_knows_that_a_file_is_half_overwritten_although_its_size_is_the_old_one(world):
    laptop, desktop, _ = await world.start()
    await laptop.write(THESIS, b"old" * 1_000_000, syncs=True)
    laptop.link.bytes_per_s = 100e3
    async with laptop.open(THESIS, os.O_WRONLY) as file:
        await file.write(VIDEO)
    await _snapshots_are_whole_until_a_part_arrives(desktop, b"old" * 1_000_000)


@case
async def the_history_says_which_version_the_servers_have_only_in_part(world):
    async def incomplete():
        return [
            each["is_incomplete"] for each in (await ask_past(desktop, "history", path=THESIS))["versions"]
        ]

    laptop, desktop, _ = await world.start()
    await laptop.write(THESIS, b"old" * 1_000_000, syncs=True)
    await ask_past(desktop, "snapshot", path="", name="before")
    laptop.link.bytes_per_s = 100e3
    async with laptop.open(THESIS, os.O_WRONLY) as file:
        await file.write(VIDEO)
    await _snapshots_are_whole_until_a_part_arrives(desktop, b"old" * 1_000_000)
    assert (await incomplete())[:2] == [True, False]
    laptop.link.bytes_per_s = 100e6
    assert await desktop.read(THESIS) == VIDEO
    assert not any(await incomplete())


@case
async def a_restore_of_a_database_is_taken_back_with_the_log_that_it_has_removed(world):
    laptop, *_ = await world.start()
    await laptop.write("videos/db", b"1" * 4096)
    await ask_past(laptop, "snapshot", path="", name="early")
    await laptop.write("videos/db", b"2" * 4096, syncs=True)
    await laptop.write("videos/db-wal", VIDEO)
    await ask_past(laptop, "restore", path="videos/db", name="early")
    assert await laptop.listdir("videos") == ["db"]
    await ask_past(laptop, "restore", path="videos/db")
    assert (await laptop.read("videos/db"), await laptop.read("videos/db-wal")) == (b"2" * 4096, VIDEO)


@case
async def a_conflict_copy_counts_the_bytes_of_others_that_a_killed_mount_has_forgotten(world):
    laptop, desktop, _ = await world.start()
    await laptop.space.vfs.writer.write()
    laptop.space.vfs.writer.write = trio.sleep_forever  # the local database lags behind
    await laptop.write("videos/video", b"", syncs=True)
    await desktop.write("videos/video", b"theirs", syncs=True)
    async with laptop.open("videos/video", os.O_WRONLY) as file:
        await file.write(b"ours", 6)
    await laptop.kill()
    await desktop.write("videos/video", b"later", syncs=True)
    await world.mount(laptop)
    await laptop.sync()
    assert "6 of its bytes could not be read" in str(laptop.space.vfs.status()["conflicts"])


@case
async def a_restore_leaves_a_database_alone_if_the_snapshot_has_only_a_part_of_its_log(world):
    laptop, desktop = await _uploading(world, "videos/old-wal")
    await laptop.write("videos/old", bytes(4096), syncs=True)
    await trio.sleep(3)
    await ask_past(desktop, "snapshot", path="", name="early")
    await laptop.unlink("videos/old-wal")
    await laptop.write("videos/old", b"newer", syncs=True)
    for path in ("videos", "videos/old"):
        with pytest.raises(CloudVergeError, match="2 are left"):
            await ask_past(desktop, "restore", path=path, name="early")
    assert (await desktop.listdir("videos"), await desktop.read("videos/old")) == (["old"], b"newer")


async def _kill_upload_and_cut_file(world, guests=(), is_saved=True):
    laptop, desktop, _ = await world.start(guests=guests)
    laptop.link.bytes_per_s, vfs = 100e3, laptop.space.vfs
    write, vfs.writer.write = vfs.writer.write, trio.sleep_forever  # the local database lags behind
    await write()
    await laptop.write("videos/video", VIDEO)
    await trio.sleep(4)
    if is_saved:
        await write()
    await trio.sleep(4)
    async with vfs.shipper.paused():  # some uploaded bytes are not committed
        await trio.sleep(3)
        await laptop.kill()
    ino = (await desktop.stat("videos/video")).ino
    size = desktop.space.vfs.view.row(ino).size if guests else 1000
    await desktop.call("setattr", ino, SetattrRequest(size=size), CALLER)
    await desktop.sync()
    laptop.link.bytes_per_s = 20e6
    await world.mount(laptop)
    await until(lambda: not laptop.space.vfs.changes.is_outdated, "it has reconciled", 120)
    await laptop.sync()
    _, copy = await desktop.listdir("videos")
    assert await desktop.read(f"videos/{copy}") == VIDEO


@case
async def the_conflict_copy_of_a_killed_upload_has_the_parts_that_the_local_database_lacks(world):
    await _kill_upload_and_cut_file(world)


@case
async def the_conflict_copy_of_a_killed_upload_is_whole_if_the_local_database_lacks_the_file(world):
    await _kill_upload_and_cut_file(world, is_saved=False)


@case
async def the_conflict_copy_of_a_guest_has_the_bytes_that_were_uploaded_but_not_committed(world):
    await _kill_upload_and_cut_file(world, ["laptop"])


@case
async def earlier_states_do_not_wait_for_an_upload_elsewhere(world):
    laptop, _ = await _uploading(world, "videos/part")
    await laptop.rename("videos/part", "videos/video")
    with _takes(0, 15):
        await laptop.write(THESIS, b"draft")
        await ask_past(laptop, "snapshot", path="pinned", name="draft")
        await laptop.write(THESIS, b"a mistake")
        assert (await ask_past(laptop, "history", path=THESIS))["versions"][0]["size"] == 9
        assert not (await ask_past(laptop, "trash", path="pinned"))["deleted"]
        await ask_past(laptop, "restore", path=THESIS, name="draft")
    assert await laptop.read(THESIS) == b"draft"
    assert (await ask_past(laptop, "history", path="videos/video"))["versions"][0]["size"] == len(VIDEO)


@case
async def a_restore_that_meets_an_upload_leaves_no_temporary_file(world):
    laptop, desktop, _ = await world.start()
    await ask_past(desktop, "snapshot", path="", name="early")
    laptop.link.bytes_per_s = 100e3
    await laptop.write(THESIS, VIDEO)
    with pytest.raises(CloudVergeError, match=r"later\. 1 is left"):
        await ask_past(desktop, "restore", path=THESIS, name="early")
    assert await desktop.listdir("pinned") == ["thesis"]


async def _work_while_another_device_waits(world, path):
    laptop, desktop = await _uploading(world, "videos/part")
    await laptop.rename("videos/part", "videos/video")
    await laptop.write("videos/copy", VIDEO)

    async def wait():
        with pytest.raises(OSError, match="Errno 16"):
            await desktop.write(path, b"late")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.sleep(3)
        with _takes(0, 8):
            for number in range(4):
                await world.devices[2].write(f"documents/theirs-{number}", b"small")
                await laptop.write(f"documents/ours-{number}", b"small")


@case
async def a_device_that_waits_for_an_upload_delays_no_other_lease(world):
    await _work_while_another_device_waits(world, "videos/copy")


@case
async def a_device_that_waits_for_a_pending_rename_delays_no_other_lease(world):
    await _work_while_another_device_waits(world, "videos/video")


async def _return_with_a_barrier(desktop, path, barrier):
    """The bytes are uploaded before the desktop learns of the conflict."""
    async with desktop.open(path, os.O_WRONLY | os.O_CREAT) as file, trio.open_nursery() as nursery:
        await file.write(VIDEO[:200_000])
        async with desktop.space.vfs.shipper.paused():
            desktop.link.is_cut, desktop.link.bytes_per_s = False, 100e3
            await until(lambda: not desktop.space.session.contact.is_away, "it is online", 30)
            nursery.start_soon(barrier, desktop, file)
            await trio.sleep(5)
    await desktop.kill()


async def _wait_through_a_conflict(world, barrier):
    laptop, desktop, tablet = await world.start()
    await desktop.read(THESIS)
    desktop.link.is_cut = True
    await trio.sleep(12)
    await laptop.write(THESIS, b"by the laptop", syncs=True)
    await _return_with_a_barrier(desktop, THESIS, barrier)
    _, copy = await tablet.listdir("pinned")
    assert await tablet.read(f"pinned/{copy}") == VIDEO[:200_000]


@case
async def a_sync_waits_for_the_conflict_copies_that_are_made_meanwhile(world):
    await _wait_through_a_conflict(world, lambda device, _: device.sync())


@case
async def an_fsync_waits_for_the_conflict_copy_that_is_made_meanwhile(world):
    await _wait_through_a_conflict(world, lambda _, file: file.fsync())


@case
async def a_snapshot_knows_that_a_resumed_download_lacks_bytes_that_are_uploaded_but_not_committed(world):
    laptop, desktop, _ = await world.start()
    shipper, sender.BATCH_ENTRIES = laptop.space.vfs.shipper, 1
    laptop.link.bytes_per_s = 200e3
    async with shipper.paused():
        async with laptop.open(THESIS, os.O_WRONLY | os.O_APPEND) as file:
            await file.write(VIDEO, 1)
        ino = (await laptop.stat(THESIS)).ino
        await until(lambda: laptop.space.content.dirty_size(ino)[0] < 800_000, "most is uploaded", 60)
    await _expect_a_warning_after_one_batch(laptop, desktop)


async def _expect_a_warning_after_one_batch(laptop, desktop):
    shipper = laptop.space.vfs.shipper
    await until(lambda: shipper._marks._marked, "the first batch is sent")
    async with shipper.paused():
        await laptop.kill()
    assert "cannot be read" in str(await ask_past(desktop, "snapshot", path="", name="early"))


async def _wait_through_a_merge(world, barrier):
    """The operations that bring a deleted folder back take several batches."""
    laptop, desktop, tablet = await world.start()
    await desktop.listdir("videos")
    desktop.link.is_cut, sender.BATCH_ENTRIES = True, 1
    await trio.sleep(12)
    await laptop.rmdir("videos")
    await laptop.sync()
    await _return_with_a_barrier(desktop, "videos/new", barrier)
    assert await tablet.read("videos/new") == VIDEO[:200_000]


@case
async def a_sync_waits_for_the_operations_that_a_merge_adds_meanwhile(world):
    await _wait_through_a_merge(world, lambda device, _: device.sync())


@case
async def an_fsync_waits_for_the_operations_that_a_merge_adds_meanwhile(world):
    await _wait_through_a_merge(world, lambda _, file: file.fsync())


@case
async def a_snapshot_knows_that_a_file_is_half_appended_although_its_new_header_is_not_committed(world):
    laptop, desktop, _ = await world.start()
    vfs, content, ino = laptop.space.vfs, laptop.space.content, (await laptop.stat(THESIS)).ino
    laptop.link.bytes_per_s = 200e3
    async with vfs.shipper.paused():
        async with laptop.open(THESIS, os.O_WRONLY) as file:
            await file.write(VIDEO[:300_000], 1)
            await content.upload(ino)
            sender.BATCH_ENTRIES = len(vfs.ledger.outbox)
            await file.write(b"header", 1)
            await file.write(VIDEO[:1_500_000], 300_001)
        await until(lambda: content.dirty_size(ino)[0] < 1_000_000, "the header is uploaded", 60)
    await _expect_a_warning_after_one_batch(laptop, desktop)


@case
async def a_metaserver_that_was_frozen_takes_no_lock_from_a_device_that_could_not_renew(world):
    laptop, desktop, _ = await world.start()
    await trio.sleep(12)
    async with laptop.open(LOCK, os.O_RDWR) as first, desktop.open(LOCK, os.O_RDWR) as second:
        await first.flock()
        metaserver = world.cluster.processes["metaserver-1"]

        async def freeze():
            await trio.sleep(0.5)
            metaserver.freeze()
            laptop.link.is_cut = True  # so that no renewal waits in the socket
            await trio.sleep(21)
            metaserver.thaw()
            await trio.sleep(2)
            laptop.link.is_cut = False

        with trio.move_on_after(40) as waiting:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(freeze)
                await second.flock()
        assert waiting.cancelled_caught


@case
async def a_snapshot_knows_that_a_file_is_half_overwritten_although_its_last_writer_only_appended(world):
    laptop, desktop, _ = await world.start()
    await laptop.write(THESIS, b"o" * len(VIDEO), syncs=True)
    laptop.link.bytes_per_s = 100e3
    async with laptop.open(THESIS, os.O_WRONLY) as file:
        await file.write(VIDEO)
    async with laptop.open(THESIS, os.O_WRONLY | os.O_APPEND) as file:
        await file.write(b"x", len(VIDEO))
    await _snapshots_are_whole_until_a_part_arrives(desktop, b"o" * len(VIDEO))


@case
async def a_file_that_another_device_replaces_after_its_lookup_is_opened_by_its_new_inode(world):
    async def replace_first(name, *arguments, **options):
        if name == "open":
            desktop.call = call
            await laptop.write("pinned/new", b"new")
            await laptop.rename("pinned/new", THESIS)
        return await call(name, *arguments, **options)

    laptop, desktop, _ = await world.start()
    call, desktop.call = desktop.call, replace_first
    assert await desktop.read(THESIS) == b"new"


@case
async def no_call_of_a_guest_waits_for_ever_behind_its_other_reads_beside_an_upload(world):
    async def keep_reading():
        while True:
            await guest.stat("videos/old")

    await _uploading(world)
    guest = await world.add_device("guest", "videos")
    guest.link.delay_s = 0.02
    await guest.stat("videos/old")
    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(keep_reading)
        for _ in range(10):
            with _takes(0, 1.5):
                await guest.stat("videos/old")
        nursery.cancel_scope.cancel()


@case
async def a_file_that_is_replaced_while_a_guest_reports_it_as_open_is_opened_by_its_new_inode(world):
    async def replace(data):
        await desktop.write("pinned/new", data, syncs=True)
        await desktop.rename("pinned/new", THESIS)
        await desktop.sync()

    async def report_late(units):
        leases.release = release
        async with trio.open_nursery() as nursery:  # a task uses the network of one device
            nursery.start_soon(replace, b"second")
        leases._holder.opened = opened
        await release(units)

    _, desktop = await _uploading(world)
    guest = await world.add_device("guest", "/")
    leases = guest.space.vfs.leases
    leases.known.granted_part = lambda *_: None  # as if a recall had overtaken each grant
    release, leases.release = leases.release, report_late
    opened, leases._holder.opened = leases._holder.opened, tuple  # answers to recalls would report it, too
    async with guest.open(THESIS) as file:
        await replace(b"third")
        assert await guest.read(THESIS) == b"third"
        assert await file.read() == b"second"


@case
async def a_sync_succeeds_right_after_the_metaserver_has_returned(world):
    laptop, _, _ = await world.start()
    await laptop.write("note", b"before", syncs=True)
    for tenths in (*range(45, 80, 4), *range(200, 230, 4)):  # each phase of the pauses between connections
        world.cluster.restart("metaserver-1", tenths / 10)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(laptop.write, "note", b"%d" % tenths)
            await trio.sleep(tenths / 10 + 0.1)
        await laptop.sync()
        await trio.sleep(20)


@case
async def a_mount_that_starts_while_a_new_term_waits_for_a_dead_device_sees_later_saves(world):
    laptop, desktop, dead = await world.start()
    await desktop.write("videos/note", b"first", syncs=True)
    assert await dead.read("videos/note") == b"first"
    await laptop.kill()
    await dead.kill()
    world.cluster.restart("metaserver-1", 0.5)
    await trio.sleep(2)
    await world.mount(laptop)
    assert await laptop.read("videos/note") == b"first"
    await trio.sleep(20)
    await desktop.write("videos/note", b"second")
    assert await laptop.read("videos/note") == b"second"


@case
async def a_mount_that_starts_while_a_new_term_waits_knows_the_names_of_pending_renames(world):
    laptop, desktop = await _uploading(world)
    dead = world.devices[2]
    await desktop.kill()
    await laptop.rename("videos/video", "videos/new")
    await dead.write("videos/other", b"x", syncs=True)
    await laptop.listdir("videos")
    await dead.kill()
    world.cluster.restart("metaserver-1", 0.5)
    await trio.sleep(3)
    await world.mount(desktop)
    with pytest.raises(OSError, match="still uploading"):
        await desktop.stat("videos/new")


@case
async def a_reader_waits_for_the_last_save_of_a_distant_device(world):
    laptop, desktop, _ = await world.start()
    await desktop.listdir("documents")
    await laptop.write("documents/first", b"first", syncs=True)
    laptop.link.delay_s = 0.5
    await laptop.write("documents/second", b"second")
    assert await desktop.read("documents/second") == b"second"


@case
async def a_dead_device_hides_no_save_of_another_device(world):
    laptop, desktop, dead = await world.start()
    await desktop.listdir("documents")
    for _ in range(4):  # a device keeps the lease of a folder only if it comes back to it
        await laptop.write("documents/first", b"first", syncs=True)
        await dead.write("videos/note", b"note", syncs=True)
    await dead.kill()
    with _takes(1, 3):
        assert await desktop.read("videos/note") == b"note"
    with _takes(0, 1):
        await laptop.write("documents/second", b"second")
        assert await desktop.read("documents/second") == b"second"


@case
async def a_guest_waits_only_once_beside_a_dead_device_and_a_file_that_is_being_written(world):
    laptop, guest, dead = await world.start(guests=("desktop",))
    laptop.link.delay_s = 0.02
    for _ in range(4):
        await laptop.write("documents/first", b"first", syncs=True)
        await dead.write("videos/note", b"note", syncs=True)
    async with laptop.open("documents/log", os.O_WRONLY | os.O_CREAT) as log:
        await log.write(b"line")
        await laptop.write("documents/second", b"second")
        await dead.kill()
        with _takes(0, 4):
            assert await guest.read("documents/second") == b"second"


async def _reads_a_save_in_a_term_that_waits(world, guests):
    laptop, reader, dead = await world.start(guests=guests)
    await reader.listdir("documents")
    for _ in range(4):
        await laptop.write("documents/first", b"first", syncs=True)
        await dead.write("videos/note", b"note", syncs=True)
    await dead.kill()
    await world.restart_metaserver()
    await trio.sleep(4)
    with _takes(0, 1):
        await laptop.write("documents/second", b"second")
    with _takes(0, 10):
        assert await reader.read("documents/second") == b"second"
    with _takes(0, 1):
        await laptop.write("documents/second", b"later")
        assert await reader.read("documents/second") == b"later"


@case
async def a_save_is_visible_while_a_restarted_metaserver_waits_for_a_dead_device(world):
    await _reads_a_save_in_a_term_that_waits(world, ())


@case
async def a_guest_sees_a_save_while_a_restarted_metaserver_waits_for_a_dead_device(world):
    await _reads_a_save_in_a_term_that_waits(world, ("desktop",))


@case
async def a_reader_in_a_term_that_waits_sees_the_save_of_a_device_that_was_offline_and_delays_none(world):
    laptop, reader, dead = await world.start()
    await reader.write("counters/a", b"a", syncs=True)
    await laptop.listdir("counters")
    await reader.listdir("documents")
    for _ in range(4):
        await laptop.write("documents/first", b"first", syncs=True)
    await dead.kill()
    world.cluster.restart("metaserver-1", 15)
    await trio.sleep(8)
    await laptop.write("counters/new", b"without a lease")
    await trio.sleep(10)
    await laptop.write("documents/first", b"second")

    async def save_meanwhile():
        await trio.sleep(3)
        with _takes(0, 1):
            await laptop.write("documents/other", b"other")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(save_meanwhile)
        assert await reader.read("documents/first") == b"second"


@case
async def a_pin_follows_a_save_and_a_rename_that_come_together(world):
    async def save(device, path):
        await device.write(f"{path}-new", b"saved")
        await device.rename(f"{path}-new", path)

    laptop, desktop, _ = await world.start()
    await laptop.pin(path := THESIS)
    for number, device in enumerate((laptop, desktop, desktop)):
        await laptop.sync()
        if is_off := number == 2:
            await laptop.kill()
        await save(device, path)
        await device.rename(path, path := f"pinned/draft{number}")
        await save(device, path)
        await device.sync()
        if is_off:
            await world.mount(laptop)
        assert await pins_of(laptop) == {f"/{path}": "pinned"}
    await laptop.kill()
    await save(desktop, path)
    await desktop.rename("pinned", "final")
    await desktop.sync()
    await world.mount(laptop)
    assert await pins_of(laptop) == {"/final/draft2": "pinned"}
    await desktop.unlink("final/draft2")
    await desktop.sync()
    assert await pins_of(laptop) == {"/final/draft2": "deleted"}
    assert "1 path deleted" in pinned_in_words(laptop.space.on_device.status())


@case
async def reads_go_on_although_a_congested_network_stalls_each_connection_for_seconds(world):
    laptop, desktop, _ = await world.start()
    files = {f"videos/{number}": VIDEO[number:70_000] for number in range(6)}
    for path, data in files.items():
        await desktop.write(path, data, syncs=True)
    laptop.link.bytes_per_s, laptop.link.stall_s = 32e3, 9

    async def read(path):
        assert await laptop.read(path) == files[path]

    async with trio.open_nursery() as nursery:
        for path in files:
            nursery.start_soon(read, path)


@case
async def a_pin_does_not_move_to_a_file_that_has_used_its_temporary_name_later(world):
    laptop, desktop, _ = await world.start()
    for name in "abcde":
        await laptop.write(f"pinned/{name}", b"first", syncs=True)
    for name in "abc":
        await laptop.pin(f"pinned/{name}")
    await laptop.kill()
    for step in ("a x", "x", "d x", "new b", "b work", "work B", "e work", "work E", "new c", "c C", "new c"):
        await desktop.write("pinned/new", b"saved", syncs=True)
        paths = [f"pinned/{name}" for name in step.split()]
        await (desktop.rename if len(paths) == 2 else desktop.unlink)(*paths)
    await desktop.sync()
    await world.mount(laptop)
    assert await pins_of(laptop) == {"/pinned/a": "deleted"} | {f"/pinned/{name}": "pinned" for name in "BCc"}


@case
async def a_frozen_chunkserver_is_not_taken_for_congestion_on_a_slow_network(world):
    laptop, desktop, _ = await world.start()
    files = {f"videos/{number}": VIDEO[number:300_000] for number in range(12)}
    for path, data in files.items():
        await desktop.write(path, data, syncs=True)
    laptop.link.bytes_per_s = 125e3
    for number, (path, data) in enumerate(files.items()):
        if number == 2:
            world.cluster.processes["chunkserver-1"].freeze()
        with _takes(0, 12):
            assert await laptop.read(path) == data


@case
async def a_pin_follows_renames_with_a_checkout_or_a_temporary_name_while_its_device_is_off(world):
    laptop, desktop, _ = await world.start()
    for name in "abc":
        await laptop.write(f"pinned/{name}", b"first", syncs=True)
        await laptop.pin(f"pinned/{name}")
    await laptop.kill()
    for step in ("a A", "new b", "b b-v1.2", "new c", "c c.tmp", "c.tmp C"):
        await desktop.write("pinned/new", b"saved", syncs=True)
        await desktop.rename(*(f"pinned/{name}" for name in step.split()))
    await desktop.unlink("pinned/A")
    await desktop.write("pinned/A", b"checked out")
    await desktop.sync()
    await world.mount(laptop)
    assert await pins_of(laptop) == {f"/pinned/{name}": "pinned" for name in ("A", "b-v1.2", "C")}


@case
async def a_pin_keeps_its_path_if_its_file_is_deleted_under_a_temporary_name(world):
    laptop, desktop, _ = await world.start()
    await laptop.pin(THESIS)
    await laptop.kill()
    await desktop.rename(THESIS, "pinned/x.tmp")
    await desktop.unlink("pinned/x.tmp")
    await desktop.write("pinned/x.tmp", b"unrelated", syncs=True)
    await desktop.rename("pinned/x.tmp", "pinned/other")
    await desktop.sync()
    await world.mount(laptop)
    assert await pins_of(laptop) == {f"/{THESIS}": "deleted"}


@case
async def a_small_read_does_not_queue_behind_a_large_one_under_a_download_limit(world):
    laptop, desktop, tablet = await world.start()
    await laptop.write("videos/video", VIDEO, syncs=True)
    await tablet.write("documents/note", b"note", syncs=True)
    await desktop.space.on_device.handlers["limit"]({"limits": {"download": 100 << 10}})
    async with desktop.open("videos/video") as video, trio.open_nursery() as nursery:
        for number in range(8):  # as the kernel reads ahead
            nursery.start_soon(video.read_at, number << 18, 1 << 17)
        await trio.sleep(1)
        with _takes(0, 2):
            assert await desktop.read("documents/note") == b"note"


@case
async def the_status_names_the_device_whose_upload_a_deletion_waits_for(world):
    _, desktop = await _uploading(world)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(desktop.unlink, "videos/video")
        await trio.sleep(8)
        assert desktop.space.vfs.leases.status()["waits_for"] == ["laptop"]
        nursery.cancel_scope.cancel()


@case
async def offline_the_status_offers_the_previous_version_of_a_pinned_file_that_was_being_uploaded(world):
    laptop, desktop, _ = await world.start()
    await desktop.read(THESIS)
    await desktop.pin(THESIS)
    await pins_of(desktop)
    laptop.link.bytes_per_s = 100e3
    await laptop.write(THESIS, VIDEO)
    await until(lambda: "keep that device online" in str(desktop.space.on_device.troubles()))
    desktop.link.is_cut = True
    await until(lambda: "cv pin --previous" in str(desktop.space.on_device.troubles()))
    assert "keep that device online" not in str(desktop.space.on_device.troubles())


@case
async def an_undo_loads_each_level_of_a_deep_tree_only_a_few_times(world):
    laptop, _, _ = await world.start()
    paths = ["videos" + "/n" * depth for depth in range(1, 41)]
    for path in paths:
        await laptop.mkdir(path)
    await ask_past(laptop, "snapshot", path="", name="early")
    for path in reversed(paths):
        await laptop.rmdir(path)
    loader = laptop.space.vfs.loader
    with patch.object(loader, "_put_tree", wraps=loader._put_tree) as loaded:
        await ask_past(laptop, "undo", path="", name="early", go=True)
    assert await laptop.listdir(paths[-2]) == ["n"]
    assert (count := sum(len(call.args[0].folders) for call in loaded.call_args_list)) < 3 * len(paths), count
