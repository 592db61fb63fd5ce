"""Cases about saves whose bytes the servers have already."""

import os
import random

import pytest
import trio

from cloudverge_client.filedata.upload.reuse import search
from cloudverge_client.journal import sender
from cloudverge_metaserver.upkeep import cleaning
from cloudverge_protocol.codec import decode
from cloudverge_protocol.messages import Purge
from cloudverge_protocol.operations import Entry
from tests.simulation.world.cluster import Cluster

CASES = {}
OLD = random.Random(1).randbytes(3_000_000)
NEW = OLD[:1_000_000] + b"inserted" + OLD[1_000_000:]
FREED_AFTER_S = 100  # the grace period, and some passes of the jobs


def case(function):
    CASES[function.__name__] = function
    return function


async def _stored(world, *, guests=()):
    """The laptop has stored videos/old, in a chunk that is sealed and not pinned any more."""
    cleaning.NORMAL = cleaning.Worth(1, 0.0, 0.125)
    desktop, laptop = await world.start(names=("desktop", "laptop"), guests=guests)
    await laptop.write("videos/old", OLD, syncs=True)
    await trio.sleep(2)
    await _remount(world, laptop)
    await trio.sleep(10)
    return laptop, desktop


async def _remount(world, device):
    await device.kill()
    await world.mount(device)


async def _erase(device, path):
    ino = (await device.stat(path)).ino
    await device.unlink(path)
    await device.sync()
    session = device.space.session
    await device.space.meta.purge_step(Purge(session.space, session.session, (ino,), full=True))


def _reused(device):
    return device.space.content.reused_bytes


def _has_pinned_chunks(world):
    return world.cluster.database.has_rows(
        "select 1 from meta.chunks where state = 2 and pinned_by is not null"
    )


async def _everybody_reads(world, files):
    await trio.sleep(FREED_AFTER_S)
    for device in world.devices:
        await device.sync()
    for device in (*world.devices[:], await world.add_device("newcomer")):
        for path, contents in files.items():
            assert await device.read(path) == contents, f"{path} differs on the {device.name}"
    assert not _has_pinned_chunks(world), "a pin has not ended"


def _cut_at_the_first_write(laptop):
    sink = laptop.space.content._sink

    def enter_write(*arguments):
        del sink.enter_write
        sink.enter_write(*arguments)
        laptop.link.is_cut = True

    sink.enter_write = enter_write


async def _source_goes_before_the_commit(world, *, keeps_a_part):
    laptop, desktop = await _stored(world)
    if keeps_a_part:
        await laptop.write("videos/part", OLD[1_500_000:], syncs=True)
        await trio.sleep(10)
    _cut_at_the_first_write(laptop)
    await laptop.write("videos/new", OLD)
    await trio.sleep(20)
    assert laptop.link.is_cut
    assert _reused(laptop) >= len(OLD)
    await _erase(desktop, "videos/old")
    await trio.sleep(FREED_AFTER_S)
    await _remount(world, laptop)
    laptop.link.is_cut = False
    await _everybody_reads(world, {"videos/new": OLD})


@case
async def reused_bytes_are_not_deleted_before_their_commit(world):
    await _source_goes_before_the_commit(world, keeps_a_part=False)


@case
async def reused_bytes_are_not_cleaned_before_their_commit(world):
    await _source_goes_before_the_commit(world, keeps_a_part=True)


@case
async def deleted_bytes_are_uploaded_again(world):
    laptop, desktop = await _stored(world)
    await _erase(desktop, "videos/old")
    await trio.sleep(FREED_AFTER_S)
    await laptop.write("videos/new", NEW, syncs=True)
    assert _reused(laptop) == 0
    await _everybody_reads(world, {"videos/new": NEW})


@case
async def an_uncommitted_chunk_done_does_not_end_a_later_pin(world):
    laptop, _ = await _stored(world)
    await laptop.write("videos/second", OLD, syncs=True)
    meta = laptop.space.meta
    send, may_send = meta.batch, trio.Event()

    async def late(*arguments, **options):
        await may_send.wait()
        return await send(*arguments, **options)

    meta.batch = late
    await trio.sleep(11)  # the ChunkDone is in the journal now
    await laptop.write("videos/new", OLD)
    await trio.sleep(1)
    assert _reused(laptop) == len(OLD)
    may_send.set()
    await _everybody_reads(world, {"videos/new": OLD})


@case
async def a_save_without_the_servers_is_reused_at_the_return(world):
    laptop, _ = await _stored(world)
    await laptop.listdir("videos")
    laptop.link.is_cut = True
    await trio.sleep(20)
    await laptop.write("videos/saving", NEW)
    await laptop.rename("videos/saving", "videos/old")
    await _remount(world, laptop)
    await trio.sleep(30)
    laptop.link.is_cut = False
    await _everybody_reads(world, {"videos/old": NEW})
    assert _reused(laptop) > 0.9 * len(NEW)


@case
async def both_versions_of_a_conflict_keep_their_reused_bytes(world):
    laptop, desktop = await _stored(world)
    _cut_at_the_first_write(laptop)
    await laptop.write("videos/old", OLD + b"laptop")
    await trio.sleep(20)
    await desktop.write("videos/old", b"desktop", syncs=True)
    await trio.sleep(FREED_AFTER_S)
    laptop.link.is_cut = False
    await _everybody_reads(world, {})
    found = [await desktop.read(f"videos/{name}") for name in await desktop.listdir("videos")]
    assert sorted(found, key=len) == [b"desktop", OLD + b"laptop"]


