"""Disks with little room cost only the history whose deletion makes room, and the cluster says what went."""

import stat

import pytest

from cloudverge_auth.mail.health import problems_in
from cloudverge_metaserver.chunks.servers import Heartbeat, Registration
from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.database.earlylosses import AT_RISK, history_problems
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.upkeep.allextents import REGIONS_AT_ONCE
from cloudverge_metaserver.upkeep.history.thinning import TABLES, Thinning
from cloudverge_protocol.messages import Snapshot, Trash, Tree
from cloudverge_protocol.moments import DELETED, at_moment
from cloudverge_protocol.operations import ChunkDone, CloneRange, Rmdir, Unlink
from tests.metaserver.conftest import GIB, NOW_NS, identity, keep_history
from tests.metaserver.upkeep.test_backups import back_up
from tests.metaserver.upkeep.test_cleaning import filled

pytestmark = pytest.mark.anyio

MIB = 1 << 20
LARGE = 60 * MIB
NEEDED = 2 * GIB
FULL = 40 * MIB  # too little for a chunk, but not after a large file is freed


async def open_space(world, space=1):
    mount = await world.open(identity(space))
    await keep_history(world, space)
    return mount


async def store_a_file(mount, name, size):
    for server in mount.world.keys:
        await mount.world.beat(server)
    (grant,) = await mount.allocate()
    file = mount.create(1, name)
    await mount.do(file, mount.write(file.ino, grant, size), receipts=mount.receipts(grant, size))
    await mount.do(ChunkDone(grant.chunk))
    await mount.world.sql(
        "update meta.chunks set state = 2, sealed_length = $2 where chunk = $1", grant.chunk, size
    )
    await mount.world.sql("update meta.replicas set state = 2 where chunk = $1", grant.chunk)
    return file


async def delete_a_file(mount, name, size, snapshot=False):
    file = await store_a_file(mount, name, size)
    if snapshot:
        await Snapshots(mount.world.database, "all=1y").change(mount.who, Snapshot(1, 1, name))
    await mount.do(Unlink(1, name, file.ino, False, NOW_NS))


async def let_pass(world, days):
    columns = [("moments", "at"), ("spaces", "changed_at"), ("early_losses", "deleted_at")]
    for table, column in columns + [(f"past_{table}", "ended_at") for table in TABLES]:
        await world.sql(f"update meta.{table} set {column} = {column} - interval '{days} days'")


async def thin(world, free):
    thinning = Thinning(world.database, world.servers, "all=1y,trash=1y")
    for _ in range(6):
        for server in world.keys:
            await world.servers.beat(server, Heartbeat(free, 100 * GIB, 0, 0, False))
        await thinning.run()


async def trash(world):
    rows = await world.sql("select name from meta.past_dentries where deleted order by name")
    return [row["name"] for row in rows]


async def holds(world):
    rows = await world.sql("select name from meta.backups where keeps_until > clock_timestamp() order by 1")
    return [row["name"] for row in rows]


async def problems(world, space=None):
    async with world.database.connection() as connection:
        return await history_problems(connection, space)


@pytest.mark.parametrize(("free", "size"), [(13 * GIB, 13), (13 * GIB, LARGE), (GIB, 13), (0, 13)])
async def test_the_trash_the_states_and_the_holds_stay_unless_they_make_needed_room(world, free, size):
    await delete_a_file(await open_space(world), b"notes", size)
    await back_up(world, "daily", automatic=True)
    await let_pass(world, 3)
    moments = await world.value("select count(*) from meta.moments")
    await thin(world, free)
    assert await world.value("select count(*) from meta.moments") == moments
    assert (await trash(world), await holds(world), await problems(world)) == ([b"notes"], ["daily"], [])


@pytest.mark.parametrize(("free", "left"), [(0, [b"notes"]), (30 * MIB, [])])
async def test_the_copies_of_history_on_several_full_servers_are_not_added_up(world, free, left):
    await delete_a_file(await open_space(world), b"notes", 40 * MIB)
    assert await world.value("select count(*) from meta.replicas") >= 2
    await let_pass(world, 3)
    await thin(world, free)
    assert await trash(world) == left


