"""The history of a space: each kept moment shows exactly what the space contained then."""

import asyncio
import stat
import time

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.database.past import enter
from cloudverge_metaserver.upkeep.checks.consistency import Consistency, Progress
from cloudverge_metaserver.upkeep.history.thinning import TABLES, Thinning
from cloudverge_protocol import rules
from cloudverge_protocol.errors import Refused
from cloudverge_protocol.memoryset import MemorySet
from cloudverge_protocol.messages import Snapshot
from cloudverge_protocol.moments import DELETED, at_moment
from cloudverge_protocol.operations import Create, Link, Reap, Rmdir, Setxattr, Truncate, Unlink, Write
from cloudverge_protocol.retention import retention_of
from tests.metaserver.commit.test_equivalence import DURABLE, Maker, steps, stored
from tests.metaserver.conftest import NOW_NS, keep_history

DAY_S = 86_400


def visible(rows: MemorySet) -> MemorySet:
    """Without files that have no name: nobody can see these in the past."""
    seen = rows.copy()
    seen.orphans.clear()
    for ino in [ino for ino, inode in rows.inodes.items() if not inode.nlink]:
        seen.drop_inode(ino)
    seen.content = {ino: regions for ino, regions in seen.content.items() if ino in seen.inodes}
    seen.attributes = {ino: values for ino, values in seen.attributes.items() if ino in seen.inodes}
    return seen


async def compare(world, space: int, copies: dict[int, MemorySet]) -> set[int]:
    """Compare all kept moments with the copies, and return them."""
    async with world.database.transaction() as connection:
        moments = await connection.fetch("select number, seq from meta.moments where space = $1", space)
        for number, seq in moments:
            rows = await enter(connection, space, number)
            assert visible(await stored(rows, space)) == visible(copies[seq])
    return {seq for _, seq in moments}


async def play(world, make_identity, space, drawn, cuts, names, trims, ages) -> None:
    for server in world.keys:
        await world.beat(server)
    mount = await world.open(make_identity(space=space))
    await keep_history(world, space)
    (grant,) = await mount.allocate()
    await mount.do(receipts=mount.receipts(grant, DURABLE))
    async with world.database.connection() as connection:
        model = await stored(connection, space)
    maker, copies, waiting, seq = Maker(model, mount.opened.first_id, grant.chunk), {0: model.copy()}, [], 0
    named: set[int] = set()
    for number, step in enumerate(drawn):
        op = maker.make(step)
        try:
            rules.apply(op, model)
        except Refused:
            continue
        waiting.append(op)
        seq += 1
        if number in cuts:
            await mount.do(*waiting)
            waiting, copies[seq] = [], model.copy()
            if number in names:
                await Snapshots(world.database, "none").change(mount.who, Snapshot(space, 1, b"%d" % number))
                named.add(seq)
            if number in trims:
                await trim(world, space, is_interrupted=trims[number])
                assert await compare(world, space, copies) == named
    kept = await compare(world, space, copies)
    assert trims or kept >= {*copies} - {max(copies)}
    await thin(world, space, ages)
    assert await compare(world, space, copies) >= named
    progress = Progress(repairs=False)
    await Consistency(world.database, None, lambda _: asyncio.sleep(0, True)).check(space, progress)
    assert progress.findings == []


async def test_thinning_writes_nothing_while_nothing_has_expired(world):
    space = (await world.open()).who.space
    version = await world.value("select xmin::text from meta.spaces")
    assert await Thinning(world.database, world.servers, "none").forget(
        space, retention_of("all=2d"), time.time()
    )
    assert await world.value("select xmin::text from meta.spaces") == version


async def trim(world, space: int, *, is_interrupted: bool) -> None:
    """Remove all history except snapshots. If interrupted, the rows go later."""
    thinning = Thinning(world.database, world.servers, "none")
    if is_interrupted:
        thinning._close = lambda *_: asyncio.sleep(0)
    await thinning.forget(space, retention_of("none"), time.time() + 60)


async def thin(world, space: int, ages: list[int]) -> None:
    """Pretend that the moments have these ages in days, and remove what the policy does not keep."""
    rows = await world.sql("select number from meta.moments where space = $1 order by seq desc", space)
    age = 0
    for (number,), days in zip(rows, [*ages, *[1] * len(rows)], strict=False):
        age += days
        await world.sql(
            "update meta.moments set at = now() - $3 * interval '1 day' where space = $1 and number = $2 returning 1",
            space, number, age,
        )  # fmt: skip
    thinning = Thinning(world.database, world.servers, "none")
    await thinning.forget(space, retention_of("all=2d,weekly=90d,trash=1d"), time.time())
    await thinning.empty_trash(space, time.time() + 1)
    for table in TABLES:
        needless = f"""select count(*) from meta.past_{table} p where space = $1 and not exists (
            select from meta.moments m where m.space = $1 and m.seq >= p.version and m.seq < p.until)"""
        assert await world.value(needless, space) == 0, table


_space = iter(range(1000, 10**9))


@settings(suppress_health_check=[*HealthCheck], max_examples=settings().max_examples, deadline=None)
@given(
    drawn=st.lists(steps, min_size=5, max_size=40),
    cuts=st.sets(st.integers(0, 40), min_size=3, max_size=20),
    names=st.sets(st.integers(0, 40), max_size=5),
    trims=st.dictionaries(st.integers(0, 40), st.booleans(), max_size=3),
    ages=st.lists(st.integers(0, 30), max_size=20),
)
def test_every_kept_moment_is_as_the_space_was(runner, make_identity, drawn, cuts, names, trims, ages):
    loop, world = runner
    loop.run_until_complete(play(world, make_identity, next(_space), drawn, cuts, names, trims, ages))


