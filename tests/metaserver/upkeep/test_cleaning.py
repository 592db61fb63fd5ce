"""Cleaning on real PostgreSQL: chunkservers are told exactly the pages that no file uses."""

import random

import pytest

from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.database.rows import unpack_extents
from cloudverge_metaserver.upkeep import allextents, cleaning
from cloudverge_metaserver.upkeep.cleaning import Cleaning
from cloudverge_metaserver.upkeep.history.purging import Purging
from cloudverge_metaserver.upkeep.history.thinning import remove
from cloudverge_protocol.errors import ChunkFault, Code, Unavailable
from cloudverge_protocol.ids import CHUNK_BYTES, PAGE_BYTES
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.messages import Empty, Purge, Snapshot
from cloudverge_protocol.operations import ChunkDone, CloneRange, Reap, Unlink, Write
from cloudverge_protocol.retention import POLICY
from tests.fixtures.wiring import ignore
from tests.metaserver.conftest import NOW_NS, keep_history

pytestmark = pytest.mark.anyio


class Chunkservers:
    """The connections to them. ``cleaned``: the ranges by chunk and server."""

    def __init__(self, *away: int, failing=()) -> None:
        self.cleaned, self.away, self.failing = {}, away, failing

    async def call(self, place, _kind, message, _reply, timeout_s=0.0):
        if place.server in self.away:
            raise Unavailable(Code.UNREACHABLE, "it is away")
        if place.server in self.failing:
            raise ChunkFault(Code.DAMAGED, "its disk has failed")
        self.cleaned[message.chunk, place.server] = message.unused
        return Empty()


@pytest.fixture
def clean(world, monkeypatch):
    """Runs passes until there is nothing to clean; returns the chunkservers."""
    monkeypatch.setattr(cleaning, "NORMAL", cleaning.Worth(1, 0.1, 0.125))
    monkeypatch.setattr(allextents, "REGIONS_AT_ONCE", 7)

    async def run(*away: int, failing=()) -> Chunkservers:
        links = Chunkservers(*away, failing=failing)
        job = Cleaning(
            world.database, world.servers, links, TicketDesk(world.chunks._desk.key, "c" * 32), 0.0
        )
        for _ in range(5):
            if not await job.run():
                return links
        raise AssertionError("cleaning does not end")

    return run


async def filled(mount, sizes, prefix=b""):
    """A sealed chunk with files of these sizes, one after the other: the chunk and the files' operations."""
    (grant,) = await mount.allocate()
    created = [mount.create(1, b"%s%d" % (prefix, number)) for number in range(len(sizes))]
    start, writes = 0, []
    for made, size in zip(created, sizes, strict=True):
        writes.append(mount.write(made.ino, grant, size, start))
        start += size
    await mount.do(*created, *writes, receipts=mount.receipts(grant, start))
    await mount.do(ChunkDone(grant.chunk))
    await mount.world.sql(
        "update meta.chunks set state = 2, sealed_length = $2 where chunk = $1", grant.chunk, start
    )
    await mount.world.sql("update meta.replicas set state = 2 where chunk = $1", grant.chunk)
    return grant.chunk, created


