"""Cases about a device that returns after the operator has ended the hold on its chunks."""

import os
import random
from contextlib import asynccontextmanager

import trio

from cloudverge_embedded.backup.holds import LOCK_SPACE, UNPIN
from tests.simulation.world.reusecases import FREED_AFTER_S, OLD, _erase, _remount, _stored

CASES = {}
FRESH = random.Random(2).randbytes(3_000_000)
TARGET, BEFORE = "videos/target", b"before"


def case(function):
    CASES[function.__name__] = function
    return function


async def _devices(world):
    laptop, desktop = await _stored(world)
    await laptop.write(TARGET, BEFORE, syncs=True)
    await trio.sleep(10)
    return laptop, desktop


@asynccontextmanager
async def _vanishing(laptop):
    """The bytes of the block are uploaded or reused, but the laptop is cut off before any commit."""
    meta = laptop.space.meta
    send = meta.batch

    async def late(*arguments, **options):
        await trio.sleep(30)
        return await send(*arguments, **options)

    meta.batch = late
    yield
    await trio.sleep(20)
    laptop.link.is_cut, meta.batch = True, send


async def _return_without_hold(world, laptop, desktop, *, is_killed):
    await desktop.write("videos/other", b"this ends the lease of the laptop", syncs=True)
    await trio.sleep(FREED_AFTER_S)
    release = f"{LOCK_SPACE}; {UNPIN}".replace("$1", str(laptop.space.session.session))
    assert world.cluster.database.has_rows(release), "the laptop had no hold"
    await trio.sleep(FREED_AFTER_S)
    if is_killed:
        await _remount(world, laptop)
    laptop.link.is_cut = False
    await trio.sleep(FREED_AFTER_S)


def _set_aside(laptop):
    """The copies in the recovery folder, by name."""
    [reason] = laptop.space.vfs.aside.open_reasons()
    assert "were set aside" in reason
    return {path.name: path.read_bytes() for path in laptop._folder.glob("recovery/*/videos/*")}


async def _save_by_rename_of_freed_bytes(world, *, keeps_a_part):
    laptop, desktop = await _devices(world)
    if keeps_a_part:
        await laptop.write("videos/part", OLD[1_500_000:], syncs=True)
        await trio.sleep(10)
    async with _vanishing(laptop):
        await laptop.write("videos/saving", OLD)
        await laptop.rename("videos/saving", TARGET)
    await _erase(desktop, "videos/old")
    await _return_without_hold(world, laptop, desktop, is_killed=True)
    assert _set_aside(laptop) == {"target": OLD}
    assert await desktop.read(TARGET) == await laptop.read(TARGET) == BEFORE


@case
async def a_save_whose_chunk_was_deleted_after_its_hold_is_set_aside_whole(world):
    await _save_by_rename_of_freed_bytes(world, keeps_a_part=False)


@case
async def a_save_whose_chunk_was_cleaned_after_its_hold_is_set_aside_whole(world):
    await _save_by_rename_of_freed_bytes(world, keeps_a_part=True)


@case
async def a_save_arrives_after_its_hold_if_the_servers_still_have_its_bytes(world):
    laptop, desktop = await _devices(world)
    async with _vanishing(laptop):
        await laptop.write("videos/new", OLD)
        await trio.sleep(2)
        await laptop.write("videos/freed", FRESH)
    await _return_without_hold(world, laptop, desktop, is_killed=True)
    assert await desktop.read("videos/new") == OLD
    assert _set_aside(laptop) == {"freed": FRESH}


@case
async def a_mount_that_wakes_after_its_hold_commits_no_bytes_behind_the_freed_ones(world):
    laptop, desktop = await _devices(world)
    async with _vanishing(laptop):
        await laptop.write("videos/new", FRESH + OLD)
    await _return_without_hold(world, laptop, desktop, is_killed=False)
    assert _set_aside(laptop)
    assert await desktop.read("videos/new") == b""


@case
async def the_copy_of_an_open_file_is_marked_as_partial_after_its_hold(world):
    laptop, desktop = await _devices(world)
    never_closed = laptop.open("videos/new", os.O_RDWR | os.O_CREAT)
    async with _vanishing(laptop):
        await (await never_closed.__aenter__()).write(FRESH * 4)
    await _return_without_hold(world, laptop, desktop, is_killed=True)
    assert _set_aside(laptop).keys() == {"new.partial", "new.missing"}
    assert await desktop.read("videos/new") == b""


@case
async def an_earlier_save_in_the_spill_is_not_taken_for_the_freed_bytes(world):
    laptop, desktop = await _devices(world)
    never_closed = laptop.open("videos/new", os.O_RDWR)
    async with _vanishing(laptop):
        await laptop.write("videos/new", FRESH)
        await (await never_closed.__aenter__()).write(FRESH[::-1])
    await _return_without_hold(world, laptop, desktop, is_killed=True)
    assert _set_aside(laptop).keys() == {"new.partial", "new.missing"}
