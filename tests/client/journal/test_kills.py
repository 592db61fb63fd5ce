"""A kill of the mount undoes no truncation, and changes no size, time or mode of a closed file."""

import os
from contextlib import suppress

import pytest

from cloudverge_client.operations.filesystem import SetattrRequest
from tests.fixtures.fakespace import assert_same, contents_of
from tests.fixtures.openfiles import content_of

pytestmark = pytest.mark.trio


class Killed(BaseException):
    """Simulates a kill of the process."""


def kill_after(mounts, records: int) -> None:
    """Simulate a kill when the mount has written this number of journal records and begins the next one."""
    journal, written = mounts.vfs.ledger.journal, []
    append = journal.append

    def dying(kind: int, payload: bytes) -> int:
        if len(written) == records:
            raise Killed
        written.append(kind)
        return append(kind, payload)

    journal.append = dying


@pytest.mark.parametrize("records", range(5))
@pytest.mark.parametrize(("offset", "size"), [(0, 0), (0, 2), (5, 3), (5, 7), (0, 9)])
@pytest.mark.parametrize("stored", [b"", b"abcd"])
async def test_a_kill_during_a_truncation_leaves_the_old_or_the_new_contents(
    mounts, root, stored, offset, size, records
) -> None:
    vfs = await mounts.start()
    ino = (await mounts.file(1, b"f", stored)).ino
    await mounts.settle()
    fh = (await vfs.open(ino, os.O_RDWR, root)).fh
    await vfs.write(fh, offset, b"bytes")
    await vfs.flush(fh)
    closed = await content_of(vfs, ino)
    kill_after(mounts, records)
    with suppress(Killed):
        await vfs.setattr(ino, SetattrRequest(size=size), root)
    vfs = await mounts.again()
    left = await content_of(vfs, ino)
    assert left == (closed[:size].ljust(size, b"\0") if records else closed)
    await mounts.settle()
    await assert_same(vfs, mounts.server, mounts.disk)
    assert contents_of(mounts.server, mounts.disk, ino) == left


async def test_a_kill_loses_later_writes_but_does_not_undo_a_truncation(mounts, root) -> None:
    vfs = await mounts.start()
    fh, row = await vfs.create(1, b"f", 0o644, os.O_RDWR, root)
    await vfs.write(fh, 5, b"bytes")
    await vfs.flush(fh)
    await vfs.write(fh, 0, b"x")
    await vfs.setattr(row.ino, SetattrRequest(size=3), root)
    vfs = await mounts.again()
    assert await content_of(vfs, row.ino) == bytes(3)
    await mounts.settle()
    await assert_same(vfs, mounts.server, mounts.disk)


@pytest.mark.parametrize("ships", [False, True])
async def test_the_size_of_a_closed_file_survives_a_kill_after_its_bytes_are_in_the_journal(
    mounts, root, ships
) -> None:
    vfs = await mounts.start()
    fh, row = await vfs.create(1, b"f", 0o644, os.O_RDWR, root)
    await vfs.write(fh, 0, b"ab")
    await vfs.setattr(row.ino, SetattrRequest(size=8), root)
    await vfs.flush(fh)
    await vfs.write(fh, 6, b"c")
    vfs.content.store(row.ino, 2)
    if ships:
        await mounts.ship()
        assert mounts.server.rows.inode(row.ino).size == 6, "bytes beyond this size are not durable"
    vfs = await mounts.again()
    assert await content_of(vfs, row.ino) == b"ab" + bytes(6)
    await mounts.settle()
    await assert_same(vfs, mounts.server, mounts.disk)
    await mounts.again()
    assert not mounts.vfs.ledger.outbox, "an operation was not sent"
    assert await content_of(mounts.vfs, row.ino) == b"ab" + bytes(6)


def times_and_mode(row) -> tuple[int, int, int]:
    return row.mtime_ns, row.ctime_ns, row.mode


async def again_and_settled(mounts, ino: int) -> None:
    """After a kill, the file has the same times and mode as before, on this device and later on the server."""
    before = times_and_mode(await mounts.vfs.getattr(ino))
    vfs = await mounts.again()
    assert times_and_mode(await vfs.getattr(ino)) == before
    await mounts.settle()
    assert times_and_mode(await vfs.getattr(ino)) == before
    await assert_same(vfs, mounts.server, mounts.disk)


@pytest.mark.parametrize("records", range(4))
async def test_a_write_that_overtook_a_link_keeps_its_times_after_a_kill(mounts, root, records) -> None:
    vfs = await mounts.start()
    ino = (await mounts.file(1, b"f", b"bytes")).ino
    fh = (await vfs.open(ino, os.O_RDWR, root)).fh
    await vfs.link(ino, 1, b"g")
    await vfs.write(fh, 0, b"BYTES")
    await vfs.flush(fh)
    kill_after(mounts, records)
    with suppress(Killed):
        vfs.content.store(ino)
    await again_and_settled(mounts, ino)


async def test_a_write_that_overtook_waiting_operations_keeps_its_times_after_a_kill(
    mounts, root, user
) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    await mounts.file(folder.ino, b"other", b"dirty")
    ino = (await mounts.file(1, b"f", b"bytes")).ino
    await vfs.rename(folder.ino, b"other", folder.ino, b"held", 0)
    await vfs.link(ino, folder.ino, b"other")
    await vfs.setattr(ino, SetattrRequest(mtime_ns=5, mode=0o4755), root)
    fh = (await vfs.open(ino, os.O_RDWR, user)).fh
    await vfs.write(fh, 0, b"BYTES")
    vfs.content.store(ino)
    assert len(vfs.ledger.holding) == 3
    assert (await vfs.getattr(ino)).mode & 0o7777 == 0o755
    await again_and_settled(mounts, ino)


async def test_a_held_write_that_overtook_a_rename_keeps_its_times_after_a_kill(mounts, root) -> None:
    vfs = await mounts.start()
    folder = await vfs.mkdir(1, b"d", 0o755, root)
    ino = (await mounts.file(1, b"f")).ino
    await mounts.file(folder.ino, b"other", b"dirty")
    await vfs.rename(folder.ino, b"other", folder.ino, b"held", 0)
    await vfs.link(ino, folder.ino, b"other")
    fh = (await vfs.open(ino, os.O_RDWR, root)).fh
    await vfs.write(fh, 0, b"bytes")
    await vfs.rename(1, b"f", 1, b"h", 0)
    await vfs.write(fh, 0, b"BYTES")
    vfs.content.store(ino)
    assert len(vfs.ledger.holding) == 4
    await again_and_settled(mounts, ino)
