"""Copies of unfinished uploads leave room for the cluster on the same disk."""

import shutil
from types import SimpleNamespace

import pytest

from cloudverge_embedded.diskspace import WAL_SIZES_MB
from cloudverge_metaserver.chunks.shortage import NEEDED_BYTES
from cloudverge_protocol.fulldisk import MIB, Limits
from cloudverge_web.uploadcopies import GIB, Begun, UploadCopies


async def read(_):
    return b"x"


@pytest.mark.trio
async def test_copies_give_way_before_the_cluster_lacks_space(tmp_path, monkeypatch):
    disk, copies, begun = SimpleNamespace(free=100 * GIB), UploadCopies(tmp_path), Begun("ann", b"", "", 9)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)
    await copies.extend("old", begun, 1, read)
    await copies.sweep()
    assert await copies.find("old")
    disk.free = Limits(WAL_SIZES_MB[-1] * MIB).contents + NEEDED_BYTES + GIB
    assert await copies.extend("new", begun, 1, read) == begun
    await copies.sweep()
    assert (await copies.find("old"), await copies.read("old", 0, 1)) == (None, b"")
