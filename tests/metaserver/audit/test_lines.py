"""The lines of the audit log: which changes are told, and in which words."""

import pytest

from cloudverge_metaserver.audit.reader import Asked
from cloudverge_protocol.operations import (
    RENAME_EXCHANGE,
    Create,
    Link,
    PunchHole,
    Reap,
    Rmdir,
    Setattr,
    Setxattr,
    Truncate,
    Unlink,
)
from tests.metaserver.audit.conftest import FOLDER, moved
from tests.metaserver.conftest import NOW_NS

pytestmark = pytest.mark.anyio


async def test_a_new_file_that_is_written_and_given_its_mode_is_one_line(told, mount):
    (grant,) = await mount.allocate()
    made = mount.create(1, b"a.txt")
    write = mount.write(made.ino, grant, 1000)
    await mount.do(made, write, receipts=mount.receipts(grant, 1000))
    await mount.do(Setattr(made.ino, NOW_NS, mode=0o600, mtime_ns=5), Truncate(made.ino, 10, NOW_NS))
    page = await told.page(mount.who)
    (line,) = page.entries
    assert (line.action, line.path, line.detail) == ("created", "a.txt", "size 10, mode 0600, times")
    assert (line.user, line.device, line.seq) == ("user1", "laptop 1", 1)
    assert page.next is None
    row = (await told.world.sql("select seq_first, seq_last, session from meta.audit"))[0]
    assert tuple(row) == (1, 4, mount.opened.session)


async def test_a_change_is_in_the_log_at_once(told, mount):
    await mount.do(mount.create(1, b"a"))
    assert [line.path for line in (await told.log.page(mount.who, Asked(1, True, 0, 10))).entries] == ["a"]
    await mount.do(mount.create(1, b"b"))
    assert [line.path for line in (await told.log.page(mount.who, Asked(1, True, 0, 10))).entries] == [
        "b",
        "a",
    ]


async def test_a_file_that_is_made_without_a_name_is_told_by_the_name_it_gets(told, mount):
    ino = next(mount.ids)
    await mount.do(Create(1, b"", ino, 0, 0o100600, 5, 5, NOW_NS), Truncate(ino, 9, NOW_NS))
    await mount.do(Link(ino, 1, b"named", next(mount.ids), NOW_NS))
    lines = await told.lines(mount.who)
    assert [line[0] for line in lines] == ["created", "linked"]
    assert lines[0][2] == "without a name, size 9"
    assert lines[1][1] == "named"


async def test_each_thing_that_is_done_has_its_word(told, mount):
    folder, file, other = mount.create(1, b"f", FOLDER), mount.create(1, b"x"), mount.create(1, b"y")
    await mount.do(folder, file, other)
    await told.tell()
    await mount.do(
        Setattr(file.ino, NOW_NS, uid=5),
        Setxattr(other.ino, b"user.tag", b"1", 0, NOW_NS),
        Link(file.ino, folder.ino, b"x2", next(mount.ids), NOW_NS),
        moved(mount, 1, b"x", folder.ino, b"z", file.ino),
        moved(mount, 1, b"y", folder.ino, b"z", other.ino, file.ino),
        Truncate(other.ino, 7, NOW_NS),
        PunchHole(other.ino, 2, 3, NOW_NS),
        Unlink(folder.ino, b"x2", file.ino, False, NOW_NS),
        Unlink(folder.ino, b"z", other.ino, False, NOW_NS),
        Rmdir(1, b"f", folder.ino, False, NOW_NS),
    )
    lines = await told.lines(mount.who)
    assert lines[:3] == [("created", "f", "folder"), ("created", "x", ""), ("created", "y", "")]
    assert lines[3:] == [
        ("changed", "x", "owner 5:-"),
        ("wrote", "y", "attribute user.tag, size 7, emptied a range"),
        ("linked", "f/x2", ""),
        ("renamed", "f/z", "from x"),
        ("renamed", "f/z", "from y"),
        ("replaced", "f/z", ""),
        ("removed", "f/x2", ""),
        ("removed", "f/z", ""),
        ("removed", "f", "folder"),
    ]


async def test_an_exchange_is_told_of_both(told, mount):
    one, two = mount.create(1, b"one"), mount.create(1, b"two")
    await mount.do(one, two)
    await mount.do(moved(mount, 1, b"one", 1, b"two", one.ino, two.ino, flags=RENAME_EXCHANGE))
    assert (await told.lines(mount.who))[2:] == [
        ("renamed", "two", "from one"),
        ("renamed", "one", "from two"),
    ]


async def test_reading_and_clearing_away_are_not_told(told, mount):
    made = mount.create(1, b"a")
    await mount.do(made, Setattr(made.ino, NOW_NS, atime_ns=9))
    await mount.do(Unlink(1, b"a", made.ino, True, NOW_NS), Reap(made.ino))
    assert [line[0] for line in await told.lines(mount.who)] == ["created", "removed"]


async def test_changes_of_others_and_much_later_ones_are_separate_lines(told, world, mount, make_identity):
    made = mount.create(1, b"a")
    await mount.do(made)
    await mount.do(Truncate(made.ino, 1, NOW_NS))
    await world.sql("update meta.oplog set at = at + interval '61 s' where seq = 2 returning 1")
    await world.sessions.close(mount.who, mount.ref)
    other = await world.open(make_identity(user=2, device=7))
    await other.do(Truncate(made.ino, 2, NOW_NS))
    page = await told.page(mount.who)
    assert [(line.action, line.user, line.device) for line in page.entries] == [
        ("wrote", "user2", "laptop 7"), ("wrote", "user1", "laptop 1"), ("created", "user1", "laptop 1"),
    ]  # fmt: skip


async def test_users_are_named_as_they_were_called_then(told, world, mount):
    await world.sql("update meta.sessions set user_name = 'ann' returning 1")
    await mount.do(mount.create(1, b"a"))
    await told.tell()
    await world.sql("update meta.sessions set user_name = 'anna' returning 1")
    await mount.do(mount.create(1, b"b"))
    assert [line.user for line in (await told.page(mount.who)).entries] == ["anna", "ann"]


async def test_names_that_are_no_text_are_told(told, mount):
    made = mount.create(1, b"\xff\x01")
    await mount.do(made, Setxattr(made.ino, b"user.\xfe", b"", 0, NOW_NS))
    assert await told.lines(mount.who) == [("created", "\\xff\x01", "attribute user.\\xfe")]


async def test_a_path_that_is_not_utf8_comes_with_its_bytes(told, mount):
    await mount.do(mount.create(1, b"\xe4"), mount.create(1, rb"\xe4"))
    lines = (await told.page(mount.who)).entries
    assert [(line.path, line.path_hex) for line in lines] == [(r"\xe4", ""), (r"\xe4", "e4")]
