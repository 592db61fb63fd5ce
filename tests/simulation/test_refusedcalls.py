"""What callers of the Python API learn of a refusal, and what a revoked device claims about its copies."""

import os
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from cloudverge_client.api.asyncspace import Space
from cloudverge_client.api.files import Files
from cloudverge_client.space.salvage import salvage, uploaded_extents
from cloudverge_protocol.errors import Code, Denied, Unavailable
from cloudverge_protocol.operations import Unlink
from tests.simulation.test_refusals import ROOT, prepared

pytestmark = pytest.mark.trio


@pytest.fixture
async def mount(tmp_path):
    mount, p, _ = await prepared(tmp_path)
    mount.p = p
    mount.server.refuse = lambda entry: (Code.STALE, "no") if isinstance(entry.op, Unlink) else None
    eviction = Mock(unless_lost=lambda call: call())
    mount.files = Files(Mock(vfs=mount.vfs, eviction=eviction, sync=mount.vfs.barriers.store_all), 1)
    yield mount
    mount.stop()


async def test_each_caller_that_waits_for_a_folder_learns_of_a_refusal(mount):
    async def store():
        with pytest.raises(Unavailable, match="were set aside"):
            await mount.files.store(await mount.vfs.getattr(mount.p))

    async with trio.open_nursery() as nursery:
        for name in (b"f", b"g"):
            await mount.vfs.unlink(mount.p, name)
            nursery.start_soon(store)
        await trio.testing.wait_all_tasks_blocked()
        await mount.ship()


async def test_rmtree_fails_if_a_deletion_is_refused_before_its_last_one(mount):
    async def remove(*_, **__):
        await mount.vfs.unlink(mount.p, b"f")
        await mount.ship()

    mount.files.remove = remove
    calls = Mock(files=mount.files, run=lambda _, call: call(), catch_up=trio.lowlevel.checkpoint)
    with pytest.raises(Unavailable, match="were set aside"):
        await Space(calls, set()).rmtree("p")


@pytest.mark.parametrize("is_rewritten", [False, True])
async def test_a_revoked_device_marks_a_copy_that_has_an_earlier_save(mount, tmp_path, is_rewritten):
    vfs, ino = mount.vfs, await mount.file(mount.p, b"new", b"first")
    if is_rewritten:
        await vfs.write((await vfs.open(ino, os.O_RDWR, ROOT)).fh, 0, b"later")
    await vfs.content.upload_all()
    vfs.content.cached_pieces, vfs.content.dirty_inodes = Mock(return_value=[]), list
    folder = salvage(vfs.ledger, vfs.content, tmp_path / "recovery", Denied(Code.FORBIDDEN, "revoked"))
    copies = {path.name: path.read_bytes() for path in folder.glob("files/p/*")}
    assert copies == (
        {"new.partial": b"first", "new.missing": b"0 5\n"} if is_rewritten else {"new": b"first"}
    )


async def test_a_revoked_device_marks_a_copy_if_its_disk_cache_has_only_an_earlier_upload(mount, tmp_path):
    vfs, ino = mount.vfs, await mount.file(mount.p, b"new", b"first")
    await vfs.content.upload_all()
    (first,) = uploaded_extents(vfs.ledger)[ino]
    await vfs.write((await vfs.open(ino, os.O_RDWR, ROOT)).fh, 0, b"LA")
    await vfs.content.upload_all()

    def cached_pieces(chunk, start, end):
        is_first = chunk == first.chunk and first.chunk_offset <= start < first.chunk_offset + first.length
        return [(start, b"first"[start - first.chunk_offset : end - first.chunk_offset])] if is_first else []

    vfs.content.cached_pieces, vfs.content.dirty_inodes = cached_pieces, list
    folder = salvage(vfs.ledger, vfs.content, tmp_path / "recovery", Denied(Code.FORBIDDEN, "revoked"))
    copies = {path.name: path.read_bytes() for path in folder.glob("files/p/*")}
    assert copies == {"new.partial": b"first", "new.missing": b"0 2\n"}