@pytest.mark.parametrize(("disk_free", "left"), [(0, []), (50 * GIB, [b"notes"])])
async def test_servers_on_one_disk_share_what_is_freed_unless_each_is_at_its_own_limit(
    world, disk_free, left
):
    await delete_a_file(await open_space(world), b"notes", 40 * MIB)
    await let_pass(world, 3)
    for server in world.keys:
        await world.servers.beat(server, Heartbeat(0, 100 * GIB, 0, 0, True, "sda", disk_free))
    await Thinning(world.database, world.servers, "all=1y,trash=1y").run()
    assert await trash(world) == left


@pytest.mark.parametrize("disk_free", [0, 50 * GIB])
@pytest.mark.parametrize(("over_limit", "left"), [(64 * MIB, []), (125 * MIB, [b"a", b"b"])])
async def test_history_stays_if_the_servers_would_still_be_over_their_own_limits(
    world, disk_free, over_limit, left
):
    mount = await open_space(world)
    for name in (b"a", b"b"):
        await delete_a_file(mount, name, LARGE)
    await let_pass(world, 3)
    for server in world.keys:
        said = Heartbeat(0, 100 * GIB, 0, 0, True, "sda", disk_free, over_limit_bytes=over_limit)
        await world.servers.beat(server, said)
    await Thinning(world.database, world.servers, "all=1y,trash=1y").run()
    assert await trash(world) == left


async def test_a_lowered_limit_counts_before_the_first_heartbeat(world):
    mount = await open_space(world)
    for name in (b"a", b"b"):
        await delete_a_file(mount, name, LARGE)
    await let_pass(world, 3)
    for row in await world.sql(
        "select uuid, host, frame_port, http_url, rack, receipt_key from meta.servers"
    ):
        await world.servers.register(Registration(*row, 10 * GIB, 0, over_limit_bytes=10 * GIB))
    await Thinning(world.database, world.servers, "all=1y,trash=1y").run()
    assert await trash(world) == [b"a", b"b"]


@pytest.mark.parametrize(("second", "left"), [(4 * MIB, []), (MIB, [b"second"])])
async def test_history_goes_if_cleaning_then_frees_it_together_with_bytes_that_were_deleted_before(
    world, second, left
):
    mount, first = await open_space(world), 6 * MIB
    whole = await store_a_file(mount, b"whole", LARGE)
    kept, deleted = mount.create(1, b"kept"), mount.create(1, b"second")
    await mount.do(kept, CloneRange(whole.ino, first + second, LARGE - first - second, kept.ino, 0, NOW_NS))
    await mount.do(deleted, CloneRange(whole.ino, first, second, deleted.ino, 0, NOW_NS))
    await mount.do(Unlink(1, b"whole", whole.ino, False, NOW_NS))
    await world.sql("delete from meta.past_extents")
    await world.sql("delete from meta.past_dentries")
    await world.sql("update meta.chunks set live_bytes = $1, past_bytes = 0", LARGE - first)
    await mount.do(Unlink(1, b"second", deleted.ino, False, NOW_NS))
    await let_pass(world, 3)
    await thin(world, 64 * MIB)
    assert await trash(world) == left


async def test_a_warning_comes_first_and_ends_when_there_is_room_again(world):
    mount = await open_space(world)
    for name in (b"a", b"b"):
        await delete_a_file(mount, name, LARGE)
    await thin(world, 3 * GIB)
    assert (await trash(world), await problems(world)) == ([b"a", b"b"], [AT_RISK])
    await thin(world, 50 * GIB)
    assert await problems(world) == []


async def test_only_as_much_goes_as_is_needed_and_old_history_goes_before_the_last_day_of_any_space(world):
    old, busy = await open_space(world, 1), await open_space(world, 2)
    for name in (b"oldest", b"old"):
        await delete_a_file(old, name, LARGE)
        await let_pass(world, 10)
    for name in (b"today 1", b"today 2", b"today 3"):
        await delete_a_file(busy, name, LARGE)
    await thin(world, NEEDED - MIB)
    assert await trash(world) == [b"old", b"today 1", b"today 2", b"today 3"]


