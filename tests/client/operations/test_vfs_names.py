"""Names and attributes through the vfs."""

import os
import stat

import pytest
import trio

from cloudverge_client.operations.filesystem import Caller, SetattrRequest
from cloudverge_client.space.startup import OwnerPolicy
from cloudverge_protocol.errors import CloudVergeError, Code
from tests.fixtures.fakespace import assert_same
from tests.fixtures.openfiles import refused

pytestmark = pytest.mark.trio


async def test_dots_lead_to_the_folder_and_its_parent(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    assert (await vfs.lookup(folder.ino, b".")).ino == folder.ino
    assert (await vfs.lookup(folder.ino, b"..")).ino == 1
    assert (await vfs.lookup(1, b"..")).ino == 1


async def test_a_name_may_have_any_bytes_up_to_255(mounts, root) -> None:
    vfs = await mounts.start()
    name = bytes(byte for byte in range(1, 256) if byte != ord("/"))
    await vfs.mkdir(1, name, 0o755, root)
    assert await mounts.names(1) == [b".", b"..", name]
    with refused(Code.NAME_TOO_LONG):
        await vfs.lookup(1, b"x" * 256)
    with refused(Code.NAME_TOO_LONG):
        await vfs.mkdir(1, b"x" * 256, 0o755, root)


async def test_every_kind_of_inode_can_be_made(mounts, root) -> None:
    vfs = await mounts.start()
    for kind in (stat.S_IFREG, stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR, stat.S_IFBLK):
        row = await vfs.mknod(1, b"n%d" % kind, kind | 0o600, 259, root)
        assert stat.S_IFMT(row.mode) == kind
        assert row.rdev == (259 if kind in (stat.S_IFCHR, stat.S_IFBLK) else 0)
    link = await vfs.symlink(1, b"link", b"some/where", root)
    assert await vfs.readlink(link.ino) == b"some/where"
    with refused(Code.INVALID):
        await vfs.readlink(1)
    await mounts.settle()
    assert await assert_same(vfs, mounts.server, mounts.disk) == 7


async def test_an_unlinked_inode_can_be_used_until_the_kernel_forgets_it(mounts, root) -> None:
    vfs = await mounts.start()
    vfs.orphans.kernel_forgets = True
    fifo, replaced = [(await vfs.mknod(1, name, stat.S_IFIFO | 0o600, 0, root)).ino for name in (b"a", b"b")]
    removed_folder, replaced_folder = [(await vfs.mkdir(1, name, 0o700, root)).ino for name in (b"c", b"d")]
    file = (await mounts.file(1, b"file", b"content")).ino
    await vfs.unlink(1, b"a")
    await vfs.rename(1, b"file", 1, b"b", 0)
    await vfs.unlink(1, b"b")
    await vfs.rmdir(1, b"c")
    await vfs.mkdir(1, b"e", 0o755, root)
    await vfs.rename(1, b"e", 1, b"d", 0)
    await mounts.settle()
    gone = (fifo, replaced, removed_folder, replaced_folder, file)
    for ino in gone:
        assert (await vfs.getattr(ino)).nlink == 0
        assert stat.S_IMODE((await vfs.setattr(ino, SetattrRequest(mode=0o640), root)).mode) == 0o640
    opened = await vfs.open(file, os.O_RDONLY, root)
    assert await vfs.read(opened.fh, 0, 100) == b"content"
    await vfs.release(opened.fh)
    assert (await vfs.getattr(file)).size == 7
    await vfs.forget([(ino, 1) for ino in gone])
    for ino in gone:
        with refused(Code.NOT_FOUND):
            await vfs.getattr(ino)
    await mounts.settle()
    assert await assert_same(vfs, mounts.server, mounts.disk) == 2
    assert not mounts.server.rows.orphans


async def test_rename_can_refuse_to_replace_and_can_exchange(mounts, root) -> None:
    vfs = await mounts.start()
    a, b = await mounts.file(1, b"a"), await mounts.file(1, b"b")
    with refused(Code.EXISTS):
        await vfs.rename(1, b"a", 1, b"b", 1)
    await vfs.rename(1, b"a", 1, b"b", 2)
    assert (await vfs.lookup(1, b"a")).ino == b.ino
    assert (await vfs.lookup(1, b"b")).ino == a.ino
    with refused(Code.NOT_FOUND):
        await vfs.rename(1, b"a", 1, b"missing", 2)
    with refused(Code.INVALID):
        await vfs.rename(1, b"a", 1, b"b", 4)


async def test_renaming_one_name_of_a_file_to_another_of_it_does_nothing(mounts) -> None:
    vfs = await mounts.start()
    row = await mounts.file(1, b"a")
    await vfs.link(row.ino, 1, b"b")
    await vfs.rename(1, b"a", 1, b"b", 0)
    assert await mounts.names(1) == [b".", b"..", b"a", b"b"]


async def test_an_unlinked_open_file_lives_until_its_last_release(mounts, root) -> None:
    vfs = await mounts.start()
    row = await mounts.file(1, b"f", b"bytes")
    opened = await vfs.open(row.ino, os.O_RDWR, root)
    await vfs.unlink(1, b"f")
    assert await vfs.read(opened.fh, 0, 10) == b"bytes"
    assert await vfs.write(opened.fh, 5, b" more") == 5
    assert (await vfs.getattr(row.ino)).nlink == 0
    await mounts.settle()
    assert mounts.server.rows.orphans == {row.ino}
    await vfs.release(opened.fh)
    await mounts.settle()
    assert row.ino not in mounts.server.rows.inodes
    with refused(Code.NOT_FOUND):
        await vfs.getattr(row.ino)


async def test_orphans_of_a_killed_mount_end_with_its_incarnation(mounts, root) -> None:
    vfs = await mounts.start()
    row = await mounts.file(1, b"f", b"bytes")
    await vfs.open(row.ino, os.O_RDWR, root)
    await vfs.unlink(1, b"f")
    await mounts.settle()
    await mounts.again()
    await mounts.vfs.shipper.ship_once()
    assert mounts.server.closed == [1]
    assert not mounts.server.rows.orphans


async def test_by_default_everything_is_shown_as_the_mounting_users(mounts, user) -> None:
    vfs = await mounts.start(OwnerPolicy(False, 500, 501))
    row = await mounts.file(1, b"f", caller=Caller(7, 8, 1, 0))
    shown = await vfs.setattr(row.ino, SetattrRequest(uid=9, gid=10), user)
    assert (shown.uid, shown.gid) == (500, 501)
    assert (await vfs.getattr(1)).uid == 500
    await mounts.again(OwnerPolicy(True, 0, 0))
    kept = await mounts.vfs.lookup(1, b"f")
    assert (kept.uid, kept.gid) == (9, 10)


async def test_create_and_replace_are_decided_when_an_attribute_is_set(mounts) -> None:
    vfs = await mounts.start()
    row = await mounts.file(1, b"f")
    await mounts.settle()
    await mounts.again()  # nothing is known of its attributes, so that all who set one have to wait
    vfs, set_by, refusals = mounts.vfs, [], []

    async def attempt(value: bytes, flags: int) -> None:
        try:
            await vfs.setxattr(row.ino, b"user.a", value, flags)
            set_by.append(value)
        except CloudVergeError as error:
            refusals.append(error.code)

    await attempt(b"0", os.XATTR_REPLACE)
    await attempt(b"0", os.XATTR_CREATE | os.XATTR_REPLACE)
    async with trio.open_nursery() as nursery:
        for value in (b"1", b"2", b"3"):
            nursery.start_soon(attempt, value, os.XATTR_CREATE)
    assert (len(set_by), refusals) == (1, [Code.NO_ATTR, Code.NO_ATTR, Code.EXISTS, Code.EXISTS])
    assert await vfs.getxattr(row.ino, b"user.a") == set_by[0]
    await attempt(b"4", os.XATTR_REPLACE)
    await attempt(b"5", 4)
    assert refusals[-1] == Code.INVALID
    await mounts.settle()
    assert mounts.server.rows.xattrs(row.ino) == {b"user.a": b"4"}


async def test_extended_attributes_are_set_listed_and_removed(mounts) -> None:
    vfs = await mounts.start()
    row = await mounts.file(1, b"f")
    with refused(Code.NO_ATTR):
        await vfs.getxattr(row.ino, b"user.a")
    await vfs.setxattr(row.ino, b"user.a", b"1", 0)
    await vfs.setxattr(row.ino, b"user.b", b"2", 1)
    with refused(Code.EXISTS):
        await vfs.setxattr(row.ino, b"user.b", b"2", 1)
    await mounts.again()
    assert sorted(await mounts.vfs.listxattr(row.ino)) == [b"user.a", b"user.b"]
    await mounts.vfs.removexattr(row.ino, b"user.a")
    with refused(Code.NO_ATTR):
        await mounts.vfs.removexattr(row.ino, b"user.a")
    await mounts.settle()
    await assert_same(mounts.vfs, mounts.server, mounts.disk)


async def test_a_read_only_space_refuses_every_change(mounts, root) -> None:
    vfs = await mounts.start()
    row = await mounts.file(1, b"f")
    mounts.rights.read_only = True
    for attempt in (
        vfs.mkdir(1, b"d", 0o755, root),
        vfs.unlink(1, b"f"),
        vfs.rename(1, b"f", 1, b"g", 0),
        vfs.link(row.ino, 1, b"g"),
        vfs.setattr(row.ino, SetattrRequest(mode=0), root),
        vfs.setattr(row.ino, SetattrRequest(size=0), root),
        vfs.setxattr(row.ino, b"user.a", b"", 0),
        vfs.open(row.ino, os.O_RDWR, root),
    ):
        with refused(Code.READ_ONLY):
            await attempt
    assert (await vfs.open(row.ino, os.O_RDONLY, root)).fh


async def test_a_full_quota_of_inodes_fails_at_once(mounts, root) -> None:
    vfs = await mounts.start()
    mounts.rights.quota_inodes = 3
    await mounts.file(1, b"a")
    await mounts.file(1, b"b")
    with refused(Code.QUOTA):
        await vfs.mkdir(1, b"c", 0o755, root)
    await vfs.unlink(1, b"a")
    await vfs.mkdir(1, b"c", 0o755, root)
    room = await vfs.statfs()
    assert (room.inodes, room.inodes_free) == (3, 0)


async def test_a_file_that_another_device_creates_at_the_same_time_is_shown_as_it_is_after_truncating(
    mounts, root
) -> None:
    vfs = await mounts.start()
    file = await mounts.file(1, b"f", b"content")
    fh, row = await vfs.create(1, b"f", 0o644, os.O_WRONLY | os.O_TRUNC, root)
    assert (row.ino, row.size) == (file.ino, 0)
    await vfs.release(fh)


async def test_a_file_is_created_although_another_device_has_just_created_and_deleted_it(
    mounts, root, monkeypatch
) -> None:
    vfs = await mounts.start()
    old = await mounts.file(1, b"f")
    lookup = vfs.names.lookup

    async def delete_first(parent, name):
        await vfs.unlink(parent, name)
        return await lookup(parent, name)

    monkeypatch.setattr(vfs.names, "lookup", delete_first)
    fh, row = await vfs.create(1, b"f", 0o644, os.O_WRONLY, root)
    assert row.ino != old.ino
    await vfs.release(fh)
