"""The index follows the dates in names, and an upgrade has its files read again while it stays in use."""

import calendar

import pytest

from cloudverge_metaserver.app import prepare_database
from cloudverge_metaserver.search import backlog
from cloudverge_metaserver.search.backlog import Backlog, FactsIn
from cloudverge_metaserver.search.factindex import FactIndex
from cloudverge_metaserver.search.queries import Queries
from cloudverge_protocol.operations import Rename
from cloudverge_wire import migrate
from cloudverge_wire.databasedisk import DatabaseDisk
from tests.metaserver.conftest import NOW_NS, identity, make_world

pytestmark = pytest.mark.anyio
OWNER, NOW_S, NAMED_S = identity(), NOW_NS // 10**9, calendar.timegm((2018, 2, 3, 0, 0, 0))
READ, FAILED, UNDATED, DATED = 10, 11, 12, 13
BEFORE = f"""
    insert into meta.spaces (space, replicas, used_inodes, used_bytes) values (1, 1, 5, 400);
    insert into meta.facts_indexed (space, seq, is_built) values (1, 0, true);
    insert into meta.inodes
        (space, ino, mode, uid, gid, nlink, size, atime_ns, mtime_ns, ctime_ns, btime_ns, parent, version)
    select 1, ino, mode, 0, 0, nlink, size, 0, {NOW_NS}, {NOW_NS}, 0, 1, 0
    from (select 1, 16877, 2, 0 union select generate_series(10, 13), 33188, 1, 100) k(ino, mode, nlink, size);
    insert into meta.dentries values
        (1, 1, 'read.pdf', 10, 32768, 20, 0), (1, 1, 'failed.pdf', 11, 32768, 21, 0),
        (1, 1, 'IMG-20180203-WA0001.jpg', 12, 32768, 22, 0), (1, 1, 'IMG_20180203.jpg', 13, 32768, 23, 0);
    insert into meta.file_facts (space, ino, ending, has_failed, changed_s, taken_s, words, stamp)
    select 1, *, meta.stamp_of(1, column1) from (values
        (10, 'pdf', false, null, null, '1/boiler'::tsvector), (11, 'pdf', true, null, null, null),
        (12, 'jpg', false, {NOW_S}, null, null), (13, 'jpg', false, {NOW_S}, 1000000, null)
    ) k
"""
PLACES = "select pg_relation_filenode(tableoid), ctid, xmin::text from meta.file_facts order by ino"


class Upgraded:
    def __init__(self, world, places):
        self.world, self.places = world, places
        index = FactIndex(world.database, DatabaseDisk())
        self.backlog, self.queries = (
            Backlog(world.database, index, DatabaseDisk()),
            Queries(world.database, index),
        )

    async def found(self, word):
        return [file.ino for file in (await self.queries.documents(OWNER, word)).files]

    async def times(self):
        return (await self.queries.photos(OWNER, (2 * NOW_S, 0), 10)).times

    async def due(self):
        return {file.ino: file.model_dump() for file in (await self.backlog.due(OWNER)).files}

    async def store(self, ino, outcome, **facts):
        assert await self.backlog.store(OWNER, FactsIn(**(await self.due())[ino], outcome=outcome, **facts))


@pytest.fixture
async def upgraded(database, monkeypatch):
    earlier = [each for each in migrate.load_migrations("cloudverge_metaserver") if each.number < 58]
    with monkeypatch.context() as patch:
        patch.setattr(migrate, "load_migrations", lambda _: earlier)
        await prepare_database(database)
    world = await make_world(database)
    async with world.database.connection() as connection:
        await connection.execute(BEFORE)
    places = await world.sql(PLACES)
    await prepare_database(database)
    yield Upgraded(world, places)
    await world.database.close()


async def test_the_migration_writes_no_row_of_the_index(upgraded):
    assert await upgraded.world.sql(PLACES) == upgraded.places


async def test_each_file_is_read_again_once_and_its_facts_count_until_then(upgraded):
    assert set(await upgraded.due()) == {READ, FAILED, UNDATED, DATED}
    assert await upgraded.found("boiler") == [READ]
    assert await upgraded.times() == {UNDATED: NAMED_S, DATED: 1_000_000}
    await upgraded.store(READ, "read", words="roof")
    await upgraded.store(FAILED, "read", words="roof")
    await upgraded.store(UNDATED, "read")
    await upgraded.store(DATED, "read", taken_s=2_000_000)
    assert (await upgraded.found("boiler"), set(await upgraded.found("roof"))) == ([], {READ, FAILED})
    assert await upgraded.times() == {UNDATED: NAMED_S, DATED: 2_000_000}
    [space] = (await upgraded.backlog.overview()).spaces
    assert (await upgraded.due(), space.waiting, space.failed) == ({}, 0, 0)


@pytest.mark.parametrize("outcome", ["failed", "unavailable"])
async def test_a_file_that_cannot_be_read_again_keeps_its_facts(upgraded, outcome):
    for ino in (READ, DATED):
        await upgraded.store(ino, outcome)
    assert set(await upgraded.due()) == {FAILED, UNDATED}
    assert (await upgraded.found("boiler"), (await upgraded.times())[DATED]) == ([READ], 1_000_000)


async def test_a_new_photo_does_not_wait_for_the_renewal_and_finding_it_sorts_no_rows(upgraded):
    await upgraded.world.sql("update meta.file_facts set due_at = now() where ino = $1", UNDATED)
    assert list(await upgraded.due())[::3] == [UNDATED, DATED]
    plan = "\n".join(row[0] for row in await upgraded.world.sql(f"explain {backlog._DUE}", 1))
    assert "file_facts_due" in plan, plan
    assert "Sort" not in plan, plan


async def test_the_date_follows_a_rename_also_while_indexing_is_off(upgraded):
    await upgraded.backlog.switch(is_on=False)
    mount, name = await upgraded.world.open(), b"IMG-20180203-WA0001.jpg"
    assert (await upgraded.times())[UNDATED] == NAMED_S
    for new_name, at_s in ((b"zoo.jpg", NOW_S), (b"zoo 2018-02-04.jpg", NAMED_S + 24 * 3600)):
        reply = await mount.do(Rename(1, name, 1, new_name, UNDATED, 0, 0, False, next(mount.ids), 0, NOW_NS))
        assert not reply.refused_code
        assert (await upgraded.times())[UNDATED] == at_s
        name = new_name
