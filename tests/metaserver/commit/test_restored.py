"""After a restore, mounts send what they did between the backup and the restore."""

import itertools

import pytest

from cloudverge_metaserver.database.restored import RAISE_COUNTERS
from cloudverge_protocol.errors import Code
from cloudverge_protocol.ids import RESTORE_JUMP
from cloudverge_protocol.messages import Feed
from cloudverge_protocol.operations import Entry

pytestmark = pytest.mark.anyio


async def restore(world):
    """What a server does with a restored database, without the sequences."""
    async with world.database.connection() as connection:
        await connection.execute(RAISE_COUNTERS)
        await connection.execute(
            "select setval('meta.incarnation_ids', last_value + $1) from meta.incarnation_ids", RESTORE_JUMP
        )


async def test_unsent_changes_of_a_lost_incarnation_are_applied_once(world, mount):
    known = await world.value("select last_value from meta.incarnation_ids")
    next_id = await world.value("select next_id from meta.spaces")
    await restore(world)
    again = await world.open(mount.who, mount.cache_id)
    again.ids = itertools.count(next_id + 5)  # given out after the backup
    lost = known + 7  # began after the backup
    entries = [Entry(lost, number, again.create(1, b"%d" % number)) for number in (4, 5)]
    assert len((await again.send(entries)).seqs) == 2
    assert (await again.send(entries)).seqs == (0, 0)


async def test_one_session_cannot_use_up_the_lost_incarnation_of_another(world, mount):
    known = await world.value("select last_value from meta.incarnation_ids")
    await restore(world)
    thief, owner = await world.open(), await world.open(mount.who, mount.cache_id)
    lost = known + 3
    assert (await thief.send([Entry(lost, 900, thief.create(1, b"thief"))])).seqs
    assert (await owner.send([Entry(lost, 1, owner.create(1, b"owner"))])).seqs[0]


async def test_the_incarnations_of_others_and_future_ones_stay_refused(world):
    owner, other = await world.open(), await world.open()
    for incarnation in (owner.opened.incarnation, other.opened.incarnation + RESTORE_JUMP):
        reply = await other.send([Entry(incarnation, 9, other.create(1, b"x"))])
        assert reply.refused_code == Code.FENCED


async def test_the_oplog_tells_no_mount_that_it_knows_everything(world, mount):
    await mount.do(mount.create(1, b"a"))
    await restore(world)
    with pytest.raises(Exception, match="cannot be told"):
        await world.feeding.feed(mount.who, Feed(1, 1))


async def test_the_ids_of_new_names_still_fit_into_the_cookies_of_listings(world, mount):
    await restore(world)
    assert await world.value("select max(next_id) from meta.spaces") < 1 << 43
