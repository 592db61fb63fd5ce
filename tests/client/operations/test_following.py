"""A mount that only watches learns of all changes of others, in whatever order news and replies arrive."""

import pytest
import trio

from cloudverge_protocol.messages import Change
from tests.client.operations.test_conflicts import by_another, create

pytestmark = pytest.mark.trio


async def test_a_change_that_is_told_only_by_its_seq_is_taken_in_after_a_noted_one(mounts, clock) -> None:
    vfs = await mounts.start()
    await mounts.names(1)
    by_another(mounts, create(1, b"noted", 5000))
    by_another(mounts, create(1, b"untold", 5002))
    vfs.changes.seq_is(1, [Change(first=1, last=1, session=99, inodes=(1, 5000), names=((1, b"noted"),))])
    vfs.changes.seq_is(2)
    with trio.move_on_after(10):
        await vfs.changes.follow()
    assert (await mounts.names(1))[2:] == [b"noted", b"untold"]


async def test_a_folder_that_is_first_listed_while_its_change_is_taken_in_has_the_new_name(
    mounts, monkeypatch
) -> None:
    by_another(mounts, create(1, b"folder", 5000, 0o40700))
    vfs = await mounts.start()
    by_another(mounts, create(5000, b"new", 5002))
    drop = vfs.writer.drop

    async def listed_first(*arguments):
        await mounts.names(5000)
        await drop(*arguments)

    monkeypatch.setattr(vfs.writer, "drop", listed_first)
    await vfs.changes.until(mounts.server.seq)
    assert (await mounts.names(5000))[2:] == [b"new"]
