"""Listing folders through the vfs, while names come, go and change."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cloudverge_client.metadata.folderpages import PAGES_MAX
from cloudverge_client.operations.listing import END_MASK, ID_MASK, cookie_of, position_of
from cloudverge_protocol.errors import Code
from tests.fixtures.openfiles import refused

pytestmark = pytest.mark.trio


async def test_a_listing_gives_each_name_once_while_others_come_and_go(mounts, root) -> None:
    vfs = await mounts.start()
    for number in range(1000):
        await mounts.file(1, b"old%d" % number)
    fh, after, seen = await vfs.opendir(1), 0, []
    turn = 0
    while part := await vfs.readdir(fh, after, 9):
        seen += [name for name, _, _ in part]
        after = part[-1][2]
        turn += 1
        if turn < 60:
            await mounts.file(1, b"new%d" % turn)
            await vfs.unlink(1, b"old%d" % (turn * 3))
            if turn % 7 == 0:
                await vfs.writer.write()
    assert len(seen) == len(set(seen))
    staying = {b"old%d" % number for number in range(1000)} - {b"old%d" % (turn * 3) for turn in range(1, 60)}
    assert staying <= set(seen)
    assert (await vfs.readdir(fh, 0, 5))[0][0] == b"."


async def test_nothing_that_is_gone_is_listed_from_a_part_fetched_ahead(mounts, root) -> None:
    vfs = await mounts.start()
    for number in range(50):
        await mounts.file(1, b"f%d" % number)
    fh = await vfs.opendir(1)
    first = await vfs.readdir(fh, 0, 10)
    await vfs.unlink(1, b"f30")
    await vfs.rename(1, b"f31", 1, b"g31", 0)
    rest = [name for name, _, _ in await vfs.readdir(fh, first[-1][2], 100)]
    assert b"f30" not in rest
    assert b"f31" not in rest
    assert rest.count(b"g31") == 1


async def test_a_listing_ends_with_the_names_that_existed_when_it_began(mounts, root) -> None:
    vfs = await mounts.start()
    for number in range(30):
        await mounts.file(1, b"%d" % number)
    after, seen = 0, []
    while part := await vfs.listdir(1, after, 5):
        seen += [name for name, _, _ in part]
        after = part[-1][2]
        await vfs.rename(1, part[-1][0], 1, part[-1][0] + b"x", 0) if after and part[-1][0] != b".." else None
        for name, _, _ in part:
            await mounts.file(1, name + b" copy")
        assert len(await vfs.listdir(1, 0, 1000)) == 32 + len(seen)
    assert seen == [b".", b".."] + [b"%d" % number for number in range(30)]


@given(st.integers(2, ID_MASK), st.data())
async def test_a_cookie_holds_a_place_and_where_the_listing_ends(newest, data) -> None:
    end = data.draw(st.integers(max(2, newest - END_MASK), newest))
    dentry = data.draw(st.integers(1, end))
    cookie = cookie_of(dentry, end)
    assert 0 < cookie < 1 << 63
    assert position_of(cookie, newest) == (dentry, end)


async def test_a_listing_can_be_wound_back(mounts) -> None:
    vfs = await mounts.start()
    for number in range(600):
        await mounts.file(1, b"f%d" % number)
    fh = await vfs.opendir(1)
    forth = await vfs.readdir(fh, 0, 500)
    assert await vfs.readdir(fh, forth[9][2], 20) == forth[10:30]
    assert await vfs.readdir(fh, 0, 500) == forth


async def test_a_removed_open_folder_lists_nothing_but_dots(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    fh = await vfs.opendir(folder.ino)
    await vfs.rmdir(1, b"d")
    assert [name for name, _, _ in await vfs.readdir(fh, 0, 10)] == [b".", b".."]
    with refused(Code.NOT_FOUND):
        await vfs.mkdir(folder.ino, b"x", 0o755, root)
    await vfs.releasedir(fh)
    await mounts.settle()
    assert folder.ino not in mounts.server.rows.inodes


async def test_a_folder_that_was_not_opened_is_listed_as_one_that_was(mounts, root) -> None:
    vfs = await mounts.start()
    folder = (await vfs.mkdir(1, b"d", 0o755, root)).ino
    for number in range(600):
        await mounts.file(folder, b"f%d" % number)
    fh, after, listed = await vfs.opendir(folder), 0, []
    while part := await vfs.listdir(folder, after, 100):
        assert part == await vfs.readdir(fh, after, 100)
        listed += part
        after = part[-1][2]
        await vfs.unlink(folder, part[0][0]) if part[0][0] != b"." else None
    assert len(listed) == 602
    assert await vfs.listdir(folder, listed[9][2], 20) == await vfs.readdir(fh, listed[9][2], 20)
    await vfs.fsyncdir(0, 1)


async def test_abandoned_listings_do_not_keep_memory_for_ever(mounts, root) -> None:
    vfs = await mounts.start()
    for number in range(200):
        folder = (await vfs.mkdir(1, b"d%d" % number, 0o755, root)).ino
        await mounts.file(folder, b"f")
        assert len(await vfs.listdir(folder, 0, 3)) == 3
    assert len(vfs.pages) == PAGES_MAX
