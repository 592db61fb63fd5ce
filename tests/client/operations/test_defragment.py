"""Files that consist of very many extents are rewritten in order, and programs notice nothing."""

import random

import pytest
import trio

from cloudverge_client.operations import contentport, defragment
from cloudverge_client.operations.filesystem import SetattrRequest
from cloudverge_protocol.errors import Code, Unavailable
from tests.fixtures.fakespace import assert_same, contents_of
from tests.fixtures.openfiles import ROOT, content_of, opened
from tests.fixtures.waiting import until

pytestmark = pytest.mark.trio

SIZE = 400
HOLE = range(100, 140)


@pytest.fixture
async def scattered(mounts, monkeypatch):
    """A file with a hole whose bytes were written in random order: its inode, descriptor and contents."""
    monkeypatch.setattr(contentport, "MANY_EXTENTS", 20)
    vfs = await mounts.start()
    ino, fh = await opened(mounts)
    choose = random.Random(5)
    places = [at for at in range(0, SIZE, 4) if at not in HOLE]
    choose.shuffle(places)
    for at in places:
        await vfs.write(fh, at, choose.randbytes(4))
        await vfs.content.upload(ino)
    await mounts.settle()
    assert extents(mounts, ino) > 60
    return ino, fh, await content_of(vfs, ino)


def extents(mounts, ino):
    return len(mounts.server.rows.file_extents(ino))


async def idle(vfs, monkeypatch, *, within_s=5.0):
    """Let the mount rewrite files that are idle."""
    monkeypatch.setattr(defragment, "IDLE_S", 0.0)
    monkeypatch.setattr(defragment, "LOOK_EVERY_S", 0.01)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(vfs._defragment.run)
        await until(lambda: not vfs.fragments, "the regions are rewritten", within_s)
        await trio.sleep(0.1)
        nursery.cancel_scope.cancel()


async def test_an_idle_file_gets_few_extents_and_keeps_its_contents_and_times(
    mounts, scattered, monkeypatch, steady_clock
):
    ino, _, data = scattered
    before = await mounts.vfs.getattr(ino)
    await idle(mounts.vfs, monkeypatch)
    await mounts.settle()
    assert extents(mounts, ino) == 2
    assert contents_of(mounts.server, mounts.disk, ino) == data
    after = await mounts.vfs.getattr(ino)
    assert (after.mtime_ns, after.ctime_ns, after.hole_bytes) == (before.mtime_ns, before.ctime_ns, len(HOLE))
    await assert_same(mounts.vfs, mounts.server, mounts.disk)


async def write(vfs, ino, fh):
    await vfs.write(fh, 7, b"program")


async def cut(vfs, ino, fh):
    await vfs.setattr(ino, SetattrRequest(size=250), ROOT)


async def delete(vfs, ino, fh):
    await vfs.unlink(1, b"f", ROOT)


@pytest.mark.parametrize("change", [write, cut, delete])
async def test_what_a_program_does_meanwhile_counts(mounts, scattered, monkeypatch, change, steady_clock):
    ino, fh, data = scattered
    vfs = mounts.vfs
    read = vfs.content.views

    async def views(*arguments):
        found = await read(*arguments)
        monkeypatch.setattr(vfs.content, "views", read)
        await change(vfs, ino, fh)
        return found

    monkeypatch.setattr(vfs.content, "views", views)
    monkeypatch.setattr(defragment, "PIECE_BYTES", 64)
    await idle(vfs, monkeypatch)
    await mounts.settle()
    await assert_same(vfs, mounts.server, mounts.disk)
    expected = {write: data[:7] + b"program" + data[14:], cut: data[:250], delete: data}
    assert contents_of(mounts.server, mounts.disk, ino) == expected[change]


async def test_nothing_is_rewritten_on_a_slow_line(mounts, scattered, monkeypatch):
    ino, _, _ = scattered
    monkeypatch.setattr(mounts.vfs.content, "upload_bytes_per_s", 1e6)
    with pytest.RaisesGroup(pytest.RaisesExc(AssertionError, match="not within")):
        await idle(mounts.vfs, monkeypatch, within_s=0.3)
    await mounts.settle()
    assert extents(mounts, ino) > 60


async def test_a_region_never_gets_more_extents_than_the_metaserver_allows(mounts, scattered, monkeypatch):
    """Otherwise the changes would be refused after the program has made them."""
    ino, fh, data = scattered
    monkeypatch.setattr(defragment, "CROWDED", 70)
    vfs, data, choose, counts = mounts.vfs, bytearray(data), random.Random(6), []
    for _ in range(150):
        at = choose.randrange(SIZE)
        await vfs.write(fh, at, b"x")
        data[at : at + 1] = b"x"
        await vfs.content.upload(ino)
        await mounts.ship()
        counts.append(extents(mounts, ino))
    assert max(counts) <= 73
    assert await content_of(vfs, ino) == data
    await assert_same(vfs, mounts.server, mounts.disk)


@pytest.mark.parametrize("after_s", [0.0, 60.0])
async def test_a_program_can_write_although_its_region_cannot_be_rewritten(
    mounts, scattered, monkeypatch, after_s, steady_clock
):
    """For example, while the only storage server with older bytes of the file is away."""
    ino, fh, _ = scattered
    monkeypatch.setattr(defragment, "CROWDED", 20)
    monkeypatch.setattr(defragment, "PATIENCE_S", 0.5)

    tried = []

    async def views(*_):
        tried.append(1)
        await trio.sleep(after_s)
        raise Unavailable(Code.UNREACHABLE, "the chunkserver is away")

    with monkeypatch.context() as patch:
        patch.setattr(mounts.vfs.content, "views", views)
        await mounts.vfs.write(fh, 0, b"new")
        await mounts.vfs.write(fh, 3, b"er")
    assert len(tried) == 1, "each attempt can take many seconds"
    assert (await content_of(mounts.vfs, ino))[:5] == b"newer"
