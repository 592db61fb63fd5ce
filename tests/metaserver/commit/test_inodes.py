"""Inodes in a BATCH: their ids, versions and extended attributes, orphans, and the quota of inodes."""

import msgspec
import pytest

from cloudverge_protocol.errors import Code
from cloudverge_protocol.messages import Ids, Load
from cloudverge_protocol.operations import Link, Reap, Rename, Setxattr, Unlink
from tests.metaserver.conftest import NOW_NS

pytestmark = pytest.mark.anyio


async def test_ids_that_were_not_given_to_the_session_are_refused(mount):
    op = mount.create(1, b"a")
    outside = mount.opened.first_id + mount.opened.ids
    for wrong in (
        msgspec.structs.replace(op, ino=outside),
        msgspec.structs.replace(op, dentry=outside),
        msgspec.structs.replace(op, ino=5_000_000_000),
    ):
        assert (await mount.do(wrong)).refused_code == Code.INVALID
    assert (await mount.do(op)).refused_code == 0
    link = Link(op.ino, 1, b"b", outside, NOW_NS)
    assert (await mount.do(link)).refused_code == Code.INVALID
    rename = Rename(1, b"a", 1, b"c", op.ino, 0, 0, False, outside, 0, NOW_NS)
    assert (await mount.do(rename)).refused_code == Code.INVALID


async def test_more_ids_can_be_had(mount, world):
    more = await world.sessions.ids(mount.who, Ids(*mount.mine, 100))
    assert more.count == 100
    op = msgspec.structs.replace(mount.create(1, b"a"), ino=more.first + 99)
    assert (await mount.do(op)).refused_code == 0


async def test_an_unlinked_open_file_is_an_orphan_until_it_is_reaped(mount, world):
    file = mount.create(1, b"f")
    await mount.do(file, Unlink(1, b"f", file.ino, True, NOW_NS))
    assert await world.value("select incarnation from meta.orphans") == mount.opened.incarnation
    assert (await mount.do(Reap(file.ino))).refused_code == 0
    assert await world.sql("select 1 from meta.orphans") == []
    assert await world.value("select count(*) from meta.inodes") == 1


async def test_an_orphan_of_another_session_cannot_be_reaped(mount, world, make_identity):
    file = mount.create(1, b"f")
    await mount.do(file, Unlink(1, b"f", file.ino, True, NOW_NS))
    await world.sessions.close(mount.who, mount.ref)
    other = await world.open(make_identity(device=2))
    assert (await other.do(Reap(file.ino))).refused_code == Code.STALE


async def test_the_quota_of_inodes_holds_and_removing_makes_room(world, make_identity):
    mount = await world.open(make_identity(quota_inodes=3))
    first, second = mount.create(1, b"a"), mount.create(1, b"b")
    assert (await mount.do(first, second)).refused_code == 0
    assert (await mount.do(mount.create(1, b"c"))).refused_code == Code.QUOTA
    reply = await mount.do(Unlink(1, b"a", first.ino, False, NOW_NS), mount.create(1, b"c"))
    assert (reply.refused_code, reply.used_inodes) == (0, 3)


async def test_xattrs_are_kept_and_end_with_their_inode(mount, world):
    file = mount.create(1, b"f")
    await mount.do(
        file, Setxattr(file.ino, b"user.a", b"1", 0, NOW_NS), Setxattr(file.ino, b"user.b", b"", 0, NOW_NS)
    )
    loaded = await world.reading.load(mount.who, Load(1, xattrs=(file.ino,)))
    assert dict(loaded.xattrs[0][1]) == {b"user.a": b"1", b"user.b": b""}
    await mount.do(Unlink(1, b"f", file.ino, False, NOW_NS))
    assert await world.value("select count(*) from meta.xattrs") == 0


async def test_versions_are_the_seq_of_the_last_change(mount, world):
    folder = mount.create(1, b"d", 0o40755)
    file = mount.create(folder.ino, b"f")
    await mount.do(folder, file)
    loaded = await world.reading.load(mount.who, Load(1, (1, folder.ino, file.ino), ((folder.ino, b"f"),)))
    assert {inode.ino: inode.version for inode in loaded.inodes} == {1: 1, folder.ino: 2, file.ino: 2}
    assert loaded.dentries[0].version == 2
