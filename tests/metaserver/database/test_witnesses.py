"""A database that has returned to an earlier state gives out no id again, and is noticed by its marks."""

import secrets

import pytest

from cloudverge_metaserver.database import continuity, randomids, witnesses
from cloudverge_metaserver.database.devicemarks import DeviceMarks
from cloudverge_metaserver.database.witnesses import Witness, examine_mark, new_mark, rollback_problem
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_wire.marks import Mark, MarkFile
from tests.metaserver.database.test_continuity import begun

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("jump_every_s", [0.0, 1e9], ids=["after a start", "with its memory"])
async def test_a_sequence_that_returns_to_a_snapshot_gives_out_other_chunk_ids(
    world, mount, monkeypatch, jump_every_s
):
    (first,) = await mount.allocate()
    monkeypatch.setattr(randomids, "JUMP_EVERY_S", jump_every_s)
    snapshot, given = await world.value("select last_value from meta.chunk_ids"), []
    for _ in range(3):
        await world.sql("select setval('meta.chunk_ids', $1)", snapshot)
        given += [grant.chunk for grant in await mount.allocate(2)]
        await world.sql("delete from meta.replicas")
        await world.sql("delete from meta.chunks")
    assert len(set(given)) == 6
    assert min(given) > first.chunk


async def test_only_a_mark_that_this_history_lacks_makes_a_witness(world, monkeypatch):
    monkeypatch.setattr(witnesses, "LEFT_MARKS_KEPT", 2)
    async with world.database.connection() as connection:
        marks = [await new_mark(connection, Witness.TARGET) for _ in range(6)]
        for harmless in (*marks, "", "nonsense", str(Mark("another", "run", 99))):
            assert not await examine_mark(connection, Witness.TARGET, harmless)
        assert not await rollback_problem(connection)
        await connection.execute("delete from meta.left_marks where number = 6")
        await new_mark(connection, Witness.TARGET)  # the number catches up
        assert await examine_mark(connection, Witness.TARGET, marks[-1])
        assert "its backup target has seen later changes" in await rollback_problem(connection)


async def marks_of(world, tmp_path, secret="secret"):
    file = MarkFile(tmp_path / secrets.token_hex(4))
    file.note(Mark("earlier", "run", 1))
    return DeviceMarks(world.database, await begun(world.database, file=file), secret)


async def problem(world):
    async with world.database.connection() as connection:
        return await rollback_problem(connection)


async def test_a_device_is_a_witness_only_with_a_mark_that_the_cluster_has_signed(world, tmp_path):
    marks = await marks_of(world, tmp_path)
    before, after = await marks.covering(1, 5), await marks.covering(1, 6)
    foreign = await (await marks_of(world, tmp_path, "another secret")).covering(1, 6)
    await world.sql("update meta.marks set number = 2 where number > 2")
    await world.sql("delete from meta.marks where run = $1", foreign.split(".")[1])
    marks = await marks_of(world, tmp_path)
    for harmless in ("", before, foreign, after.replace(".3:", ".4:"), after + "\N{SNOWMAN}"):
        await marks.check(harmless)
    assert not await problem(world)
    with pytest.raises(Unavailable, match="cv new-history") as refusal:
        await marks.check(after)
    assert refusal.value.code == Code.OLDER_STATE
    assert "a device has seen later changes" in await problem(world)


async def test_a_metaserver_that_returns_with_its_memory_does_not_catch_up_with_later_marks(
    world, monkeypatch
):
    running = await begun(world.database)
    snapshot = running.mark
    monkeypatch.setattr(continuity, "NEW_RUN_EVERY_S", 0.0)
    lost = await running.mark_now()
    await world.sql("delete from meta.marks where run <> $1", snapshot.run)
    running.mark = snapshot
    for _ in range(3):
        await running.mark_now()
    assert await running.lacks(lost)
    assert not await running.lacks(snapshot)