async def test_a_full_disk_takes_the_last_day_but_not_a_small_history_and_says_so_for_three_days(world):
    await delete_a_file(await open_space(world, 1), b"notes", 13)
    await let_pass(world, 10)
    await delete_a_file(await open_space(world, 2), b"film", LARGE)
    await thin(world, FULL)
    assert await trash(world) == [b"notes"]
    await let_pass(world, 2)
    await thin(world, 50 * GIB)
    (problem,) = await problems(world)
    assert "because the disks were full: 2 earlier states and 1 item of the trash in 1 space" in problem
    assert "ends 3 days after" in problem
    assert (await problems(world, 1), await problems(world, 2)) == ([], [problem])
    told = {"problems": [problem], "servers": [], "backup": {"is_set_up": False, "age_s": 0}}
    assert list(problems_in(told, "", 0)) == ["history was deleted early, because the disks were full"]
    await let_pass(world, 1)
    assert await problems(world) == []


@pytest.mark.parametrize("keeper", ["snapshot", "manual backup"])
async def test_history_stays_if_something_else_keeps_its_bytes_anyway(world, keeper):
    await delete_a_file(await open_space(world), b"film", LARGE, snapshot=keeper == "snapshot")
    await back_up(world, "backup", automatic=keeper == "snapshot")
    await let_pass(world, 3)
    await thin(world, FULL)
    assert (await trash(world), await holds(world), await problems(world)) == ([b"film"], ["backup"], [])


async def clone(mount, file, name, size):
    copy = mount.create(1, name)
    await mount.do(copy, CloneRange(file.ino, 0, size, copy.ino, 0, NOW_NS))
    return copy


async def delete_a_kept_file(mount, keeper):
    """Afterwards, the trash has the file "kept", whose deletion would free nothing."""
    file = await store_a_file(mount, b"kept", LARGE)
    if keeper == "snapshot":
        await Snapshots(mount.world.database, "all=1y").change(mount.who, Snapshot(1, 1, b"named"))
    elif keeper == "manual backup":
        await back_up(mount.world, "manual")
    elif keeper == "clone":
        await clone(mount, file, b"copy", LARGE)
    elif keeper == "clone of nearly all":
        await clone(mount, file, b"copy", LARGE - MIB)
    await mount.do(Unlink(1, b"kept", file.ino, False, NOW_NS))


async def states_with(world, name):
    return await world.value(
        """select count(*) from meta.moments m join meta.past_dentries d using (space)
            where d.name = $1 and m.seq >= d.version and m.seq < d.until""",
        name,
    )


@pytest.mark.parametrize("keeper", ["snapshot", "manual backup", "clone", "clone of nearly all"])
@pytest.mark.parametrize("days", [0, 3])
async def test_a_full_disk_takes_only_the_history_that_frees_bytes(world, keeper, days):
    mount = await open_space(world)
    await delete_a_kept_file(mount, keeper)
    await let_pass(world, days)
    await delete_a_file(mount, b"film", LARGE)
    states = await states_with(world, b"kept")
    await thin(world, FULL)
    assert await trash(world) == [b"kept"]
    assert await states_with(world, b"kept") == states > 0
    assert await world.value("select count(*) from meta.chunks where live_bytes = 0") == 1
    (problem,) = await problems(world)
    assert "1 item of the trash" in problem


