"""The chain of audit lines: when it grows, how it shows changed and removed lines, and when old ones are dropped."""

import pytest

from cloudverge_metaserver.audit import recorder as module
from cloudverge_metaserver.audit.recorder import Auditor
from cloudverge_protocol.operations import Truncate
from tests.metaserver.conftest import NOW_NS

pytestmark = pytest.mark.anyio


async def test_a_space_is_told_when_it_is_quiet_or_has_waited_long_or_much_is_waiting(
    told, world, mount, monkeypatch
):
    async def seq() -> int:
        await told.auditor.run()
        return await world.value("select coalesce(max(seq), 0) from meta.audited")

    await mount.do(mount.create(1, b"a"))
    assert await seq() == 0
    await world.sql("update meta.oplog set at = at - interval '3 s' returning 1")
    assert await seq() == 1
    await mount.do(mount.create(1, b"b"))
    await mount.do(mount.create(1, b"c"))
    assert await seq() == 1
    await world.sql("update meta.oplog set at = at - interval '61 s' where seq = 2 returning 1")
    assert await seq() == 3
    monkeypatch.setattr(module, "BACKLOG_MAX", 1)
    await mount.do(mount.create(1, b"d"))
    assert await seq() == 3
    await mount.do(mount.create(1, b"e"))
    assert await seq() == 5


async def test_a_large_backlog_is_told_in_several_passes_and_each_operation_once(
    told, world, mount, monkeypatch
):
    monkeypatch.setattr(module, "PASS_MAX", 7)
    monkeypatch.setattr(module, "PAGE", 3)
    await mount.do(*(mount.create(1, b"f%d" % n) for n in range(20)))
    assert await told.auditor.tell(1)
    await told.tell()
    assert [line[1] for line in await told.lines(mount.who)] == [f"f{n}" for n in range(20)]
    assert await told.log.check(1)


@pytest.mark.parametrize(
    "tamper",
    [
        "update meta.audit set user_id = 99 where n = 3",
        "update meta.audit set at = at + interval '1 microsecond' where n = 3",
        "update meta.audit set new_name = 'x' where n = 3",
        "delete from meta.audit where n = 3",
        "delete from meta.audit where n = 5",
        "delete from meta.audit where n = 1",
        "update meta.audited set n = 4, hash = (select hash from meta.audit where n = 3)",
        "update meta.audit set prev = '' where n = 3",
    ],
)
async def test_changed_and_removed_lines_are_detected(told, world, mount, tree, tamper):
    assert (await told.page(mount.who)).intact
    assert await told.log.check(1)
    await world.sql(tamper + " returning 1")
    assert not await told.log.check(1)
    assert not (await told.page(mount.who)).intact


async def test_a_line_next_to_a_removed_one_is_not_intact(told, world, mount, tree):
    assert (await told.page(mount.who, tree["b"], below=False)).intact
    await world.sql("delete from meta.audit where n = 3 returning 1")
    assert not (await told.page(mount.who, tree["b"], below=False)).intact
    assert (await told.page(mount.who, tree["z"], below=False)).intact


async def test_old_lines_are_dropped_and_the_chain_begins_where_it_is_told_to(told, world, mount, tree):
    await told.tell()
    await world.sql("update meta.audit set at = at - interval '3 days' where n <= 2 returning 1")
    keeper = Auditor(world.database, keep_days=2)
    assert await keeper.run()
    assert not await keeper.run()
    locker = await world.value("select xmax::text from meta.audited")
    assert not await Auditor(world.database, keep_days=2).run()
    assert await world.value("select xmax::text from meta.audited") == locker, "looking is no write"
    assert await world.value("select min(n) from meta.audit") == 3
    assert await told.log.check(1)
    assert [line[1] for line in await told.lines(mount.who)] == ["a/b/x", "a/y", "z"]
    await mount.do(Truncate(tree["x"], 1, NOW_NS))
    await told.tell()
    await world.sql("update meta.audit set at = at - interval '3 days' where n <= 3 returning 1")
    assert await Auditor(world.database, keep_days=2).run()
    assert ("wrote", "a/b/x", "size 1") in await told.lines(mount.who)  # by the namespace of now
    assert ("wrote", "a/b/x", "size 1") in await told.lines(mount.who, tree["b"])
    await world.sql("delete from meta.audit where n = 4 returning 1")
    assert not await told.log.check(1)


async def test_nothing_is_dropped_unless_the_operator_says_so(told, world, mount, tree):
    await told.tell()
    await world.sql("update meta.audit set at = at - interval '9999 days' returning 1")
    await told.auditor.run()
    assert await world.value("select count(*) from meta.audit") == 5
