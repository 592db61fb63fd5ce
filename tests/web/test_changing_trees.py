"""Folders are deleted and copied in turns, and others change them between any two turns."""

import itertools

import pytest

from cloudverge_client.api.files import names_in, unless_gone
from cloudverge_client.pacing import Pace
from cloudverge_protocol.errors import Code, Refused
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


async def copy_or_refusal(files):
    """The names in the copy, or None if the copy says that its source has changed."""
    try:
        await files.copy(await files.find((b"top",)), await files.find(()), b"copy")
    except Refused as error:
        if error.code != Code.STALE:
            raise
        return None
    return await files_below(files, b"copy")


async def test_a_copy_fails_if_its_source_is_deleted(files, meanwhile):
    root = await files.find(())
    meanwhile(lambda: files.remove(root, b"top", trashed=True))
    assert await copy_or_refusal(files) is None


async def test_a_copy_is_whole_or_fails_if_a_folder_takes_the_name_of_another(files, meanwhile):
    async def rotate():
        await move(files, "top/a", "top/old")
        await move(files, "top/b", "top/a")

    meanwhile(rotate)
    assert await copy_or_refusal(files) in (None, {"a0", "a1", "a2", "b0", "b1", "b2"})


async def test_a_copy_has_the_file_that_has_taken_the_name_of_another(mounts, files, meanwhile):
    async def rotate():
        await move(files, "top/b/b0", "top/b/old")
        await move(files, "top/a/new", "top/b/b0")

    await mounts.file((await files.find(names_in("top/a"))).ino, b"new", b"the newest")
    meanwhile(rotate)
    assert "old" in await copy_or_refusal(files)
    assert (await files.find(names_in("copy/b/b0"))).size == len(b"the newest")


async def test_a_copy_fails_while_its_source_is_being_deleted(files, meanwhile):
    copies = []

    async def copy():
        copies.append(await copy_or_refusal(files))

    meanwhile(copy)
    await files.remove(await files.find(()), b"top", trashed=True)
    assert copies == [None]


async def test_a_copy_has_a_file_that_is_saved_again_and_again_or_fails(mounts, files, meanwhile, turn):
    copy_one, saves = files._copy_one, iter(range(turn))

    async def save_and_copy(source, folder, name):
        if name == b"a0" and next(saves, None) is not None:
            home = (await files.find(names_in("top/a"))).ino
            await mounts.file(home, b"new")
            await files.fs.rename(home, b"new", home, name, 0)
        return await copy_one(source, folder, name)

    files._copy_one = save_and_copy
    copied = await copy_or_refusal(files)
    assert copied is None or "a0" in copied
