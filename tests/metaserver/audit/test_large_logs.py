"""Recent files and the log stay useful when other changes lie in the way."""

import pytest

from cloudverge_metaserver.audit import folderindex, reader, recent
from cloudverge_protocol.errors import Denied
from cloudverge_protocol.operations import Rmdir, Truncate, Unlink
from tests.metaserver.audit.conftest import FOLDER, moved
from tests.metaserver.conftest import NOW_NS

pytestmark = pytest.mark.anyio


async def recent_paths(told, who):
    return [bytes.fromhex(each.path_hex) for each in (await told.log.recent(who, 10)).files]


async def test_a_guest_finds_old_changes_without_reading_those_of_other_folders(
    told, mount, tree, make_identity, monkeypatch
):
    guest = make_identity(user=2, role="editor", grant=9, root=tree["a"], since=1.0)
    await told.tell()
    await mount.do(Truncate(tree["x"], 1, NOW_NS), moved(mount, 1, b"z", tree["b"], b"in", tree["z"]))
    await mount.do(*(mount.create(1, b"%d" % n) for n in range(50)))
    whole = await told.lines(guest)
    monkeypatch.setattr(folderindex, "STEP", 4)
    for module in (reader, recent):
        monkeypatch.setattr(module, "PAGE", 3)
        monkeypatch.setattr(module, "SCANNED_MAX", 12)
    assert await told.lines(guest) == []
    await told.auditor.run()
    assert await told.lines(guest) == whole
    assert await recent_paths(told, guest) == [b"b/in", b"b/x", b"y"]
    await mount.do(moved(mount, tree["a"], b"b", 1, b"secret", tree["b"]), Truncate(tree["x"], 2, NOW_NS))
    assert await recent_paths(told, guest) == [b"y"]
    assert {line[1] for line in await told.lines(guest)} == {"b", "y"}


async def test_recent_files_are_neither_deleted_nor_hidden_and_need_a_valid_ticket(told, world, mount, tree):
    await mount.do(mount.create(1, b".hidden"), Unlink(1, b"z", tree["z"], False, NOW_NS))
    assert await recent_paths(told, mount.who) == [b"a/y", b"a/b/x"]
    await world.sql("update meta.spaces set membership_epoch = 5 returning 1")
    with pytest.raises(Denied):
        await recent_paths(told, mount.who)


async def test_a_brief_page_goes_on_before_a_large_copy(told, mount, tree, monkeypatch):
    monkeypatch.setattr(reader, "RUN_MAX", 2)
    await mount.do(
        Unlink(1, b"z", tree["z"], False, NOW_NS), *(mount.create(1, b"%d" % n) for n in range(20))
    )
    page = await told.log.page(mount.who, reader.Asked(1, True, 0, 3, is_brief=True))
    assert [(each.path, each.is_cut) for each in page.entries] == [("19", False), ("18", True), ("z", False)]


async def test_a_brief_page_leaves_out_nothing_else_that_was_done_just_before(told, mount, tree, monkeypatch):
    async def brief():
        page = await told.log.page(mount.who, reader.Asked(1, True, 0, 6, is_brief=True))
        return [each.path for each in page.entries]

    monkeypatch.setattr(reader, "RUN_MAX", 4)
    junk = mount.create(1, b"junk", FOLDER)
    files = [mount.create(junk.ino, b"%d" % n) for n in range(10)]
    await mount.do(junk, *files)
    assert await brief() == ["junk/9", "junk/8", "junk/7", "junk/6", "junk", "z"]
    await mount.do(
        Unlink(tree["a"], b"y", tree["y"], False, NOW_NS),
        *(Unlink(junk.ino, each.name, each.ino, False, NOW_NS) for each in files),
        Rmdir(1, b"junk", junk.ino, False, NOW_NS),
    )
    assert (await brief())[:5] == ["junk", "junk/9", "junk/8", "junk/7", "a/y"]
    await mount.do(Truncate(tree["z"], 1, NOW_NS), *(mount.create(1, b"%d" % n) for n in range(10)))
    assert await brief() == ["9", "8", "7", "6", "z", "junk"]


async def test_a_guest_finds_what_was_outside_the_share_while_the_log_was_indexed(
    told, mount, tree, make_identity, monkeypatch
):
    guest = make_identity(user=2, role="editor", grant=9, root=tree["a"], since=1.0)
    monkeypatch.setattr(folderindex, "STEP", 2)
    await told.tell()
    await mount.do(Truncate(tree["y"], 1, NOW_NS))
    earlier, items = await told.lines(guest), {b"b": tree["b"], b"y": tree["y"]}
    await mount.do(*(moved(mount, tree["a"], name, 1, b"secret" + name, ino) for name, ino in items.items()))
    await mount.do(mount.create(tree["b"], b"new"), mount.create(1, b"secret"))
    await told.tell()
    await told.auditor.run()
    await mount.do(*(moved(mount, 1, b"secret" + name, tree["a"], name, ino) for name, ino in items.items()))
    assert await recent_paths(told, guest) == [b"y", b"b/new", b"b/x"]
    lines = await told.lines(guest)
    assert lines[: len(earlier)] == earlier
    assert "secret" not in str(lines)