async def test_a_deleted_folder_tells_how_many_of_its_files_went_and_shows_no_older_file_instead(world):
    mount = await open_space(world)
    folder = mount.create(1, b"d", stat.S_IFDIR | 0o755)
    await mount.do(folder)
    for name, size in ((b"film", 0), (b"notes", 0), (b"film", LARGE)):
        file = mount.create(folder.ino, name)
        await mount.do(file)
        if size:
            source = await store_a_file(mount, b"source", size)
            await mount.do(CloneRange(source.ino, 0, size, file.ino, 0, NOW_NS))
            await mount.do(Unlink(1, b"source", source.ino, False, NOW_NS))
        await mount.do(Unlink(folder.ino, name, file.ino, False, NOW_NS))
    await mount.do(Rmdir(1, b"d", folder.ino, False, NOW_NS))
    past, below = PastFiles(world.database, "all=1y"), Trash(1, folder.ino, links=True)
    assert not (await past.trash(mount.who, below)).missing
    await thin(world, FULL)
    assert [each.name for each in (await past.trash(mount.who, Trash(1))).deleted] == [b"d"]
    tree = await world.reading.tree(mount.who, Tree(1, at_moment(folder.ino, DELETED)))
    assert [each.name for each in tree.folders[0].dentries] == [b"notes"]
    assert [each.name for each in tree.missing] == [b"film"]
    reply = await past.trash(mount.who, below)
    assert reply.missing == 1


async def test_deleted_clones_of_a_present_file_push_no_history_out_of_the_quota(world):
    mount = await open_space(world)
    await delete_a_file(mount, b"notes", MIB)
    file = await store_a_file(mount, b"present", 8 * MIB)
    await world.sql("update meta.chunks set sealed_length = $1", LARGE)  # other files have left these chunks
    for name in (b"a", b"b", b"c"):
        await mount.do(Unlink(1, name, (await clone(mount, file, name, 8 * MIB)).ino, False, NOW_NS))
    await world.sql("update meta.spaces set quota_bytes = $1", 20 * MIB)
    await let_pass(world, 3)
    await thin(world, 50 * GIB)
    assert (await trash(world), await problems(world, 1)) == ([b"a", b"b", b"c", b"notes"], [])


@pytest.mark.parametrize("keeper", ["snapshot", "clone"])
async def test_the_quota_takes_only_the_history_that_frees_bytes(world, keeper):
    mount = await open_space(world)
    await delete_a_kept_file(mount, keeper)
    await let_pass(world, 30)
    states = await states_with(world, b"kept")
    await delete_a_file(mount, b"film", LARGE)
    await world.sql("update meta.spaces set quota_bytes = $1", LARGE)
    await let_pass(world, 3)
    await thin(world, 50 * GIB)
    assert await trash(world) == [b"kept"]
    assert await states_with(world, b"kept") == states > 0
    (problem,) = await problems(world, 1)
    assert "1 item of the trash" in problem


async def test_history_gives_way_once_its_snapshot_is_deleted(world):
    await delete_a_kept_file(await open_space(world), "snapshot")
    thinning = Thinning(world.database, world.servers, "all=1y,trash=1y")
    for left in ([b"kept"], []):
        for server in world.keys:
            await world.servers.beat(server, Heartbeat(FULL, 100 * GIB, 0, 0, False))
        await thinning.run()
        assert await trash(world) == left
        await world.sql("delete from meta.snapshots")


@pytest.mark.parametrize(("free", "left"), [(NEEDED - MIB, [b"first", b"second"]), (0, [])])
async def test_trash_entries_with_the_same_bytes_go_together_or_not_at_all(world, free, left):
    mount = await open_space(world)
    first = await store_a_file(mount, b"first", LARGE)
    second = await clone(mount, first, b"second", LARGE)
    await mount.do(Unlink(1, b"first", first.ino, False, NOW_NS))
    await delete_a_file(mount, b"film", LARGE)
    await mount.do(Unlink(1, b"second", second.ino, False, NOW_NS))
    await thin(world, free)
    assert await trash(world) == left
    assert await world.value("select count(*) from meta.chunks where live_bytes > 0") == bool(left)


async def test_more_files_give_way_than_one_query_reads(world):
    mount, size = await open_space(world), 48 * 1024
    whole = await store_a_file(mount, b"whole", LARGE)
    files = [mount.create(1, b"%d" % number) for number in range(REGIONS_AT_ONCE + 50)]
    await mount.do(*files)
    await mount.do(
        *(CloneRange(whole.ino, n * size, size, each.ino, 0, NOW_NS) for n, each in enumerate(files))
    )
    await mount.do(*(Unlink(1, each.name, each.ino, False, NOW_NS) for each in (whole, *files[1:])))
    await thin(world, 10 * MIB)
    assert await trash(world) == []
    assert await world.value("select live_bytes from meta.chunks") == size


