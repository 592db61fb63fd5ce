"""Full disks cost no history. People are told how much it holds, and what they delete comes free."""

import pytest

from cloudverge_auth.mail.health import problems_in
from cloudverge_metaserver.access.tickets import TicketDesk
from cloudverge_metaserver.chunks.placement import ServerState
from cloudverge_metaserver.chunks.servers import Heartbeat
from cloudverge_metaserver.chunks.shortage import Disk, Shortage, shortage_of
from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.database.historysize import estimated_bytes
from cloudverge_metaserver.upkeep.backupholds import PAUSE_S, BackupHolds
from cloudverge_metaserver.upkeep.deadchunks import Deletion
from cloudverge_metaserver.upkeep.history.purging import Purging
from cloudverge_metaserver.upkeep.history.sizenotices import low_disks_problem
from cloudverge_metaserver.upkeep.history.thinning import Thinning
from cloudverge_protocol.messages import Purge, Retention, Snapshot
from cloudverge_protocol.operations import ChunkDone, CloneRange, Unlink
from cloudverge_protocol.retention import POLICY
from tests.fixtures.wiring import ignore
from tests.metaserver.conftest import GIB, NOW_NS, identity, keep_history
from tests.metaserver.upkeep.test_backups import Obedient, back_up

pytestmark = pytest.mark.anyio

MIB = 1 << 20
LARGE = 60 * MIB


@pytest.fixture
async def mount(world):
    opened = await world.open()
    await keep_history(world)
    return opened


async def store_a_file(mount, name, size=LARGE):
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


async def delete(mount, file):
    await mount.do(Unlink(1, file.name, file.ino, False, NOW_NS))


async def purge(mount, file):
    await Purging(mount.world.database, ignore).step(
        mount.who, Purge(1, mount.opened.session, (file.ino,), True)
    )


async def leave_free(world, free_bytes):
    for server in world.keys:
        await world.servers.beat(server, Heartbeat(free_bytes, 100 * GIB, 0, 0, False))


async def holds(world):
    rows = await world.sql("select name from meta.backups where keeps_until > clock_timestamp() order by 1")
    return [row["name"] for row in rows]


@pytest.mark.parametrize(("free", "quota"), [(GIB, 0), (40 * MIB, 0), (50 * GIB, MIB)])
async def test_neither_a_full_disk_nor_a_quota_ends_history(world, mount, free, quota):
    await delete(mount, await store_a_file(mount, b"video"))
    await back_up(world, "daily", automatic=True)
    await world.sql("update meta.spaces set quota_bytes = $1", quota)
    moments = await world.value("select count(*) from meta.moments")
    await leave_free(world, free)
    thinning = Thinning(world.database, world.servers, POLICY)
    for _ in range(6):
        await thinning.run()
    assert await world.value("select count(*) from meta.moments") == moments
    assert await world.value("select sum(past_bytes) from meta.chunks") == LARGE
    assert await holds(world) == ["daily"]


async def test_a_warning_names_the_size_and_the_command_well_before_the_disks_are_full(world, mount):
    files = [await store_a_file(mount, b"%d" % number) for number in range(8)]
    for file in files:
        await delete(mount, file)

    async def warning(viewer):
        return await low_disks_problem(world.database, world.servers, viewer)

    await leave_free(world, 11 * GIB)
    assert await warning(None) == ""
    await leave_free(world, 9 * GIB)
    for viewer in (None, mount.who):
        assert "holds 480 MiB" in await warning(viewer)
        assert "cv trash --empty" in await warning(viewer)
    assert await warning(identity(space=2)) == await warning(identity(role="reader")) == ""
    told = {"problems": [await warning(None)], "servers": [], "backup": {"is_set_up": False, "age_s": 0}}
    assert list(problems_in(told, "", 0)) == ["the disks are almost full, and the history of all spaces "]
    for file in files:
        await purge(mount, file)
    assert await warning(None) == ""


async def test_a_deleted_clone_of_a_present_file_holds_nothing(world, mount):
    file, clone = await store_a_file(mount, b"video"), mount.create(1, b"clone")
    await mount.do(clone, CloneRange(file.ino, 0, LARGE, clone.ino, 0, NOW_NS))
    async with world.database.connection() as connection:
        await delete(mount, clone)
        assert await estimated_bytes(connection, 1) == 0
        await delete(mount, file)
        assert await estimated_bytes(connection, 1) == LARGE


@pytest.mark.parametrize("way", ["purge", "retention", "snapshot"])
async def test_what_a_user_deletes_comes_free_at_once_although_a_daily_backup_holds_it(world, mount, way):
    snapshots, file = Snapshots(world.database, POLICY), await store_a_file(mount, b"video")
    if way == "snapshot":
        await snapshots.change(mount.who, Snapshot(1, 1, b"s"))
        await snapshots.retention(mount.who, Retention(1, "none"))
    await delete(mount, file)
    await back_up(world, "daily", automatic=True)
    await leave_free(world, 0)
    thinning = Thinning(world.database, world.servers, POLICY)
    deletion = Deletion(
        world.database, world.servers, Obedient(), TicketDesk(world.chunks._desk.key, "c" * 32), 0.0
    )

    async def copies_after_the_jobs():
        await thinning.run()
        await deletion.run()
        return await world.value("select count(*) from meta.replicas")

    assert await copies_after_the_jobs() > 0
    if way == "purge":
        await purge(mount, file)
    elif way == "retention":
        await snapshots.retention(mount.who, Retention(1, "none"))
    else:
        await snapshots.change(mount.who, Snapshot(1, 1, b"s", remove=True))
    assert await copies_after_the_jobs() == 0


async def test_the_oldest_holds_end_first_and_only_as_many_as_are_needed(world, mount):
    for name in ("monday", "tuesday"):
        file = await store_a_file(mount, name.encode())
        await back_up(world, name, automatic=True)
        await delete(mount, file)
        await purge(mount, file)
    await back_up(world, "wednesday", automatic=True)
    await leave_free(world, 2 * GIB - 10 * MIB)
    now_s = 0.0
    job = BackupHolds(world.database, world.servers, lambda: now_s)
    assert [await job.run(), await job.run()] == [True, False]
    assert await holds(world) == ["tuesday", "wednesday"]
    now_s += PAUSE_S
    assert await job.run()
    assert await holds(world) == ["wednesday"]


def disk(free, size, server=1):
    return Disk((ServerState(server, "host", 1, "", free),), size)


@pytest.mark.parametrize(("free", "size"), [(13 * GIB, 100 * GIB), (40 * GIB, 4000 * GIB), (GIB, 2 * GIB)])
def test_a_disk_with_enough_free_bytes_has_no_shortage_at_any_percentage(free, size):
    assert shortage_of([disk(free, size)], 1) is None


def test_the_disk_for_the_last_copy_decides():
    disks = [disk(GIB, 100 * GIB, 1), disk(50 * GIB, 100 * GIB, 2), disk(5 * GIB, 100 * GIB, 3)]
    assert shortage_of(disks, 1) is None
    assert shortage_of(disks, 2) == Shortage(5 * GIB, 2 * GIB, (1, 3))
    assert shortage_of(disks, 3).lacking_bytes == GIB
