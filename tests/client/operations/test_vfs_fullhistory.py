"""What a mount refuses while the history of its space exceeds its limit under the quota."""

import os

import pytest

from cloudverge_protocol.errors import Code, Unavailable
from tests.fixtures.openfiles import refused

pytestmark = pytest.mark.trio


@pytest.fixture
async def file(mounts, root):
    """A stored file, and a handle that was opened before the history became full."""
    vfs = await mounts.start()
    fh, row = await vfs.create(1, b"f", 0o644, os.O_RDWR, root)
    await vfs.write(fh, 0, b"old")
    await mounts.settle()
    mounts.rights.is_history_full = True
    return row.ino, fh


async def test_no_file_is_begun_or_emptied_but_open_ones_are_finished_and_deleting_works(mounts, root, file):
    vfs, (ino, fh) = mounts.vfs, file
    with refused(Code.QUOTA):
        await vfs.create(1, b"new", 0o644, os.O_WRONLY, root)
    with refused(Code.QUOTA):
        await vfs.tmpfile(1, 0o644, os.O_RDWR, root)
    for flags in (os.O_WRONLY | os.O_TRUNC, os.O_RDWR):
        with refused(Code.QUOTA):
            await vfs.open(ino, flags, root)
    await vfs.write(fh, 3, b" and more")
    reader = (await vfs.open(ino, os.O_RDONLY, root)).fh
    assert await vfs.read(reader, 0, 100) == b"old and more"
    await vfs.unlink(1, b"f")


@pytest.mark.parametrize("answer", ["emptied", "none"])
async def test_only_a_fresh_answer_of_the_servers_refuses(mounts, root, file, monkeypatch, answer):
    async def ask_promise():
        if answer == "none":
            raise Unavailable(Code.UNREACHABLE, "offline")
        mounts.rights.is_history_full = False

    monkeypatch.setattr(mounts.rights, "ask_promise", ask_promise)
    fh, _ = await mounts.vfs.create(1, b"new", 0o644, os.O_WRONLY, root)
    assert await mounts.vfs.write(fh, 0, b"new") == 3
