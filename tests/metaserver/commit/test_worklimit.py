"""The cost of a batch is limited: it ends early or is refused, and other requests do not wait."""

import gc

import pytest

from cloudverge_metaserver.commit.apply import WORK_MAX
from cloudverge_metaserver.commit.manyextents import first_writes
from cloudverge_metaserver.commit.workingset import BatchSet
from cloudverge_metaserver.upkeep.orphans import Reaper
from cloudverge_protocol.errors import CloudVergeError, Code
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.operations import (
    CloneRange,
    Entry,
    PunchHole,
    Rename,
    Setxattr,
    Truncate,
    Unlink,
    Write,
)

pytestmark = pytest.mark.anyio
NOW_NS = 1_700_000_000_000_000_000
PIECES = 60_000
REGION = 64 << 20


async def in_pieces(mount, name: bytes, count: int = PIECES) -> int:
    """A file of so many extents of one byte each."""
    (grant,) = await mount.allocate()
    create = mount.create(1, name)
    extents = tuple(Extent(2 * n, 1, grant.chunk, n % 100) for n in range(count))
    write = Write(create.ino, extents, 2 * count, NOW_NS, NOW_NS)
    reply = await mount.do(create, write, receipts=mount.receipts(grant, 100))
    assert not reply.refused_number, reply
    return create.ino


@pytest.fixture
async def roomy(mount, world):
    """A mount of a cluster that has servers."""
    for _ in range(2):
        await world.add_server()
    return mount


async def test_a_batch_of_many_clones_ends_before_it_is_too_much_and_goes_on_when_sent_again(roomy):
    ino = await in_pieces(roomy, b"f")
    size = 2 * PIECES
    entries = roomy.entries(CloneRange(ino, 0, size, ino, (n + 1) * REGION, NOW_NS) for n in range(20))
    sent = 0
    while sent < len(entries):
        reply = await roomy.send(entries[sent:])
        assert not reply.refused_number
        assert 0 < len(reply.seqs) <= WORK_MAX // (4 * PIECES) + 2
        sent += len(reply.seqs)
    assert reply.used_bytes == 21 * PIECES


async def test_thousands_of_holes_in_one_region_are_one_batch_and_are_counted_exactly(roomy, world):
    ino = await in_pieces(roomy, b"f", 6000)
    for first in (0, 2):  # the second batch finds the region packed
        reply = await roomy.do(*(PunchHole(ino, first + 6 * n, 1, NOW_NS) for n in range(2000)))
        assert (len(reply.seqs), reply.refused_number) == (2000, 0)
    assert reply.used_bytes == await world.value("select sum(live_bytes) from meta.chunks") == 2000


async def test_many_moves_at_a_great_depth_end_early_too(roomy):
    depth = 6_000
    chain = [roomy.create(1, b"c", 0o40755)]
    while len(chain) < depth:
        chain.append(roomy.create(chain[-1].ino, b"c", 0o40755))
    moved = roomy.create(1, b"x", 0o40755)
    await roomy.do(*chain[:3000])
    await roomy.do(*chain[3000:], moved)
    there, back = (1, b"x"), (chain[-1].ino, b"x")
    moves = [
        Rename(
            *(there, back)[n % 2], *(back, there)[n % 2], moved.ino, 0, 0, False, chain[n].dentry, 0, NOW_NS
        )
        for n in range(1000)
    ]
    reply = await roomy.do(*moves)
    assert not reply.refused_number
    assert 0 < len(reply.seqs) < 400


async def test_many_attributes_of_an_inode_count(roomy):
    created = roomy.create(1, b"f")
    await roomy.do(created)
    sets = [Setxattr(created.ino, b"%d" % n, b"v", 0, NOW_NS) for n in range(4000)]
    first = await roomy.do(*sets)
    assert not first.refused_number
    assert 0 < len(first.seqs) < 4000


