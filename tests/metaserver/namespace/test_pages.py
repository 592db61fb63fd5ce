"""The pages of the trash, of versions and of moments add up to the whole, and a purge in steps removes the same."""

import stat
import time

import pytest
from msgspec.structs import replace

from cloudverge_metaserver.database import places
from cloudverge_metaserver.namespace import deletedtrees, trashentries, versions
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.upkeep.history import purgereach
from cloudverge_metaserver.upkeep.history.purging import Purging
from cloudverge_protocol.messages import Purge, Trash, Versions
from cloudverge_protocol.messages.past import START
from cloudverge_protocol.operations import Link, Rename, Rmdir, Setattr, Truncate, Unlink
from cloudverge_protocol.retention import POLICY
from tests.fixtures.wiring import ignore
from tests.metaserver.commit.test_preserving import commit
from tests.metaserver.conftest import NOW_NS, keep_history

pytestmark = pytest.mark.anyio
FOLDER = stat.S_IFDIR | 0o755
SYMLINK = stat.S_IFLNK | 0o777


@pytest.fixture
async def past(world, mount, monkeypatch):
    await keep_history(world)
    monkeypatch.setattr(trashentries, "TRASH_MAX", 2)
    monkeypatch.setattr(trashentries, "EXAMINED_MAX", 3)
    monkeypatch.setattr(purgereach, "STEP_NAMES", 2)
    return PastFiles(world.database, POLICY)


async def make(mount, parent, *names, mode=0o100644):
    made = [mount.create(parent, name, mode) for name in names]
    await commit(mount, *made)
    return made


def unlink(made):
    return Unlink(made.parent, made.name, made.ino, False, NOW_NS)


def rename(mount, made, name, target=0):
    return Rename(
        made.parent, made.name, made.parent, name, made.ino, target, 0, False, next(mount.ids), 0, NOW_NS
    )


async def whole_trash(past, mount):
    found, before = [], 0
    while True:
        reply = await past.trash(mount.who, Trash(1, before=before))
        found += reply.deleted
        if not (before := reply.next):
            return found


def names(entries):
    return [each.name for each in entries]


async def test_the_pages_of_the_trash_have_each_entry_once_and_the_newest_first(past, mount):
    (folder,) = await make(mount, 1, b"d", mode=FOLDER)
    files = await make(mount, 1, b"a", b"b", b"c") + await make(mount, folder.ino, b"e", b"f", b"g", b"h")
    await commit(mount, *map(unlink, files[::2] + files[1::2]))
    assert names(await whole_trash(past, mount)) == [b"g", b"e", b"b", b"h", b"f", b"c", b"a"]


async def test_the_pages_go_on_after_an_empty_one(past, mount):
    files = await make(mount, 1, *(b"%d" % number for number in range(10)))
    await commit(mount, *map(unlink, files))
    await make(mount, 1, *names(files[3:]))
    assert not (await past.trash(mount.who, Trash(1))).deleted
    assert names(await whole_trash(past, mount)) == [b"2", b"1", b"0"]


async def test_no_page_ends_between_two_names_that_one_rename_has_ended(past, mount):
    first, a, b, last = await make(mount, 1, b"first", b"a", b"b", b"last")
    symlink = mount.create(1, b"a", stat.S_IFLNK | 0o777, target=b"x")
    await commit(mount, unlink(first), unlink(a), symlink, rename(mount, symlink, b"b", b.ino), unlink(last))
    assert names(await whole_trash(past, mount)) == [b"last", b"b", b"a", b"first"]


async def test_the_entry_of_a_name_is_the_one_that_the_list_has(past, mount):
    (contract,) = await make(mount, 1, b"scan")
    await commit(mount, replace(unlink(contract), trashed=True))
    invoice = replace(mount.create(1, b"scan"), now_ns=NOW_NS + 10**11)
    await commit(mount, invoice)
    await commit(mount, rename(mount, invoice, b"invoice"))
    (listed,) = await whole_trash(past, mount)
    assert [each.inode for each in (await past.trash(mount.who, Trash(1, 1, name=b"scan"))).deleted] == [
        listed.inode
    ]
    assert listed.item == contract.ino


