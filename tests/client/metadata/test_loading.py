"""Loading of missing metadata: it needs few round trips, and local changes win over loaded rows."""

import os

import pytest
import trio
import trio.testing

from cloudverge_client.metadata import loader as loaders
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_protocol.errors import CloudVergeError, Code
from tests.fixtures.fakespace import assert_same

pytestmark = pytest.mark.trio


async def cold(mounts):
    """The same space, mounted with an empty cache folder."""
    await mounts.settle()
    mounts.kill()
    for path in mounts.folder.glob("replica*"):
        path.unlink()
    return await mounts.start()


async def make_tree(mounts, root, folders: int, files: int) -> None:
    vfs = await mounts.start()
    for number in range(folders):
        folder = await vfs.mkdir(1, b"d%d" % number, 0o755, root)
        for file in range(files):
            await mounts.file(folder.ino, b"f%d" % file)


async def walk(vfs, ino: int) -> int:
    fh, after, count = await vfs.opendir(ino), 0, 0
    while part := await vfs.readdir(fh, after, 50):
        after = part[-1][2]
        for name, row, _ in part:
            if name in (b".", b".."):
                continue
            count += 1
            if row.is_dir:
                count += await walk(vfs, row.ino)
    await vfs.releasedir(fh)
    return count


async def test_walking_a_new_mount_needs_few_round_trips(mounts, root) -> None:
    await make_tree(mounts, root, folders=60, files=40)
    mounts.server.tree_budget = 300
    vfs = await cold(mounts)
    assert await walk(vfs, 1) == 60 * 41
    assert mounts.meta.trees + mounts.meta.loads <= 2 * (60 * 41) // 300
    before = mounts.server.calls
    assert await walk(vfs, 1) == 60 * 41
    with pytest.raises(CloudVergeError, check=lambda error: error.code == Code.NOT_FOUND):
        await vfs.lookup(1, b"nothing")
    assert mounts.server.calls == before
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_walking_a_deep_tree_of_small_folders_needs_few_round_trips(mounts, root) -> None:
    vfs = await mounts.start()
    for number in range(30):
        above = await vfs.mkdir(1, b"d%d" % number, 0o755, root)
        for below in range(4):
            folder = await vfs.mkdir(above.ino, b"e%d" % below, 0o755, root)
            deepest = await vfs.mkdir(folder.ino, b"f", 0o755, root)
            await mounts.file(deepest.ino, b"file")
    mounts.server.tree_budget = 100
    vfs = await cold(mounts)
    entries = 30 * (1 + 4 * 3)
    assert await walk(vfs, 1) == entries
    assert mounts.meta.trees + mounts.meta.loads <= 3 * entries // 100
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_large_folder_is_loaded_in_pages_only_after_many_lookups(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"big", 0o755, root)
    for number in range(1000):
        await mounts.file(folder.ino, b"f%d" % number)
    mounts.server.tree_budget = 100
    vfs = await cold(mounts)
    for number in (500, 900, 901):
        await vfs.lookup(folder.ino, b"f%d" % number)
    with pytest.raises(CloudVergeError):
        await vfs.lookup(folder.ino, b"none")
    assert mounts.meta.trees == 1
    loads = mounts.meta.loads
    await vfs.lookup(folder.ino, b"f900")
    with pytest.raises(CloudVergeError):
        await vfs.lookup(folder.ino, b"none")
    assert mounts.meta.loads == loads
    for number in range(100 + loaders.NAMES_BEFORE_LISTING, 200):
        await vfs.lookup(folder.ino, b"f%d" % number)
    assert mounts.meta.trees == 11
    assert mounts.meta.loads <= loads + loaders.NAMES_BEFORE_LISTING
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_local_changes_win_over_loaded_rows(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"big", 0o755, root)
    for number in range(300):
        await mounts.file(folder.ino, b"f%d" % number, b"x")
    mounts.server.tree_budget = 50
    vfs = await cold(mounts)
    await vfs.unlink(folder.ino, b"f250")
    await vfs.rename(folder.ino, b"f251", folder.ino, b"g", 0)
    row = await vfs.lookup(folder.ino, b"f252")
    await vfs.setattr(row.ino, SetattrRequest(mode=0o600), root)
    await vfs.writer.write()
    await mounts.file(folder.ino, b"new")
    names = await mounts.names(folder.ino)
    assert b"f250" not in names
    assert b"f251" not in names
    assert names[252:254] == [b"g", b"f252"], "the new name has the place of the old one"
    assert names[-1] == b"new"
    assert len(names) == 2 + 300
    assert (await vfs.lookup(folder.ino, b"f252")).mode & 0o777 == 0o600
    await mounts.settle()
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_names_removed_while_pages_are_fetched_stay_removed(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"big", 0o755, root)
    for number in range(200):
        await mounts.file(folder.ino, b"f%d" % number)
    mounts.server.tree_budget = 20
    vfs = await cold(mounts)
    await vfs.lookup(folder.ino, b"f150")

    async def disturb() -> None:
        for number in range(150, 190):
            await vfs.unlink(folder.ino, b"f%d" % number)
            await mounts.ship()
            if number % 5 == 0:
                await vfs.writer.write()
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(disturb)
        await mounts.names(folder.ino)
    names = await mounts.names(folder.ino)
    assert names == [b".", b"..", *(b"f%d" % number for number in (*range(150), *range(190, 200)))]
    await mounts.settle()
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_operations_that_need_the_same_folder_share_one_request(mounts, root) -> None:
    await make_tree(mounts, root, folders=1, files=20)
    vfs = await cold(mounts)
    folder = await vfs.lookup(1, b"d0")
    async with trio.open_nursery() as nursery:
        for number in range(20):
            nursery.start_soon(vfs.lookup, folder.ino, b"f%d" % number)
    assert mounts.meta.trees <= 2


