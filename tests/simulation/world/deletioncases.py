"""Cases about files that are deleted before their last save is uploaded."""

import errno
import os
import random
from functools import partial
from unittest.mock import patch

import pytest
import trio

from cloudverge_client.filedata.limits import Limits
from cloudverge_client.servers.metaserver import MetaClient
from cloudverge_protocol.errors import Code, NoRoom
from tests.simulation.world.cases import ask_past
from tests.simulation.world.clock import now
from tests.simulation.world.device import MIB

CASES = {}
FOLDER = "videos/trip"
THESIS, NOTES = f"{FOLDER}/thesis", f"{FOLDER}/notes"
BEFORE, WORK = b"before the trip", b"a week of work"
FILM = random.Random(1).randbytes(12 * MIB)


def case(function):
    CASES[function.__name__] = function
    return function


def cases(**variants):
    """Like ``case``, and one more case for each variant, which is a dictionary of arguments."""

    def register(function):
        for name, arguments in variants.items():
            CASES[f"{function.__name__}_{name}"] = partial(function, **arguments)
        return case(function)

    return register


async def _devices(world, guests=()):
    """The laptop has an old thesis."""
    desktop, laptop = await world.start(names=("desktop", "laptop"), guests=guests)
    await laptop.mkdir(FOLDER)
    await laptop.write(THESIS, BEFORE, syncs=True)
    await trio.sleep(65)
    await laptop.listdir("videos"), await laptop.listdir(FOLDER), await laptop.read(THESIS)
    return laptop, desktop


async def _leave(laptop):
    laptop.link.is_cut = True
    await trio.sleep(30)


async def _return(world, laptop, *, is_killed=False):
    if is_killed:
        await laptop.kill()
        laptop.link.is_cut = False
        await world.mount(laptop)
    laptop.link.is_cut = False
    await trio.sleep(20)
    await laptop.sync()
    assert not laptop.space.vfs.ledger.rows.orphans
    assert not laptop.space.vfs.aside.count


async def _ask(device, command, path="", **arguments):
    return await ask_past(device, command, path=path, **arguments)


async def _restored(device, path):
    await _ask(device, "restore", path)
    return await device.read(path)


async def _versions(device, path):
    """The contents of all versions that were deleted or replaced."""
    found = []
    for version in (await _ask(device, "history", path))["versions"]:
        if not version["is_current"] and not version["is_incomplete"]:
            await _ask(device, "restore", path, item=version["item"], to=f"videos/{version['item']}")
            found.append(await device.read(f"videos/{version['item']}"))
    return found


async def _trashed(device):
    return sorted(each["path"] for each in (await _ask(device, "trash"))["deleted"])


def _problems(device):
    return " ".join(device.space.vfs.status()["degraded"])


async def _work_offline(laptop):
    await _leave(laptop)
    for path in (THESIS, NOTES):
        await laptop.write(path, WORK, syncs=True)
    await trio.sleep(62)


@cases(killed={"is_killed": True}, guest={"guests": ("laptop",)})
async def rm_offline(world, is_killed=False, guests=()):
    laptop, desktop = await _devices(world, guests)
    await _work_offline(laptop)
    await laptop.unlink(THESIS), await laptop.unlink(NOTES)
    await _return(world, laptop, is_killed=is_killed)
    assert await desktop.listdir(FOLDER) == []
    assert [await _restored(desktop, path) for path in (THESIS, NOTES)] == [WORK, WORK]


@cases(killed={"is_killed": True})
async def rm_r_offline(world, is_killed=False):
    laptop, desktop = await _devices(world)
    await _leave(laptop)
    files = {f"{FOLDER}/{number}": b"text %d" % number for number in range(100)} | {THESIS: WORK}
    for path, text in files.items():
        await laptop.write(path, text)
    await trio.sleep(62)
    for path in files:
        await laptop.unlink(path)
    await laptop.rmdir(FOLDER)
    batches, send = [], laptop.space.meta.batch
    laptop.space.meta.batch = lambda batch: batches.append(batch) or send(batch)
    await _return(world, laptop, is_killed=is_killed)
    assert len(batches) < 20
    await _ask(desktop, "restore", FOLDER)
    assert {path: await desktop.read(path) for path in files} == files


