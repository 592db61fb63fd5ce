"""History stays until its retention ends, or its owner removes it."""

import pytest

from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.upkeep.history.purging import Purging
from cloudverge_metaserver.upkeep.history.thinning import TABLES, Thinning
from cloudverge_protocol.ids import CHUNK_BYTES
from cloudverge_protocol.messages import Purge, Retention, Snapshot
from cloudverge_protocol.operations import Unlink
from tests.fixtures.wiring import ignore
from tests.metaserver.conftest import NOW_NS, keep_history

pytestmark = pytest.mark.anyio

PAST_BYTES = "select coalesce(sum(past_bytes), 0) from meta.chunks"
MOMENTS = "select count(*) from meta.moments"
FILE_BYTES = CHUNK_BYTES // 10


@pytest.fixture
async def full(world, mount):
    """A space in which eight files were made and deleted, one each day."""
    await keep_history(world)
    (grant,) = await mount.allocate()
    for number in range(8):
        file = mount.create(1, b"%d" % number)
        start = number * FILE_BYTES
        made = mount.write(file.ino, grant, FILE_BYTES, start)
        await mount.do(file, made, receipts=mount.receipts(grant, start + FILE_BYTES))
        await mount.do(Unlink(1, file.name, file.ino, False, NOW_NS))
    await world.sql("update meta.moments set at = now() - (40 - seq) * interval '12 h' returning 1")
    for table in TABLES:
        await world.sql(
            f"update meta.past_{table} set ended_at = now() - (40 - version) * interval '12 h' returning 1"
        )
    return mount


async def test_within_its_retention_all_of_it_stays(world, full):
    await Thinning(world.database, world.servers, "all=1y,trash=1y").run()
    assert await world.value(PAST_BYTES) == 8 * FILE_BYTES


async def test_a_space_whose_owner_wants_no_history_has_none(world, make_identity, full):
    await Snapshots(world.database, "all=1y").retention(full.who, Retention(1, "none"))
    await Thinning(world.database, world.servers, "all=1y").run()
    assert (await world.value(PAST_BYTES), await world.value(MOMENTS)) == (0, 0)
    await full.do(full.create(1, b"later"))
    assert await world.value(MOMENTS) == 0


async def test_a_snapshot_stays_when_all_others_go(world, full):
    await full.do(full.create(1, b"kept"))
    await Snapshots(world.database, "all=1y").change(full.who, Snapshot(1, 1, b"release"))
    await full.do(Unlink(1, b"kept", (await world.value("select ino from meta.dentries")), False, NOW_NS))
    await Snapshots(world.database, "all=1y").retention(full.who, Retention(1, "all=1h"))
    await world.sql("update meta.moments set at = at - interval '1 y' returning 1")
    await Thinning(world.database, world.servers, "all=1y").run()
    assert await world.value(MOMENTS) == 1
    assert await world.value("select count(*) from meta.past_dentries where name = 'kept'") == 1


async def test_what_is_purged_is_gone_at_once(world, full):
    (ino,) = (await world.sql("select ino from meta.past_dentries where name = '3'"))[0]
    await Purging(world.database, ignore).step(full.who, Purge(1, full.opened.session, (ino,), False))
    assert await world.value(PAST_BYTES) == 7 * FILE_BYTES
    assert await world.value("select count(*) from meta.past_dentries where ino = $1", ino) == 0
    assert await world.value("select count(*) from meta.past_inodes where ino = $1", ino) == 0
