"""Cases in which a pinned file is both saved and renamed before its device looks at it."""

from unittest.mock import patch

import trio

from cloudverge_client.journal import recovery
from cloudverge_client.pins import renames
from cloudverge_client.words.pendingwork import pinned_in_words
from cloudverge_metaserver.namespace import feed
from tests.simulation.world.cases import pins_of

# Each begins with a pin on ``a``, and must end with a pin on ``B`` alone.
SEQUENCES = (
    "save a, mv a B, save B",
    "mv a B, rm B, save B",
    "mv a a~, write a, mv a B",
    "mv a B, mv B B~, write B",
    "mv a a~, write a, rm a~, mv a a.tmp, mv a.tmp B",
    "mv a x, write a, rm x, mv a B",
    "mv a b, mv b x, write b, rm x, mv b B",
    "mv a B, mv B x, write B, rm x",
    "mv a B, rm B, write a, rm a, write B",
    "mv a a.bak, write a, rm a, mv a.bak B, save B",
    "save a, mv a x, mv x B, rm B, write B, mv earlier x, mv x other",
)
MOVED = {f"/pinned/{number}/B": "pinned" for number in range(len(SEQUENCES))}
CASES = {}


def case(function):
    CASES[function.__name__] = function
    return function


async def _run(device, folder, steps):
    for step in steps.split(","):
        verb, *names = step.split()
        paths = [f"{folder}/{name}" for name in names]
        if verb == "save":
            await device.write(f"{folder}/new", b"saved")
            await device.rename(f"{folder}/new", *paths)
        elif verb == "write":
            await device.write(*paths, b"written")
        else:
            await (device.rename if verb == "mv" else device.unlink)(*paths)


async def _start(world, guests=()):
    laptop, desktop, _ = await world.start(guests=guests)
    for number in range(len(SEQUENCES)):
        await laptop.mkdir(f"pinned/{number}")
        await _run(laptop, f"pinned/{number}", "write a, mv a earlier, write a")
        await laptop.pin(f"pinned/{number}/a")
    await laptop.sync()
    await pins_of(laptop)
    return laptop, desktop


async def _run_all(device):
    for number, steps in enumerate(SEQUENCES):
        await _run(device, f"pinned/{number}", steps)
        await device.fsync_folder(f"pinned/{number}")


def _without_looks(device):
    return patch.object(device.space.on_device._keeper, "look", trio.sleep_forever)


@case
async def a_pin_follows_saves_and_renames_after_many_other_changes(world):
    laptop, desktop = await _start(world)
    await laptop.kill()
    for _ in range(80):
        await _run(desktop, "documents", "save a")
    await _run_all(desktop)
    await desktop.sync()
    with (
        patch.object(feed, "PAGE_MAX", 20),
        patch.object(recovery, "FOREIGN_MAX", 60),
        patch.object(renames, "CHANGES_MAX", 60),
    ):
        await world.mount(laptop)
        assert await pins_of(laptop) == MOVED


@case
async def a_pin_follows_the_last_changes_of_a_killed_mount(world, is_offline=False):
    laptop, _ = await _start(world)
    laptop.link.is_cut = is_offline
    await trio.sleep(30)
    with _without_looks(laptop):
        await _run_all(laptop)
        await trio.sleep(5)
        await laptop.kill()
    await world.mount(laptop)
    assert await laptop.read("pinned/0/B") == b"saved"
    laptop.link.is_cut = False
    await trio.sleep(30)
    assert await pins_of(laptop) == MOVED


@case
async def a_pin_follows_the_unsent_changes_of_a_killed_mount(world):
    await a_pin_follows_the_last_changes_of_a_killed_mount(world, is_offline=True)


@case
async def a_pin_follows_if_its_device_was_switched_off_in_the_middle_of_a_save(world):
    laptop, desktop = await _start(world)
    await _run(desktop, "pinned/0", "mv a a~")
    await _run(desktop, "pinned/1", "mv a a~")
    assert "/pinned/0/a~" in await pins_of(laptop)
    await laptop.kill()
    await _run(desktop, "pinned/0", "write a, mv a B, rm a~")
    await _run(desktop, "pinned/1", "write a, mv a B")
    await desktop.sync()
    await world.mount(laptop)
    assert {"/pinned/0/B", "/pinned/1/B"} <= (await pins_of(laptop)).keys()


@case
async def the_pin_of_a_connected_guest_follows_a_save_and_a_rename(world):
    laptop, desktop = await _start(world, ["laptop"])
    await laptop.write("documents/other", b"long ago")
    await trio.sleep(100)
    await _run(desktop, "pinned/0", SEQUENCES[0])
    await desktop.sync()
    assert "/pinned/0/B" in await pins_of(laptop)


