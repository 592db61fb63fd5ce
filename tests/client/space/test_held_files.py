"""The list of what a device has of a space needs memory for the held files, not for all known names."""

import stat
import tracemalloc

import pytest
import trio

from cloudverge_client.filedata.download.diskcache import DiskCache
from cloudverge_client.journal.recovery import new_replica
from cloudverge_client.metadata.cache import Rows
from cloudverge_client.metadata.database import Group
from cloudverge_client.pins.store import KeptStore
from cloudverge_client.space.heldfiles import HeldFiles
from cloudverge_protocol.inodes import Dentry, Inode

pytestmark = pytest.mark.trio
NAMES, FOLDER = 20_000, 2


async def test_a_few_held_files_among_many_names_are_listed_once_and_in_little_memory(tmp_path, monkeypatch):
    monkeypatch.setattr("cloudverge_client.metadata.cache.NAMES_MAX", 100)
    replica = new_replica(tmp_path / "rows")
    names = [(FOLDER, b"%05d" % each, each + 10, each + 10, stat.S_IFLNK) for each in range(NAMES)]
    links = [(ino, Inode(ino, stat.S_IFLNK | 0o777, 0, 0, 1, 1, 0, 0, 0, 0), 0) for ino in (10, NAMES + 9)]
    replica.write(Group(links, [(1, b"links", 3, FOLDER, stat.S_IFDIR), *names], [], [], [], [], [], [], []))
    rows, cache = Rows(replica), DiskCache(tmp_path / "cache", 1 << 20)
    rows.put_name(Dentry(FOLDER, b"00000", 10, stat.S_IFLNK, 10))  # it is stored, too
    rows.put_name(Dentry(FOLDER, b"00000 unsent", 10, stat.S_IFLNK, 5))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cache.run)
        tracemalloc.start()
        try:
            held = await HeldFiles(rows, KeptStore(tmp_path), cache, ()).listed()
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        nursery.cancel_scope.cancel()
    replica.close()
    assert [str(each.path) for each in held] == ["links/00000", "links/00000 unsent", "links/19999"]
    assert peak_bytes < 40 * NAMES  # a set of the names takes four times as much
