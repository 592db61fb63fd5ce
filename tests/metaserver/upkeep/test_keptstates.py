"""Idle times, quotas, new policies and an emptied trash delete no more of the history than they promise."""

import itertools
import stat
import time

import pytest

from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.database.keptstates import cluster_losses
from cloudverge_metaserver.database.past import enter
from cloudverge_metaserver.database.restoring import URGENT_WAIT_MAX_S, WAIT_MAX_S, RunningRestores
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.upkeep.history.purging import Purging
from cloudverge_metaserver.upkeep.history.thinning import TABLES, Thinning
from cloudverge_metaserver.upkeep.orphans import Reaper
from cloudverge_protocol.ids import PAGE_BYTES
from cloudverge_protocol.messages import Purge, Retention, Snapshot, Trash, Versions
from cloudverge_protocol.moments import MOMENT_MAX
from cloudverge_protocol.operations import CloneRange, Rename, Rmdir, Truncate, Unlink
from cloudverge_protocol.retention import POLICY, retention_of
from tests.fixtures.wiring import ignore
from tests.metaserver.commit.test_equivalence import stored
from tests.metaserver.commit.test_preserving import commit, sizes
from tests.metaserver.conftest import NOW_NS, keep_history

pytestmark = pytest.mark.anyio


@pytest.fixture
async def save(world, mount):
    """Overwrites the file "a" with new bytes, once for each size, and returns its inode."""
    await keep_history(world)
    (grant,) = await mount.allocate()
    file, starts = mount.create(1, b"a"), itertools.count(0, PAGE_BYTES)
    await mount.do(file, receipts=mount.receipts(grant, 100_000))

    async def overwrite(*lengths):
        for length in lengths:
            await commit(mount, mount.write(file.ino, grant, length, next(starts)))
        return file.ino

    return overwrite


async def let_pass(world, interval):
    columns = [("moments", "at"), ("spaces", "changed_at"), ("spaces", "copied_back_at")]
    for table, column in columns + [(f"past_{table}", "ended_at") for table in TABLES]:
        await world.sql(f"update meta.{table} set {column} = {column} - interval '{interval}'")


async def thin(world, policy=POLICY):
    thinning = Thinning(world.database, world.servers, policy)
    for _ in range(12):
        await thinning.run()


async def trash(world, mount):
    return [
        each.name for each in (await PastFiles(world.database, POLICY).trash(mount.who, Trash(1))).deleted
    ]


@pytest.mark.parametrize("idle", ["3 days", "500 days"])
@pytest.mark.parametrize("was_recorded", [True, False])
async def test_the_state_before_an_accident_stays_for_a_day_after_any_idle_time(
    world, mount, save, idle, was_recorded
):
    await save(1, 2)
    for remove in (False, True) if was_recorded else ():
        await Snapshots(world.database, POLICY).change(mount.who, Snapshot(1, 1, b"s", remove))
    await let_pass(world, idle)
    await thin(world, "all=1d")
    await save(3, 4, 5)
    await let_pass(world, "23 hours")
    await thin(world, "all=1d")
    assert await sizes(world, b"a") == [5, 4, 3, 2]
    await let_pass(world, "2 hours")
    await thin(world, "all=1d")
    assert await sizes(world, b"a") == [5, 4]


async def test_no_state_is_left_out_when_the_numbers_begin_again(world, save):
    await save(1, 2)
    await world.sql("update meta.spaces set moment_number = $1, revision = revision + 1", MOMENT_MAX)
    await save(3, 4)
    assert await sizes(world, b"a") == [4, 3, 2, 1, 0]
    assert await world.value("select moment_number from meta.spaces") == 5


async def test_a_restore_near_the_quota_keeps_its_source_and_what_it_replaced(world, mount, save):
    await world.sql("update meta.spaces set quota_bytes = 1000")
    ino = await save(400, 990)
    await let_pass(world, "3 days")
    source = (await PastFiles(world.database, POLICY).versions(mount.who, Versions(1, 1, b"a"))).versions[1]
    await commit(
        mount, Truncate(ino, 0, NOW_NS, preserve=True), CloneRange(source.inode.ino, 0, 400, ino, 0, 5)
    )
    await let_pass(world, "1 hour")
    await thin(world, "all=1y")
    assert await sizes(world, b"a") == [400, 990, 400, 0]


@pytest.mark.parametrize("sign", ["announcement", "copy"])
@pytest.mark.parametrize("quota_bytes", [0, 100])
async def test_no_state_and_nothing_in_the_trash_ends_while_a_restore_runs(
    world, mount, save, sign, quota_bytes
):
    files = PastFiles(world.database, POLICY)
    await commit(mount, Unlink(1, b"a", await save(1, 900, 3), False, NOW_NS))
    await mount.do(mount.create(1, b"later"))
    await world.sql("update meta.spaces set quota_bytes = $1", quota_bytes)
    await let_pass(world, "8 days")
    deleted, _, oldest, _ = (await files.versions(mount.who, Versions(1, 1, b"a"))).versions
    if sign == "copy":
        await commit(mount, mount.create(1, b"first", like=oldest.inode.ino))
    else:
        await files.versions(mount.who, Versions(1, 1, b"", restoring=True))
    await thin(world, "all=1d,trash=7d")
    for name, source in ((b"old", oldest), (b"deleted", deleted)):
        assert (await mount.do(mount.create(1, name, like=source.inode.ino))).refused_message == ""
    await let_pass(world, "2 days")
    await thin(world, "all=1d,trash=7d")
    assert (await files.versions(mount.who, Versions(1, 1, b"a"))).versions == ()


