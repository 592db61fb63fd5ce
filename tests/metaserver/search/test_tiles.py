"""The timeline's pages end at a cap without losing a photo, and a video is only hidden behind its own photo."""

import calendar

import pytest

from cloudverge_metaserver.app import prepare_database
from cloudverge_metaserver.search import tiles
from cloudverge_metaserver.search.factindex import FactIndex
from cloudverge_metaserver.search.queries import Queries
from cloudverge_wire.databasedisk import DatabaseDisk
from tests.metaserver.conftest import identity, make_world

pytestmark = pytest.mark.anyio
ROOT, THUMBNAILS, NEWEST = 1, 2, (10**10, 0)
SPACE = """
    insert into meta.spaces (space, replicas) values (1, 1);
    insert into meta.facts_indexed (space, seq, is_built) values (1, 0, true);
    insert into meta.inodes
        (space, ino, mode, uid, gid, nlink, size, atime_ns, mtime_ns, ctime_ns, btime_ns, parent, version)
    select 1, ino, case when ino < 3 then 16877 else 33188 end, 0, 0, 1, 100, 0, 0, 0, 0, 1, 0
    from generate_series(1, 99) ino;
    insert into meta.dentries values (1, 1, '@eaDir', 2, 16384, 2, 0)
"""
FILE = """
    with named as (insert into meta.dentries values (1, $2, $3, $1, 32768, $1, 0))
    insert into meta.file_facts (space, ino, ending, changed_s, stamp, due_at)
    values (1, $1, 'jpg', $4, meta.stamp_of(1, $1), now())
"""


@pytest.fixture
async def world(database):
    await prepare_database(database)
    made = await make_world(database)
    async with made.database.connection() as connection:
        await connection.execute(SPACE)
    yield made
    await made.database.close()


async def page(world, before=NEWEST, limit=3):
    queries = Queries(world.database, FactIndex(world.database, DatabaseDisk()))
    return await queries.photos(identity(), before, limit)


async def test_a_page_that_is_cut_at_the_cap_leads_on_to_each_photo_and_names_each_year(world, monkeypatch):
    monkeypatch.setattr(tiles, "SCANNED_MAX", 5)
    photos = {99: 2021, 50: 2015, 49: 2015, 10: 2009}
    for ino in range(10, 100):
        at_s = calendar.timegm((photos.get(ino, 2015), 6, 1, 0, 0, 0))
        await world.sql(FILE, ino, ROOT if ino in photos else THUMBNAILS, b"%d.jpg" % ino, at_s)
    pages = [await page(world)]
    while pages[-1].rest:
        pages.append(await page(world, pages[-1].rest))
    assert [file.ino for each in pages for file in each.files] == list(photos)
    assert any(each.rest and not each.files for each in pages), "no page was cut"
    assert all(each.years == [2021, 2015, 2009] for each in pages)


async def test_files_that_were_copied_together_are_no_live_photo_before_their_dates_are_read(world):
    for ino, name in enumerate((b"1.JPG", b"1.MOV"), 10):
        await world.sql(FILE, ino, ROOT, name, 10**9)
    for ino in (10, 11):
        unread = await page(world)
        assert ([file.ino for file in unread.files], unread.videos) == ([11, 10], {})
        await world.sql("update meta.file_facts set due_at = null where ino = $1", ino)
    read = await page(world)
    assert ([file.ino for file in read.files], read.videos[10].ino) == ([10], 11)
    await world.sql("update meta.file_facts set has_failed = true")
    assert (await page(world)).videos == {}
