"""When the folder of earlier states gives way, if the mount cannot see the system call of a program."""

import time

import pytest
from msgspec.structs import replace

from cloudverge_mount.kernel.newnames import must_hide
from cloudverge_protocol.inodes import Inode

UNKNOWN_THREAD = 0  # the kernel sends this for a process in another namespace


@pytest.mark.trio
async def test_only_an_empty_one_in_a_new_folder_is_hidden():
    new = Inode(2000, 0o40755, 0, 0, 2, 0, 0, 0, 0, time.time_ns(), target=b".snapshots")
    assert await must_hide(new, b".snapshots", UNKNOWN_THREAD)
    for other in (replace(new, entries=1), replace(new, btime_ns=0), replace(new, target=b"")):
        assert not await must_hide(other, b".snapshots", UNKNOWN_THREAD)
