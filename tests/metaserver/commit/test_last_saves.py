"""The trash has the last save of an old file, and no heap of the saves before it."""

import time

import pytest
from msgspec.structs import replace

from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_protocol.messages import Trash
from cloudverge_protocol.moments import DELETED, at_moment
from cloudverge_protocol.operations import Rename, Truncate, Unlink
from cloudverge_protocol.retention import POLICY
from tests.metaserver.commit.test_preserving import busy, commit
from tests.metaserver.upkeep.test_keptstates import let_pass, thin

__all__ = ["busy"]
pytestmark = pytest.mark.anyio


class Editor:
    """Saves a file that is a day old. The size tells the saves apart."""

    def __init__(self, mount, name=b"doc"):
        self.mount, self.name, self.ino = mount, name, 0

    async def begin(self, age_s=86_400):
        self.ino = await self._create(self.name, 1, age_s)
        return self

    async def _create(self, name, size, age_s=0):
        made = replace(self.mount.create(1, name), now_ns=time.time_ns() - age_s * 10**9)
        await commit(self.mount, made, Truncate(made.ino, size, made.now_ns))
        return made.ino

    async def _rename(self, name, new_name, ino, target=0):
        dentry = next(self.mount.ids)
        await commit(
            self.mount, Rename(1, name, 1, new_name, ino, target, 0, False, dentry, 0, time.time_ns())
        )

    async def rm(self):
        await commit(self.mount, Unlink(1, self.name, self.ino, False, time.time_ns()))

    async def by_rename(self, size):
        ino = await self._create(b"temporary", size)
        await self._rename(b"temporary", self.name, ino, self.ino)
        self.ino = ino

    async def deleting_first(self, size):
        await self.rm()
        self.ino = await self._create(self.name, size)

    async def with_a_backup(self, size):
        await self._rename(self.name, b"backup", old := self.ino)
        self.ino = await self._create(self.name, size)
        await commit(self.mount, Unlink(1, b"backup", old, False, time.time_ns()))


WAYS = [Editor.by_rename, Editor.deleting_first, Editor.with_a_backup]


async def listed(world, mount):
    reply = await PastFiles(world.database, POLICY).trash(mount.who, Trash(1))
    return {each.name: each.inode.size for each in reply.deleted}


@pytest.mark.parametrize("save", WAYS)
async def test_the_trash_has_the_last_save_and_keeps_no_brief_one_for_longer_than_a_day(world, busy, save):
    editor = await Editor(busy).begin()
    for size in range(2, 6):
        await save(editor, size)
    await editor.rm()
    assert (await listed(world, busy))[b"doc"] == 5
    await thin(world)
    assert (await listed(world, busy))[b"doc"] == 5
    await let_pass(world, "25 hours")
    await thin(world)
    sizes = await world.sql("select size from meta.past_inodes where deleted order by size")
    assert [size for (size,) in sizes] == [1, 5]


@pytest.mark.parametrize("save", WAYS)
async def test_a_young_file_is_not_listed_however_it_was_saved(world, busy, save):
    editor = await Editor(busy).begin(age_s=5)
    await save(editor, 2)
    await editor.rm()
    assert await listed(world, busy) == {}


async def test_the_journals_of_a_busy_database_do_not_fill_the_trash(world, busy):
    editor = await Editor(busy, b"db-journal").begin()
    for size in range(2, 6):
        await editor.deleting_first(size)
    assert [row[0] for row in await world.sql("select size from meta.past_inodes where deleted")] == [1]


async def test_a_restored_file_that_is_changed_and_deleted_at_once_keeps_that_change(world, busy):
    editor = await Editor(busy).begin()
    await editor.by_rename(2)
    await editor.rm()
    copy = replace(busy.create(1, b"doc", like=at_moment(editor.ino, DELETED)), now_ns=time.time_ns())
    await commit(busy, copy, Truncate(copy.ino, 3, copy.now_ns))
    await commit(busy, Unlink(1, b"doc", copy.ino, False, time.time_ns()))
    assert await listed(world, busy) == {b"doc": 3}