async def test_extents_and_attributes_that_are_not_in_listings_are_loaded_separately(mounts, root) -> None:
    vfs = await mounts.start()
    fh, row = await vfs.create(1, b"f", 0o644, os.O_RDWR, root)
    for number in range(40):
        await vfs.write(fh, number * 10, b"%2d" % number)
        await vfs.content.upload(row.ino)
        vfs.content.new_chunk()
    await vfs.setxattr(row.ino, b"user.a", b"1", 0)
    vfs = await cold(mounts)
    assert await vfs.getxattr(row.ino, b"user.a") == b"1"
    fh = (await vfs.open(row.ino, os.O_RDWR, root)).fh
    assert await vfs.read(fh, 390, 2) == b"39"
    await vfs.setattr(row.ino, SetattrRequest(size=100), root)
    await vfs.write(fh, 100, b"end")
    await mounts.settle()
    await assert_same(vfs, mounts.server, mounts.disk)


async def test_a_folder_that_was_listed_once_shows_all_of_ls_l_without_the_servers(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    plain = await mounts.file(folder.ino, b"plain")
    tagged = await mounts.file(folder.ino, b"tagged")
    await vfs.setxattr(tagged.ino, b"user.origin", b"https://example.org", 0)
    vfs = await cold(mounts)
    async with trio.open_nursery() as nursery:
        await nursery.start(vfs.run)
        assert await walk(vfs, 1) == 3
        await trio.testing.wait_all_tasks_blocked(0.05)
        mounts.meta.dead = True
        for ino in (1, folder.ino, plain.ino):
            assert await vfs.listxattr(ino) == []
        assert await vfs.listxattr(tagged.ino) == [b"user.origin"]
        nursery.cancel_scope.cancel()


async def test_an_error_of_the_server_fails_the_call_and_the_next_call_succeeds(mounts, root) -> None:
    await make_tree(mounts, root, folders=1, files=3)
    await cold(mounts)
    mounts.meta.dead = True
    with pytest.raises(CloudVergeError, check=lambda error: error.code == Code.UNREACHABLE):
        await mounts.names(1)
    mounts.meta.dead = False
    assert await mounts.names(1) == [b".", b"..", b"d0"]
