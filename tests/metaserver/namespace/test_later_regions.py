"""LOAD tells where sparse files go on, to those who may read their regions."""

import pytest

from cloudverge_metaserver.database.past import moment_now
from cloudverge_metaserver.namespace import singlerows
from cloudverge_protocol.ids import REGION_BYTES, REGION_MAX
from cloudverge_protocol.messages import Load
from cloudverge_protocol.moments import DELETED, at_moment
from cloudverge_protocol.operations import Truncate, Unlink
from tests.metaserver.access.test_subtreesessions import folder, make
from tests.metaserver.commit.test_preserving import commit
from tests.metaserver.conftest import NOW_NS, identity, keep_history

pytestmark = pytest.mark.anyio

REGIONS = (0, 5, 70_000, REGION_MAX)


@pytest.fixture
async def sparse(world, mount):
    """Makes a file with ``REGIONS`` in a folder."""
    await keep_history(world)
    (grant,) = await mount.allocate()
    await mount.do(receipts=mount.receipts(grant, 1000))

    async def made(parent, name=b"disk"):
        ino = await make(mount, parent, name)
        await commit(mount, *(mount.write(ino, grant, 10, 0, each * REGION_BYTES) for each in REGIONS))
        return ino

    return made


async def later(world, who, *regions):
    return (await world.reading.load(who, Load(1, regions=regions, with_later_regions=True))).later_regions


def after_first(*inos):
    return tuple((ino, region) for ino in inos for region in REGIONS[1:])


async def test_each_file_with_more_regions_has_some_in_the_page(world, mount, sparse, monkeypatch):
    monkeypatch.setattr(singlerows, "LATER_REGIONS", 2)
    a, b, c = [await sparse(1, name) for name in (b"a", b"b", b"c")]
    assert await later(world, mount.who, (a, 4), (a, 0)) == ((a, 5), (a, 70_000))
    assert await later(world, mount.who, (a, 70_000), (a, 0)) == ((a, REGION_MAX),)
    assert await later(world, mount.who, (a, 0), (b, 5), (c, 0)) == ((a, 5), (b, 70_000), (c, 5))
    assert await later(world, mount.who, (a, REGION_MAX), (b, 2**63 - 1), (c, -1), (2**64 - 1, 0)) == ()
    assert (await world.reading.load(mount.who, Load(1, regions=((a, 0),)))).later_regions == ()


async def test_a_moment_and_the_trash_have_their_own_regions(world, mount, sparse):
    ino = await sparse(1)
    async with world.database.on_space(1) as connection:
        then = at_moment(ino, await moment_now(connection, 1))
    await commit(mount, Truncate(ino, 6 * REGION_BYTES, NOW_NS))
    assert await later(world, mount.who, (ino, 0), (then, 0)) == ((ino, 5), *after_first(then))
    await commit(mount, Unlink(1, b"disk", ino, False, NOW_NS))
    deleted = at_moment(ino, DELETED)
    assert await later(world, mount.who, (deleted, 0)) == ((deleted, 5),)
    assert not await later(world, identity(role="viewer"), (then, 0), (deleted, 0))


async def test_a_guest_learns_only_the_regions_in_the_shared_folder(
    world, mount, sparse, make_identity, monkeypatch
):
    monkeypatch.setattr(singlerows, "LATER_REGIONS", 100)
    shared = await folder(mount, 1, b"shared")
    guest = make_identity(user=2, device=2, role="editor", grant=7, root=shared, since=1)
    inside, outside = await sparse(shared), await sparse(1)
    assert await later(world, guest, (inside, 0), (outside, 0)) == after_first(inside)
    await commit(
        mount, Unlink(shared, b"disk", inside, False, NOW_NS), Unlink(1, b"disk", outside, False, NOW_NS)
    )
    inside, outside = at_moment(inside, DELETED), at_moment(outside, DELETED)
    assert await later(world, guest, (inside, 0), (outside, 0)) == after_first(inside)