@cases(killed={"is_killed": True})
async def mv_over_offline(world, is_killed=False):
    laptop, desktop = await _devices(world)
    await _work_offline(laptop)
    await laptop.write("videos/junk", b"junk")
    await laptop.rename("videos/junk", THESIS)
    await _return(world, laptop, is_killed=is_killed)
    assert await desktop.read(THESIS) == b"junk"
    assert WORK in await _versions(desktop, THESIS)


@case
async def rm_after_saves_by_rename_offline(world):
    """No inode is ever a minute old."""
    laptop, desktop = await _devices(world)
    await _leave(laptop)
    for number in range(20):
        await laptop.write(f"{NOTES}.tmp", b"save %d" % number)
        await laptop.rename(f"{NOTES}.tmp", NOTES)
        await trio.sleep(10)
    await laptop.unlink(NOTES)
    await _return(world, laptop)
    assert await _restored(desktop, NOTES) == b"save 19"
    assert len(await _versions(desktop, NOTES)) <= 5


@case
async def move_to_the_trash_offline(world):
    laptop, desktop = await _devices(world)
    await _leave(laptop)
    for path in (THESIS, NOTES):
        await laptop.write(path, WORK)
    await laptop.space.vfs._with_trash._throw_away(*await laptop._place(FOLDER), 0, b"trip", 0)
    await _return(world, laptop, is_killed=True)
    await _ask(desktop, "restore", FOLDER)
    assert [await desktop.read(path) for path in (THESIS, NOTES)] == [WORK, WORK]


@case
async def a_temporary_file_is_not_uploaded(world):
    laptop, _ = await _devices(world)
    await _leave(laptop)
    await laptop.write(NOTES, WORK, syncs=True)
    await laptop.unlink(NOTES)
    assert not laptop.space.content.pending_files
    await _return(world, laptop)
    assert await _trashed(laptop) == []


@cases(killed={"is_killed": True})
async def rm_on_a_slow_line_delays_nothing_else(world, is_killed=False):
    laptop, desktop = await _devices(world)
    await laptop.write("videos/report", b"1", syncs=True)
    laptop.link.bytes_per_s = 100e3
    await laptop.write(THESIS, FILM)
    began = now()
    await laptop.unlink(THESIS)
    await laptop.rmdir(FOLDER)
    assert now() < began + 1
    if is_killed:
        await laptop.kill()
        await world.mount(laptop)
    async with laptop.open("videos/report.tmp", os.O_WRONLY | os.O_CREAT) as file:
        await file.write(b"2")
        await laptop.rename("videos/report.tmp", "videos/report")
        await file.fsync()
    await desktop.write("videos/other", b"other", syncs=True)
    assert await desktop.read("videos/report") == b"2"
    assert laptop.space.content.pending_bytes > MIB
    await laptop.sync()
    await _ask(desktop, "restore", FOLDER)
    assert await desktop.read(THESIS) == FILM


async def _edit(desktop):
    await desktop.write(THESIS, b"theirs", syncs=True)
    await desktop.write(NOTES, b"theirs", syncs=True)


async def _delete(desktop):
    await desktop.unlink(THESIS)


async def _delete_folder(desktop):
    await desktop.unlink(THESIS)
    await desktop.rmdir(FOLDER)


async def _rename(desktop):
    await desktop.rename(THESIS, f"{FOLDER}/final")


@cases(
    killed={"is_killed": True},
    deletion={"other": _delete},
    deletion_killed={"other": _delete, "is_killed": True},
    of_the_folder={"other": _delete_folder},
    of_the_folder_killed={"other": _delete_folder, "is_killed": True},
    rename={"other": _rename},
    rename_killed={"other": _rename, "is_killed": True},
)
async def rm_offline_meets_a_change(world, other=_edit, is_killed=False):
    laptop, desktop = await _devices(world)
    await _work_offline(laptop)
    await laptop.unlink(THESIS), await laptop.unlink(NOTES)
    await other(desktop)
    await desktop.sync()
    names = await desktop.listdir(FOLDER) if other is not _delete_folder else None
    await _return(world, laptop, is_killed=is_killed)
    if names is not None:
        assert await desktop.listdir(FOLDER) == await laptop.listdir(FOLDER) == names
    saves = []
    for each in (await _ask(desktop, "trash"))["deleted"]:
        if each["kind"] == "file":
            await _ask(desktop, "restore", each["path"], item=each["item"], to=f"videos/{each['item']}")
            if await desktop.read(f"videos/{each['item']}") == WORK:
                saves.append(os.path.basename(each["path"]).split()[0])
    assert sorted(saves) == ["notes", "thesis"]


