"""Background checks find damage before a read does."""

import asyncio
import os

import pytest

from cloudverge_chunkserver.damage import DamageList
from cloudverge_chunkserver.disk import Part
from cloudverge_chunkserver.scrub import Scrub
from tests.fixtures.waiting import until

pytestmark = pytest.mark.anyio

DATA = os.urandom(200_000)


async def test_a_check_reports_only_the_damaged_blocks(cluster):
    server = await cluster.start(1)
    client = await cluster.client(1)
    for chunk in (5, 6):
        await client.append(chunk, 0, DATA, sync=True)
        await client.seal(chunk, len(DATA))
    await client.append(7, 0, DATA)
    server.store.disk.write(6, Part.DATA, 70_000, bytes([DATA[70_000] ^ 1]))
    scrub = Scrub(server.replicas, server.workers, 1 << 40)
    await scrub.round()
    assert server.store.damage.chunks() == [6]
    assert server.store.damage.blocks(6) == [1]
    assert scrub.checked_bytes == 2 * len(DATA)


async def test_a_check_clears_the_damage_of_a_block_that_is_good_again(cluster):
    server = await cluster.start(1)
    client = await cluster.client(1)
    await client.append(5, 0, DATA, sync=True)
    await client.seal(5, len(DATA))
    scrub = Scrub(server.replicas, server.workers, 1 << 40)
    for byte, damaged in ((DATA[0] ^ 1, [5]), (DATA[0], [])):
        server.store.disk.write(5, Part.DATA, 0, bytes([byte]))
        await scrub.round()
        assert server.report().damaged == damaged


async def test_a_chunk_that_is_deleted_during_its_check_is_not_damaged(cluster, monkeypatch):
    """Nobody would ever repair or delete it, so the server would report it for ever."""
    server = await cluster.start(1)
    client = await cluster.client(1)
    await client.append(5, 0, DATA, sync=True)
    await client.seal(5, len(DATA))
    read = server.replicas.bad_blocks

    async def read_late(chunk, view):
        await server.replicas.delete(chunk)
        return await read(chunk, view)

    monkeypatch.setattr(server.replicas, "bad_blocks", read_late)
    await Scrub(server.replicas, server.workers, 1 << 40).round()
    assert server.report().damaged == []


async def test_lost_files_age_between_two_rounds_without_a_read_of_the_chunks(cluster, monkeypatch):
    server, agings = await cluster.start(1), []
    client = await cluster.client(1)
    await client.append(5, 0, DATA, sync=True)
    await client.seal(5, len(DATA))
    monkeypatch.setattr("cloudverge_chunkserver.scrub.AGE_EVERY_S", 0.0)
    monkeypatch.setattr(server.store.disk, "forget_aside", agings.append)
    scrub = Scrub(server.replicas, server.workers, 1 << 40)
    running = asyncio.create_task(scrub.run())
    await until(lambda: len(agings) >= 3, "the files have aged three times")
    running.cancel()
    assert scrub.checked_bytes == len(DATA)


async def test_a_round_goes_on_after_a_chunk_that_cannot_be_read(cluster, monkeypatch):
    server, tried = await cluster.start(1), []
    client = await cluster.client(1)
    for chunk in (5, 6):
        await client.append(chunk, 0, DATA, sync=True)
        await client.seal(chunk, len(DATA))

    async def fail(chunk):
        tried.append(chunk)
        raise OSError("unreadable")

    monkeypatch.setattr("cloudverge_chunkserver.scrub.AFTER_ERROR_S", 0.0)
    monkeypatch.setattr(server.replicas, "verify", fail)
    await Scrub(server.replicas, server.workers, 1 << 40).round()
    assert sorted(tried) == [5, 6]


async def test_short_runs_verify_all_chunks_in_turn(cluster, monkeypatch):
    """Each run ends during the pause after its first chunk."""
    server, checked = await cluster.start(1), []
    client = await cluster.client(1)
    for chunk in (5, 6, 261):
        await client.append(chunk, 0, DATA, sync=True)
        await client.seal(chunk, len(DATA))
    place = server.home.folder / "scrub.json"
    place.write_text("no JSON")

    async def note(chunk):
        checked.append(chunk)

    for _ in range(4):
        await cluster.stop(1)
        server, before = await cluster.start(1, scrub_bytes_per_s=1), place.read_text()
        monkeypatch.setattr(server.replicas, "verify", note)
        running = [asyncio.create_task(work) for work in server.background(lambda: None)]
        await until(lambda before=before: place.read_text() != before, "the place is saved")
        for task in running:
            task.cancel()
    assert checked == [5, 261, 6, 5]


def test_each_damaged_chunk_is_reported_although_one_report_has_room_for_only_some():
    damage = DamageList()
    for chunk in (1, 2, 3):
        damage.add(chunk, [0])
    reports = [damage.some(2) for _ in range(100)]
    assert ({len(each) for each in reports}, set().union(*reports)) == ({2}, {1, 2, 3})
