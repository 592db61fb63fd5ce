"""A deleted folder has what one deletion has removed, and the trash lists each deleted file."""

import stat
import time

import pytest
from msgspec.structs import replace

from cloudverge_metaserver.namespace import deletedtrees, versions
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_protocol.messages import Trash, Tree, Versions
from cloudverge_protocol.messages.past import START
from cloudverge_protocol.moments import DELETED, at_moment
from cloudverge_protocol.numberednames import numbered, unnumbered
from cloudverge_protocol.operations import Link, Rename, Rmdir, Truncate, Unlink
from cloudverge_protocol.retention import POLICY
from tests.metaserver.commit.test_last_saves import WAYS, Editor
from tests.metaserver.commit.test_preserving import busy, commit
from tests.metaserver.conftest import NOW_NS, identity

__all__ = ["busy"]
pytestmark = pytest.mark.anyio
FOLDER = stat.S_IFDIR | 0o755


@pytest.fixture
def past(world):
    return PastFiles(world.database, POLICY)


async def make(mount, parent, name, mode=0o100644, size=0):
    made = mount.create(parent, name, mode)
    await commit(mount, made, *[Truncate(made.ino, size, NOW_NS)] * bool(size))
    return made


def removal(made, deletion):
    kind = Rmdir if stat.S_ISDIR(made.mode) else Unlink
    return kind(made.parent, made.name, made.ino, False, NOW_NS - 10**10, True, deletion=deletion)


def move(mount, made, parent, name):
    return Rename(made.parent, made.name, parent, name, made.ino, 0, 0, False, next(mount.ids), 0, NOW_NS)


def copy_of(mount, made, parent=0, name=b""):
    return mount.create(
        parent or made.parent, name or made.name, made.mode, like=at_moment(made.ino, DELETED)
    )


async def inside(world, mount, folder):
    reply = await world.reading.tree(mount.who, Tree(1, at_moment(folder.ino, DELETED)))
    return sorted(each.name for each in reply.folders[0].dentries)


async def apart(past, who, folder):
    found, after = [], START
    while after is not None:
        reply = await past.trash(who, Trash(1, folder.ino, links=True, after=after))
        found, after = found + [name for _, name, *_ in reply.apart], reply.last
    return found


async def listed(past, who, **options):
    return [(each.name, each.inode.size) for each in (await past.trash(who, Trash(1, **options))).deleted]


async def age(world, name, hours):
    await world.sql(
        "update meta.past_dentries set ended_at = ended_at - $2 * interval '1 hour' where name = $1",
        name,
        hours,
    )


@pytest.mark.parametrize("is_offline", [False, True])
async def test_a_folder_has_its_own_deletion_however_long_that_took(world, busy, past, is_offline):
    plans = await make(busy, 1, b"plans", FOLDER)
    salaries, first, last = [await make(busy, plans.ino, name) for name in (b"salaries", b"first", b"last")]
    ops = removal(salaries, 7), removal(first, 8), removal(last, 8), removal(plans, 8)
    for batch in [ops] if is_offline else [[op] for op in ops]:
        await commit(busy, *batch)
    await age(world, b"first", 5)
    assert await inside(world, busy, plans) == [b"first", b"last"]
    assert await apart(past, busy.who, plans) == [b"salaries"]


async def test_one_batch_tells_the_deletions_of_hard_links_and_of_renamed_files_apart(world, busy, past):
    plans = await make(busy, 1, b"plans", FOLDER)
    file, other = await make(busy, plans.ino, b"a"), await make(busy, plans.ino, b"b")
    await commit(busy, Link(file.ino, plans.ino, b"secret", next(busy.ids), NOW_NS))
    await commit(
        busy,
        removal(replace(file, name=b"secret"), 7),
        move(busy, other, plans.ino, b"c"),
        *(removal(each, 8) for each in (file, replace(other, name=b"c"), plans)),
    )
    assert await inside(world, busy, plans) == [b"a", b"c"]
    assert await apart(past, busy.who, plans) == [b"secret"]


async def test_a_folder_that_an_earlier_release_has_deleted_has_the_hour_before(world, busy, past):
    plans = await make(busy, 1, b"plans", FOLDER)
    for each in (await make(busy, plans.ino, b"early"), await make(busy, plans.ino, b"late"), plans):
        await commit(busy, removal(each, 0))
    await age(world, b"early", 2)
    await age(world, b"late", 0.5)
    assert await inside(world, busy, plans) == [b"late"]
    assert await apart(past, busy.who, plans) == [b"early"]


async def test_a_guest_is_told_only_of_what_was_deleted_since_the_grant(world, busy, past, monkeypatch):
    for module in (deletedtrees, versions):
        monkeypatch.setattr(module, "LINKS_MAX", 2)
    top = await make(busy, 1, b"top", FOLDER)
    plans = await make(busy, top.ino, b"plans", FOLDER)
    for number, name in enumerate((b"a", b"b", b"c", b"d", b"e"), 1):
        await commit(busy, removal(await make(busy, plans.ino, name), number))
    await commit(busy, removal(plans, 9))
    await age(world, b"b", 2)
    guest = identity(1, 2, 3, "editor", grant=7, root=top.ino, since=time.time() - 3600)
    assert await apart(past, guest, plans) == [b"a", b"c", b"d", b"e"]