async def test_the_pages_of_versions_are_the_whole_list(past, mount, monkeypatch):
    (file,) = await make(mount, 1, b"a")
    for size in range(1, 6):
        await commit(mount, Truncate(file.ino, size, NOW_NS))
        for atime_ns in range(size):  # further rows of the same version
            await commit(mount, Setattr(file.ino, NOW_NS, atime_ns=atime_ns))
    whole = (await past.versions(mount.who, Versions(1, 1, b"a"))).versions
    monkeypatch.setattr(versions, "ROWS_MAX", 2)
    pages = [await past.versions(mount.who, Versions(1, 1, b"a"))]
    while pages[-1].next:
        pages.append(await past.versions(mount.who, Versions(1, 1, b"a", before=pages[-1].next)))
    assert len(pages) > 1
    assert [each for page in pages for each in page.versions] == list(whole)
    assert [each.inode.size for each in whole] == [5, 4, 3, 2, 1, 0]


async def test_the_pages_of_links_have_all_names_whose_files_still_exist(past, mount, monkeypatch):
    monkeypatch.setattr(deletedtrees, "LINKS_MAX", 2)
    (file,), (top,) = await make(mount, 1, b"a"), await make(mount, 1, b"d", mode=FOLDER)
    (inner,) = await make(mount, top.ino, b"inner", mode=FOLDER)
    places = [(folder.ino, name) for folder in (top, inner) for name in (b"x", b"y", b"z")]
    await commit(mount, *(Link(file.ino, *place, next(mount.ids), NOW_NS) for place in places))
    await commit(mount, *(Unlink(*place, file.ino, False, NOW_NS) for place in places))
    await commit(mount, *(Rmdir(each.parent, each.name, each.ino, False, NOW_NS) for each in (inner, top)))
    found, after = [], START
    while after is not None:
        reply = await past.trash(mount.who, Trash(1, top.ino, links=True, after=after))
        found, after = found + [link[:2] for link in reply.links], reply.last
    assert found == places


async def purge_step(world, mount, request):
    return await Purging(world.database, ignore).step(mount.who, request)


async def test_a_deleted_folder_with_more_files_than_one_request_takes_leaves_the_trash(
    world, past, mount, monkeypatch
):
    monkeypatch.setattr(purgereach, "FILES_MAX", 4)
    (top,) = await make(mount, 1, b"d", mode=FOLDER)
    files = await make(mount, top.ino, *(b"%d" % number for number in range(9)))
    await commit(mount, *map(unlink, files), Rmdir(1, b"d", top.ino, False, NOW_NS))
    request = Purge(1, mount.opened.session, (top.ino,), False, items=(top.ino,), after=START)
    step = await purge_step(world, mount, request)
    assert (step.names, step.total, names(await whole_trash(past, mount))) == (2, 9, [b"d"])
    while step.last:
        step = await purge_step(world, mount, replace(request, after=step.last))
    assert not await world.sql(
        "select ino from meta.past_inodes where ino <> 1 union select ino from meta.past_dentries"
    )


async def test_a_purge_leaves_what_is_deleted_or_moved_in_after_the_confirmation(world, past, mount):
    (top,), (other,) = await make(mount, 1, b"d", mode=FOLDER), await make(mount, 1, b"other")
    *early, late = await make(mount, top.ino, b"a", b"b", b"c", b"z")
    await commit(mount, *map(unlink, early), Truncate(other.ino, 5, NOW_NS))
    until = (await past.trash(mount.who, Trash(1))).seq
    request = Purge(1, mount.opened.session, (top.ino,), True, items=(), until=until, after=START)
    step = await purge_step(world, mount, request)
    await commit(mount, unlink(late), replace(rename(mount, other, b"other"), new_parent=top.ino))
    while step.last:
        step = await purge_step(world, mount, replace(request, after=step.last))
    assert names(await whole_trash(past, mount)) == [b"z"]
    kept = await past.versions(mount.who, Versions(1, top.ino, b"other", follows=True))
    assert [each.inode.size for each in kept.versions] == [5, 0]