# --- examples -----------------------------------------------------------------------------------------------


@pytest.fixture
async def story(world, mount):
    """A folder with a file, which were deleted."""
    await keep_history(world)
    (grant,) = await mount.allocate()
    folder = mount.create(1, b"folder", stat.S_IFDIR | 0o755)
    file = mount.create(folder.ino, b"file")
    await mount.do(
        folder, file, mount.write(file.ino, grant, 500), Setxattr(file.ino, b"user.a", b"x", 0, NOW_NS),
        receipts=mount.receipts(grant, 500),
    )  # fmt: skip
    await mount.do(
        Unlink(folder.ino, b"file", file.ino, False, NOW_NS), Rmdir(1, b"folder", folder.ino, False, NOW_NS)
    )
    return mount, folder.ino, file.ino


@pytest.mark.anyio
async def test_a_deleted_file_comes_back_with_its_contents_and_attributes(world, story):
    mount, _, file = story
    again = mount.create(1, b"again", like=at_moment(file, DELETED))
    assert (await mount.do(again)).refused_message == ""
    async with world.database.connection() as connection:
        rows = await stored(connection, 1)
    assert rows.inodes[again.ino].size == 500
    assert rows.attributes[again.ino] == {b"user.a": b"x"}
    assert rows.content[again.ino][0][0].length == 500
    assert (
        await world.value("select live_bytes from meta.chunks where live_bytes > 0") == 1000
    )  # once in the past


@pytest.mark.anyio
async def test_a_deleted_file_that_is_still_open_comes_back_with_its_contents(world, mount):
    await keep_history(world)
    (grant,) = await mount.allocate()
    file = mount.create(1, b"open")
    await mount.do(file, mount.write(file.ino, grant, 500), receipts=mount.receipts(grant, 500))
    await mount.do(Unlink(1, b"open", file.ino, True, NOW_NS))
    again = mount.create(1, b"again", like=at_moment(file.ino, DELETED))
    assert (await mount.do(again)).refused_message == ""
    async with world.database.connection() as connection:
        assert (await stored(connection, 1)).content[again.ino][0][0].length == 500


@pytest.mark.anyio
async def test_a_file_that_got_its_name_later_is_in_the_history(world, mount):
    await keep_history(world)
    file = mount.create(0, b"")
    file = Create(1, b"", file.ino, 0, file.mode, 0, 0, NOW_NS)
    await mount.do(file)
    await mount.do(Link(file.ino, 1, b"named", next(mount.ids), NOW_NS))
    await mount.do(Unlink(1, b"named", file.ino, False, NOW_NS))
    rows = "select count(*) from meta.past_inodes where ino = $1 and deleted"
    assert await world.value(rows, file.ino) == 1


@pytest.mark.anyio
async def test_a_file_that_was_emptied_can_be_written_again(world, mount):
    await keep_history(world)
    (grant,) = await mount.allocate()
    file = mount.create(1, b"log")
    await mount.do(file, mount.write(file.ino, grant, 500), receipts=mount.receipts(grant, 500))
    await mount.do(Truncate(file.ino, 0, NOW_NS))
    assert (await mount.do(mount.write(file.ino, grant, 500))).refused_message == ""


@pytest.mark.anyio
async def test_a_copy_of_what_is_not_kept_is_refused(story):
    mount, _, file = story
    reply = await mount.do(mount.create(1, b"x", like=at_moment(file, 4711)))
    assert "not kept any more" in reply.refused_message


@pytest.mark.anyio
async def test_nothing_in_the_past_can_be_changed(world, story):
    mount, folder, file = story
    for op in (
        Unlink(at_moment(folder, DELETED), b"file", file, False, 1),
        Write(at_moment(file, 1), (), 0, 1, 1),
    ):
        assert (await mount.do(op)).refused_message


@pytest.mark.anyio
async def test_a_young_file_without_stored_bytes_is_not_kept(world, mount):
    await keep_history(world)
    await world.sql("update meta.spaces set moment_every_s = 60, revision = revision + 1 returning 1")
    brief = mount.create(1, b"brief")
    brief = Create(1, b"brief", brief.ino, brief.dentry, brief.mode, 0, 0, time.time_ns())
    await mount.do(brief)
    await mount.do(Unlink(1, b"brief", brief.ino, False, NOW_NS))
    assert await world.value("select count(*) from meta.past_dentries") == 0


@pytest.mark.anyio
@pytest.mark.parametrize("together", [True, False])
async def test_a_new_file_that_was_moved_to_the_trash_keeps_its_contents(world, mount, together):
    """The mount deletes a file in two steps, because it may be open."""
    await keep_history(world)
    await world.sql("update meta.spaces set moment_every_s = 60, revision = revision + 1 returning 1")
    (grant,) = await mount.allocate()
    file = mount.create(1, b"new")
    file = Create(1, b"new", file.ino, file.dentry, file.mode, 0, 0, time.time_ns())
    await mount.do(file, mount.write(file.ino, grant, 500), receipts=mount.receipts(grant, 500))
    steps = [Unlink(1, b"new", file.ino, True, NOW_NS, trashed=True), Reap(file.ino)]
    for part in [steps] if together else [steps[:1], steps[1:]]:
        assert (await mount.do(*part)).refused_code == 0
    again = mount.create(1, b"again", like=at_moment(file.ino, DELETED))
    assert (await mount.do(again)).refused_message == ""
    async with world.database.connection() as connection:
        assert (await stored(connection, 1)).content[again.ino][0][0].length == 500