@pytest.mark.parametrize("was_inside", [True, False])
async def test_a_guest_sees_what_was_deleted_from_a_folder_that_was_renamed_if_it_lay_inside(
    busy, past, was_inside
):
    """No moment has the earlier names of the folders."""
    top = await make(busy, 1, b"top", FOLDER)
    outer = await make(busy, top.ino if was_inside else 1, b"outer", FOLDER)
    inner = await make(busy, outer.ino, b"inner", FOLDER)
    await commit(busy, removal(await make(busy, inner.ino, b"file"), 1))
    await commit(busy, move(busy, inner, outer.ino, b"inner 2"))
    await commit(busy, move(busy, outer, top.ino, b"outer 2"))
    await commit(busy, move(busy, replace(outer, parent=top.ino, name=b"outer 2"), top.ino, b"outer 3"))
    guest = identity(1, 2, 3, "editor", grant=7, root=top.ino, since=1)
    assert await listed(past, guest) == [(b"file", 0)] * was_inside


async def test_the_trash_lists_each_deleted_file_of_a_name_that_is_in_use(busy, past):
    for size in (1, 2):
        await commit(busy, removal(await make(busy, 1, b"report.txt", size=size), size))
    await make(busy, 1, b"report.txt", size=3)
    assert await listed(past, busy.who) == [(b"report.txt", 2), (b"report.txt", 1)]
    assert await listed(past, busy.who, folder=1, name=b"report.txt") == []


async def test_the_trash_below_a_folder_has_its_subfolders_and_their_sources_but_nothing_else(busy, past):
    top = await make(busy, 1, b"top", FOLDER)
    sub = await make(busy, top.ino, b"sub", FOLDER)
    for parent, name in ((1, b"outside"), (top.ino, b"near"), (sub.ino, b"far")):
        await commit(busy, removal(await make(busy, parent, name), 1))
    await commit(busy, removal(sub, 1))
    await commit(busy, copy_of(busy, sub))
    assert await listed(past, busy.who, below=top.ino) == [(b"far", 0), (b"near", 0)]


async def test_a_file_that_returns_under_a_numbered_name_leaves_the_trash(busy, past):
    await commit(busy, removal(old := await make(busy, 1, b"report.txt", size=1), 1))
    await make(busy, 1, b"report.txt", size=2)
    await commit(busy, copy_of(busy, old, name=b"copy.txt"))
    assert await listed(past, busy.who) == [(b"report.txt", 1)]
    await commit(busy, copy_of(busy, old, name=numbered(b"report.txt", 2)))
    assert await listed(past, busy.who) == []


@pytest.mark.parametrize("name", [b"a", b"a.txt", b".bashrc", b"a (1).txt", b"a (1)", b"a.tar.gz", b"\xff.x"])
async def test_a_numbered_name_tells_the_name_that_it_was_made_from(name):
    assert unnumbered(numbered(name, 12)) == name != numbered(name, 12)
    assert len(numbered((name * 255)[-255:], 12)) <= 255


@pytest.mark.parametrize("save", WAYS)
async def test_saves_are_not_listed_and_not_called_deleted(world, busy, past, save):
    await world.sql("update meta.spaces set moment_every_s = 0, moment_due = now(), revision = revision + 1")
    editor = await Editor(busy).begin()
    for size in range(2, 6):
        await save(editor, size)
    assert await listed(past, busy.who) == [(b"backup", 4)] * (save is Editor.with_a_backup)
    await editor.rm()
    found = (await past.versions(busy.who, Versions(1, 1, b"doc", follows=True))).versions
    assert [each.inode.size for each in found if each.ended_s and not each.is_replaced] == [5]


@pytest.mark.parametrize(
    "name", [b".a.txt.swp", b".~lock.a.odt#", b"~$a.docx", b"a.db-wal", b"\xff~", b"#a#"]
)
async def test_the_trash_lists_only_the_last_lock_or_log_of_a_name(busy, past, name):
    for size in (1, 2):
        await commit(busy, removal(await make(busy, 1, name, size=size), size))
    assert await listed(past, busy.who) == [(name, 2)]


async def test_the_saves_from_before_there_were_items_do_not_fill_the_trash(world, busy, past):
    for size in (1, 2):
        await commit(busy, removal(await make(busy, 1, b"doc", size=size), 0))
    await world.sql("update meta.past_dentries set generation = 0")
    assert await listed(past, busy.who) == [(b"doc", 2)]
    await make(busy, 1, b"doc")
    assert await listed(past, busy.who) == []


async def test_a_file_keeps_its_item_if_its_first_folder_is_restored_after_a_second_one(busy, past):
    first = await make(busy, 1, b"docs", FOLDER)
    plan = await make(busy, first.ino, b"plan", size=1)
    await commit(busy, removal(plan, 1), removal(first, 1))
    second = await make(busy, 1, b"docs", FOLDER)
    await commit(busy, copy := copy_of(busy, plan, second.ino))
    await commit(busy, removal(copy, 2), removal(second, 2))
    folder = copy_of(busy, first)
    await commit(busy, folder, last := copy_of(busy, plan, folder.ino))
    await commit(busy, move(busy, last, 1, b"moved"))
    found = (await past.versions(busy.who, Versions(1, 1, b"moved", follows=True))).versions
    assert {each.item for each in found} == {plan.ino}
    assert len(found) > 1