async def test_a_region_takes_so_many_pieces_and_no_more(roomy):
    (grant,) = await roomy.allocate()
    ino = await in_pieces(roomy, b"f", 90_000)
    extents = tuple(Extent(180_000 + 2 * n, 1, grant.chunk, n % 100) for n in range(90_000))
    write = Write(ino, extents, 1 << 20, NOW_NS, NOW_NS)
    reply = await roomy.do(write, receipts=roomy.receipts(grant, 100))
    assert reply.refused_code == Code.FILE_TOO_BIG
    assert not (await roomy.do(Write(ino, extents[:100], 1 << 20, NOW_NS, NOW_NS))).refused_number


@pytest.fixture
async def fragmented(roomy, world) -> int:
    """A file of more extents than a batch can load."""
    ino = await in_pieces(roomy, b"f", 99_999)
    for n in range(10):
        await roomy.do(CloneRange(ino, 0, 199_998, ino, (n + 1) * REGION, NOW_NS))
    for server in world.keys:  # on a busy machine, this has taken longer than chunkservers may be silent
        await world.beat(server)
    world.kept.take(roomy.who.space, roomy.opened.session)
    return ino


def pages(ino: int, grant, at: int, regions: range) -> Write:
    """One byte at this place of each of these regions."""
    extents = tuple(Extent(region * REGION + at, 1, grant.chunk, at) for region in regions)
    return Write(ino, extents, 11 * REGION, NOW_NS + at, NOW_NS)


async def test_writes_all_over_a_file_of_any_number_of_extents_succeed(roomy, fragmented, world):
    (grant,) = await roomy.allocate()
    other = roomy.create(1, b"g")
    entries = roomy.entries((*(pages(fragmented, grant, at, range(11)) for at in range(9)), other))
    receipts = roomy.receipts(grant, 100)
    reply = await roomy.send(entries[:4], receipts)
    assert (len(reply.seqs), reply.refused_number) == (4, 0)
    reply = await roomy.send(entries)  # the answer was lost
    assert [bool(seq) for seq in reply.seqs] == [False] * 4 + [True] * 5
    assert reply.used_bytes == 11 * (99_999 + 4)  # every second byte was a hole
    reply = await roomy.send(entries[9:])
    assert reply.seqs == (reply.seq,)
    assert await world.value("select max(seq) from meta.oplog") == reply.seq
    assert await world.value("select sum(live_bytes)::int from meta.chunks") == reply.used_bytes
    mtime_ns, holes = (
        await world.sql("select mtime_ns, hole_bytes from meta.inodes where ino = $1", fragmented)
    )[0]
    assert (mtime_ns, holes) == (NOW_NS + 8, 11 * REGION - reply.used_bytes)


async def test_rows_of_a_finished_batch_do_not_wait_for_the_garbage_collection(roomy, fragmented):
    (grant,) = await roomy.allocate()
    gc.collect()
    gc.disable()

    def sets() -> int:
        return sum(isinstance(each, BatchSet) for each in gc.get_objects())

    before = sets()
    try:
        for at in range(3):
            await roomy.do(pages(fragmented, grant, at, range(11)), receipts=roomy.receipts(grant, 100))
            assert (await roomy.do(Unlink(1, b"missing", fragmented, False, NOW_NS))).refused_number
        assert sets() <= before + 1
    finally:
        gc.enable()


async def test_a_refused_write_ends_the_batch_before_it(roomy, fragmented, world):
    (grant,) = await roomy.allocate()
    good, bad = pages(fragmented, grant, 0, range(11)), pages(fragmented, grant, 200, range(11))
    entries = roomy.entries((good, bad, good))
    reply = await roomy.send(entries, roomy.receipts(grant, 100))
    assert (len(reply.seqs), reply.refused_number) == (1, 0)
    reply = await roomy.send(entries[1:])
    assert (reply.seqs, reply.refused_code) == ((), Code.NOT_DURABLE)
    assert (await roomy.send(entries[2:])).seqs == (reply.seq + 1,)