@pytest.mark.parametrize(("is_urgent", "limit_s"), [(False, WAIT_MAX_S), (True, URGENT_WAIT_MAX_S)])
async def test_endless_restores_and_a_wrong_date_do_not_stop_thinning(world, mount, is_urgent, limit_s):
    now_s = 0.0
    restores = RunningRestores(lambda: now_s)

    async def is_held():
        async with world.database.on_space(1) as connection:
            return await restores.hold(connection, 1, is_urgent=is_urgent)

    await PastFiles(world.database, POLICY).versions(mount.who, Versions(1, 1, b"", restoring=True))
    assert await is_held()
    now_s += limit_s
    assert [await is_held(), await is_held()] == [False, True]
    await let_pass(world, "-1 year")
    assert not await is_held()


async def test_a_new_policy_says_what_it_deletes_and_leaves_the_other_rules(world, mount, save):
    await commit(mount, Unlink(1, b"a", await save(1, 2, 3), False, NOW_NS))
    await let_pass(world, "2 hours")
    default = "all=1h,trash=1h"

    async def change(text, dry_run=False):
        reply = await Snapshots(world.database, default).retention(mount.who, Retention(1, text, dry_run))
        return reply.policy, reply.lost_states, reply.lost_trash

    async with world.database.connection() as connection:
        assert await cluster_losses(connection, POLICY, default, time.time()) == (4, 1)
    assert await change("all=1d") == ("all=1d,trash=1h", 0, 0)
    assert await change("trash=99999y") == ("all=1d,trash=99999y", 0, 0)
    assert await change("none", dry_run=True) == ("none", 5, 1)
    await thin(world, default)
    assert await sizes(world, b"a") == [3, 2, 1, 0]
    assert await change("default") == (default, 4, 1)
    await thin(world, default)
    assert (await world.value("select count(*) from meta.moments"), await trash(world, mount)) == (1, [])


async def in_snapshot(world):
    async with world.database.transaction() as connection:
        number = await connection.fetchval("select number from meta.snapshots")
        return await stored(await enter(connection, 1, number), 1)


@pytest.mark.parametrize("flag", [False, True])
@pytest.mark.parametrize("later", [(), (3,)])
async def test_only_a_purge_changes_a_snapshot_and_emptying_the_trash_does_not(
    world, mount, save, flag, later
):
    ino = await save(1, 2)
    await Snapshots(world.database, POLICY).change(mount.who, Snapshot(1, 1, b"s"))
    before = await in_snapshot(world)
    await commit(mount, Unlink(1, b"a", await save(*later), False, NOW_NS))
    request = Purge(1, mount.opened.session, (ino,), flag, from_snapshots=flag)
    for _ in range(2):
        await Purging(world.database, ignore).step(mount.who, request)
    assert await trash(world, mount) == []
    assert (await in_snapshot(world) == before) == (not flag)
    assert await world.value("select sum(past_bytes) from meta.chunks") == (0 if flag else 2)


async def test_removing_a_folder_from_the_trash_leaves_a_file_that_was_moved_out_of_it(world, mount, save):
    folder = mount.create(1, b"d", stat.S_IFDIR | 0o755)
    file = mount.create(folder.ino, b"f")
    await commit(mount, folder, file)
    await commit(mount, Rename(folder.ino, b"f", 1, b"f", file.ino, 0, 0, False, next(mount.ids), 0, NOW_NS))
    await commit(mount, Unlink(1, b"f", file.ino, False, NOW_NS), Rmdir(1, b"d", folder.ino, False, NOW_NS))
    await Purging(world.database, ignore).step(
        mount.who, Purge(1, mount.opened.session, (folder.ino,), False)
    )
    assert await trash(world, mount) == [b"f"]


@pytest.mark.parametrize(("days", "is_kept"), [(8, True), (360, True), (370, False)])
async def test_uploaded_bytes_wait_a_year_for_a_device_that_is_away(world, mount, days, is_kept):
    await mount.allocate()
    await world.open(mount.who, mount.cache_id)
    await world.sql("update meta.chunks set state = 2, sealed_length = 500")
    await world.sql("update meta.incarnations set fenced_at = fenced_at - $1 * interval '1 day'", days)
    await Reaper(world.database).run()
    assert await world.value("select pinned_by is not null from meta.chunks") == is_kept


async def test_after_the_last_state_was_removed_the_next_change_records_one_at_once(world, mount, save):
    ino = await save(900, 901)
    await world.sql("update meta.spaces set moment_due = now() + interval '1 hour'")
    thinning = Thinning(world.database, world.servers, POLICY)
    await thinning.forget(1, retention_of("none"), time.time())
    await mount.do(Truncate(ino, 5, NOW_NS))
    assert 901 in await sizes(world, b"a")