async def test_only_the_daily_backups_that_hold_the_deleted_history_lose_their_holds(world):
    await back_up(world, "before", automatic=True)
    await delete_a_file(await open_space(world), b"film", LARGE)
    await back_up(world, "after", automatic=True)
    await thin(world, FULL)
    assert (await trash(world), await holds(world)) == ([], ["before"])
    (problem,) = await problems(world)
    assert "the contents of deleted files in 1 metadata backup" in problem


async def test_a_space_is_told_when_its_quota_has_ended_history(world):
    await delete_a_file(await open_space(world), b"film", LARGE)
    await world.sql("update meta.spaces set quota_bytes = $1", LARGE)
    await let_pass(world, 3)
    await thin(world, 50 * GIB)
    (problem,) = await problems(world, 1)
    assert "because it took too much of the quota" in problem
    assert "1 item of the trash" in problem
    assert (await trash(world), await problems(world)) == ([], [])


async def test_one_full_server_costs_no_history_while_a_server_with_room_restarts(world):
    await delete_a_file(await open_space(world), b"film", LARGE)
    full, other = world.keys
    away = await world.add_server()
    world.database.steady_since_s -= 3600
    await world.sql("update meta.servers set last_seen = now() - interval '1 min' where server = $1", away)
    thinning = Thinning(world.database, world.servers, "all=1y,trash=1y")
    for free, left in ((50 * GIB, [b"film"]), (0, [])):
        await world.servers.beat(full, Heartbeat(GIB, 100 * GIB, 0, 0, False))
        await world.servers.beat(other, Heartbeat(free, 100 * GIB, 0, 0, False))
        await thinning.run()
        assert await trash(world) == left


async def test_history_gives_way_once_the_only_other_server_is_lost(world):
    await delete_a_file(await open_space(world), b"film", LARGE)
    await world.sql("update meta.spaces set replicas = 1")
    world.database.steady_since_s -= 3600
    _, lost = world.keys
    await world.sql("update meta.servers set free_bytes = $1", GIB // 4)
    await world.sql("update meta.servers set last_seen = now() - interval '1 h' where server = $1", lost)
    await Thinning(world.database, world.servers, "all=1y,trash=1y").run()
    assert await trash(world) == []


RELEASED = {
    "a dead chunk": ["update meta.chunks set live_bytes = 0 where chunk = $1"],
    "doomed replicas": ["update meta.replicas set state = 6 where chunk = $1"],
    "pages to be found": ["update meta.chunks set live_bytes = 4096 where chunk = $1"],
    "pages to be freed": [
        "update meta.chunks set live_bytes = 4096, kept_bytes = 4096 where chunk = $1",
        "insert into meta.unused_pages (chunk, found_at, pages) values ($1, now(), '')",
    ],
}


async def release(world, kind):
    """The trash has a film, and the bytes of another file are on their way out. Returns the chunk of these."""
    mount = await open_space(world)
    await delete_a_file(mount, b"film", LARGE)
    chunk, _ = await filled(mount, [LARGE])
    for statement in RELEASED[kind]:
        await world.sql(statement, chunk)
    return chunk


@pytest.mark.parametrize("kind", RELEASED)
async def test_no_history_goes_until_released_space_has_been_freed(world, kind):
    chunk = await release(world, kind)
    await thin(world, NEEDED - 100 * MIB)
    assert (await trash(world), await problems(world)) == ([b"film"], [AT_RISK])
    await world.sql("delete from meta.replicas where chunk = $1", chunk)
    await thin(world, NEEDED - 100 * MIB)
    assert await trash(world) == []


@pytest.mark.parametrize("kind", ["pages to be found", "pages to be freed"])
async def test_history_does_not_wait_for_the_cleaning_of_damaged_replicas(world, kind):
    await world.sql("update meta.replicas set state = 4 where chunk = $1", await release(world, kind))
    await thin(world, NEEDED - 100 * MIB)
    assert await trash(world) == []
