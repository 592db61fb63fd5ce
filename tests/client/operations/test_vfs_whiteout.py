"""Renames that leave a whiteout, as overlayfs makes them."""

import stat

import pytest

from cloudverge_protocol.errors import Code
from cloudverge_protocol.operations import RENAME_EXCHANGE, RENAME_NOREPLACE
from tests.fixtures.fakespace import assert_same, contents_of
from tests.fixtures.openfiles import refused

pytestmark = pytest.mark.trio


async def test_a_whiteout_and_the_unsent_file_that_left_it_survive_a_kill(mounts, user):
    vfs = await mounts.start()
    file = await mounts.file(1, b"a", b"unsent")
    await vfs.rename_with_whiteout(1, b"a", 1, b"b", 0, user)
    vfs = await mounts.again()
    await mounts.settle()
    left = await vfs.lookup(1, b"a")
    assert (left.mode, left.rdev, left.uid) == (stat.S_IFCHR, 0, user.uid)
    assert (await vfs.lookup(1, b"b")).ino == file.ino
    assert contents_of(mounts.server, mounts.disk, file.ino) == b"unsent"
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_rename_that_moves_nothing_leaves_no_whiteout(mounts, root):
    vfs = await mounts.start()
    file = await mounts.file(1, b"a")
    await mounts.file(1, b"b")
    await vfs.link(file.ino, 1, b"link")
    for flags, code in ((RENAME_NOREPLACE, Code.EXISTS), (RENAME_EXCHANGE, Code.INVALID)):
        with refused(code):
            await vfs.rename_with_whiteout(1, b"a", 1, b"b", flags, root)
    await vfs.rename_with_whiteout(1, b"a", 1, b"link", 0, root)
    assert (await vfs.lookup(1, b"a")).ino == file.ino
