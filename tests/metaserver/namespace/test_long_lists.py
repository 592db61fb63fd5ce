"""Lists and counts reach their end, or say that they are partial (I41)."""

import stat
from unittest.mock import AsyncMock, Mock

import pytest

from cloudverge_metaserver.access import opensession
from cloudverge_metaserver.database.places import DEPTH_MAX
from cloudverge_metaserver.namespace import finding
from cloudverge_metaserver.namespace.finding import Finding
from cloudverge_metaserver.namespace.paths import Paths
from cloudverge_metaserver.upkeep.repairs import filehealth
from cloudverge_metaserver.upkeep.repairs.filehealth import FileHealth
from cloudverge_protocol.errors import Code, Refused, Unavailable

pytestmark = pytest.mark.anyio

FOLDER = stat.S_IFDIR | 0o755


@pytest.fixture
async def folders(world, mount):
    """The folders "old" and "new". Each has five photos of 100 bytes in a chunk of its own."""
    made = {}
    for name, grant in zip((b"old", b"new"), await mount.allocate(2), strict=True):
        folder = mount.create(1, name, FOLDER)
        files = [mount.create(folder.ino, b"%d.jpg" % number) for number in range(5)]
        writes = [mount.write(file.ino, grant, 100, 100 * at) for at, file in enumerate(files)]
        await mount.do(folder, *files, *writes, receipts=mount.receipts(grant, 500))
        made[name.decode()] = folder.ino
    await world.sql("update meta.inodes set mtime_ns = ino")
    return made


async def test_the_newest_files_of_a_folder_are_found_behind_many_newer_ones(
    world, mount, folders, make_identity, monkeypatch
):
    monkeypatch.setattr(finding, "CANDIDATES_MAX", 2)
    lists, guest = Finding(world.database, None), make_identity(user=2, root=folders["old"], grant=1)
    found = await lists.newest(guest, 5, 0, 1, ["jpg"])
    assert (list(found.paths.values()), found.is_complete) == ([f"{n}.jpg" for n in range(4, -1, -1)], True)
    found = await lists.newest(mount.who, 2, 0, 1, ["jpg"], folders["old"])
    assert (list(found.paths.values()), found.is_complete) == (["old/4.jpg", "old/3.jpg"], False)
    with pytest.raises(Refused):
        await lists.newest(guest, 5, 0, 1, [], folders["new"])


async def test_the_newest_files_of_a_folder_cost_two_queries_however_many_newer_ones_the_space_has(
    world, folders, make_identity, monkeypatch
):
    monkeypatch.setattr(finding, "CANDIDATES_MAX", 1)
    monkeypatch.setattr(finding, "_placed", placed := AsyncMock(wraps=finding._placed))
    guest = make_identity(user=2, root=folders["old"], grant=1)
    assert len((await Finding(world.database, None).newest(guest, 5, 0, 1, ["jpg"])).files) == 5
    assert placed.await_count == 2


async def test_a_size_says_when_only_a_part_of_the_folder_was_counted(world, mount, folders, monkeypatch):
    monkeypatch.setattr(finding, "WALKED_MAX", 8)
    monkeypatch.setattr(finding, "WALKED_MIN", 1)
    lists, old = Finding(world.database, None), folders["old"]
    assert (await lists.sizes(mount.who, [old])).model_dump() == {"sizes": {old: 500}, "partial": []}
    assert (await lists.sizes(mount.who, [1])).partial == [1]
    assert (await lists.sizes(mount.who, [1], whole=True)).model_dump() == {"sizes": {1: 1000}, "partial": []}


async def test_a_very_deep_file_has_a_shortened_path_for_those_who_may_see_it(world, mount, make_identity):
    chain, other = [mount.create(1, b"d", FOLDER)], mount.create(1, b"other", FOLDER)
    for _ in range(DEPTH_MAX + 1):
        chain.append(mount.create(chain[-1].ino, b"d", FOLDER))
    await mount.do(other, *chain)
    paths, deep = Paths(world.database), chain[-1].ino
    for who in (mount.who, make_identity(user=2, root=chain[0].ino, grant=1)):
        assert await paths.places(who, [deep]) == {deep: "…" + "/d" * DEPTH_MAX}
    assert await paths.places(make_identity(user=2, root=other.ino, grant=1), [deep]) == {}


@pytest.fixture
def health(world):
    """No chunkserver answers."""
    links = Mock(call=AsyncMock(side_effect=Unavailable(Code.UNREACHABLE, "away")))
    return FileHealth(world.database, links, Mock(), Paths(world.database), world.servers)


async def test_the_doctor_is_told_that_more_files_lack_copies_than_are_listed(
    mount, folders, health, monkeypatch
):
    assert (await health.examine(mount.who, "")).is_complete
    monkeypatch.setattr(filehealth, "FILES_MAX", 3)
    monkeypatch.setattr(filehealth, "NAMED_AT_ONCE", 3)
    assert not (await health.examine(mount.who, "")).is_complete


async def test_the_doctor_is_told_that_only_some_chunks_were_checked(mount, folders, health, monkeypatch):
    assert not (await health.examine(mount.who, "")).has_unasked_chunks
    monkeypatch.setattr(filehealth, "ASKED_MAX", 1)
    assert (await health.examine(mount.who, "")).has_unasked_chunks


async def test_a_mount_is_told_of_the_marks_of_as_many_unsent_files_as_it_can_have(world, mount):
    file = mount.create(1, b"file")
    await mount.do(file)
    await world.sql(
        """insert into meta.inodes select (jsonb_populate_record(i, jsonb_build_object('ino', 1e9::bigint + n))).*
        from meta.inodes i, generate_series(1, 50001) n where ino = $1""",
        file.ino,
    )
    await world.sql("update meta.inodes set upload = int8send($1::bigint) where ino > 1e9", mount.mine[0])
    assert len(await world.sql(opensession._UPLOADS, 1, mount.mine[0])) == 50_001