@case
async def a_pin_leaves_a_backup_if_the_new_file_is_renamed_at_once(world):
    laptop, desktop = await _start(world)
    for number, device in enumerate((laptop, desktop)):
        await _run(device, f"pinned/{number}", "write new, mv a a.bak")
        assert f"/pinned/{number}/a.bak" in await pins_of(laptop)
        await _run(device, f"pinned/{number}", "mv new a, mv a B")
        assert f"/pinned/{number}/B" in await pins_of(laptop)


@case
async def the_pin_of_an_absent_guest_is_listed_as_deleted_if_only_a_backup_is_found(world):
    laptop, desktop = await _start(world, ["laptop"])
    await laptop.kill()
    await _run(desktop, "pinned/0", "mv a a.bak, write a, mv a B")
    await trio.sleep(100)
    await world.mount(laptop)
    await _run(desktop, "pinned/0", "write other")
    assert {("/pinned/0/a", "deleted"), ("/pinned/0/a.bak", "pinned")} <= (await pins_of(laptop)).items()
    assert "1 path deleted" in pinned_in_words(laptop.space.on_device.status())
    await _run(desktop, "pinned/0", "mv B a")
    assert await pins_of(laptop) == {path.replace("B", "a"): "pinned" for path in MOVED}


@case
async def a_pin_follows_a_save_that_ends_while_the_oplog_is_read(world):
    async def slowly(catch_up, seq, page_after=recovery.CatchUp.page_after):
        await trio.sleep(0.5)
        return await page_after(catch_up, seq)

    laptop, _ = await _start(world)
    with patch.object(recovery.CatchUp, "page_after", slowly):
        for number in range(6):
            for steps, pause_s in (("mv a a~", 0.1), ("write a, rm a~", 0.3 * number), ("mv a B", 10)):
                await _run(laptop, f"pinned/{number}", steps)
                await trio.sleep(pause_s)
            assert f"/pinned/{number}/B" in await pins_of(laptop)


@case
async def a_pin_at_a_name_like_that_of_a_backup_costs_no_requests_and_outlasts_saves(world):
    laptop, desktop = await _start(world)
    await _run(desktop, "pinned/0", "mv a a.1")
    await pins_of(laptop)
    with patch.object(recovery.CatchUp, "page_after", return_value=None) as page_after:
        for _ in range(10):
            await _run(desktop, "documents", "save other")
            await pins_of(laptop)
    assert page_after.call_count <= 1
    for steps in ("mv a.1 a.1~", "write a.1, rm a.1~"):
        await _run(desktop, "pinned/0", steps)
        await pins_of(laptop)
    await _run(desktop, "pinned/1", "mv a a.1, mv a.1 a.1~, write a.1")
    assert {"/pinned/0/a.1", "/pinned/1/a.1"} <= (await pins_of(laptop)).keys()


@case
async def no_pin_ends_when_pins_meet_at_one_path_or_a_file_is_renamed_twice(world):
    laptop, desktop, _ = await world.start()
    # The pinned names, the steps with a look at each semicolon, and the names that are pinned in the end.
    stories = (
        ("a a.bak", "mv a a.bak; write a", "a a.bak"),
        ("a a~", "mv a a~; write a, rm a~", "a a~"),
        ("a b", "mv a b; write a", "a b"),
        ("a b", "mv a b", "b"),
        ("a a.1 a.2", "mv a.1 a.2, mv a a.1; write a", "a a.1 a.2"),
        ("a b", "mv a x; mv b a; mv x b", "a b"),
        ("a", "mv a x; mv x y; write a", "a y"),
        ("a", "mv a x; mv x y; write x", "x y"),
        ("a", "mv a x; mv x y", "y"),
    )
    for number, (names, steps, expected) in enumerate(stories):
        await laptop.mkdir(folder := f"pinned/{number}")
        for name in names.split():
            await laptop.write(f"{folder}/{name}", b"first")
            await laptop.pin(f"{folder}/{name}")
        await laptop.sync()
        for part in steps.split(";"):
            await _run(desktop, folder, part)
            await desktop.sync()
            pins = await pins_of(laptop)
        found = sorted(path.rpartition("/")[2] for path in pins if path.startswith(f"/{folder}/"))
        assert found == expected.split(), (steps, pins)
    assert laptop.space.on_device.status()["pinned"]["pins"] == len(pins)