async def test_writes_without_bytes_are_applied_before_others(roomy, fragmented, world):
    """Such a write sets the size and the times of a file that was written before."""
    (grant,) = await roomy.allocate()
    other = roomy.create(1, b"g")
    await roomy.do(other)
    longer = Write(other.ino, (), 5000, NOW_NS + 5, NOW_NS)
    reply = await roomy.do(
        longer, pages(fragmented, grant, 0, range(11)), receipts=roomy.receipts(grant, 100)
    )
    assert reply.seqs
    assert await world.value("select size from meta.inodes where ino = $1", other.ino) == 5000


def test_writes_are_put_together_only_if_the_result_is_the_same():
    def entry(size: int, incarnation: int = 1, ino: int = 5, at: int = 0) -> Entry:
        return Entry(incarnation, 1, Write(ino, (Extent(at, 1, 7, 0),), size, NOW_NS, NOW_NS))

    def length(*entries: Entry, size: int = 100) -> int:
        return len(first_writes(entries, size, lambda op: None))

    assert length(entry(100), entry(200), entry(200)) == 3
    assert length(entry(100), entry(200), entry(150)) == 2  # the third one cuts bytes of the second one off
    assert length(entry(50), entry(100)) == 1
    assert length(entry(100), entry(100, incarnation=2)) == 1
    assert length(entry(100), entry(100, ino=6)) == 1
    far = [entry(1 << 40, at=n * REGION) for n in range(400)]
    assert length(*far) == 257


@pytest.mark.parametrize("how", ["truncate", "empty", "unlink", "replace", "punch"])
async def test_a_file_of_any_number_of_extents_can_be_deleted_and_truncated(roomy, fragmented, world, how):
    other = roomy.create(1, b"g")
    await roomy.do(other)
    reply = await roomy.do(
        {
            "truncate": Truncate(fragmented, REGION + 10, NOW_NS),
            "empty": Truncate(fragmented, 0, NOW_NS),
            "unlink": Unlink(1, b"f", fragmented, False, NOW_NS),
            "replace": Rename(1, b"g", 1, b"f", other.ino, fragmented, 0, False, next(roomy.ids), 0, NOW_NS),
            "punch": PunchHole(fragmented, 10, 20 * REGION, NOW_NS),
        }[how]
    )
    assert not reply.refused_number, reply
    left = {"truncate": 99_999 + 5, "punch": 5}.get(how, 0)
    assert reply.used_bytes == left
    assert await world.value("select sum(live_bytes)::int from meta.chunks") == left
    assert await world.value("select coalesce(sum(pieces), 0)::int from meta.extents") == left
    # What is in memory afterwards is what a new batch finds.
    if how == "truncate":
        assert (await roomy.do(Truncate(fragmented, REGION, NOW_NS))).used_bytes == 99_999


async def test_unnamed_files_of_any_number_of_extents_are_removed(roomy, fragmented, world):
    await roomy.do(Unlink(1, b"f", fragmented, True, NOW_NS))
    session, incarnation, _ = roomy.mine
    await Reaper(world.database).reap(roomy.who.space, incarnation, session)
    assert await world.value("select used_bytes from meta.spaces") == 0
    assert await world.value("select count(*) from meta.inodes where ino = $1", fragmented) == 0


async def test_too_many_attributes_are_refused_completely(roomy, world):
    files = [roomy.create(1, b"f%d" % n) for n in range(130)]
    await roomy.do(*files)
    await world.sql(
        "insert into meta.xattrs (space, ino, name, value, version)"
        " select $1, unnest($2::bigint[]), '\\x61', convert_to(repeat('x', 260000), 'UTF8'), 1 returning 1",
        roomy.who.space, [each.ino for each in files],
    )  # fmt: skip
    world.kept.take(roomy.who.space, roomy.opened.session)
    sets = [Setxattr(each.ino, b"a", b"", 0, NOW_NS) for each in files]
    with pytest.raises(CloudVergeError) as caught:
        await roomy.do(*sets)
    assert caught.value.code == Code.BAD_REQUEST
    assert len((await roomy.do(*sets[:100])).seqs) == 100
