"""Under a quota, a large history refuses new contents, and never work that is accepted or that brings files back."""

import pytest
from msgspec.structs import replace

from cloudverge_metaserver.access.historylimit import history_use
from cloudverge_metaserver.access.historynotices import quota_notice, quota_problem
from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.database.historysize import estimated_bytes, fullest_histories
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.upkeep.history.measuring import Measuring
from cloudverge_protocol.errors import NoRoom
from cloudverge_protocol.messages import Snapshot, Versions
from cloudverge_protocol.operations import CloneRange
from cloudverge_protocol.retention import POLICY
from tests.metaserver.conftest import NOW_NS, identity, keep_history
from tests.metaserver.upkeep.test_shortage import LARGE, MIB, delete, purge, store_a_file

pytestmark = pytest.mark.anyio

QUOTA = 100 * MIB


async def open_space(world, space=1, **terms):
    mount = await world.open(identity(space, **terms))
    await keep_history(world, space)
    return mount


async def measure(world):
    await Measuring(world.database).run()


async def churn(mount, count):
    files = []
    for _ in range(count):
        files.append(await store_a_file(mount, b"video"))
        await delete(mount, files[-1])
    await measure(mount.world)
    return files


async def is_full(mount):
    return (await mount.world.sessions.renew(mount.who, mount.ref)).is_history_full


async def told(mount, viewer=None):
    async with mount.world.database.connection() as connection:
        use = await history_use(connection, mount.who.space)
    return quota_notice(use, viewer or mount.who), quota_problem(use, viewer or mount.who)


async def test_a_warning_comes_first_then_mounts_must_refuse_until_history_is_purged(world):
    mount = await open_space(world, quota_bytes=QUOTA)
    await churn(mount, 1)
    assert (await is_full(mount), await told(mount)) == (False, ("", ""))
    await churn(mount, 1)
    notice, problem = await told(mount)
    assert ("holds 120 MiB" in notice, problem, await is_full(mount)) == (True, "", False)
    (last,) = await churn(mount, 1)
    notice, problem = await told(mount)
    assert (notice, "holds 180 MiB" in problem, await is_full(mount)) == ("", True, True)
    assert "cv trash --empty" in problem
    assert (await Snapshots(world.database, POLICY).change(mount.who, Snapshot(1))).warning == problem
    assert "180" not in (await told(mount, identity(role="reader")))[1]
    await purge(mount, last)
    assert not await is_full(mount)  # without a new measurement


async def test_a_new_session_knows_at_once_that_the_history_is_full(world):
    mount = await open_space(world, quota_bytes=QUOTA)
    await churn(mount, 3)
    assert (await world.open(mount.who)).opened.is_history_full


async def test_the_spaces_of_an_owner_share_the_limit(world):
    one, other = [await open_space(world, space, owner=1, owner_quota_bytes=QUOTA) for space in (1, 2)]
    await churn(one, 2)
    assert not await is_full(other)
    await churn(other, 1)
    assert [await is_full(one), await is_full(other)] == [True, True]
    async with world.database.connection() as connection:
        assert await fullest_histories(connection, 5) == [(1, 1.8), (2, 1.8)]


async def test_accepted_contents_wait_only_far_above_the_limit_and_restores_and_deletions_never(world):
    mount = await open_space(world, quota_bytes=QUOTA)
    await churn(mount, 7)
    with pytest.raises(NoRoom, match="cv trash --empty"):
        await mount.allocate()
    source = (await PastFiles(world.database, POLICY).versions(mount.who, Versions(1, 1, b"video"))).versions[
        0
    ]
    back = mount.create(1, b"video")
    reply = await mount.do(back, CloneRange(source.inode.ino, 0, LARGE, back.ino, 0, NOW_NS))
    assert (reply.refused_message, reply.used_bytes) == ("", LARGE)
    await delete(mount, back)
    assert await world.value("select count(*) from meta.dentries") == 0


async def test_neither_unused_nor_shared_bytes_of_a_chunk_count(world):
    mount = await open_space(world, quota_bytes=20 * MIB)
    (grant,) = await mount.allocate()
    file, size = mount.create(1, b"database"), 16 * MIB
    receipts = mount.receipts(grant, 60 * MIB)
    await mount.do(file, mount.write(file.ino, grant, size, 40 * MIB), receipts=receipts)
    for number in range(3):
        await Snapshots(world.database, POLICY).change(mount.who, Snapshot(1, 1, b"%d" % number))
        change = mount.write(file.ino, grant, MIB, (56 + number) * MIB)
        await mount.do(replace(change, size=size), receipts=receipts)
    async with world.database.connection() as connection:
        assert await estimated_bytes(connection, 1) > 40 * MIB
    await measure(world)
    assert (await is_full(mount), await told(mount)) == (False, ("", ""))
    async with world.database.connection() as connection:
        assert (await history_use(connection, 1)).size_bytes == 3 * MIB
