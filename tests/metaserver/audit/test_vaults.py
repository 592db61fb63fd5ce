"""The many files of a vault crowd nothing out of a bounded list, and the log keeps them all."""

import pytest

from cloudverge_metaserver.audit import reader
from cloudverge_metaserver.namespace.finding import Finding
from cloudverge_metaserver.namespace.nameindex import NameIndex
from cloudverge_protocol.operations import Rmdir, Unlink
from tests.metaserver.audit.conftest import FOLDER, moved
from tests.metaserver.conftest import NOW_NS

pytestmark = pytest.mark.anyio


@pytest.fixture
async def made(mount):
    """The creations of a vault with 40 files, and then of "zebra", by their names."""
    vault = mount.create(1, b"p.vault", FOLDER)
    encrypted = mount.create(vault.ino, b"encrypted", FOLDER)
    files = [
        mount.create(encrypted.ino, name)
        for name in (b"gocryptfs.conf", *(b"zebra%d" % n for n in range(40)))
    ]
    creations = [vault, encrypted, *files, mount.create(1, b"zebra")]
    await mount.do(*creations)
    return {each.name.decode(): each for each in creations}


async def brief(told, who, limit=5):
    page = await told.log.page(who, reader.Asked(1, True, 0, limit, is_brief=True))
    assert page.intact
    return [(each.action, each.path) for each in page.entries]


async def recent(told, who):
    return list((await told.log.recent(who, 3)).paths.values())


async def test_a_vault_is_one_entry_and_opening_it_is_none(told, mount, made):
    await mount.do(mount.create(made["p.vault"].ino, b"writer ann on pc 3f"))
    assert await recent(told, mount.who) == ["zebra", "p.vault"]
    assert await brief(told, mount.who) == [
        ("created", "zebra"),
        ("wrote", "p.vault"),
        ("created", "p.vault"),
    ]
    await mount.do(*(mount.create(made["encrypted"].ino, b"%d" % n) for n in range(20)))
    assert await recent(told, mount.who) == ["p.vault", "zebra"]
    assert await brief(told, mount.who) == [
        ("wrote", "p.vault"),
        ("created", "zebra"),
        ("created", "p.vault"),
    ]
    assert len(await told.lines(mount.who)) == len(made) + 21


async def test_a_vault_is_told_behind_a_skipped_run(told, mount, made, monkeypatch):
    monkeypatch.setattr(reader, "RUN_MAX", 2)
    await mount.do(Unlink(made["encrypted"].ino, b"zebra0", made["zebra0"].ino, False, NOW_NS))
    await mount.do(*(mount.create(1, b"%d" % n) for n in range(5)))
    assert (await brief(told, mount.who))[:3] == [("created", "4"), ("created", "3"), ("wrote", "p.vault")]


async def test_renaming_or_deleting_a_vault_does_not_bring_its_lines_back(told, mount, made):
    vault = made["p.vault"].ino
    await mount.do(moved(mount, 1, b"p.vault", 1, b"q.vault", vault))
    assert (await brief(told, mount.who))[2] == ("wrote", "p.vault")
    _, encrypted, *files, _ = made.values()
    await mount.do(*(Unlink(each.parent, each.name, each.ino, False, NOW_NS) for each in files))
    await mount.do(
        Rmdir(vault, b"encrypted", encrypted.ino, False, NOW_NS), Rmdir(1, b"q.vault", vault, False, NOW_NS)
    )
    assert [path for _, path in await brief(told, mount.who)] == ["q.vault"] * 3 + ["zebra", "p.vault"]
    assert await recent(told, mount.who) == ["zebra"]


async def test_a_folder_without_the_configuration_is_an_ordinary_one(told, mount, made):
    config = made["gocryptfs.conf"]
    await mount.do(Unlink(config.parent, config.name, config.ino, False, NOW_NS))
    assert (await recent(told, mount.who))[1] == "p.vault/encrypted/zebra39"
    assert ("removed", "p.vault/encrypted/gocryptfs.conf") in await brief(told, mount.who)


async def test_names_in_a_vault_do_not_use_up_the_limit_of_a_search(world, mount, made):
    lists = Finding(world.database, NameIndex(world.database))
    await world.sql("update meta.inodes set mtime_ns = 1000 where ino <> $1 returning 1", made["zebra"].ino)
    await world.sql("update meta.inodes set mtime_ns = 1 where ino = $1 returning 1", made["zebra"].ino)
    for found in (
        await lists.search(mount.who, "zebra", 3),
        await lists.search(mount.who, "z", 3),
        await lists.newest(mount.who, 3, 0, 1, []),
    ):
        assert (list(found.paths.values()), found.is_complete) == (["zebra"], True)