async def make_young(world, mount, parent, name, mode):
    """No state will have this name, so it leaves no row in the history."""
    await world.sql(
        "update meta.spaces set moment_due = now() + interval '1 day', revision = revision + 1 returning 1"
    )
    made = mount.create(parent, name, mode, **({"target": b"x"} if stat.S_ISLNK(mode) else {}))
    await commit(mount, made := replace(made, now_ns=time.time_ns()))
    return made


async def listed_at(past, mount, until):
    return names((await past.trash(mount.who, Trash(1, until=until))).deleted)


@pytest.mark.parametrize("mode", [FOLDER, SYMLINK, 0o100644], ids=["folder", "symlink", "file"])
@pytest.mark.parametrize("way", ["renamed", "removed", "replaced"])
async def test_emptying_takes_a_listed_file_whose_name_a_young_one_has_had(world, past, mount, mode, way):
    files = await make(mount, 1, b"reused", b"shown")
    await commit(mount, *map(unlink, files))
    young = await make_young(world, mount, 1, b"reused", mode)
    seen = await past.trash(mount.who, Trash(1))
    if way == "renamed":
        await commit(mount, rename(mount, young, b"other"))
    elif way == "removed":
        await commit(mount, (Rmdir if mode == FOLDER else Unlink)(1, b"reused", young.ino, False, NOW_NS))
    else:
        newer = await make_young(world, mount, 1, b"newer", mode)
        await commit(mount, rename(mount, newer, b"reused", young.ino))
    assert await listed_at(past, mount, seen.seq) == names(seen.deleted) == [b"shown", b"reused"]


@pytest.mark.parametrize("is_made_anew", [False, True])
async def test_emptying_takes_the_listed_files_of_a_folder_that_was_deleted_since(past, mount, is_made_anew):
    (folder,) = await make(mount, 1, b"d", mode=FOLDER)
    await commit(mount, *map(unlink, await make(mount, folder.ino, b"reused", b"shown")))
    (newer,) = await make(mount, folder.ino, b"reused")
    seen = await past.trash(mount.who, Trash(1))
    await commit(mount, unlink(newer), Rmdir(1, b"d", folder.ino, False, NOW_NS))
    if is_made_anew:
        await make(mount, 1, b"d", mode=FOLDER)
    assert await listed_at(past, mount, seen.seq) == names(seen.deleted)
    assert b"shown" in names(seen.deleted)


async def test_the_trash_has_the_whole_path_of_a_very_deep_file(past, mount):
    folders = [mount.create(1, b"d", FOLDER)]
    while len(folders) <= places.DEPTH_MAX:
        folders.append(mount.create(folders[-1].ino, b"d", FOLDER))
    await commit(mount, *folders)
    await commit(mount, *map(unlink, await make(mount, folders[-1].ino, b"deep")))
    assert (await past.trash(mount.who, Trash(1))).folders == (
        (folders[-1].ino, b"/".join([b"d"] * len(folders))),
    )


async def test_emptying_takes_a_listed_file_whose_name_the_backup_of_a_young_save_has_had(world, past, mount):
    await commit(mount, *map(unlink, await make(mount, 1, b"f~", b"shown")))
    await world.sql("update meta.spaces set moment_every_s = 60 returning 1")  # else no file is young
    first = await make_young(world, mount, 1, b"f", 0o100644)
    await commit(mount, replace(rename(mount, first, b"f~"), now_ns=first.now_ns))
    seen = await past.trash(mount.who, Trash(1))
    await commit(mount, second := replace(mount.create(1, b"f"), now_ns=first.now_ns))
    await commit(mount, replace(rename(mount, second, b"f~", first.ino), now_ns=first.now_ns))
    assert await listed_at(past, mount, seen.seq) == names(seen.deleted) == [b"shown", b"f~"]
