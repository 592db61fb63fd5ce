"""Each listed version, and each item of the trash, is one exact state."""

import stat

import pytest

from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.upkeep.history.purging import Purging
from cloudverge_protocol.messages import Load, Purge, Trash, Tree, Versions
from cloudverge_protocol.moments import DELETED, at_moment
from cloudverge_protocol.operations import Link, Reap, Rename, Rmdir, Setattr, Setxattr, Truncate, Unlink
from cloudverge_protocol.retention import POLICY
from tests.fixtures.wiring import ignore
from tests.metaserver.commit.test_preserving import commit, sizes
from tests.metaserver.conftest import NOW_NS, identity, keep_history
from tests.metaserver.upkeep.test_keptstates import trash

pytestmark = pytest.mark.anyio


@pytest.fixture
async def grant(world, mount):
    await keep_history(world)
    (granted,) = await mount.allocate()
    await mount.do(receipts=mount.receipts(granted, 1000))
    return granted


@pytest.fixture
async def ino(mount, grant):
    file = mount.create(1, b"a")
    await commit(mount, file, mount.write(file.ino, grant, 10))
    return file.ino


async def pieces(world, mount, number):
    reply = await world.reading.load(mount.who, Load(1, regions=((number, 0),)))
    return [(each.chunk_offset, each.length) for _, _, extents in reply.regions for each in extents]


async def test_states_with_one_size_and_mtime_are_versions_of_their_own(world, mount, grant, ino):
    for op in (
        mount.write(ino, grant, 10, 100),
        Setattr(ino, NOW_NS, atime_ns=5),
        Setattr(ino, NOW_NS, mode=0o600),
        Setxattr(ino, b"user.a", b"x", 0, NOW_NS),
    ):
        await commit(mount, op)
    found = (await PastFiles(world.database, POLICY).versions(mount.who, Versions(1, 1, b"a"))).versions
    assert [stat.S_IMODE(each.inode.mode) for each in found] == [0o600, 0o600, 0o644, 0o644]
    assert [await pieces(world, mount, each.inode.ino) for each in found[2:]] == [[(100, 10)], [(0, 10)]]
    assert [each.at_s for each in found] == sorted({each.at_s for each in found}, reverse=True)


async def test_what_a_file_was_under_another_name_is_no_version_of_this_name(world, mount, ino):
    moved = Rename(1, b"a", 1, b"b", ino, 0, 0, False, next(mount.ids), 0, NOW_NS)
    await commit(mount, Truncate(ino, 20, NOW_NS), moved, Setattr(ino, NOW_NS, mode=0o600))
    assert (await sizes(world, b"a"), await sizes(world, b"b")) == ([10], [20])


@pytest.mark.parametrize("is_remembered", [True, False])
async def test_writing_to_a_deleted_file_does_not_change_it_in_the_trash(
    world, mount, grant, ino, is_remembered
):
    await commit(mount, Unlink(1, b"a", ino, True, NOW_NS))
    for op in (Truncate(ino, 0, NOW_NS), mount.write(ino, grant, 50, 100), Reap(ino)):
        if not is_remembered:
            await world.sql("update meta.spaces set revision = revision + 1")
        await commit(mount, op)
        assert await pieces(world, mount, at_moment(ino, DELETED)) == [(0, 10)]


@pytest.mark.parametrize(
    ("change", "for_owner", "for_guest"),
    [("none", False, False), ("replaces", True, True), ("leaves", False, True), ("is hidden", False, True)],
)
async def test_a_guest_learns_only_of_names_inside_that_a_file_is_still_itself(
    world, mount, change, for_owner, for_guest
):
    await keep_history(world)
    top = mount.create(1, b"top", stat.S_IFDIR | 0o755)
    file, other = mount.create(top.ino, b"a"), mount.create(top.ino, b"pub")
    await commit(mount, top, file, other, Link(file.ino, top.ino, b"b", next(mount.ids), NOW_NS))
    await commit(mount, Truncate(file.ino, 5, NOW_NS))
    past = PastFiles(world.database, POLICY)
    state = (await past.versions(mount.who, Versions(1, top.ino, b"b"))).versions[-1].inode.ino
    if change in ("replaces", "leaves"):
        to, target = (top.ino, other.ino) if change == "replaces" else (1, 0)
        await commit(
            mount, Rename(top.ino, b"a", to, b"pub", file.ino, target, 0, False, next(mount.ids), 0, NOW_NS)
        )
    since = await world.value("select extract(epoch from clock_timestamp())::float8")
    guest = identity(1, 2, 3, "editor", grant=7, root=top.ino, since=since if change == "is hidden" else 1)
    asked = Versions(1, 1, b"", state=state)
    assert [(await past.versions(who, asked)).has_other_item for who in (mount.who, guest)] == [
        for_owner,
        for_guest,
    ]


@pytest.fixture
async def folder(mount, ino):
    """A folder that was deleted step by step. It had two more names of the file "a"."""
    made = mount.create(1, b"d", stat.S_IFDIR | 0o755)
    await commit(mount, made, *(Link(ino, made.ino, name, next(mount.ids), NOW_NS) for name in (b"x", b"y")))
    for name in (b"x", b"y"):
        await commit(mount, Unlink(made.ino, name, ino, False, NOW_NS + 1))
    await commit(mount, Rmdir(1, b"d", made.ino, False, NOW_NS + 1))
    return made.ino


async def test_a_deleted_folder_has_its_mtime_and_all_names_of_a_file(world, mount, ino, folder):
    await commit(mount, Unlink(1, b"a", ino, False, NOW_NS))
    reply = await world.reading.tree(mount.who, Tree(1, at_moment(folder, DELETED)))
    assert [each.name for each in reply.folders[0].dentries] == [b"x", b"y"]
    assert [(each.mtime_ns, each.entries) for each in reply.inodes if each.is_dir] == [(NOW_NS, 2)]


async def test_the_trash_knows_the_names_of_files_that_exist_elsewhere(world, mount, ino, folder):
    reply = await PastFiles(world.database, POLICY).trash(mount.who, Trash(1, folder, links=True))
    assert sorted(reply.links) == [(folder, b"x", ino), (folder, b"y", ino)]
    assert await trash(world, mount) == [b"d"]


async def test_removing_a_folder_from_the_trash_leaves_other_names_of_its_files(world, mount, ino, folder):
    await commit(mount, Unlink(1, b"a", ino, False, NOW_NS))
    await Purging(world.database, ignore).step(mount.who, Purge(1, mount.opened.session, (folder,), False))
    assert await trash(world, mount) == [b"a"]
    assert await pieces(world, mount, at_moment(ino, DELETED)) == [(0, 10)]
