"""Only owners and editors of a space can see its past. For all others, it does not exist."""

import pytest

from cloudverge_auth.tokens import verify_chunk
from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.namespace.changedby import DeviceChanges
from cloudverge_metaserver.namespace.past import History
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.upkeep.history.purging import Purging
from cloudverge_protocol.errors import CloudVergeError, Code
from cloudverge_protocol.messages import (
    ChangedBy,
    Feed,
    Load,
    Moments,
    Purge,
    Retention,
    Snapshot,
    Trash,
    Tree,
    Versions,
)
from cloudverge_protocol.moments import DELETED, at_moment
from cloudverge_protocol.operations import Unlink
from tests.fixtures.wiring import ignore
from tests.metaserver.conftest import NOW_NS, keep_history

pytestmark = pytest.mark.anyio


@pytest.fixture
async def deleted(world, mount) -> int:
    """The number of a file that was deleted."""
    await keep_history(world)
    file = mount.create(1, b"secret")
    await mount.do(file)
    await mount.do(Unlink(1, b"secret", file.ino, False, NOW_NS))
    await world.sql("update meta.oplog set at = at - interval '2 min' returning 1")
    return file.ino


OTHERS = {
    "a reader": {"role": "reader"},
    "a grantee": {"role": "editor", "grant": 7, "root": 1},
    "a machine": {"role": "editor", "grant": 8, "device": 0},
}


def requests(world, ino: int):
    """(handler, request, the same request about something that never existed)."""
    files, never = PastFiles(world.database, "none"), at_moment(ino, 4711)
    return [
        (world.reading.tree, Tree(1, at_moment(1, 1)), Tree(1, never)),
        (world.reading.tree, Tree(1, at_moment(1, DELETED)), Tree(1, never)),
        (
            world.reading.load,
            Load(1, inodes=(at_moment(ino, DELETED), at_moment(1, 1))),
            Load(1, inodes=(never,)),
        ),
        (History(world.database).moments, Moments(1, 1), Tree(1, never)),
        (files.versions, Versions(1, 1, b"secret"), Tree(1, never)),
        (files.trash, Trash(1), Tree(1, never)),
        (DeviceChanges(world.database).find, ChangedBy(1, "", 1e10), Tree(1, never)),
        (Snapshots(world.database, "none").change, Snapshot(1, 1, b"mine"), Tree(1, never)),
        (Snapshots(world.database, "none").retention, Retention(1), Tree(1, never)),
        (Purging(world.database, ignore).step, Purge(1, 1, (ino,), True), Tree(1, never)),
    ]


async def answer(handler, identity, message) -> object:
    try:
        return await handler(identity, message)
    except CloudVergeError as error:
        return error.code


@pytest.mark.parametrize("who", OTHERS)
async def test_for_all_others_the_past_does_not_exist(world, make_identity, deleted, who):
    caller = make_identity(user=5, **OTHERS[who])
    for handler, message, about_nothing in requests(world, deleted):
        expected = await answer(
            world.reading.load if isinstance(message, Load) else world.reading.tree, caller, about_nothing
        )
        assert await answer(handler, caller, message) == expected, message
    assert await answer(world.feeding.feed, caller, Feed(1, 0)) == Code.RESYNC


async def test_owners_and_editors_see_it(world, make_identity, mount, deleted):
    for role in ("owner", "editor"):
        caller = make_identity(user=5, role=role)
        handler, message, _ = requests(world, deleted)[0]
        assert not isinstance(await answer(handler, caller, message), Code)
        for handler, message, _ in requests(world, deleted)[2:6]:
            assert not isinstance(await answer(handler, caller, message), Code), message
        (found,) = (await PastFiles(world.database, "trash=7d").trash(caller, Trash(1))).deleted
        assert (found.name, found.until_s - found.at_s) == (b"secret", 7 * 86_400)
        for folder, count in ((1, 1), (deleted, 0)):
            assert (
                len((await PastFiles(world.database, "none").trash(caller, Trash(1, folder))).deleted)
                == count
            )
    assert (
        await answer(Purging(world.database, ignore).step, caller, Purge(1, 1, (deleted,), False))
        == Code.FORBIDDEN
    )


async def test_the_tickets_of_a_reader_do_not_open_whole_chunks(world, make_identity, mount):
    reader = make_identity(user=5, role="reader")
    desk = world.chunks._desk
    ring = desk.key.ring()
    for identity, right in ((reader, "enter"), (mount.who, "read")):
        text, _ = desk.read(identity, 1, 1, 1e9)
        assert verify_chunk(ring, text, desk._cluster, 1e9).right == right


async def test_a_snapshot_with_a_name_is_listed_although_there_are_many_newer_moments(world, mount):
    await keep_history(world)
    await mount.do(mount.create(1, b"old"))
    await Snapshots(world.database, "none").change(mount.who, Snapshot(1, 1, b"release"))
    await mount.do(mount.create(1, b"new"))
    await world.sql(
        """insert into meta.moments select 1, 1000 + n, 1000 + n, now() from generate_series(1, 20000) n
        returning 1"""
    )
    found = (await History(world.database).moments(mount.who, Moments(1, 1))).moments
    assert [moment.snapshot for moment in found if moment.snapshot] == [b"release"]
    assert [moment.seq for moment in found] == sorted(moment.seq for moment in found)
