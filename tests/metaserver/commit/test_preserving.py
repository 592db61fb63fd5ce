"""An operation can ask that the state which it replaces stays in the history, however young."""

import stat
import time

import pytest
from msgspec.structs import replace

from cloudverge_metaserver.commit import preserving as limits
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.upkeep.history.thinning import Thinning
from cloudverge_protocol.errors import Code
from cloudverge_protocol.messages import Versions
from cloudverge_protocol.operations import Rename, Setattr, Truncate, Unlink, preserving
from cloudverge_protocol.retention import POLICY, retention_of
from tests.metaserver.conftest import NOW_NS, identity, keep_history

pytestmark = pytest.mark.anyio

MOMENTS = "select count(*) from meta.moments"


@pytest.fixture
async def busy(world, mount):
    """A mount of a space whose next moment is not due for an hour."""
    await keep_history(world)
    await world.sql("update meta.spaces set moment_every_s = 3600, moment_due = now() + interval '1 h'")
    return mount


def new_file(mount, name, size):
    made = replace(mount.create(1, name), now_ns=time.time_ns())
    return made, Truncate(made.ino, size, NOW_NS)


def upload_over(mount, old, size):
    made, grown = new_file(mount, b"upload", size)
    moved = Rename(1, b"upload", 1, old.name, made.ino, old.ino, 0, False, next(mount.ids), 0, NOW_NS)
    return made, grown, preserving(moved)


async def commit(mount, *ops):
    """Send what is left again, as a mount does."""
    entries = mount.entries(ops)
    while entries:
        reply = await mount.send(entries)
        assert reply.seqs
        assert reply.refused_message == ""
        entries = entries[len(reply.seqs) :]


async def sizes(world, name, parent=1):
    reply = await PastFiles(world.database, POLICY).versions(identity(), Versions(1, parent, name))
    return [version.inode.size for version in reply.versions]


WAYS = {
    "rename": (lambda mount, old: upload_over(mount, old, 2), [2, 1]),
    "unlink": (lambda mount, old: [preserving(Unlink(1, old.name, old.ino, False, NOW_NS))], [1]),
    "truncate": (lambda mount, old: [preserving(Truncate(old.ino, 2, NOW_NS))], [2, 1]),
    "mark": (lambda mount, old: [preserving(Setattr(old.ino, NOW_NS)), Truncate(old.ino, 2, NOW_NS)], [2, 1]),
}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("together", [True, False])
async def test_a_preserved_state_is_a_version_however_young(world, busy, way, together):
    first = new_file(busy, b"a", 1)
    change, expected = WAYS[way]
    second = change(busy, first[0])
    for ops in [(*first, *second)] if together else [first, second]:
        await commit(busy, *ops)
    await Thinning(world.database, world.servers, POLICY).forget(
        1, retention_of("all=1d"), time.time() + 80_000
    )
    assert await sizes(world, b"a") == expected


async def test_the_owner_sees_what_a_guest_has_replaced(world, busy):
    folder = busy.create(1, b"shared", stat.S_IFDIR | 0o777)
    await commit(busy, folder)
    await world.sessions.close(busy.who, busy.ref)
    guest = await world.open(identity(user=5, device=5, role="editor", grant=7, root=folder.ino))
    first = new_file(guest, b"a", 1)
    await commit(guest, *first, *upload_over(guest, first[0], 2))
    assert await sizes(world, b"a", folder.ino) == [2, 1]


async def test_replacing_many_files_takes_one_moment(world, busy):
    files = [new_file(busy, b"%d" % number, 1) for number in range(20)]
    await commit(busy, *(op for ops in files for op in ops))
    for made, _ in files:
        await commit(busy, *upload_over(busy, made, 2))
    assert await world.value(MOMENTS) == 1
    assert await sizes(world, b"19") == [2, 1]


async def test_replaced_files_stay_when_the_moments_of_a_day_are_used_up(world, busy, monkeypatch):
    monkeypatch.setattr(limits, "MANY", 2)
    ops = new_file(busy, b"a", 1)
    for size in range(2, 8):
        await commit(busy, *ops)
        ops = upload_over(busy, replace(ops[0], name=b"a"), size)
    assert await world.value(MOMENTS) == 2
    assert await sizes(world, b"a") == [6, 5, 4, 3, 2, 1]


async def test_a_change_in_place_is_refused_if_the_state_cannot_be_kept(world, busy, monkeypatch):
    monkeypatch.setattr(limits, "MOST", 1)
    made, grown = new_file(busy, b"a", 1)
    await commit(busy, made, grown, preserving(Truncate(made.ino, 2, NOW_NS)))
    assert (await busy.do(preserving(Truncate(made.ino, 3, NOW_NS)))).refused_code == Code.QUOTA
    assert await sizes(world, b"a") == [2, 1]


async def test_preserving_a_folder_keeps_the_whole_space(world, busy):
    made, grown = new_file(busy, b"a", 1)
    await commit(busy, made, grown, preserving(Truncate(made.ino, 2, NOW_NS)))
    await commit(busy, preserving(Setattr(1, NOW_NS)), Truncate(made.ino, 3, NOW_NS))
    assert await sizes(world, b"a") == [3, 2, 1]


async def test_a_space_without_history_preserves_nothing(world, mount):
    first = new_file(mount, b"a", 1)
    await commit(mount, *first, *upload_over(mount, first[0], 2))
    assert (await sizes(world, b"a"), await world.value(MOMENTS)) == ([2], 0)