def pages_of(ranges):
    return {page for start, end in ranges for page in range(start // PAGE_BYTES, -(-end // PAGE_BYTES))}


async def test_exactly_the_pages_without_a_used_byte_are_freed(world, mount, clean):
    choose = random.Random(7)
    sizes = [choose.randint(1, 30_000) for _ in range(100)]
    _, files = await filled(mount, sizes)
    copied = mount.create(1, b"copy")
    await mount.do(copied, CloneRange(files[3].ino, 0, sizes[3], copied.ino, 0, 1))
    gone = [number for number in range(100) if choose.random() < 0.7 or number == 3]
    await mount.do(*(Unlink(1, b"%d" % number, files[number].ino, False, 1) for number in gone))
    links = await clean()
    rows = await world.sql("select packed from meta.extents")
    used = {
        page
        for row in rows
        for each in unpack_extents(row["packed"])
        for page in pages_of([(each.chunk_offset, each.chunk_offset + each.length)])
    }
    assert len(links.cleaned) == 2
    for ranges in links.cleaned.values():
        assert pages_of(ranges) == set(range(-(-sum(sizes) // PAGE_BYTES))) - used
        assert ranges[-1][1] <= sum(sizes)


async def purge(mount, name, ino, *, is_open=False, full=True):
    await mount.do(Unlink(1, name, ino, is_open, NOW_NS))
    await Purging(mount.world.database, ignore).step(mount.who, Purge(1, mount.opened.session, (ino,), full))


async def let_purged_bytes_wait(world):
    await world.sql("update meta.purged_bytes set checked_at = checked_at - interval '21 min'")
    await world.sql("update meta.chunks set idle_since = idle_since - interval '21 min'")


async def test_exactly_the_purged_bytes_are_freed_however_few_they_are(world, mount, clean):
    await keep_history(world)
    _, files = await filled(mount, [100, 40, 60, 7, 1 << 20])
    for number, ranges in ((1, ((100, 140),)), (3, ((100, 140), (200, 207)))):
        await purge(mount, b"%d" % number, files[number].ino)
        assert not (await clean()).cleaned
        await let_purged_bytes_wait(world)
        assert list((await clean()).cleaned.values()) == [ranges] * 2
    assert not await world.value("select has_all_pages from meta.chunks"), "a mount could reuse the bytes"
    await let_purged_bytes_wait(world)
    assert not (await clean()).cleaned


async def test_emptying_the_trash_leaves_its_bytes_to_the_ordinary_cleaning(world, mount, clean):
    await keep_history(world)
    _, files = await filled(mount, [100, 40, 1 << 20])
    await purge(mount, b"1", files[1].ino, full=False)
    await let_purged_bytes_wait(world)
    assert await world.value("select sum(past_bytes) from meta.chunks") == 0
    assert not (await clean()).cleaned
    assert not await world.sql("select 1 from meta.purged_bytes"), "backups would send the neighbours again"


async def copy_of(mount, ino, size):
    copy = mount.create(1, b"copy")
    await mount.do(copy, CloneRange(ino, 0, size, copy.ino, 0, NOW_NS))
    return copy.ino


@pytest.mark.parametrize("holder", ["deleted copy", "snapshot", "program"])
async def test_purged_bytes_stay_as_long_as_something_needs_them_and_no_longer(world, mount, clean, holder):
    await keep_history(world)
    _, files = await filled(mount, [100, 40, 1 << 20])
    if holder == "deleted copy":
        await mount.do(Unlink(1, b"copy", await copy_of(mount, files[1].ino, 40), False, NOW_NS))
    elif holder == "snapshot":
        await Snapshots(world.database, POLICY).change(mount.who, Snapshot(1, 1, b"s"))
    await purge(mount, b"1", files[1].ino, is_open=holder == "program")
    await let_purged_bytes_wait(world)
    assert not any((await clean()).cleaned.values())
    if holder == "program":
        await mount.do(Reap(files[1].ino))
    await remove(world.database, "extents", "space = $1", 1)  # as when the trash or the snapshot has ended
    await let_purged_bytes_wait(world)
    assert list((await clean()).cleaned.values()) == [((100, 140),)] * 2


async def test_the_bytes_of_a_present_file_do_not_count_as_purged(world, mount, clean):
    await keep_history(world)
    _, files = await filled(mount, [100, 40, 1 << 20])
    copy = await copy_of(mount, files[1].ino, 30)
    await purge(mount, b"1", files[1].ino)
    await let_purged_bytes_wait(world)
    assert list((await clean()).cleaned.values()) == [((130, 140),)] * 2
    assert await world.value("select ranges::text || pending::text from meta.purged_bytes") == "{[130,140)}{}"
    await mount.do(Unlink(1, b"copy", copy, False, NOW_NS))
    await remove(world.database, "extents", "space = $1", 1)
    await let_purged_bytes_wait(world)
    assert not (await clean()).cleaned


async def test_a_file_that_is_purged_while_a_pass_sees_it_as_present_is_erased(
    world, mount, clean, monkeypatch
):
    await keep_history(world)
    _, files = await filled(mount, [100, 40, 1 << 20])
    copies = [await copy_of(mount, files[1].ino, 40)]
    await purge(mount, b"1", files[1].ino)

    async def after_a_purge(*arguments, **options):
        if copies:
            await purge(mount, b"copy", copies.pop())
        async for regions in allextents.all_extents(*arguments, **options):
            yield regions

    monkeypatch.setattr(cleaning, "all_extents", after_a_purge)
    await let_purged_bytes_wait(world)
    assert not any((await clean()).cleaned.values())
    await let_purged_bytes_wait(world)
    assert list((await clean()).cleaned.values()) == [((100, 140),)] * 2


@pytest.mark.parametrize("case", ["one fails", "both fail", "one fails after its return"])
async def test_a_replica_that_fails_to_free_purged_bytes_is_asked_again(world, mount, clean, case):
    await keep_history(world)
    chunk, files = await filled(mount, [100, 40, 1 << 20])
    one, other = [row["server"] for row in await world.sql("select server from meta.servers order by server")]
    await purge(mount, b"1", files[1].ino)
    await let_purged_bytes_wait(world)
    await (clean(one) if case == "one fails after its return" else clean(failing=(one, other)))
    await world.sql("update meta.unused_pages set found_at = found_at - interval '1 hour'")
    await world.sql("""insert into meta.backups (name, keeps_until)
        values ('without the file', clock_timestamp() + interval '1 day') returning 1""")
    await clean(failing=(one, other) if case == "both fail" else (one,))
    assert (await clean()).cleaned[chunk, one] == ((100, 140),)
    assert not (await clean()).cleaned


async def test_a_cleaned_chunk_is_cleaned_again_when_more_is_unused(mount, clean):
    _, files = await filled(mount, [PAGE_BYTES * 10] * 10)
    assert not (await clean()).cleaned
    for number in range(0, 10, 2):
        await mount.do(
            *(Unlink(1, b"%d" % n, files[n].ino, False, 1) for n in (number, number + 1) if number < 8)
        )
        assert bool((await clean()).cleaned) == (number < 8)


async def test_a_full_disk_gets_the_room_of_deleted_files_also_in_a_large_space(world, mount, clean):
    _, files = await filled(mount, [10 << 20] * 4)
    await mount.do(*(Unlink(1, b"%d" % n, files[n].ino, False, 1) for n in range(3)))
    await world.sql("update meta.spaces set used_bytes = $1", 1 << 40)
    assert not (await clean()).cleaned
    await world.sql("update meta.servers set free_bytes = 0")
    assert (await clean()).cleaned


async def test_a_chunk_is_not_cleaned_while_its_writer_may_refer_to_it(world, mount, clean):
    _, files = await filled(mount, [PAGE_BYTES] * 10)
    await mount.do(*(Unlink(1, b"%d" % n, files[n].ino, False, 1) for n in range(9)))
    await world.sql("update meta.chunks set pinned_by = 1")
    assert not (await clean()).cleaned
    await world.sql("update meta.chunks set pinned_by = null")
    assert (await clean()).cleaned


async def test_a_late_write_cannot_name_bytes_that_were_freed(world, mount, clean):
    """A mount was away for so long that its pins have ended. Then its journal arrives."""
    chunk, files = await filled(mount, [PAGE_BYTES] * 10)
    await mount.do(*(Unlink(1, b"%d" % n, files[n].ino, False, 1) for n in range(9)))
    late = mount.create(1, b"late")
    write = Write(late.ino, (Extent(0, PAGE_BYTES, chunk, 0),), PAGE_BYTES, 1, 1)
    assert (await clean()).cleaned
    reply = await mount.do(late, write)
    assert (reply.refused_code, len(reply.seqs)) == (Code.NOT_YOURS, 1)


async def test_a_server_that_is_away_does_not_stop_cleaning_and_is_cleaned_after_its_return(
    world, mount, clean
):
    chunk, files = await filled(mount, [PAGE_BYTES] * 10)
    await mount.do(*(Unlink(1, b"%d" % n, files[n].ino, False, 1) for n in range(9)))
    one, other = [row["server"] for row in await world.sql("select server from meta.servers order by server")]
    assert not (await clean(one, other)).cleaned
    assert (await clean(one)).cleaned.keys() == {(chunk, other)}
    assert not (await clean(one)).cleaned
    assert (await clean()).cleaned.keys() == {(chunk, one)}
    assert not (await clean()).cleaned


async def test_pages_that_a_backup_needs_are_kept_until_it_expires(world, mount, clean):
    _, files = await filled(mount, [PAGE_BYTES] * 10)
    await world.sql("""insert into meta.backups (name, keeps_until)
        values ('one', clock_timestamp() + interval '1 day') returning 1""")
    await mount.do(*(Unlink(1, b"%d" % n, files[n].ino, False, 1) for n in range(9)))
    assert not (await clean()).cleaned
    await world.sql("update meta.backups set keeps_until = clock_timestamp() returning 1")
    links = await clean()
    assert {pages for ranges in links.cleaned.values() for pages in pages_of(ranges)} == set(range(9))
    assert await world.value("select count(*) from meta.unused_pages") == 0


async def test_an_interrupted_pass_loses_no_unused_page(world, mount, clean, monkeypatch):
    _, files = await filled(mount, [PAGE_BYTES] * 10)
    await mount.do(*(Unlink(1, b"%d" % n, files[n].ino, False, 1) for n in range(9)))
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(cleaning, "note_used", lambda *_: 1 / 0)
        await clean()
    assert (await clean()).cleaned


async def test_looking_for_unused_pages_needs_only_the_chunks_that_have_some(world):
    async with world.database.connection() as connection:
        await connection.execute("set local enable_seqscan = off")
        plan = await connection.fetch(f"explain {cleaning._SPACES}", *cleaning.NORMAL)
    assert any("chunks_unclean" in row[0] for row in plan), plan


def test_the_pages_of_a_full_chunk_are_one_range_or_none():
    pages = cleaning.Pages(CHUNK_BYTES)
    assert pages.unused() == ((0, CHUNK_BYTES),)
    pages.use(0, CHUNK_BYTES)
    assert pages.unused() == ()