@case
async def a_full_spill_drops_the_largest_save_and_says_so(world):
    laptop, _ = await _devices(world)
    laptop.space.content.set_limits(Limits(unsent=20 * MIB))
    await _leave(laptop)
    await laptop.write(THESIS, FILM, syncs=True)
    await laptop.write(NOTES, WORK, syncs=True)
    await trio.sleep(62)
    await laptop.unlink(THESIS), await laptop.unlink(NOTES), await laptop.rmdir(FOLDER)
    assert "dropped" not in _problems(laptop)
    await laptop.write("videos/next", FILM, syncs=True)
    with pytest.raises(OSError, check=lambda error: error.errno == errno.ENOSPC):
        await laptop.write("videos/too much", FILM)
    await _return(world, laptop, is_killed=True)
    assert f"the last save of the deleted file /{THESIS} was dropped" in _problems(laptop)
    assert NOTES not in _problems(laptop)
    answer = await _ask(laptop, "restore", FOLDER)
    assert [await laptop.read(path) for path in (THESIS, NOTES, "videos/next")] == [BEFORE, WORK, FILM]
    assert answer["older"] == [f"/{THESIS}"]
    (laptop._folder / "dropped-saves.jsonl").unlink()
    assert "dropped" not in _problems(laptop)


@case
async def a_save_that_is_dropped_before_any_upload_is_named_by_the_restore_of_an_earlier_file(world):
    laptop, _ = await _devices(world)
    laptop.space.content.set_limits(Limits(unsent=20 * MIB))
    await _leave(laptop)
    await laptop.unlink(THESIS)
    await laptop.write(THESIS, FILM, syncs=True)
    await trio.sleep(62)
    await laptop.unlink(THESIS)
    await laptop.write("videos/next", FILM, syncs=True)
    await _return(world, laptop)
    assert (await _ask(laptop, "restore", THESIS))["older"] == [f"/{THESIS}"]
    assert await laptop.read(THESIS) == BEFORE
    await laptop.write(THESIS, WORK, syncs=True)
    await trio.sleep(62)
    await laptop.unlink(THESIS)
    assert (await _ask(laptop, "restore", THESIS))["older"] == []


@case
async def full_servers_do_not_hold_up_a_deletion(world):
    laptop, desktop = await _devices(world)

    async def refuse(*_):
        raise NoRoom(Code.NO_SPACE, "the disks are full")

    await _leave(laptop)
    await laptop.write(THESIS, FILM, syncs=True)
    await laptop.unlink(THESIS)
    with patch.object(MetaClient, "allocate", refuse):
        await _return(world, laptop, is_killed=True)
    assert await desktop.listdir(FOLDER) == []
    assert f"/{THESIS} was dropped, because the servers had no space" in _problems(laptop)


@case
async def a_young_file_keeps_its_second_save(world):
    laptop, _ = await _devices(world)
    await laptop.write(NOTES, BEFORE, syncs=True)
    await _leave(laptop)
    await laptop.write(NOTES, WORK)
    await laptop.unlink(NOTES)
    await trio.sleep(60)
    await _return(world, laptop)
    assert await _restored(laptop, NOTES) == WORK


@case
async def a_purge_takes_a_save_that_was_still_on_its_way(world):
    laptop, desktop = await _devices(world)
    laptop.link.bytes_per_s = 1e6
    await laptop.write(THESIS, FILM)
    await laptop.unlink(THESIS)
    await _ask(laptop, "purge", THESIS)
    await laptop.sync()
    assert await _trashed(desktop) == []
    assert (await _ask(desktop, "history", THESIS))["versions"] == []
