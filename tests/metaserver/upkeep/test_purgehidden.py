"""A purge, and emptying the trash, also take the short-lived states that the lists hide."""

import pytest

from cloudverge_client.history.purging import PurgeSteps
from cloudverge_client.history.trashpurging import empty_trash
from cloudverge_metaserver.commit.snapshots import Snapshots
from cloudverge_metaserver.database.past import moment_now
from cloudverge_metaserver.namespace.versions import PastFiles
from cloudverge_metaserver.upkeep.history import purgehidden
from cloudverge_metaserver.upkeep.history.purging import Purging
from cloudverge_protocol.messages import Purge, Snapshot, Versions
from cloudverge_protocol.retention import POLICY
from tests.fixtures.wiring import ignore
from tests.metaserver.commit.test_one_mistake import Device
from tests.metaserver.commit.test_preserving import busy

__all__ = ["busy"]
pytestmark = pytest.mark.anyio


class Metaserver:
    """What the client needs for a purge."""

    def __init__(self, world, mount):
        self._who, self._past = mount.who, PastFiles(world.database, POLICY)
        self._purging = Purging(world.database, ignore)

    async def purge_step(self, request):
        return await self._purging.step(self._who, request)

    async def trash(self, request):
        return await self._past.trash(self._who, request)

    async def sizes(self, name):
        return [
            each.inode.size for each in (await self._past.versions(self._who, Versions(1, 1, name))).versions
        ]


@pytest.mark.parametrize("save", [Device.by_rename, Device.emptying])
@pytest.mark.parametrize("way", ["purge", "empty"])
async def test_short_lived_states_go(world, busy, monkeypatch, save, way):
    monkeypatch.setattr(purgehidden, "STEP_STATES", 1)
    device, meta = await Device.of(busy, {}), Metaserver(world, busy)
    await device.new(10)
    for size in (20, 30):
        await save(device, size)
    await device.new(40, b"gone")
    await device.do(device.unlink(b"gone"))
    assert (await meta.sizes(b"doc"), await meta.sizes(b"gone")) == ([30, 20, 10], [40])
    steps, session = PurgeSteps(meta, ignore), busy.opened.session
    if way == "purge":
        await steps.send(Purge(1, session, (1,), True))
    else:
        await empty_trash(meta, steps.send, Purge(1, session, ()))
    assert (await meta.sizes(b"doc"), await meta.sizes(b"gone")) == ([30], [])
    assert await world.value("select sum(past_bytes) from meta.chunks") == 0
    pending = await world.value("select range_agg(pending)::text from meta.purged_bytes")
    assert pending == ("{[0,30),[60,100)}" if way == "purge" else None)


@pytest.mark.parametrize("is_named", [False, True])
async def test_emptying_takes_a_brief_file_from_automatic_snapshots_only(world, busy, is_named):
    device, meta = await Device.of(busy, {}), Metaserver(world, busy)
    await device.new(10)
    if is_named:
        await Snapshots(world.database, POLICY).change(busy.who, Snapshot(1, 1, b"s"))
    async with world.database.on_space(1) as connection:
        await moment_now(connection, 1)
    await device.do(device.unlink(b"doc"))
    await empty_trash(meta, PurgeSteps(meta, ignore).send, Purge(1, busy.opened.session, ()))
    assert await meta.sizes(b"doc") == ([10] if is_named else [])
    assert await world.value("select sum(past_bytes) from meta.chunks") == (10 if is_named else 0)


async def test_emptying_leaves_versions_in_moments_and_what_has_ended_since_the_confirmation(world, busy):
    device, meta = await Device.of(busy, {}), Metaserver(world, busy)
    await device.new(10)
    async with world.database.on_space(1) as connection:
        await moment_now(connection, 1)
    for size in (20, 30):
        await device.by_rename(size)
    form = Purge(1, busy.opened.session, (), until=await world.value("select seq from meta.spaces"))
    await device.by_rename(40)
    await empty_trash(meta, PurgeSteps(meta, ignore).send, form)
    assert await meta.sizes(b"doc") == [40, 30, 10]
