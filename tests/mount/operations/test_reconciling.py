"""Reconciling compares results: work returns at its own path with its attributes, and copies are for conflicts."""

import os

import pytest

from cloudverge_mount.operations.filesystem import SetattrRequest
from cloudverge_protocol.operations import Setxattr, Truncate
from tests.mount.operations.test_conflicts import NOW, by_another, come_back, contents, killed, write

pytestmark = pytest.mark.trio

ACL = b"system.posix_acl_access"


async def leave(mounts) -> None:
    await mounts.settle()
    await mounts.vfs.core.writer.write()


@killed
@pytest.mark.parametrize("name", [b"caf\xe9", b"\xe9" * 255, "€".encode() * 85, b"a\nb"], ids=range(4))
async def test_a_conflict_on_any_name_gets_a_copy_and_is_listed(mounts, root, killed, name) -> None:
    await mounts.start()
    text = await mounts.file(1, name, b"old")
    await leave(mounts)
    await write(mounts, text.ino, b"new", 0, root)
    by_another(mounts, Truncate(text.ino, 1, NOW))
    await come_back(mounts, killed)
    assert sorted((await contents(mounts)).values()) == [b"new", b"o"]
    (copy,) = set((await mounts.names(1))[2:]) - {name}
    assert copy.startswith(name[:180])
    (listed,) = mounts.vfs.changes.conflicts.read()
    assert (os.fsencode(listed.path), os.fsencode(listed.yours)) == (b"/" + name, b"/" + copy)


@killed
async def test_a_conflict_copy_has_the_owner_the_mode_and_all_extended_attributes(
    mounts, root, killed
) -> None:
    vfs = await mounts.start()
    text = await mounts.file(1, b"text", b"old")
    await vfs.setattr(text.ino, SetattrRequest(mode=0o660, uid=12, gid=34), root)
    vfs.core.ledger.accept(Setxattr(text.ino, ACL, b"a list", 0, NOW))
    await leave(mounts)
    await write(mounts, text.ino, b"new", 0, root)
    await vfs.setxattr(text.ino, b"user.tag", b"red", 0)
    by_another(mounts, Truncate(text.ino, 1, NOW))
    if killed:
        await mounts.again()
    else:
        mounts.rights.reopen()
    await mounts.settle()
    await mounts.settle()
    rows = mounts.server.rows
    (copy,) = (rows.inode(entry.ino) for entry in rows.listing(1) if entry.name != b"text")
    assert (copy.mode, copy.uid, copy.gid) == (0o100660, 12, 34)
    assert rows.xattrs(copy.ino) == {ACL: b"a list", b"user.tag": b"red"}
