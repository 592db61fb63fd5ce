"""Folders are deleted and copied in turns, and others change them between any two turns."""

import itertools

import pytest

from cloudverge_client.api.files import names_in, unless_gone
from cloudverge_client.pacing import Pace
from tests.web import test_overwriting

pytestmark = [pytest.mark.trio, pytest.mark.parametrize("turn", range(9))]
mounts, files = test_overwriting.mounts, test_overwriting.files


@pytest.fixture
async def meanwhile(mounts, files, monkeypatch, turn):
    """Makes top/a and top/b with three files each. Its argument runs once, before that turn."""
    top, turns = await files.make_folder(await files.find(()), b"top"), itertools.count()
    for name in (b"a", b"b"):
        folder = await files.make_folder(top, name)
        for number in range(3):
            await mounts.file(folder.ino, b"%s%d" % (name, number))

    def plan(change):
        async def give_way(pace):
            if next(turns) == turn:
                with unless_gone():
                    await change()

        monkeypatch.setattr(Pace, "give_way", give_way)

    return plan


async def move(files, source, target):
    *folder, name = names_in(target)
    await files.move(names_in(source), await files.find(folder), name)


async def files_below(files, *path):
    found = set()
    for name, inode in await files.children(await files.find(path)):
        found |= await files_below(files, *path, name) if inode.is_dir else {name.decode()}
    return found


@pytest.mark.parametrize("moved", ["top", "top/a", "top/b"])
async def test_nothing_more_is_deleted_from_a_folder_that_has_been_moved_out(files, meanwhile, moved):
    saved = set()

    async def rescue():
        await move(files, moved, "saved")
        saved.update(await files_below(files, b"saved"))

    meanwhile(rescue)
    await files.remove(await files.find(()), b"top", trashed=True)
    assert await files_below(files) == saved


async def test_a_deletion_leaves_no_half_folder_although_files_come_and_go(mounts, files, meanwhile):
    async def change():
        await mounts.file((await files.find((b"top",))).ino, b"new")
        await files.delete(names_in("top/a/a2"))

    meanwhile(change)
    await files.remove(await files.find(()), b"top", trashed=True)
    assert await files.children(await files.find(())) == []


@pytest.mark.parametrize(
    ("source", "target"), [("a/a2", "a2"), ("a/a2", "b/a2"), ("b/b2", "a/b2"), ("b", "a/b"), ("a", "c")]
)
async def test_a_copy_has_each_file_that_was_in_the_folder_all_the_time(files, meanwhile, source, target):
    async def change():
        await files.delete(names_in("top/a/a1"))
        await move(files, f"top/{source}", f"top/{target}")

    meanwhile(change)
    await files.copy(await files.find((b"top",)), await files.find(()), b"copy")
    assert await files_below(files, b"copy") >= {"a0", "a2", "b0", "b1", "b2"}
