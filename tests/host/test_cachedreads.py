"""Reads without waiting, also in a Python without ``os.RWF_NOWAIT``."""

import errno
import os

import pytest

from cloudverge_host import cachedreads
from cloudverge_host.mounts import filesystem_of

FAR = 5 << 30  # beyond the offsets that 32 bits can hold


def test_bytes_in_memory_are_read_into_the_given_part_of_a_buffer(tmp_path):
    if filesystem_of(tmp_path) not in ("ext4", "xfs", "btrfs"):
        pytest.skip("this file system cannot tell whether a read would wait")
    buffer = memoryview(bytearray(b"........"))
    with open(tmp_path / "file", "w+b") as file:
        os.pwrite(file.fileno(), b"contents", FAR)
        assert cachedreads.read_into(file.fileno(), buffer[1:4], FAR) == 3
        assert cachedreads.read_into(file.fileno(), buffer[5:], FAR + 6) == 2
        assert cachedreads.read_into(file.fileno(), buffer[:0], FAR) == 0
    assert buffer == b".con.ts."


def test_an_error_of_the_kernel_is_raised():
    with pytest.raises(OSError) as raised:
        cachedreads.read_into(-1, memoryview(bytearray(1)), 0)
    assert raised.value.errno == errno.EBADF