@case
async def a_guest_reuses_its_own_bytes_and_not_those_of_others(world):
    laptop, desktop = await _stored(world, guests=("laptop",))
    await laptop.write("videos/new", NEW)
    await desktop.write("videos/same", OLD, syncs=True)
    await _everybody_reads(world, {"videos/new": NEW, "videos/same": OLD})
    assert (_reused(laptop) > 0.9 * len(NEW), _reused(desktop)) == (True, 0)


async def _change_while_it_is_hashed(world, laptop, contents):
    cut, is_changed = trio.Event(), trio.Event()
    async with laptop.open("videos/new", os.O_RDWR | os.O_CREAT) as file:
        ask = laptop.space.content._reuser.pins.ask

        async def late(chunks):
            cut.set()
            await is_changed.wait()
            await ask(chunks)

        laptop.space.content._reuser.pins.ask = late
        await file.write(contents)
        await cut.wait()
        await file.write(b"changed", 100_000)
        await file.truncate(500_000)
        await file.write(contents[600_000:], 600_000)
        is_changed.set()
    await laptop.sync()
    await laptop.write("videos/again", contents)
    changed = (
        contents[:100_000] + b"changed" + contents[100_007:500_000] + bytes(100_000) + contents[600_000:]
    )
    await _everybody_reads(world, {"videos/new": changed, "videos/again": contents})


@case
async def bytes_that_change_while_they_are_hashed_are_not_taken_from_the_servers(world):
    laptop, _ = await _stored(world)
    await _change_while_it_is_hashed(world, laptop, OLD)


@case
async def bytes_that_change_while_they_are_hashed_do_not_enter_the_index(world):
    laptop, _ = await _stored(world)
    await _change_while_it_is_hashed(world, laptop, OLD[::-1])


@case
async def tiles_that_change_while_they_are_hashed_are_neither_taken_nor_indexed(world):
    laptop, _ = await _stored(world)
    usual_bytes, search.NEW_AFTER_BYTES, long = search.NEW_AFTER_BYTES, 0, OLD[::-1]
    await laptop.write("videos/long", long, syncs=True)
    await trio.sleep(2)
    before, search.NEW_AFTER_BYTES = _reused(laptop), usual_bytes
    await _change_while_it_is_hashed(world, laptop, b"shifted" + long)
    assert _reused(laptop) - before > len(long) + 400_000  # the copy, and what the change has left


@case
async def a_reused_file_is_not_shown_cut_short_between_two_batches(world):
    laptop, desktop = await _stored(world)
    long = random.Random(2).randbytes(9_000_000)
    laptop.space.content.limit_memory(48 << 20, 8 << 20)  # a writer that waits for memory ends a cut early
    await laptop.write("videos/long", long, syncs=True)
    await trio.sleep(2)  # until the index has all rows
    await _remount(world, laptop)
    await trio.sleep(10)
    laptop.space.content.limit_memory(48 << 20, 8 << 20)
    await laptop.write("videos/copy", b"", syncs=True)
    send, sender.BATCH_ENTRIES = laptop.space.meta.batch, 1

    async def one_late_batch(batch):
        await trio.sleep(1)
        reply = await send(batch)
        operations = [decode(Entry, bytes(entry)).op for entry in batch.entries]
        laptop.link.is_cut |= any(getattr(op, "extents", ()) for op in operations)
        return reply

    laptop.space.meta.batch = one_late_batch
    await laptop.mkdir("videos/delays the writes")
    await laptop.write("videos/copy", long)
    await trio.sleep(30)
    assert _reused(laptop) == len(long), _reused(laptop)
    with pytest.raises(OSError, match="upload"):
        await desktop.read("videos/copy")
    laptop.space.meta.batch, laptop.link.is_cut = send, False
    await _everybody_reads(world, {"videos/copy": long})


@case
async def a_save_near_the_quota_is_stored(world):
    laptop, _ = await _stored(world)
    Cluster.quota_bytes = 7_000_000
    await trio.sleep(65)  # for new tickets
    await laptop.write("videos/new", NEW, syncs=True)
    await _everybody_reads(world, {"videos/new": NEW})


@case
async def similar_saves_survive_faults_and_the_erasure_of_their_sources(world):
    laptop, desktop = await _stored(world)
    chance, files, contents, reused = world.chance, {"videos/old": OLD}, OLD, 0
    for number in range(4):
        at = chance.randrange(len(contents))
        contents = contents[:at] + chance.randbytes(chance.choice((10, 600_000))) + contents[at:]
        contents = contents[-len(OLD) :]
        before = _reused(laptop)
        await laptop.write("videos/saving", contents)
        await laptop.rename("videos/saving", f"videos/{number}")
        await trio.sleep(chance.choice((0.002, 0.02, 0.2, 7)) * chance.random())
        reused += _reused(laptop) - before
        laptop.link.is_cut = True
        if chance.random() < 0.5:
            await _remount(world, laptop)
        if chance.random() < 0.3:
            world.cluster.restart(chance.choice(world.cluster.chunkservers + world.cluster.metaservers))
        await trio.sleep(30)
        for path in [path for path in files if chance.random() < 0.7]:
            await _erase(desktop, path)
            del files[path]
        await trio.sleep(chance.choice((0, FREED_AFTER_S)))
        laptop.link.is_cut, files[f"videos/{number}"] = False, contents
        await trio.sleep(15)
        await laptop.sync()
        assert await desktop.read(f"videos/{number}") == contents
    await _everybody_reads(world, files)
    assert reused
